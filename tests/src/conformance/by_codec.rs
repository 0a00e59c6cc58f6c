//! The suites for commands and responses that lack `PartialEq`. They compare the encodings of the codec `K`
//! instead.
//!
//! Equal values must have equal encodings, which those with a `HashMap` lack. The suites cannot notice the
//! loss of a field that the codec omits, so [`check_codec`](super::check_codec) has no such form.
//!
//! ```
//! # use openconsensus_memstore::kv::Kv as App;
//! # use openconsensus_tests::conformance::LogStorageFactory;
//! use openconsensus::MessagePackCodec;
//! use openconsensus_tests::conformance::by_codec;
//!
//! # async fn test(factory: impl LogStorageFactory<App>) {
//! by_codec::check_log_storage::<App, MessagePackCodec>(&factory).await.assert_passed();
//! # }
//! ```

use openconsensus::{EntryCodec, TypeConfig};

use super::equality::Equality;
use super::{GroupsFactory, LogStorageFactory, NetworkFactory, Report, StateMachineFactory};

/// As [`check_log_storage`](super::check_log_storage).
pub async fn check_log_storage<C: TypeConfig, K: EntryCodec<C>>(
    factory: &impl LogStorageFactory<C>,
) -> Report {
    Equality::of_encodings::<C, K>().during_polls(super::log_storage::run(factory, "")).await
}

/// As [`check_state_machine`](super::check_state_machine). The codec needs
/// [`encode_response`](EntryCodec::encode_response).
pub async fn check_state_machine<C: TypeConfig, K: EntryCodec<C>>(
    factory: &impl StateMachineFactory<C>,
) -> Report {
    Equality::of_encodings::<C, K>().during_polls(super::state_machine::run(factory, "")).await
}

/// As [`check_network`](super::check_network).
pub async fn check_network<C: TypeConfig, K: EntryCodec<C>>(factory: &impl NetworkFactory<C>) -> Report {
    Equality::of_encodings::<C, K>().during_polls(super::network::run(factory)).await
}

/// As [`check_cluster`](super::check_cluster). The codec needs
/// [`encode_response`](EntryCodec::encode_response).
pub async fn check_cluster<C: TypeConfig, K: EntryCodec<C>>(
    logs: &impl LogStorageFactory<C>,
    machines: &impl StateMachineFactory<C>,
    network: &impl NetworkFactory<C>,
) -> Report {
    Equality::of_encodings::<C, K>().during_polls(super::cluster::run(logs, machines, network)).await
}

/// As [`check_groups`](super::check_groups). The codec needs
/// [`encode_response`](EntryCodec::encode_response).
pub async fn check_groups<C: TypeConfig, K: EntryCodec<C>>(factory: &impl GroupsFactory<C>) -> Report {
    Equality::of_encodings::<C, K>().during_polls(super::groups::run(factory)).await
}

//! Raft consensus: a replicated log that applies the same commands, in the same order, on every node of a
//! cluster.
//!
//! A node is a [`Raft<C>`](Raft), where the [`TypeConfig`] `C` names your command, response, node id and
//! address. [`Raft::start`] assembles it from three parts. Take each from a companion crate, or write your
//! own and check it with its [conformance suite](guide::testing):
//!
//! | trait | supplied by | your own |
//! | --- | --- | --- |
//! | [`RaftStateMachine`] | `openconsensus-snapshot-store`, `-redb`, `-fjall` and [`-rocksdb`](guide::supplied_stores#rocksdb), around your `apply` | [tutorial, step 2](guide::own_state_machine) |
//! | [`RaftLogStorage`] | `openconsensus-wal`, which each of those opens for you | [tutorial, step 3](guide::own_log) |
//! | [`RaftNetwork`] | `openconsensus-network-grpc` | [tutorial, step 3](guide::own_log#the-transport), with [`ByteTransport`] |
//!
//! Start with the [tutorial](guide::getting_started). The [`guide`] also has a [glossary](guide::glossary).
//!
//! # The recommended way for each job
//!
//! | job | use |
//! | --- | --- |
//! | Change a setting | A [`Config`]: `Config { election_timeout_ms: 500, ..Config::default() }`. See [Sizing](guide::sizing) |
//! | Open the stores | One call, which returns the log and the state machine: [that of your store](guide::supplied_stores#opening-a-supplied-store) |
//! | Encode commands | `MessagePackCodec` |
//! | Create a cluster | [`Raft::initialize`], or [`import_cluster`] if there is data already |
//! | Write | [`Session::write`], on a [`Raft::session`]. It retries, and applies the command exactly once. [The other calls](guide::writes#which-call) are for special needs |
//! | Read | [`Raft::read`], and then query your own state |
//! | Watch the state | [`Observed`], around the state machine |
//! | Add a node | [`Raft::add_learner`], and then [`Raft::promote`] |
//! | Shut down | [`Raft::leave`] |
//!
//! ```no_run
//! use openconsensus::{
//!     AsyncRuntime, Config, Raft, RaftLogStorage, RaftNetwork, RaftStateMachine, TypeConfig,
//! };
//!
//! async fn run<C: TypeConfig<Command = String, NodeId = u64>>(
//!     runtime: impl AsyncRuntime,
//!     network: impl RaftNetwork<C>,
//!     log: impl RaftLogStorage<C>,
//!     state_machine: impl RaftStateMachine<C>,
//! ) -> Result<(), Box<dyn std::error::Error>> {
//!     let raft = Raft::start(1, Config::default(), runtime, network, log, state_machine).await?;
//!     // Here, connect the network's server to `raft`, and initialize a new cluster.
//!     let session = raft.session();
//!     let response = session.write(&"command".to_owned()).await?; // committed and applied
//!     println!("{response:?}");
//!     raft.read().await?; // the local state now has every acknowledged write
//!     raft.leave().await?;
//!     Ok(())
//! }
//! ```
//!
//! [`Host`] runs many groups in one process (Multi-Raft). The sans-I/O [`engine`] is also usable on its own.
//! [`monitoring`] has the details of a node's metrics, and [`wire`] the messages between nodes.
//! The crate `openconsensus-service` is a short cut to a complete server, and has its own manual.
//!
//! # Features
//!
//! - `tokio`: `TokioRuntime`.
//! - `smol`: `SmolRuntime`. For another runtime, implement [`AsyncRuntime`].
//! - `msgpack`: `MessagePackCodec`, the self-describing codec for new applications.
//! - `postcard`: `PostcardCodec`, a compact positional codec.
//! - `serde`: `Serialize` and `Deserialize` for everything that is stored or sent.
//! - `metrics`: the module `export`, which records through the `metrics` facade.
//! - `single-threaded`: drops all `Send` and `Sync` bounds. The gRPC network does not support it.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read the system's clocks"))]

mod codec;
mod config;
mod driver;
pub mod engine;
mod entries;
mod error;
pub mod guide;
mod host;
mod message;
pub mod monitoring;
mod network;
mod raft;
mod runtime;
mod session;
mod storage;
mod sync;
#[cfg(test)]
mod testing;
mod types;
#[doc(hidden)]
pub mod unstable;
pub mod wire;

pub use anyerror::AnyError;
#[cfg(feature = "postcard")]
pub use codec::PostcardCodec;
pub use codec::byte_form::ByteForm;
pub use codec::{CommandGuard, EntryCodec};
#[cfg(feature = "msgpack")]
pub use codec::{MessagePackCodec, MessagePackOptions, RemovedField, UnknownFields};
pub use config::{Config, SnapshotPolicy, Tuning};
pub use driver::repair::{
    LatestLog, WitnessReplay, import_cluster, import_replica, latest_log, lift_fence, recover_cluster,
    recover_cluster_with, replay_witness_log, report_replica, restore_cluster, restore_cluster_with,
};
pub use engine::import::ReplicaReport;
pub use entries::Entries;
pub use error::{
    ChangeMembershipError, CompareError, ConfigError, Fatal, ForgetLeaderError, InitializeError, JoinError,
    LeaderHint, OpenError, PurgeError, ReadError, RepairError, SnapshotError, StartError, TransferError,
    WaitError, WriteError,
};
pub use host::{DeploymentMismatch, GroupChanges, Groups, Host, HostOptions, PeerHost};
pub use message::rules::APPLICATION_DATA_BYTES_MAX;
pub use message::{InstallSnapshot, InstallSnapshotResponse, Message, SnapshotMeta};
#[cfg(feature = "metrics")]
#[doc(inline)]
pub use monitoring::export;
pub use monitoring::health::{Health, HealthFault};
pub use monitoring::leadership::LeadershipEvent;
pub use monitoring::metrics::{RaftMetrics, RoleName, Standing};
pub use network::byte_network::{ByteNetwork, ByteTransport};
pub use network::receiver::Receiver;
pub use network::request_network::{RequestNetwork, RequestNetworkLimits, RequestTransport};
pub use network::{NetworkError, RaftNetwork};
pub use raft::{Freshness, LeadershipWatch, MetricsWatch, Raft, Session, Wait, WeakRaft};
#[cfg(feature = "smol")]
pub use runtime::SmolRuntime;
#[cfg(feature = "tokio")]
pub use runtime::TokioRuntime;
pub use runtime::{
    AsyncRuntime, BoxFuture, BoxStream, MaybeSend, MaybeSync, SnapshotStream, snapshot_stream,
};
pub use session::{NumberedWrite, SessionNumbers, SessionRow, Sessions};
pub use storage::first_term::RepairOptions;
pub use storage::observed::{Observed, StateChange};
pub use storage::owner::Owner;
pub use storage::split::begin_split_off;
pub use storage::witness::{OrWitness, Witness, WitnessStorage};
pub use storage::{
    AppliedState, ApplyBatch, FreeSpace, LogState, RaftLogReader, RaftLogStorage, RaftStateMachine, Snapshot,
};
pub use types::compare::{Comparison, NoDigest, StateDigest};
pub use types::{
    ClusterId, CodecError, Commands, Condition, DeploymentId, Entry, GroupId, HardState, Index, LogId,
    LogTime, Membership, MembershipAt, MembershipChange, Payload, Schema, SchemaMismatch, SessionId,
    SessionWrite, Stamp, StoreId, Term, TypeConfig, ZoneLoss, check_zone_name,
};

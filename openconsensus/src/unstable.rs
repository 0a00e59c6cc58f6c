//! What the other crates of this project need of the core. Any release may change it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::error::{ChangeMembershipError, Fatal};
use crate::raft::Raft;
use crate::session::Sessions;
use crate::storage::ApplyBatch;
use crate::types::{Commands, LogId, MembershipChange, TypeConfig};
#[cfg(feature = "metrics")]
use crate::{Health, RaftMetrics, export::MetricsExporter, export::Sample};

pub use crate::codec::byte_form::batch::{BatchReader, BatchWriter, RawMessage};
pub use crate::codec::form::OLD_PEER;
#[cfg(feature = "postcard")]
pub use crate::codec::postcard::explain as explain_postcard;
pub use crate::config::UnstableSettings;
pub use crate::driver::Detector;
pub use crate::engine::fingerprint::{Fingerprint, Fingerprinted};
pub use crate::error::panic_message;
pub use crate::monitoring::retype::Retype;
pub use crate::network::fair_queue::FairQueue;
pub use crate::session::{SessionsCopy, SharedSessions};
pub use crate::types::MembershipFields;

/// The rules of load control, which the client of a service shares with a node.
pub mod load {
    pub use crate::driver::load_control::{Calls, HORIZON, Overload, RESOLUTION, Rate, Usage};
}

/// Reports whether clients cannot reach this node at its address in the membership. While a full voter is
/// silent, such a leader gives way to a witness that passes a trial election. The service transfers
/// leadership to the other voters itself.
///
/// # Errors
///
/// The node has stopped.
pub fn set_moved<C: TypeConfig>(raft: &Raft<C>, has_moved: bool) -> Result<(), Fatal> {
    raft.set_moved(has_moved)
}

/// Marks `commands` as those of a [stream](Raft::write_stream), whose order a leader restores.
pub fn keep_order<C: TypeConfig>(mut commands: Commands<C>) -> Commands<C> {
    commands.keeps_order = true;
    commands
}

/// Like [`Raft::change_membership`], but rejects a change that already holds. The exit codes of the service's
/// commands depend on that.
///
/// # Errors
///
/// As for that method.
pub async fn change_membership_once<C: TypeConfig>(
    raft: &Raft<C>,
    change: MembershipChange<C>,
    expected: Option<LogId>,
) -> Result<LogId, ChangeMembershipError<C>> {
    raft.request_change(change, expected, crate::driver::Event::ChangeOnce).await
}

/// As [`Raft::shutdown`], but stops the node at the first poll. It saves no state, unless a [`Raft::leave`]
/// has begun.
pub async fn abort<C: TypeConfig>(raft: &Raft<C>) {
    raft.stop();
    raft.shutdown().await;
}

/// Has the effect of [`avoids_replay`](crate::RaftStateMachine::avoids_replay). A wrapper can omit that
/// method, but passes on the sessions.
pub fn avoiding_replay<C: TypeConfig>(mut sessions: Sessions<C>) -> Sessions<C> {
    sessions.machine.avoids_replay = true;
    sessions
}

/// As [`avoiding_replay`], for a state machine that makes its state durable when it is dropped. A graceful
/// stop builds no snapshot of it.
pub fn saved_on_drop<C: TypeConfig>(mut sessions: Sessions<C>) -> Sessions<C> {
    sessions.machine.is_saved_on_drop = true;
    avoiding_replay(sessions)
}

/// Says that the state machine fsyncs every few MiB anyway, so that the node can flush it often, and keep a
/// short log.
pub fn flushing_cheaply<C: TypeConfig>(mut sessions: Sessions<C>) -> Sessions<C> {
    sessions.machine.flushes_cheaply = true;
    sessions
}

/// Says that the state machine digests values, so that its replicas are compared by default. Every wrapper
/// passes on the sessions.
pub fn digesting_values<C: TypeConfig>(mut sessions: Sessions<C>) -> Sessions<C> {
    sessions.machine.digests_values = true;
    sessions
}

/// As `==`, with `same` for the responses.
pub fn sessions_eq_by<C: TypeConfig>(
    one: &Sessions<C>,
    other: &Sessions<C>,
    same: impl Fn(&C::Response, &C::Response) -> bool,
) -> bool {
    one.eq_by(other, same)
}

/// Returns a flag that [`ApplyBatch::session_rows`] sets.
pub fn probe_session_rows<C: TypeConfig>(batch: &mut ApplyBatch<C>) -> Arc<AtomicBool> {
    batch.probe_session_rows()
}

/// Records what a [`MetricsWatch`](crate::MetricsWatch) has, in a recorder that starts each scrape empty.
#[cfg(feature = "metrics")]
pub fn record_scrape<C: TypeConfig>(
    exporter: &mut MetricsExporter,
    metrics: &RaftMetrics<C>,
    health: &Health<C>,
    has_diverged: Option<bool>,
    clock_skew_ms: Option<i64>,
) {
    // Such a recorder has no series to reset.
    exporter.forget_former_members(metrics);
    exporter.record_sample(&Sample { metrics, health: Some(health), has_diverged, clock_skew_ms }, None);
}

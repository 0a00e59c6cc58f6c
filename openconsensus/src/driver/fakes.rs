//! A deterministic in-memory runtime, stores and network for unit tests, with fault injection.

mod log;
mod network;
mod runtime;
mod state_machine;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::config::Config;
use crate::driver::shared::{Resources, Shared};
use crate::entries::Entries;
use crate::monitoring::metrics::{Counters, RaftMetrics, RoleName};
use crate::sync::TaskGuard;
use crate::testing::U64;
use crate::types::{Entry, Index, LogId, MembershipAt, Payload, Term};

pub(crate) use log::FakeLog;
pub(crate) use network::FakeNetwork;
pub(crate) use runtime::FakeRuntime;
pub(crate) use state_machine::{FakeStateMachine, Fault, SnapshotFault};

/// Entries whose command equals their index.
pub(crate) fn entries(term: Term, range: Range<Index>) -> Entries<U64> {
    let entry = |index| Entry::new(LogId::new(term, index), Payload::Command(index));
    range.map(entry).collect::<Vec<_>>().into()
}

/// A node's shared state, and the guard that lets the test spawn tasks for it.
pub(crate) fn shared(runtime: &FakeRuntime, config: Config) -> (Arc<Shared<U64>>, TaskGuard) {
    let config = config.validate().unwrap();
    Shared::new(1, &resources(runtime), false, Default::default(), config, metrics())
}

pub(crate) fn resources(runtime: &FakeRuntime) -> Resources<U64> {
    Resources { clock: Arc::new(runtime.clone()), run_queue: Arc::default(), host: None }
}

fn metrics() -> RaftMetrics<U64> {
    RaftMetrics {
        is_resting: false,
        id: 1,
        store: crate::StoreId::NONE,
        stranger: None,
        role: RoleName::Follower,
        term: 0,
        voted_for: None,
        leader: None,
        last: LogId::ZERO,
        stable: 0,
        committed: 0,
        applied: LogId::ZERO,
        snapshot: LogId::ZERO,
        snapshot_bytes: None,
        snapshot_age_ms: None,
        is_building_snapshot: false,
        is_installing_snapshot: false,
        purged: LogId::ZERO,
        log_bytes: 0,
        log_bytes_since_snapshot: 0,
        membership: MembershipAt::default(),
        standing: crate::Standing::Outsider,
        transfer_to: None,
        peers: BTreeMap::new(),
        quorum_contact_ms: None,
        leader_contact_ms: None,
        lease_ms: None,
        elections_paused: false,
        heartbeats_paused: false,
        disk_stalled: false,
        tail_bytes: 0,
        queues: crate::monitoring::metrics::QueueMetrics::default(),
        counters: Counters::default(),
        histograms: Arc::default(),
        fatal: None,
    }
}

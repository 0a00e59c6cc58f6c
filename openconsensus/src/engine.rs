//! The sans-I/O Raft algorithm: no async, clock, I/O or channels, and no randomness except a seed.
//!
//! An [`Engine`] is one node. [`Engine::step`] takes its inputs, [`Engine::take_effects`] returns the work to
//! do, and [`Engine::next_deadline`] says when [`Input::Timeout`] is due. The same inputs at the same times
//! give the same effects.
//!
//! [`Raft`](crate::Raft) drives an engine with real tasks and clocks. To drive one from your own event loop,
//! read [`driving`]. [The book](crate::guide::raft_rs) maps the names of raft-rs and etcd/raft to this API.

pub mod driving;
mod effects;
mod features;
pub(crate) mod fingerprint;
pub(crate) mod import;
mod input;
mod metrics;
mod protocol;
mod timer;

use std::time::Duration;

pub use effects::{Apply, Effects, LogRead, LogReadId, LogWrite, Reply, SnapshotEffect, SnapshotId, WriteId};
pub use features::quiesce::host_heartbeats::{HostHeartbeats, Silent, Tick};
pub(crate) use fingerprint::{Fingerprint, Fingerprinted};
pub use input::{Input, RequestId};
pub use protocol::log::recovered::Recovered;
pub use protocol::{Engine, WriteHold};

pub use crate::config::ValidConfig;

pub(crate) use features::catch_up::patience as catch_up_patience;
pub(crate) use features::compaction::Retained;
pub(crate) use features::policy::{Period, Store};
pub(crate) use features::schemas::{Verdict, rules as schema_rules};
use fingerprint::fingerprint;
pub(crate) use protocol::CatchUpBytes;
use protocol::collect::{Dirty, Outbox};
use protocol::{LeaderContact, Role};
pub(crate) use timer::Rng;

#[inline]
fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

//! The engine harness: sans-I/O engines with model disks, state machines and a network, stepped by a test in
//! virtual time.
//!
//! Nothing is async or random. The test decides which timer fires, which message is lost or duplicated, which
//! disk is slow and which node crashes. After every step the [`Oracle`] checks Raft's safety properties
//! across all nodes, so tests need not assert them.
//!
//! [`simulation`](crate::simulation) drives the same nodes and oracle with random faults from a seed.
//! [`sim_runtime`](openconsensus_tests::sim_runtime) runs whole nodes, including the driver.

mod cluster;
mod disk;
mod driver;
mod durable;
mod host;
mod network;
pub(crate) mod node;
mod oracle;
pub(crate) mod placement;
mod priorities;
mod time;

use std::collections::BTreeMap;
use std::time::Instant;

use openconsensus::engine::{Effects, Engine};
use openconsensus::{AppliedState, Entry, LogId, LogTime, Membership, Payload, Stamp, Term, TypeConfig};

pub use cluster::{Cluster, ELECTION_TIMEOUT_MS, Outcome};
pub use disk::Disk;
pub use durable::Durable;
pub use host::Host;
pub use network::{Letter, What, is_advisory};
pub use node::{Image, without_store_ids};
pub use oracle::Oracle;
pub use priorities::Priorities;

/// The harness's `TypeConfig`: commands and responses are numbers, and nodes have no address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test;

impl TypeConfig for Test {
    type Command = u64;
    type Response = u64;
    type NodeId = u64;
    type Node = ();

    fn election_priority(id: u64, (): &()) -> u32 {
        Priorities::of(id)
    }

    fn command_bytes(command: &u64) -> u64 {
        // A plain number counts as 8 bytes. `sized_command` encodes other sizes.
        (*command >> SIZE_SHIFT).max(8)
    }
}

/// A command's size is stored in the bits from this one up.
const SIZE_SHIFT: u32 = 40;

/// Takes the effects as the real driver does, so that tests depend on the engine's dirty flags.
pub fn collect(engine: &mut Engine<Test>, now: Instant) -> Effects<Test> {
    let mut effects = Effects::default();
    engine.collect_effects(now, &mut effects);
    effects
}

/// A command that counts as `bytes` bytes (below 2²⁴) and is identified by `number` (below 2⁴⁰).
pub fn sized_command(number: u64, bytes: u64) -> u64 {
    bytes << SIZE_SHIFT | number
}

/// The number that [`sized_command`] was given.
pub fn number_of(command: u64) -> u64 {
    command & ((1 << SIZE_SHIFT) - 1)
}

/// A node map with these ids.
pub fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeMap<u64, ()> {
    ids.into_iter().map(|id| (id, ())).collect()
}

/// A log whose entries have these terms, as in the figures of the Raft paper. The first entry is the
/// membership with the voters `1..=voters`. The others are commands that are unique to their term and index.
pub fn log_of(voters: u64, terms: &[Term]) -> Vec<Entry<Test>> {
    let entry = |(offset, term): (usize, &Term)| {
        let log_id = LogId::new(*term, offset as u64 + 1);
        let payload = match offset {
            0 => Payload::Membership(Membership::of_voters(nodes(1..=voters))),
            _ => Payload::Command(command_at(log_id)),
        };
        Entry::new(log_id, payload)
    };
    terms.iter().enumerate().map(entry).collect()
}

/// The initial state of a group with the voters `1..=voters` and leader 1, split off by the first entry of
/// another group.
pub fn split_off(voters: u64) -> Image {
    split_off_from(&Membership::of_voters(nodes(1..=voters)))
}

/// Like [`split_off`], from a group with the membership `old`.
pub(crate) fn split_off_from(old: &Membership<Test>) -> Image {
    let at = Stamp { log_id: LogId::new(1, 1), time: LogTime::ZERO };
    let nodes = old.nodes().keys().map(|id| (*id, *id)).collect();
    let applied = AppliedState::split_off(old, at, &nodes, 1).expect("every member has a counterpart");
    Image { applied, commands: Vec::new() }
}

/// The command that [`log_of`] puts at `log_id`.
pub fn command_at(log_id: LogId) -> u64 {
    log_id.term * 1_000_000 + log_id.index
}

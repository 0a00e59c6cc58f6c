//! The fuzz target for the engine.

use crate::bytes_in::BytesIn;
use crate::{cluster, lone};

/// Interprets `data` as a sequence of events. The first byte selects one of two modes:
///
/// - *A cluster* of three or five voters and a spare node, with model disks. The network may delay, reorder,
///   duplicate or drop messages. All oracles of the harness check every step.
/// - *A single engine* that receives arbitrary messages: impossible terms and indexes, unrelated entries,
///   unsolicited votes, unknown senders. It must reject or ignore them without panicking. It must never
///   change a vote, lower its term, or acknowledge what is not durable.
///
/// In both modes, the input also decides on witnesses and zones.
///
/// The engine may stop if its peers provably violate Raft, with two leaders in one term or entries that
/// conflict with committed ones. Data is then lost whatever it does, so it panics with a message that says
/// so, and [`Raft`](openconsensus::Raft) stops the node.
///
/// # Panics
///
/// If an invariant is violated.
pub fn engine(data: &[u8]) {
    let mut input = BytesIn::new(data);
    if input.byte().is_multiple_of(2) {
        cluster::run(&mut input);
    } else {
        lone::run(&mut input);
    }
}

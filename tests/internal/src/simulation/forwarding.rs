//! Checks that a forwarded write does not end with an unknown outcome although nothing was lost: a leader
//! that has received it responds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use openconsensus::wire::Body;
use openconsensus::{Message, Term};

use super::world::World;
use crate::engines::Test;

/// The forwarded writes that have reached one node in its latest term as the leader.
#[derive(Debug, Default)]
pub(super) struct ForwardedWrites {
    term: Term,
    /// By sender and number: when each first arrived, or `None` once the leader has responded.
    arrivals: BTreeMap<(u64, u64), Option<Instant>>,
    /// When the node last stepped with a timeout.
    timeout_at: Option<Instant>,
}

impl World {
    /// Notes a message that is about to be delivered.
    pub(super) fn note_forwarded_write(&mut self, from: u64, to: u64, message: &Message<Test>) {
        let Body::WriteRequest { number, .. } = message.body else { return };
        let (now, engine) = (self.clock_of(to), self.nodes[&to].engine());
        if engine.leading_term() == Some(message.term) && engine.membership().is_member(from) {
            let writes = &mut self.envs[to as usize].forwarded;
            if writes.term != message.term {
                *writes = ForwardedWrites { term: message.term, ..ForwardedWrites::default() };
            }
            writes.arrivals.entry((from, number)).or_insert(Some(now));
        }
    }

    /// Notes a message that `id` sends.
    pub(super) fn note_write_response(&mut self, id: u64, to: u64, message: &Message<Test>) {
        if let Body::WriteResponse { number, .. } | Body::WriteRejected { number, .. } = message.body {
            self.envs[id as usize].forwarded.arrivals.insert((to, number), None);
        }
    }

    /// Notes that `id` steps with a timeout, and has then done all that was due.
    pub(super) fn note_timeout(&mut self, id: u64) {
        self.envs[id as usize].forwarded.timeout_at = Some(self.clock_of(id));
    }

    /// Call it once the node's messages have been sent.
    pub(super) fn check_forwarded_writes(&mut self, id: u64) {
        let writes = &mut self.envs[id as usize].forwarded;
        let leading = self.nodes[&id].engine().leading_term();
        let Some(timeout_at) = writes.timeout_at.take().filter(|_| leading == Some(writes.term)) else {
            return;
        };
        let patience = Duration::from_millis(self.config.election_timeout_ms);
        let ignored = writes.arrivals.iter().find(|(_, at)| at.is_some_and(|at| at + patience <= timeout_at));
        if let Some(((from, number), _)) = ignored {
            panic!("the write #{number} of node {from} has reached the leader {id}, and gets no response");
        }
    }
}

/// Gives a duplicate of a forwarded write its own commands, as a real network does. The leader ignores a copy
/// that shares them.
pub(super) fn unshare(message: &mut Message<Test>) {
    if let Body::WriteRequest { commands, .. } = &mut message.body {
        *commands = Vec::from_iter(commands.iter().cloned()).into();
    }
}

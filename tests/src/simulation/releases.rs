//! Nodes of earlier releases. They run today's engine, without the messages that their release neither sends nor understands.

use fastrand::Rng;
use openconsensus::{Body, Message};

use super::event::Ids;
use super::features::{Feature, Features};
use super::world::World;
use crate::engines::{Test, is_advisory};

/// The nodes that run an earlier release.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OldNodes {
    /// The nodes of 0.1.2, which have no health reports.
    pub(super) silent: Ids,
    /// Those and the nodes of 0.1.3. They know nothing of invitations, of a full disk, or of a leader that asks for a read index.
    pub(super) all: Ids,
}

impl OldNodes {
    pub(super) fn draw(rng: &mut Rng, features: Features, nodes: u64) -> Self {
        let mut draw = |release: Feature| -> Vec<u64> {
            let first = rng.u64(1..=nodes);
            (1..=nodes).filter(|id| features.has(release) && (*id == first || rng.u64(0..4) == 0)).collect()
        };
        let (silent, later) = (draw(Feature::Release012), draw(Feature::Release013));
        Self { silent: silent.iter().copied().collect(), all: silent.into_iter().chain(later).collect() }
    }
}

impl World {
    /// Whether `message` is lost because one end of its link runs an earlier release.
    pub(super) fn is_lost_on_old_node(&mut self, from: u64, to: u64, message: &Message<Test>) -> bool {
        let OldNodes { silent, all } = self.old_nodes;
        if (silent.contains(from) || silent.contains(to)) && is_advisory(&message.body) {
            self.used.add_if(Feature::Release012, true);
            return true;
        }
        let is_request = matches!(message.body, Body::TransferRequest { .. } | Body::ReadRequest { .. });
        is_request && (all.contains(from) || all.contains(to)) && self.is_from_leader(from, message)
    }

    /// Whether the sender has led in the term of `message`.
    pub(super) fn is_from_leader(&self, from: u64, message: &Message<Test>) -> bool {
        self.oracle.leader_of(message.term) == Some(from)
    }
}

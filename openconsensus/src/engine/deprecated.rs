//! Methods of earlier releases, kept so that existing programs compile.

use std::hash::Hash;
use std::time::Instant;

use crate::message::{InstallSnapshot, Message};
use crate::types::{Entry, Membership, TypeConfig};

use super::{Effects, Engine, Fingerprint};

impl<C: TypeConfig> Engine<C> {
    /// Replaces `effects` with the result of [`take_effects`](Self::take_effects).
    #[deprecated(note = "use `take_effects`")]
    pub fn take_effects_into(&mut self, now: Instant, effects: &mut Effects<C>) {
        *effects = self.take_effects(now);
    }
}

impl<C: TypeConfig> Fingerprint<'_, C> {
    /// Hashes an optional node id.
    #[deprecated(note = "use `node`")]
    pub fn node_or_none(&mut self, id: Option<C::NodeId>) {
        self.node(&id);
    }

    /// Hashes a set of node ids, independently of their order.
    #[deprecated(note = "use `part` for a membership, or `node` for each id")]
    pub fn nodes(&mut self, ids: impl IntoIterator<Item = C::NodeId>) {
        self.node_set(&ids.into_iter().collect::<Vec<_>>());
    }
}

impl<C: TypeConfig<Command: Hash, Node: Hash>> Fingerprint<'_, C> {
    /// Hashes a message.
    #[deprecated(note = "use `part`")]
    pub fn message(&mut self, message: &Message<C>) {
        self.part(message);
    }

    /// Hashes an entry.
    #[deprecated(note = "use `part`")]
    pub fn entry(&mut self, entry: &Entry<C>) {
        self.part(entry);
    }

    /// Hashes a membership.
    #[deprecated(note = "use `part`")]
    pub fn membership(&mut self, membership: &Membership<C>) {
        self.part(membership);
    }

    /// Hashes the header of a snapshot transfer.
    #[deprecated(note = "use `part`")]
    pub fn install_snapshot(&mut self, snapshot: &InstallSnapshot<C>) {
        self.part(snapshot);
    }
}

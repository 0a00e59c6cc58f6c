//! Carries the driver's own messages, which change no Raft state, under the engine's addressing and identity
//! checks.

use crate::engine::{Dirty, Engine};
use crate::message::{Body, Message};
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    /// Whether a driver message is from a peer, of the current term, and addressed to this store.
    pub(crate) fn accepts_driver_message(&self, from: C::NodeId, message: &Message<C>) -> bool {
        from != self.id && message.term == self.term && self.is_recipient(message.recipient, false)
    }

    /// Adds a driver message to the next effects, before the appends of any later entry.
    pub(crate) fn send_driver_message(&mut self, to: C::NodeId, body: Body<C>) {
        if !self.failed {
            self.dirty = self.dirty.max(Dirty::Outbox);
            self.send(to, body);
        }
    }
}

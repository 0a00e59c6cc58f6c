//! The addresses of a node's peers, including those that its membership does not list.

use crate::engine::Engine;
use crate::types::TypeConfig;

/// How many return addresses a node keeps. Any sender can add one.
const RETURN_ADDRESSES_MAX: usize = 256;

impl<C: TypeConfig> Engine<C> {
    /// Where to send a message or snapshot for `id`: the address of a member, of a node that is about to
    /// join, or of one that was removed.
    ///
    /// The address of any other recipient is its [return address](Self::set_return_address). If the driver
    /// sets none, this returns `None`, and the driver must respond on the connection on which that node has
    /// called.
    #[inline(always)]
    pub fn address(&self, id: C::NodeId) -> Option<&C::Node> {
        match self.log.membership().node(id) {
            Some(node) if self.return_addresses.is_empty() => Some(node),
            listed => self.look_up_address(id, listed),
        }
    }

    /// Records the address at which `peer` says that it listens. Send your own with each message and
    /// snapshot, and call this on receipt.
    ///
    /// A log cannot tell every address that a node needs. A new node has no membership, and a voter that was
    /// down may know neither its new leader nor that a leader has moved. Both must respond before they get
    /// the entries that would tell them.
    ///
    /// A member uses a return address only for its leader, and for nodes that its membership does not list.
    /// So a stranger with the id of a member diverts no call of a leader or candidate. The engine keeps the
    /// addresses of the latest 256 senders, in memory.
    pub fn set_return_address(&mut self, peer: C::NodeId, node: C::Node) {
        let known = self.return_addresses.iter().rposition(|(id, _)| *id == peer);
        if let Some(replaced) = known.or((RETURN_ADDRESSES_MAX <= self.return_addresses.len()).then_some(0)) {
            self.return_addresses.remove(replaced);
        }
        self.return_addresses.push((peer, node));
    }

    fn look_up_address<'a>(&'a self, id: C::NodeId, listed: Option<&'a C::Node>) -> Option<&'a C::Node> {
        let returned = || self.return_addresses.iter().rfind(|(peer, _)| *peer == id).map(|(_, node)| node);
        // A log that does not name this node yet may have the addresses of an earlier cluster.
        let may_be_outdated =
            self.followed() == Some(id) || !self.log.membership().names(self.id, self.store);
        listed
            .map(|listed| may_be_outdated.then(returned).flatten().unwrap_or(listed))
            .or_else(|| self.joining.as_ref()?.pending_address(id))
            .or_else(returned)
            .or_else(|| self.log.former_address(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ValidConfig;
    use crate::engine::{Input, Recovered};
    use crate::message::{Body, Message};
    use crate::testing::{Addressed, start};
    use crate::types::{Entry, HardState, LogId, Membership, Payload, Recipient, StoreId};

    /// Node `n` listens at `"{place} n"`, and has the store `n`.
    fn members(place: &str, ids: &[u64]) -> Payload<Addressed> {
        let nodes = ids.iter().map(|id| (*id, format!("{place} {id}"))).collect();
        let stores = ids.iter().map(|id| (*id, StoreId::new((*id).into()))).collect();
        Payload::Membership(Membership::of_voters(nodes).with_stores(&stores))
    }

    /// Node 1, whose log has one membership.
    fn engine(ids: &[u64]) -> Engine<Addressed> {
        let log = vec![Entry::new(LogId::new(1, 1), members("listed", ids))].into();
        let mut recovered = Recovered::fresh(1).with_log(LogId::ZERO, &log);
        recovered.hard_state = HardState { term: 1, ..recovered.hard_state };
        Engine::new(ValidConfig::default(), recovered, start()).unwrap()
    }

    fn append(engine: &mut Engine<Addressed>, from: u64, term: u64, payload: Payload<Addressed>) {
        let entries = vec![Entry::new(LogId::new(term, 2), payload)].into();
        let mut message = Message::new(term, Body::Append { prev: LogId::new(1, 1), entries, commit: 0 });
        message.recipient = Recipient { store: StoreId::new(1), ..Recipient::default() };
        engine.step(start(), Input::Receive { from, message });
        assert_eq!((engine.leader(), engine.last()), (Some(from), LogId::new(term, 2)));
    }

    fn addresses(engine: &Engine<Addressed>) -> [&str; 3] {
        [2, 3, 4].map(|id| engine.address(id).map_or("none", String::as_str))
    }

    #[test]
    fn member_uses_the_return_address_of_its_leader_and_of_unknown_nodes() {
        let mut engine = engine(&[1, 2, 3]);
        assert_eq!(addresses(&engine), ["listed 2", "listed 3", "none"]);
        (2..=4).for_each(|id| engine.set_return_address(id, format!("told {id}")));
        assert_eq!(addresses(&engine), ["listed 2", "listed 3", "told 4"]);
        append(&mut engine, 2, 2, Payload::Blank);
        engine.set_return_address(4, "moved 4".into());
        assert_eq!(addresses(&engine), ["told 2", "listed 3", "moved 4"]);
    }

    #[test]
    fn node_that_its_log_does_not_name_prefers_return_addresses() {
        let mut engine = engine(&[2, 3]);
        engine.set_return_address(2, "told 2".into());
        assert_eq!(addresses(&engine), ["told 2", "listed 3", "none"]);
    }

    #[test]
    fn address_outlasts_a_removal_and_a_truncation() {
        let mut engine = engine(&[1, 2, 3]);
        append(&mut engine, 2, 2, members("later", &[1, 2, 4]));
        assert_eq!(addresses(&engine), ["later 2", "listed 3", "later 4"]);
        append(&mut engine, 3, 3, Payload::Blank);
        assert_eq!(addresses(&engine), ["listed 2", "listed 3", "later 4"]);
    }

    #[test]
    fn only_the_latest_senders_keep_their_return_addresses() {
        let mut engine = engine(&[1]);
        for id in 5..5 + RETURN_ADDRESSES_MAX as u64 {
            engine.set_return_address(if id == 5 { 3 } else { 2 }, "told".into());
            engine.set_return_address(id, "told".into());
        }
        assert_eq!(addresses(&engine), ["told", "none", "none"]);
        assert_eq!(engine.return_addresses.len(), RETURN_ADDRESSES_MAX);
    }
}

//! `Addresses`: the return addresses that the application has supplied, with a bound on their number.

use std::collections::BTreeMap;

use crate::types::TypeConfig;

/// An address stays until at least this many others have been set or used after it.
const GENERATION_MAX: usize = 4096;

pub(super) struct Addresses<C: TypeConfig> {
    current: BTreeMap<C::NodeId, C::Node>,
    previous: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig> Addresses<C> {
    pub(super) fn new() -> Self {
        Self { current: BTreeMap::new(), previous: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, peer: C::NodeId, node: C::Node) {
        self.current.insert(peer, node);
        if GENERATION_MAX < self.current.len() {
            self.previous = std::mem::take(&mut self.current);
        }
    }

    pub(super) fn look_up(&mut self, peer: C::NodeId) -> Option<C::Node> {
        let node = self.current.get(&peer).or_else(|| self.previous.get(&peer))?.clone();
        self.set(peer, node.clone());
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    #[test]
    fn only_unused_addresses_are_forgotten() {
        let mut addresses = Addresses::<U64>::new();
        for peer in 0..3 * GENERATION_MAX as u64 {
            addresses.set(peer, ());
            assert!(peer % 4000 != 0 || addresses.look_up(0).is_some(), "{peer}");
        }
        assert_eq!(addresses.look_up(1), None);
    }
}

//! Checks that uncommitted memberships cannot deadlock elections, whichever nodes fail next.
//!
//! A run would show such a deadlock only if exactly those nodes then failed for good.

use std::collections::BTreeMap;

use openconsensus::{LogId, Membership, Payload};

use super::Oracle;
use crate::engines::Test;
use crate::engines::node::Node;

impl Oracle {
    /// If some of the nodes are a quorum of the committed membership, and of each uncommitted one that is in effect on one of
    /// them, they must be able to elect a leader without the others.
    pub(super) fn check_electability(&self, nodes: &BTreeMap<u64, Node>) {
        let alive: Vec<&Node> = nodes.values().filter(|node| node.is_alive()).collect();
        let is_pending = |node: &&Node| {
            let at = node.engine().membership_at().log_id;
            at != LogId::ZERO && self.committed_at(at.index) != Some(at)
        };
        // Such a node has entries that are not in its view of the disk yet. The check runs again once they are.
        let is_within_step = |node: &&Node| node.engine().last() != node.view.last();
        if self.has_lost_disk || !alive.iter().any(is_pending) || alive.iter().any(is_within_step) {
            return;
        }
        let last_committed = self.committed.last_key_value().map(|(_, (id, _))| *id);
        let Some(committed) = last_committed.and_then(|id| self.membership_upto(id)) else { return };
        for set in 1..1_u32 << alive.len() {
            let survivors: Vec<&Node> = alive
                .iter()
                .enumerate()
                .filter(|(at, _)| set >> at & 1 == 1)
                .map(|(_, node)| *node)
                .collect();
            let pending = survivors.iter().copied().filter(is_pending).map(|node| node.engine().membership());
            let has_quorum = |membership| is_quorum(membership, &survivors, |_| true);
            let can_win = |node: &&Node| {
                let would_vote = |voter: &Node| voter.view.last() <= node.view.last();
                self.may_campaign(node) && is_quorum(node.engine().membership(), &survivors, would_vote)
            };
            assert!(
                !pending.chain([committed]).all(has_quorum) || survivors.iter().any(can_win),
                "these nodes are a quorum of each membership, but could elect no leader: {:?}",
                Vec::from_iter(survivors.iter().map(|node| describe(node)))
            );
        }
    }

    /// A former voter may campaign until it knows that the change is committed (thesis 4.2.2).
    fn may_campaign(&self, node: &Node) -> bool {
        let at = node.engine().membership_at();
        let previous = || self.membership_upto(self.entries.get(&at.log_id)?.0);
        at.membership.is_voter(node.id)
            || node.engine().committed() < at.log_id.index
                && previous().is_some_and(|membership| membership.is_voter(node.id))
    }

    /// The effective membership of a log that ends with `last`.
    fn membership_upto(&self, mut last: LogId) -> Option<&Membership<Test>> {
        loop {
            match self.entries.get(&last)? {
                (_, Payload::Membership(membership)) => return Some(membership),
                (before, _) => last = *before,
            }
        }
    }
}

/// Whether those of `nodes` that `counts` selects are a quorum, with the stores that `membership` names.
fn is_quorum(membership: &Membership<Test>, nodes: &[&Node], counts: impl Fn(&Node) -> bool) -> bool {
    membership.is_quorum(|id| {
        let has_store = |node: &Node| membership.store(id).is_none_or(|it| it == node.disk.hard_state.store);
        nodes.iter().any(|node| node.id == id && has_store(node) && counts(node))
    })
}

fn describe(node: &Node) -> String {
    format!("node {} with last entry {} and {}", node.id, node.view.last(), node.engine().membership())
}

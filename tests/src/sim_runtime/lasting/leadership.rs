//! The oracle for leadership while writes are owed: it settles within the recovery time and not on a stuck node, and only a priority
//! deposes a leader that can serve.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::{RoleName, Term};

use super::faults::Fault;
use super::promise::{Owed, View};
use crate::sim_runtime::campaign::{Group, Site};

/// A leader with a slow disk hands over within this many of its own log writes.
const SLOW_CALLS_MAX: u32 = 12;

pub(super) struct Leaders {
    site: Site,
    history: Vec<Leadership>,
    /// The leader has crashed before the first tick, and had no successor yet.
    has_lost_first: bool,
    /// The full voters at the start, whose priorities count.
    voters: Vec<u64>,
    /// The full nodes that have been in a quorum that owes writes at every tick, and that the operator has left alone.
    pub(super) always_able: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Leadership {
    id: u64,
    term: Term,
    since: Duration,
    /// Whether it began after the recovery time.
    is_late: bool,
}

impl Leaders {
    pub(super) fn new(group: &Group, site: &Site) -> Self {
        let nodes = group.nodes().into_iter().map(|node| node.raft.metrics().latest());
        let leader = nodes.filter(|node| node.role == RoleName::Leader).max_by_key(|node| node.term);
        let since = group.world().elapsed();
        let first =
            leader.map(|leader| Leadership { id: leader.id, term: leader.term, since, is_late: false });
        let always_able =
            group.hosts().into_iter().filter(|id| !site.features.witnesses.contains(id)).collect();
        let voters = group.memberships()[0].full_voters().collect();
        Self {
            voters,
            site: site.clone(),
            history: first.into_iter().collect(),
            has_lost_first: false,
            always_able,
        }
    }

    /// Records that the leader was killed just before [`new`](Self::new).
    pub(super) fn note_killed_leader(&mut self) {
        self.has_lost_first = self.history.is_empty();
    }

    /// Whether a former leader has crashed or is partitioned, so that its successor cannot learn what it has committed.
    pub(super) fn has_lost_one(&self, view: &View<'_>) -> bool {
        let (faults, leader) = (view.faults, view.leader.as_ref().map(|leader| leader.term));
        if self.has_lost_first {
            return true;
        }
        self.history.iter().filter(|former| Some(former.term) != leader).any(|&Leadership { id, .. }| {
            faults.has(id, |fault| matches!(fault, Fault::Down | Fault::LongInstall(_)))
                || view.nodes.keys().any(|peer| faults.is_cut(id, *peer) || faults.is_thin(id, *peer))
        })
    }

    pub(super) fn has_changed(&self, view: &View<'_>) -> bool {
        self.history.first().map(|first| first.term) != view.leader.as_ref().map(|leader| leader.term)
    }

    /// Whether the leader at the start has been able to commit ever since, and has no reason to yield to a priority.
    pub(super) fn is_first_able(&self, view: &View<'_>) -> bool {
        let is_able =
            |first: &Leadership| self.always_able.contains(&first.id) && view.able.contains(&first.id);
        self.history.first().is_some_and(is_able) && !self.site.features.has_priorities()
    }

    /// Returns since when the current leader leads, if writes are owed.
    pub(super) fn check(&mut self, view: &View<'_>) -> Option<Duration> {
        self.always_able.retain(|id| view.able.contains(id));
        let leader = view.leader.as_ref()?;
        let (id, term, is_late) = (leader.id, leader.term, view.is_due && view.owed == Owed::Writes);
        if self.history.last().is_none_or(|last| last.term < term) {
            self.history.push(Leadership { id, term, since: view.now, is_late });
        }
        let (history, features) = (&self.history, &self.site.features);
        let (current, earlier) = history.split_last().filter(|_| view.owed == Owed::Writes)?;
        let voters = || self.voters.iter().copied();
        let outranking =
            |id| voters().filter(|voter| features.priority(id) < features.priority(*voter)).count();
        if earlier.iter().any(|old| self.always_able.contains(&old.id) && outranking(old.id) == 0) {
            view.fail("healthy leaders stay", format_args!("{history:?}"));
        }
        // Each voter with a higher priority may try once, and lose leadership again. Its back-off outlasts the run.
        // A leader with faulty links may serve until its backlog has grown, and then hand over once.
        let is_late_hand_over = |pair: &[Leadership]| {
            pair[1].is_late && pair[0].id != pair[1].id && !view.able.contains(&pair[0].id)
        };
        let late_max =
            2 * voters().map(outranking).max()? + usize::from(history.windows(2).any(is_late_hand_over));
        if late_max < history.iter().filter(|leader| leader.is_late).count() {
            view.fail("leadership settles", format_args!("{history:?}"));
        }
        let is_unfit = |fault: &Fault| match fault {
            Fault::DiskFull | Fault::StuckApply | Fault::SlowApply(_) | Fault::StalledFsync => true,
            // It compares its speed with that of the voters that it reaches, which old nodes do not report.
            Fault::SlowFsync(time) => {
                let is_peer = |peer: u64| view.able.contains(&peer) && view.faults.is_connected(id, peer);
                let membership = &leader.membership.membership;
                view.changed_at.max(current.since) + *time * SLOW_CALLS_MAX < view.now
                    && features.old_nodes.is_empty()
                    && membership.is_quorum(is_peer)
                    && membership.full_voters().any(is_peer)
            }
            _ => false,
        };
        if view.is_busy && view.is_due && view.faults.has(id, is_unfit) {
            view.fail("sick leaders yield", format_args!("{history:?}"));
        }
        (current.term == term).then_some(current.since)
    }
}

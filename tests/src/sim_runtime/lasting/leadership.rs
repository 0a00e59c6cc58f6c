//! The oracle for leadership, while writes must succeed. Leadership settles within the recovery time, and not
//! on a stuck node. Only a higher priority deposes a leader that can serve. A leader with a very slow store
//! hands over within eight stall timeouts plus twelve calls of that store.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::{RaftMetrics, RoleName, Term};

use super::faults::Fault;
use super::promise::{Owed, View};
use crate::sim_runtime::campaign::{Group, RankedKv, Site};

/// A node notices a slow store within this many calls of it.
const SLOW_CALLS_MAX: u32 = 12;
/// A leader then hands over within this many stall timeouts: 40 s by default.
const SLOW_STALL_TIMEOUTS_MAX: u64 = 8;

pub(super) struct Leaders {
    site: Site,
    history: Vec<Leadership>,
    /// The leader has crashed before the first tick, and had no successor yet.
    has_lost_first: bool,
    /// The full voters at the start, whose priorities count.
    voters: Vec<u64>,
    /// The full nodes that have been in a quorum that must commit writes at every tick, and that the operator
    /// has left alone.
    pub(super) always_able: BTreeSet<u64>,
    /// Whether the leader is slow, and has yet to hand over.
    pub(super) awaits_transfer: bool,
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
            awaits_transfer: false,
        }
    }

    /// Records that the leader was killed just before [`new`](Self::new).
    pub(super) fn note_killed_leader(&mut self) {
        self.has_lost_first = self.history.is_empty();
    }

    /// Whether a former leader has crashed or is partitioned, so that its successor cannot learn what it has
    /// committed.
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

    /// Returns since when the current leader leads, if writes must succeed.
    pub(super) fn check(&mut self, view: &View<'_>) -> Option<Duration> {
        self.always_able.retain(|id| view.able.contains(id));
        self.awaits_transfer = false;
        let leader = view.leader.as_ref()?;
        let (id, term, is_late) = (leader.id, leader.term, view.is_due && view.owed == Owed::Writes);
        if self.history.last().is_none_or(|last| last.term < term) {
            // A pool may have any number of dead connections, and each costs a timeout.
            if let Some(former) = self.history.last()
                && let Some(lost_at) = view.site.nat.lost_call_at(former.id)
                && view.now < lost_at + super::recovery_max(&view.group.shared.options.config)
            {
                self.always_able.remove(&former.id);
            }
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
        // Each voter with a higher priority may try once, and lose leadership again. Its back-off outlasts
        // the run. A leader that is slow or has faulty links may serve for a while, and then hand over once.
        let is_late_hand_over =
            |[old, new]: &[Leadership; 2]| new.is_late && old.id != new.id && !view.able.contains(&old.id);
        let late_max =
            2 * voters().map(outranking).max()? + usize::from(history.array_windows().any(is_late_hand_over));
        let late = history.iter().filter(|leader| leader.is_late).count();
        if late_max < late && current.is_late && current.since == view.now {
            view.miss("leadership settles", format_args!("{history:?}"));
        }
        let is_stuck =
            |fault: &Fault| matches!(fault, Fault::DiskFull | Fault::StuckApply | Fault::StalledFsync);
        let transfer_max = transfer_max(view, leader).filter(|_| view.is_busy);
        self.awaits_transfer = transfer_max.is_some();
        let has_stayed =
            transfer_max.is_some_and(|time| view.changed_at.max(current.since) + time < view.now);
        if view.is_busy && view.is_due && (has_stayed || view.faults.has(id, is_stuck)) {
            view.miss("sick leaders yield", format_args!("{history:?}"));
        }
        (current.term == term).then_some(current.since)
    }
}

/// The time in which `leader` must hand over, if it is slow. Either fault costs each write over half an
/// election timeout.
fn transfer_max(view: &View<'_>, leader: &RaftMetrics<RankedKv>) -> Option<Duration> {
    // It compares its speed with that of the voters that it reaches.
    let is_peer = |peer: u64| view.able.contains(&peer) && view.faults.is_connected(leader.id, peer);
    let membership = &leader.membership.membership;
    let can_compare = membership.is_quorum(is_peer) && membership.full_voters().any(is_peer);
    let call = view.faults.of(leader.id).filter_map(|fault| match fault {
        Fault::SlowApply(time) => Some(*time),
        Fault::SlowFsync(time) if can_compare => Some(*time),
        _ => None,
    });
    let stall_ms = view.group.shared.options.config.tuning.write_stall_timeout_ms;
    Some(call.max()? * SLOW_CALLS_MAX + Duration::from_millis(SLOW_STALL_TIMEOUTS_MAX * stall_ms))
}

//! The oracle for a leader's `health()` while writes must succeed: it names each sick node with its fault,
//! and no healthy node.

use std::collections::BTreeMap;
use std::time::Duration;

use openconsensus::HealthFault::{
    self, ApplySlow, ApplyStalled, CommitSlow, DiskFull, DiskSlow, DiskStalled, LogLagging, Unreachable,
};

use super::BUSY;
use super::faults::Fault;
use super::promise::View;

/// How many maximum election timeouts a new leader gets to judge its peers.
const DIAGNOSIS_TIMEOUTS: u64 = 3;

/// A node reports a slow disk if its appends keep taking this much longer than those of a peer.
const CLEARLY_SLOWER: Duration = Duration::from_millis(50);

pub(super) struct Diagnosis {
    recovery_max: Duration,
    /// When each node was last named as sick.
    named_at: BTreeMap<u64, Duration>,
    /// When each peer was last down. A fault may restart a node.
    down_at: BTreeMap<u64, Duration>,
}

impl Diagnosis {
    pub(super) fn new(recovery_max: Duration) -> Self {
        Self { recovery_max, named_at: BTreeMap::new(), down_at: BTreeMap::new() }
    }

    /// `since` is when the leader began to lead.
    pub(super) fn check(&mut self, view: &View<'_>, since: Duration) {
        let (faults, config) = (view.faults, &view.group.shared.options.config);
        let Some(leader) = view.leader.as_ref().map(|leader| leader.id) else { return };
        // Reading it also keeps a host's copy fresh.
        let health = view.group.raft(leader).metrics().health();
        self.named_at
            .extend(health.peers().filter(|(_, peer)| peer.fault.is_some()).map(|(id, _)| (id, view.now)));
        let down = health.peers().filter(|(id, _)| !view.nodes.contains_key(id));
        self.down_at.extend(down.map(|(id, _)| (id, view.now)));
        let time_to_judge = Duration::from_millis(DIAGNOSIS_TIMEOUTS * config.election_timeout_ms_max());
        let judged_at = since + time_to_judge;
        // A sick leader makes its peers lag.
        if view.now < judged_at || !view.is_due && !view.able.contains(&leader) {
            return;
        }
        for (id, node) in health.peers().chain([(leader, health.own())]) {
            let mut expected = expected_faults(view, leader, id);

            // Without load, only a cut link shows. A leader that stays is not sick enough to notice.
            let shows = id != leader && (view.group.id() == BUSY || faults.is_cut(leader, id));
            let must_show =
                view.is_due && shows && !expected.is_empty() && !self.may_look_healthy(view, leader, id);
            expected.extend(faults.of(id).flat_map(|fault| match fault {
                Fault::MildApply(_) => &[ApplySlow, LogLagging][..],
                // A node with a backlog may be waiting for either store.
                Fault::SluggishFsync(_) if faults.has(id, |it| matches!(it, Fault::MildApply(_))) => {
                    &[DiskSlow]
                }
                // A node that catches up after a snapshot appends several entries at once, which the disk
                // tears into two writes.
                Fault::SluggishFsync(time)
                    if CLEARLY_SLOWER <= 2 * *time
                        && faults.has(id, |it| matches!(it, Fault::SlowApply(_))) =>
                {
                    &[DiskSlow]
                }
                Fault::MildFsync(_) => &[DiskSlow, DiskStalled, LogLagging],
                _ => &[],
            }));
            let has_lost_call = |time| view.site.nat.lost_call_at(id).is_some_and(|at| view.now < at + time);
            if has_lost_call(self.recovery_max) || faults.lagging == Some(id) && !view.is_due {
                expected.extend([LogLagging, Unreachable]);
            }
            let has_just_started = self.down_at.get(&id).is_some_and(|at| view.now < *at + time_to_judge);
            expected.extend(has_just_started.then_some(Unreachable));
            let has_faulty_link = view.nodes.keys().any(|peer| !faults.is_connected(id, *peer));
            if !view.is_due || has_faulty_link || has_lost_call(2 * self.recovery_max) {
                // It may have tried to lead over faulty links or dead connections, or before the last change.
                // The fault outlasts the recovery.
                expected.push(CommitSlow);
            }
            let clause = match node.fault {
                Some(_) if expected.is_empty() => "healthy nodes are not named",
                Some(fault) if view.is_due && !expected.contains(&fault) => "the right fault is named",
                None if must_show => "sick nodes are named",
                Some(_) | None => continue,
            };
            view.fail(clause, format_args!("node {leader} sees node {id} as {node:?}, not {expected:?}"));
        }
    }

    /// A slow node catches up now and then, and has no fault until its backlog has grown again. A long
    /// install shows only while it lasts.
    fn may_look_healthy(&self, view: &View<'_>, leader: u64, id: u64) -> bool {
        let faults = view.faults;
        let is_slow = faults.is_thin(leader, id)
            || faults.has(id, |fault| matches!(fault, Fault::SlowApply(_) | Fault::SlowFsync(_)));
        let is_dormant = faults.has(id, |fault| matches!(fault, Fault::LongInstall(_)))
            && !faults.is_cut(leader, id)
            && view.nodes.get(&id).is_some_and(|node| !node.is_installing_snapshot);
        is_dormant || is_slow && self.named_at.get(&id).is_some_and(|at| view.now < *at + self.recovery_max)
    }
}

/// The faults by which `leader` may describe node `id`. Empty if that node is healthy.
fn expected_faults(view: &View<'_>, leader: u64, id: u64) -> Vec<HealthFault> {
    let faults = view.faults;
    if faults.is_cut(leader, id) || !view.nodes.contains_key(&id) {
        return vec![Unreachable];
    }
    let node = &view.nodes[&id];
    let is_only_installing = node.is_installing_snapshot && node.applied.index == node.committed;
    let own = faults.of(id).flat_map(|fault| match fault {
        // It needed a snapshot before its first call of `apply`. A hung install looks like a long one.
        Fault::StuckApply if faults.lagging == Some(id) || is_only_installing => {
            &[ApplyStalled, LogLagging][..]
        }
        Fault::StuckApply => &[ApplyStalled],
        // It drops entries beyond its limit, and later needs a snapshot.
        Fault::SlowApply(_) => &[ApplySlow, LogLagging],
        Fault::StalledFsync if view.group.id() == BUSY => &[DiskStalled],
        // An append is overdue before the node's own stall timeout has passed. In the idle group the first
        // one may come late.
        Fault::StalledFsync => &[DiskStalled, LogLagging],
        Fault::DiskFull => &[DiskFull],
        Fault::SlowFsync(_) => &[DiskSlow, DiskStalled, LogLagging],
        Fault::LongInstall(_) => &[LogLagging],
        Fault::Down
        | Fault::SluggishFsync(_)
        | Fault::MildApply(_)
        | Fault::MildFsync(_)
        | Fault::ThinLinks { .. }
        | Fault::LosesEntries { .. }
        | Fault::Partition { .. } => &[],
    });
    let mut expected: Vec<HealthFault> = own.copied().collect();
    if faults.is_thin(leader, id) {
        // Heartbeats wait behind the appends.
        expected.extend([LogLagging, Unreachable]);
    }
    expected.extend(faults.loses_entries(leader, id).then_some(LogLagging));
    expected
}

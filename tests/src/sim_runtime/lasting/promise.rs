//! The liveness oracle for lasting faults. While a quorum with a current full voter is healthy and connected:
//!
//! - writes resume within the *recovery time*, the stall timeout plus ten maximum election timeouts, if the
//!   quorum and its learners span the required zones;
//! - otherwise reads do, unless a leader was lost.
//!
//! Under a healthy leader, half the writes succeed. Every node's log and memory stay bounded. Even without
//! such a quorum, every call gets a response.
//!
//! A run that misses the recovery time continues, and [`Recovery`] judges it. A full voter whose commits are
//! late but advance may keep leading, so that time counts from its latest commit.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{Index, LogId, Membership, RaftMetrics, RoleName};

use super::clients::Clients;
use super::diagnosis::Diagnosis;
use super::faults::{Fault, Faults};
use super::leadership::Leaders;
use super::probes::{Pending, Probes, Write};
use super::{EVENTS, HOLD_BYTES, TICK};
use crate::sim_runtime::campaign::{Group, LARGE_BYTES, RankedKv, Site, SnapshotView};
use crate::sim_runtime::hosts::lock;
use crate::verdict::Recovery;

/// What the cluster must serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owed {
    Nothing,
    Reads,
    /// And reads.
    Writes,
}

/// What a healthy, connected `quorum` must serve if its full voters are current.
pub(super) fn owed_by(quorum: &[u64], membership: &Membership<RankedKv>, commit_zones: u32) -> Owed {
    if !membership.full_voters().any(|id| quorum.contains(&id)) {
        return Owed::Nothing;
    }
    if has_zones(quorum.iter().copied(), membership, commit_zones) { Owed::Writes } else { Owed::Reads }
}

pub(super) fn has_zones(
    ids: impl Iterator<Item = u64>,
    membership: &Membership<RankedKv>,
    required: u32,
) -> bool {
    let zones = ids.filter(|id| !membership.is_witness(*id)).filter_map(|id| membership.zone(id));
    required <= 1 || required as usize <= zones.collect::<BTreeSet<_>>().len()
}

/// The state of a group at one tick.
pub(super) struct View<'a> {
    pub(super) group: &'a Group,
    pub(super) site: &'a Site,
    pub(super) faults: &'a Faults,
    pub(super) now: Duration,
    /// The running nodes.
    pub(super) nodes: BTreeMap<u64, Arc<RaftMetrics<RankedKv>>>,
    /// The leader with the highest term.
    pub(super) leader: Option<Arc<RaftMetrics<RankedKv>>>,
    pub(super) owed: Owed,
    /// The members of the quorums that must commit writes.
    pub(super) able: BTreeSet<u64>,
    /// Whether the group gets calls.
    pub(super) is_busy: bool,
    /// The last change of circumstances, and whether the recovery time has passed since.
    pub(super) changed_at: Duration,
    pub(super) is_due: bool,
    /// The first requirement that is overdue at this tick.
    missed: OnceCell<String>,
}

pub(super) struct Promise {
    group: Group,
    site: Site,
    pub(super) probes: Probes,
    pub(super) recovery_max: Duration,
    pub(super) recovery: Recovery,
    /// The last entry that the leader had applied at the previous tick.
    applied: LogId,
    /// When a late commit last counted as a write or as a read.
    credited_at: BTreeMap<Owed, Duration>,
    /// The zone rule that the operator wants, and has been able to ask for.
    pub(super) commit_zones: u32,
    /// What the cluster must serve, and since when.
    owed: Option<(Owed, Duration)>,
    /// The last change of the faults, of what the cluster must serve, or of the membership.
    pub(super) changed_at: Duration,
    first_call_at: Option<Duration>,
    /// The highest [`View::progress`] so far, and when it last passed more than no-ops.
    progress: (Index, Duration),
    /// When each node last led.
    led_at: BTreeMap<u64, Duration>,
    /// The number of faults, which grows when a machine is deleted.
    faults: usize,
    /// What the cluster had to serve for a whole recovery time.
    checked: BTreeSet<Owed>,
    pub(super) leaders: Leaders,
    diagnosis: Diagnosis,
    clients: Clients,
}

impl Promise {
    pub(super) fn new(group: &Group, site: &Site) -> Self {
        let (config, commit_zones) = (&group.shared.options.config, group.memberships()[0].commit_zones());
        let recovery_max = super::recovery_max(config);
        Self {
            group: group.clone(),
            site: site.clone(),
            probes: Probes::new(group, site, commit_zones),
            recovery_max,
            recovery: Recovery::new(recovery_max),
            applied: LogId::default(),
            credited_at: BTreeMap::new(),
            commit_zones,
            owed: None,
            changed_at: Duration::ZERO,
            first_call_at: None,
            progress: (0, Duration::ZERO),
            led_at: BTreeMap::new(),
            faults: 0,
            checked: BTreeSet::new(),
            leaders: Leaders::new(group, site),
            diagnosis: Diagnosis::new(recovery_max),
            clients: Clients::default(),
        }
    }

    /// Checks every requirement, and makes calls if `is_busy`.
    pub(super) fn tick(&mut self, faults: &Faults, is_busy: bool) {
        let (group, site) = (self.group.clone(), self.site.clone());
        let mut view = View::new(&group, &site, faults, self.commit_zones, is_busy);
        if view.owed == Owed::Reads && self.leaders.has_lost_one(&view) {
            view.owed = Owed::Nothing;
        }
        if self.owed.is_none_or(|(owed, _)| owed != view.owed) {
            (self.owed, self.changed_at) = (Some((view.owed, view.now)), view.now);
        }
        if is_busy && self.first_call_at.is_none() {
            (self.first_call_at, self.changed_at) = (Some(view.now), view.now);
        }
        if std::mem::replace(&mut self.faults, faults.sick.len()) != faults.sick.len() {
            self.changed_at = view.now;
        }
        view.changed_at = self.changed_at;
        view.is_due = self.changed_at + self.recovery_max < view.now;
        if !group.observed.oracle.violations().is_empty() {
            group.check();
        }
        if let Some(index) = view.progress().filter(|index| self.progress.0 < *index) {
            // Each new leader commits a no-op, which serves no caller.
            let is_useful = (self.progress.0 + 1..=index).any(|index| !group.observed.oracle.is_noop(index));
            self.progress = (index, if is_useful { view.now } else { self.progress.1 });
        }
        let leading = view.nodes.values().filter(|node| node.role == RoleName::Leader);
        self.led_at.extend(leading.map(|node| (node.id, view.now)));
        self.credit_late_commits(&view);
        self.check_service(&view);
        if is_busy {
            self.clients.tick(&view, &mut self.probes, self.recovery_max);
        }
        self.check_responses(&view);
        view.check_log_sizes();
        if let Some(since) = self.leaders.check(&view) {
            self.check_useful_work(&view, since);
            // A diagnosis is due only once the cluster has recovered.
            view.is_due &= view.missed.get().is_none()
                && self.recovery.missed_at().is_none_or(|at| at + self.recovery_max < view.now);
            self.diagnosis.check(&view, since);
        }
        if let Some(what) = view.missed.take()
            && let Err(outage) = self.recovery.miss(faults.count(), self.changed_at, view.now, what)
        {
            view.abort(&outage);
        }
        if is_busy {
            self.call(&view);
        }
    }

    /// Whether a requirement was overdue at the latest tick.
    pub(super) fn is_overdue(&self) -> bool {
        self.recovery.missed_at().is_some_and(|at| self.group.world().elapsed() < at + 2 * TICK)
    }

    /// Whether the run must continue, to show that the cluster recovers or that a slow leader leaves.
    pub(super) fn is_pending(&self) -> bool {
        self.recovery.is_pending(self.group.world().elapsed()) || self.leaders.awaits_transfer
    }

    pub(super) fn events(&self) -> Vec<&'static str> {
        let events = [(Owed::Writes, EVENTS[0]), (Owed::Reads, EVENTS[1])].into_iter();
        events.filter(|(owed, _)| self.checked.contains(owed)).map(|(_, event)| event).collect()
    }

    /// Calls a node that should serve, and now and then any node. A leader with a broken link to a healthy
    /// node may still have a quorum. It then stays, and that node cannot serve.
    fn call(&mut self, view: &View<'_>) {
        let (faults, mut random) = (view.faults, self.group.world().generator());
        let leader = view.leader.as_ref().map(|leader| leader.id);
        let is_full = |id: &u64| {
            !view.nodes[id].store.is_witness() && view.nodes[id].membership.membership.is_member(*id)
        };
        let full: Vec<u64> = view.nodes.keys().copied().filter(is_full).collect();
        let mut serving = full.clone();
        serving.retain(|id| {
            let is_member =
                view.leader.as_ref().is_none_or(|leader| leader.membership.membership.is_member(*id));
            is_member
                && faults.is_healthy(*id)
                && leader.is_none_or(|leader| faults.is_connected(leader, *id))
        });
        let (healthy, leader) = (random.choice(serving), leader.filter(is_full));
        let target = if faults.writes_on_leader { leader.or(healthy) } else { healthy.or(leader) };
        let has_room = |id: &u64| !faults.has(*id, |fault| *fault == Fault::DiskFull);
        target.filter(has_room).or(healthy).into_iter().for_each(|id| self.probes.write(id));
        healthy.or(leader).into_iter().for_each(|id| self.probes.read(id));
        match (random.choice(full), random.u8(..8)) {
            (Some(id), 0) if has_room(&id) => self.probes.write(id),
            (Some(id), 1 | 2) => self.probes.read(id),
            _ => {}
        }
    }

    /// Counts a late commit as service, unless it is the first of its term. Thin links also delay reads.
    fn credit_late_commits(&mut self, view: &View<'_>) {
        let Some(leader) = view.leader.as_ref().filter(|leader| !leader.store.is_witness()) else { return };
        let before = std::mem::replace(&mut self.applied, leader.applied);
        let has_advanced = before.term == self.applied.term && before.index < self.applied.index;
        if has_advanced && view.has_late_commits(leader) {
            self.credited_at.insert(Owed::Writes, view.now);
            if view.nodes.keys().any(|peer| view.faults.is_thin(leader.id, *peer)) {
                self.credited_at.insert(Owed::Reads, view.now);
            }
        }
    }

    fn check_service(&mut self, view: &View<'_>) {
        let (Some((owed, since)), Some(first_call_at)) = (self.owed, self.first_call_at) else { return };
        let since = since.max(first_call_at);
        if since + self.recovery_max < view.now {
            self.checked.insert(owed);
        }
        let (written_at, read_at) = {
            let seen = lock(&self.probes.seen);
            (seen.written_at, seen.read_at)
        };
        for (level, clause, at) in
            [(Owed::Writes, "writes resume", written_at), (Owed::Reads, "reads continue", read_at)]
        {
            let at = at.max(self.credited_at.get(&level).copied());
            let outage = view.now - at.unwrap_or(since).max(since);
            if level <= owed && self.recovery_max + TICK < outage {
                view.miss(clause, format_args!("none has succeeded for {outage:?}"));
            }
        }
    }

    /// Half the writes of a second must succeed, once a leader that can serve has led since `since`, and has
    /// had time to clear the backlog. They get another second to end.
    fn check_useful_work(&self, view: &View<'_>, since: Duration) {
        let (second, Some(leader)) = (Duration::from_secs(1), &view.leader) else { return };
        if !view.is_due || !view.able.contains(&leader.id) || view.now < since + 4 * second {
            return;
        }
        let period = view.now - 2 * second..view.now - second;
        let counts = |write: &&Write| {
            period.contains(&write.began)
                && view.able.contains(&write.node)
                && view.faults.is_connected(leader.id, write.node)
        };
        let outcomes: Vec<_> =
            lock(&self.probes.seen).writes.iter().filter(counts).map(|it| it.is_ok).collect();
        if outcomes.iter().filter(|is_ok| **is_ok).count() < outcomes.len() / 2 {
            view.miss("most writes succeed", format_args!("in {period:?}: {outcomes:?}"));
        }
    }

    /// A write may be held for a change of leader, and then fail to commit. A node whose own stores cannot
    /// keep up makes its callers wait, which is its backpressure. So does a hung state machine while it
    /// leads.
    fn check_responses(&self, view: &View<'_>) {
        let tuning = &self.group.shared.options.config.tuning;
        let more_ms =
            tuning.transfer_timeout_ms + tuning.write_stall_timeout_ms + tuning.write_outcome_timeout_ms;
        let limit = self.recovery_max + Duration::from_millis(more_ms);
        let is_excused = |call: &Pending| {
            view.faults.has(call.node, |fault| match fault {
                Fault::StuckApply => self.led_at.get(&call.node).is_some_and(|at| view.now < *at + limit),
                Fault::SlowApply(_) | Fault::MildApply(_) | Fault::StalledFsync | Fault::SlowFsync(_) => true,
                _ => false,
            })
        };
        let oldest = {
            let seen = lock(&self.probes.seen);
            // A slow quorum admits writes in order, but more slowly than the probes arrive.
            let is_in_line = |call: &Pending| {
                call.what == "write"
                    && view.now < self.progress.1 + limit
                    && view.leader.as_ref().is_some_and(|leader| leader.id == call.node)
            };
            seen.pending.values().find(|call| !is_excused(call) && !is_in_line(call)).copied()
        };
        if let Some(Pending { what, node, since }) = oldest.filter(|call| call.since + limit < view.now) {
            view.miss(
                "every call gets a response",
                format_args!("a {what} on node {node} is pending since {since:?}"),
            );
        }
    }
}

impl<'a> View<'a> {
    fn new(group: &'a Group, site: &'a Site, faults: &'a Faults, commit_zones: u32, is_busy: bool) -> Self {
        let nodes = group.nodes().into_iter().map(|node| (node.host, node.raft.metrics().latest()));
        let nodes: BTreeMap<_, _> = nodes.collect();
        let leaders = nodes.values().filter(|node| node.role == RoleName::Leader);
        let leader = leaders.max_by_key(|node| node.term).cloned();
        let (now, owed, able) = (group.world().elapsed(), Owed::Writes, nodes.keys().copied().collect());
        let mut view = Self {
            group,
            site,
            faults,
            now,
            nodes,
            leader,
            owed,
            able,
            is_busy,
            changed_at: now,
            is_due: false,
            missed: OnceCell::new(),
        };
        // Each membership that may still take effect needs its quorum.
        for membership in group.memberships() {
            let mut quorums = faults.healthy_quorums(&membership);
            quorums.retain(|quorum| view.has_current_full_voter(quorum, &membership));
            let owed = |quorum: &Vec<u64>| owed_by(quorum, &membership, commit_zones);
            view.owed = view.owed.min(quorums.iter().map(owed).max().unwrap_or(Owed::Nothing));
            view.able.retain(|id| {
                quorums.iter().any(|quorum| quorum.contains(id) && owed(quorum) == Owed::Writes)
            });
        }
        view
    }

    /// Whether the commits of `leader` wait for its own slow disk, a sick peer or a faulty link.
    fn has_late_commits(&self, leader: &RaftMetrics<RankedKv>) -> bool {
        let (faults, membership) = (self.faults, &leader.membership.membership);
        let is_prompt = |id| id == leader.id || faults.is_healthy(id) && faults.is_connected(leader.id, id);
        let prompt = membership.nodes().keys().copied().filter(|id| is_prompt(*id));
        faults.has(leader.id, |fault| matches!(fault, Fault::SlowFsync(_)))
            || !membership.is_quorum(is_prompt)
            || !has_zones(prompt, membership, membership.commit_zones())
    }

    /// The highest commit index of any node, since a leader may last less than a tick.
    fn progress(&self) -> Option<Index> {
        self.nodes.values().map(|node| node.committed).max().max(self.inherited_progress())
    }

    /// A leader cannot commit inherited entries before its own. Until then, the index that is durable on a
    /// quorum and in the required zones.
    fn inherited_progress(&self) -> Option<Index> {
        let leader = self.leader.as_ref().filter(|leader| leader.applied.term < leader.term)?;
        let membership = &leader.membership.membership;
        let matched = |id| leader.peers.get(&id).map_or(leader.stable, |peer| peer.matched);
        let members = || membership.nodes().keys().copied();
        let spans_zones = |index: &Index| {
            has_zones(members().filter(|id| *index <= matched(*id)), membership, membership.commit_zones())
        };
        Some(members().map(matched).filter(spans_zones).max()?.min(membership.quorum_value(matched)))
    }

    /// Whether the best log among the voters of `quorum` is on a full voter, or reaches back to one.
    fn has_current_full_voter(&self, quorum: &[u64], membership: &Membership<RankedKv>) -> bool {
        let voters =
            || quorum.iter().filter(|id| membership.is_voter(**id)).filter_map(|id| self.nodes.get(id));
        let Some(best) = voters().map(|node| node.last).max() else { return false };
        let purged = voters().filter(|node| node.last == best).map(|node| node.purged.index).max();
        voters().any(|node| !node.store.is_witness() && (node.last == best || purged <= Some(node.committed)))
    }

    /// The bound is the retained log, the entries that are kept anyway, those until the next snapshot, and
    /// those in flight.
    fn check_log_sizes(&self) {
        let config = &self.group.shared.options.config;
        for node in self.nodes.values() {
            let kept = if node.store.is_witness() {
                config.tuning.log_hold_entries_max
            } else {
                config.log_keep_entries + SnapshotView::of(node.id).omitted_entries_max()
            };
            let entries = kept + config.snapshot_after_entries.expect("the phase sets it");
            let in_flight = config.uncommitted_bytes_max + config.tuning.inflight_bytes_max;
            let (bound, bytes) = (HOLD_BYTES + entries * (LARGE_BYTES + 64) + in_flight, node.log_bytes);
            if bound < bytes {
                self.fail(
                    "bounded log",
                    format_args!("node {} has {bytes} bytes, at most {bound} are allowed", node.id),
                );
            }
        }
    }

    /// Reports a requirement that is overdue, but may still come true.
    pub(super) fn miss(&self, clause: &str, details: fmt::Arguments<'_>) {
        self.missed.get_or_init(|| self.describe(clause, details));
    }

    pub(super) fn fail(&self, clause: &str, details: fmt::Arguments<'_>) -> ! {
        self.abort(&self.describe(clause, details))
    }

    fn abort(&self, message: &str) -> ! {
        self.nodes.values().for_each(|node| self.group.world().note(format_args!("{node:?}")));
        panic!("{message}");
    }

    fn describe(&self, clause: &str, details: fmt::Arguments<'_>) -> String {
        let Self { group, faults, owed, .. } = self;
        let (leader, membership) = (self.leader.as_ref().map(|leader| leader.id), &group.memberships()[0]);
        format!(
            "group {} violates \"{clause}\": {details}; it owes {owed:?}, {leader:?} leads {membership}, {faults:?}",
            group.id()
        )
    }
}

//! Random fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openconsensus::{AsyncRuntime, GroupId, MaybeSend, MaybeSync, Membership, MembershipChange, TypeConfig};

use super::group::SimGroup;
use super::hosts::SimHosts;
use crate::network::{LinkFaults, SnapshotFaults};

/// With many groups, a random membership change leaves at least this many members.
const MEMBERS_MIN: usize = 3;

/// The kinds of fault that [`SimHosts::disturb`] injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "Faults")]
pub struct Disturbances {
    /// Hosts are killed, or shut down, and started again.
    pub stops: bool,
    /// Hosts are paused or suspended for 50 ms to 2 s, and their wall clocks are changed.
    pub pauses: bool,
    /// Hosts are partitioned, in one direction or both.
    pub cuts: bool,
    /// Messages are lost, duplicated, delayed and reordered. Snapshot transfers break or stall.
    pub messages: bool,
    /// Disks slow down, stall, fill up and fail.
    pub disks: bool,
    /// Members are added, removed, promoted and demoted. In a group with zones, those and the zone rule
    /// change too. On hosts with many groups, the stores of former members are deleted.
    pub membership: bool,
    /// Leadership is transferred, campaigns are forced, and snapshots are built.
    pub administration: bool,
    /// Members restart with an empty disk or a copy of another node's, if the cluster can survive that. An
    /// operator replaces them under new ids. Only in a [`SimCluster`](super::SimCluster).
    pub losses: bool,
}

impl Disturbances {
    /// Every kind of fault.
    pub fn all() -> Self {
        Self {
            stops: true,
            pauses: true,
            cuts: true,
            messages: true,
            disks: true,
            membership: true,
            administration: true,
            losses: true,
        }
    }

    /// No faults. Use it as a base: `Disturbances { stops: true, ..Disturbances::none() }`.
    pub fn none() -> Self {
        Self {
            stops: false,
            pauses: false,
            cuts: false,
            messages: false,
            disks: false,
            membership: false,
            administration: false,
            losses: false,
        }
    }
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Injects random faults, up to 200 ms apart, for `duration` of virtual time. Faults that are active at
    /// the end last until [`repair`](Self::repair).
    ///
    /// # Panics
    ///
    /// If [`check`](Self::check) fails. It runs after every fault.
    #[doc(alias = "inject_faults")]
    pub async fn disturb(&self, what: Disturbances, duration: Duration) {
        let mut chaos = Chaos { hosts: self, random: self.world().generator(), changes: BTreeMap::new() };
        let end = self.world().elapsed() + duration;
        while self.world().elapsed() < end {
            chaos.disturb(what).await;
            self.check();
            let pause_ms = if chaos.random.u8(0..3) == 0 { 0..10 } else { 0..200 };
            self.world().let_pass(Duration::from_millis(chaos.random.u64(pause_ms))).await;
        }
    }
}

/// The fault injector.
struct Chaos<'a, C: TypeConfig<NodeId = u64>, S> {
    hosts: &'a SimHosts<C, S>,
    random: fastrand::Rng,
    /// Each pending membership change of a group holds a clone.
    changes: BTreeMap<GroupId, Arc<()>>,
}

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> Chaos<'_, C, S> {
    /// Injects or heals one fault.
    async fn disturb(&mut self, what: Disturbances) {
        self.hosts.restart_failed().await;
        let hosts = self.hosts.hosts();
        let host = hosts[self.random.usize(..hosts.len())];
        let other = hosts[self.random.usize(..hosts.len())];
        if what.losses && !self.hosts.shared.program.has_many_groups() && self.random.u8(0..30) == 0 {
            return self.lose_disk(host, other);
        }
        match self.random.u8(0..16) {
            0..=3 if what.stops => self.stop_or_start(host).await,
            4 | 5 if what.pauses => self.pause_or_resume(host),
            6 | 7 if what.cuts => self.cut(host, other),
            8 | 9 if what.messages => self.disturb_messages(host, other),
            10 | 11 if what.disks => self.disturb_disk(host),
            12 | 13 if what.membership => {
                self.some_groups().iter().for_each(|group| self.change_membership(group, host));
            }
            14 | 15 if what.administration => {
                self.some_groups().iter().for_each(|group| self.administer(group, host, other));
            }
            _ => self.hosts.network().heal(),
        }
    }

    /// The only group, or a random quarter of many.
    fn some_groups(&mut self) -> Vec<SimGroup<C, S>> {
        let mut groups = self.hosts.groups();
        if 1 < groups.len() {
            groups.retain(|_| self.random.u8(0..4) == 0);
        }
        groups
    }

    async fn stop_or_start(&mut self, id: u64) {
        let hosts = self.hosts;
        let down: Vec<u64> =
            hosts.hosts().into_iter().filter(|id| hosts.running_host(*id).is_none()).collect();
        let is_running = hosts.running_host(id).is_some();
        match self.random.u8(0..12) {
            // A power failure kills all hosts at once.
            0 if self.random.u8(0..3) == 0 => hosts.hosts_running().into_iter().for_each(|id| hosts.kill(id)),
            1 if is_running => {
                // A shutdown waits for pending store calls, so they must be able to finish.
                hosts.repair_disks(id);
                hosts.resume(id);
                hosts.stop(id).await;
            }
            2..=6 if is_running && down.len() < 2 => hosts.kill(id),
            7 if hosts.is_starting_or_stopping(id) => hosts.kill(id),
            _ => down.into_iter().for_each(|id| hosts.world().spawn(hosts.clone().start_detached(id))),
        }
    }

    fn pause_or_resume(&mut self, id: u64) {
        if self.hosts.running_host(id).is_none() {
            return;
        }
        self.hosts.resume(id);
        let kind = self.random.u8(0..6);
        if let (5, Some(node)) = (kind, self.hosts.running_host(id)) {
            node.runtime.set_wall_clock(self.random.i64(-100_000..100_000));
        } else if 1 < kind {
            if kind < 4 {
                self.hosts.pause(id)
            } else {
                self.hosts.suspend(id)
            }
            let (hosts, pause) = (self.hosts.clone(), Duration::from_millis(self.random.u64(50..2000)));
            let Some(node) = hosts.running_host(id) else { return };
            // Resume this very process, even if another has replaced it on the host by then.
            self.hosts.world().spawn(async move {
                hosts.world().let_pass(pause).await;
                node.runtime.resume();
            });
        }
    }

    fn cut(&mut self, node: u64, other: u64) {
        let network = self.hosts.network();
        self.hosts.world().note(format_args!("links of n{node} and n{other} change"));
        match self.random.u8(0..6) {
            0 => self.isolate_leader(),
            1 => network.cut_one_way(node, other),
            2 => network.isolate(node),
            3 => {
                let nodes = self.hosts.hosts();
                let (left, right): (Vec<u64>, Vec<u64>) = nodes.iter().partition(|_| self.random.bool());
                network.partition(&[&left, &right]);
            }
            _ => network.heal(),
        }
    }

    /// Isolates a leader, which must then commit none of the writes that it accepts.
    fn isolate_leader(&self) {
        let nodes = self.hosts.groups().into_iter().flat_map(|group| group.nodes());
        let mut leaders = nodes.filter(|node| node.raft.metrics().latest().leader == Some(node.raft.id()));
        leaders.next().into_iter().for_each(|leader| self.hosts.network().isolate(leader.host));
    }

    fn disturb_messages(&mut self, node: u64, other: u64) {
        let network = self.hosts.network();
        self.hosts.world().note(format_args!("the network changes between n{node} and n{other}"));
        let usual = self.hosts.shared.options.link_faults.clone();
        match self.random.u8(0..6) {
            0 => network.set_faults(LinkFaults::rough()),
            1 => network.set_link_faults(node, other, LinkFaults { drop: 0.5, ..LinkFaults::rough() }),
            2 => {
                let delay = Duration::ZERO..Duration::from_millis(self.random.u64(1..400));
                network.set_link_faults(node, other, LinkFaults { delay, ..LinkFaults::default() });
            }
            3 => network.set_snapshot_faults(SnapshotFaults {
                // No bit flips: an application's snapshots need no checksums, because the transport is
                // trusted to have them.
                flip_bit_at: None,
                break_after_bytes: self.random.bool().then(|| self.random.u64(0..3000)),
                stall_after_bytes: self.random.bool().then(|| self.random.u64(0..3000)),
                chunk_bytes: Some(self.random.usize(1..500)),
                chunk_delay: Duration::from_millis(self.random.u64(0..20)),
            }),
            _ => {
                network.calm();
                network.set_faults(usual);
            }
        }
    }

    fn disturb_disk(&mut self, id: u64) {
        let is_log = self.random.bool();
        let faults = if is_log { self.hosts.log_faults(id) } else { self.hosts.machine_faults(id) };
        let store = if is_log { "log" } else { "state" };
        self.hosts.world().note(format_args!("the disk of n{id} changes ({store})"));
        match self.random.u8(0..8) {
            0 => faults.fail_write(self.random.u64(1..20)),
            1 => faults.fail_after_write(self.random.u64(1..20)),
            2 => faults.fill(),
            3 => faults.set_latency(Duration::ZERO..Duration::from_millis(self.random.u64(1..300))),
            4 => faults.stall(),
            _ => self.hosts.hosts().into_iter().for_each(|id| self.hosts.repair_disks(id)),
        }
    }

    /// Sends a random membership change to a random node, which need not be the leader.
    fn change_membership(&mut self, group: &SimGroup<C, S>, host: u64) {
        group.observed.has_random_changes.store(true, Ordering::SeqCst);
        let open = self.changes.entry(group.id()).or_default().clone();
        let is_many = self.hosts.shared.program.has_many_groups();
        if is_many && 2 < Arc::strong_count(&open) {
            return;
        }
        if is_many && self.random.bool() {
            group.delete_removed_nodes();
        }
        let Some(node) = group.observed.id_on(host) else { return };
        let hosts = self.hosts.hosts().into_iter();
        let nodes: Vec<(u64, C::Node)> = hosts
            .filter_map(|host| Some((group.observed.id_on(host)?, group.shared.program.address(host))))
            .collect();
        let zones = group
            .memberships()
            .first()
            .map_or_else(Vec::new, |now| Vec::from_iter(now.zones().into_iter().map(str::to_owned)));
        let change: MembershipChange<C> = match self.random.u8(0..if zones.is_empty() { 8 } else { 11 }) {
            0..=2 => MembershipChange::AddLearners([(node, group.shared.program.address(host))].into()),
            3 => MembershipChange::Promote([node].into()),
            4 => MembershipChange::Demote([node].into()),
            5 => MembershipChange::Remove([node].into()),
            6 => {
                let voters: BTreeMap<_, _> =
                    nodes.iter().filter(|_| self.random.u8(0..3) != 0).cloned().collect();
                let others = nodes.into_iter().filter(|_| self.random.u8(0..4) != 0);
                let nodes = others.chain(voters.clone()).collect();
                MembershipChange::Set { voters: voters.into_keys().collect(), nodes }
            }
            8 | 9 => {
                MembershipChange::SetZones([(node, zones[self.random.usize(..zones.len())].clone())].into())
            }
            10 => MembershipChange::SetCommitZones(self.random.u32(1..=3)),
            _ => {
                let voters = nodes.into_iter().filter(|_| self.random.u8(0..3) != 0);
                MembershipChange::SetVoters(voters.map(|(id, _)| id).collect())
            }
        };
        if group.has_lost_disks() {
            // Removing voters that still have their disks could destroy the quorum.
            return;
        }
        if is_many && group.memberships().iter().any(|before| members_after(&change, before) < MEMBERS_MIN) {
            // A removed node cannot rejoin, so keep the group from shrinking.
            return;
        }
        self.hosts.world().note(format_args!("asked for: {change:?}"));
        let running = group.running();
        if running.is_empty() {
            return;
        }
        let raft = group.raft(running[self.random.usize(..running.len())]);
        spawn_request(group, async move {
            drop(raft.change_membership(change, None).await);
            drop(open);
        });
    }

    /// Skipped while a membership change is pending, because that may remove voters that the quorum would
    /// then need.
    fn lose_disk(&mut self, host: u64, other: u64) {
        let is_open = self.changes.values().any(|open| 1 < Arc::strong_count(open));
        if !is_open {
            let other = self.random.bool().then_some(other);
            self.hosts.groups().iter().for_each(|group| group.lose_disk(host, other));
        }
    }

    fn administer(&mut self, group: &SimGroup<C, S>, host: u64, other: u64) {
        let Some(node) = group.nodes().into_iter().find(|node| node.host == host) else { return };
        let raft = node.raft;
        match self.random.u8(0..4) {
            // This fails on a stopped node.
            0 => drop(raft.force_campaign()),
            1 => spawn_request(group, async move { drop(raft.snapshot().await) }),
            2 => {
                let other = group.observed.id_on(other);
                spawn_request(group, async move { drop(raft.transfer_leadership(other).await) });
            }
            _ => {
                for node in group.nodes() {
                    spawn_request(group, async move { drop(node.raft.transfer_leadership(None).await) });
                }
            }
        }
    }
}

/// The number of members after `change`.
fn members_after<C: TypeConfig<NodeId = u64>>(change: &MembershipChange<C>, before: &Membership<C>) -> usize {
    let stays = |leaving: &BTreeSet<u64>| before.nodes().keys().filter(|id| !leaving.contains(id)).count();
    match change {
        MembershipChange::Remove(leaving) => stays(leaving),
        MembershipChange::Set { nodes, .. } => nodes.len(),
        MembershipChange::SetVoters(voters) => voters.len(),
        _ => before.nodes().len(),
    }
}

/// Sends a request in the background. Its result is ignored, but it must eventually complete.
fn spawn_request<C, S>(group: &SimGroup<C, S>, request: impl Future<Output = ()> + MaybeSend + 'static)
where
    C: TypeConfig<NodeId = u64>,
    S: Clone + MaybeSend + MaybeSync + 'static,
{
    let asking = group.clone();
    group.world().spawn(async move {
        asking.request_within(Duration::ZERO, request).await;
    });
}

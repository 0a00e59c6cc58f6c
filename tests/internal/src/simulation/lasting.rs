//! Faults that never heal: which ones a seed draws, and how they delay a node's work and messages.
//!
//! The faults begin once the cluster has passed the checks of the calm phase, and
//! [`promise`](super::promise) checks what follows.

use std::collections::BTreeMap;
use std::fmt;

use fastrand::Rng;
use openconsensus::{Config, Membership, SnapshotPolicy, Tuning};
use openconsensus_tests::verdict::FaultCount;

use super::agenda::Due;
use super::event::Ids;
use super::features::Feature;
use super::messages::{MessageKind, Sent};
use super::plan::{Plan, one_of};
use super::planner::Planner;
use super::priority::priority_in;
use super::world::World;
use crate::engines::Test;
use crate::engines::placement::has_enough_zones;

/// A delay that outlasts every run.
const NEVER_US: u64 = 1 << 50;
/// A thin link drops messages while it has queued this many maximum election timeouts of traffic.
const QUEUE_TIMEOUTS_MAX: u64 = 8;

/// A fault that never heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Each job of the node's state machine takes `us`, and so does opening a snapshot to send it.
    SlowApply { node: u64, us: u64 },
    /// The node has crashed.
    Dead { node: u64 },
    /// The node's disk is full.
    FullDisk { node: u64 },
    /// The node is healthy, but starts out lacking entries that the leader has purged.
    Lags { node: u64 },
    /// Each fsync takes `us`, and covers the writes that were pending at its start.
    SlowFsync { node: u64, us: u64 },
    /// The node needs a snapshot, and each installation takes `us`.
    LongInstall { node: u64, us: u64 },
    /// Entries and snapshots cross the link at `bytes` per maximum election timeout. With `is_shared`, all
    /// other messages wait in the same queue.
    Thin { from: u64, to: u64, bytes: u64, is_shared: bool },
    /// The link drops all messages, in this direction.
    Cut { from: u64, to: u64 },
    /// The link drops appends, but delivers all other messages.
    CutAppends { from: u64, to: u64 },
}

/// The lasting faults of a run.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    pub(super) all: Vec<Fault>,
    /// Each sick or lagging node is a fault, and so are all links that one cause breaks.
    pub(super) count: FaultCount,
    /// When each thin link will have sent what it has queued.
    busy_until_us: BTreeMap<(u64, u64), u64>,
    /// How many writes the current fsync of each slow disk covers.
    fsync_writes: BTreeMap<u64, usize>,
}

/// A quorum of healthy, connected voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quorum {
    pub(super) voters: Ids,
    /// Whether they satisfy the zone rule, together with the healthy learners that are connected to them.
    pub(super) has_zones: bool,
}

impl Fault {
    /// The sick node, if there is one.
    pub(super) fn node(self) -> Option<u64> {
        match self {
            Self::SlowApply { node, .. }
            | Self::SlowFsync { node, .. }
            | Self::LongInstall { node, .. }
            | Self::Dead { node }
            | Self::FullDisk { node } => Some(node),
            Self::Lags { .. } | Self::Thin { .. } | Self::Cut { .. } | Self::CutAppends { .. } => None,
        }
    }

    fn link(self) -> Option<(u64, u64)> {
        match self {
            Self::Thin { from, to, .. } | Self::Cut { from, to } | Self::CutAppends { from, to } => {
                Some((from, to))
            }
            Self::SlowApply { .. }
            | Self::SlowFsync { .. }
            | Self::LongInstall { .. }
            | Self::Dead { .. }
            | Self::FullDisk { .. }
            | Self::Lags { .. } => None,
        }
    }
}

impl Faults {
    pub(super) fn new(all: Vec<Fault>) -> Self {
        Self { all, ..Self::default() }
    }

    pub(super) fn is_sick(&self, id: u64) -> bool {
        self.all.iter().any(|fault| fault.node() == Some(id))
    }

    /// The longest time that a fault adds to each write through node `id`.
    pub(super) fn write_delay_us(&self, id: u64) -> u64 {
        self.delay_us(Due::Machine(id)).max(self.delay_us(Due::Disk(id))).unwrap_or(0)
    }

    /// Whether a fault slows the disk or the state machine of node `id`.
    pub(super) fn is_slow(&self, id: u64) -> bool {
        0 < self.write_delay_us(id) || self.delay_us(Due::Installing(id)).is_some()
    }

    /// Whether node `id` could respond to all of `others` at once.
    pub(super) fn can_respond(&self, id: u64, others: Ids) -> bool {
        let is_up = !self.all.contains(&Fault::Dead { node: id }) && self.delay_us(Due::Disk(id)).is_none();
        is_up && self.is_connected(others.iter().chain([id]).collect())
    }

    /// Whether the commits of `leader` wait for its own slow disk, a sick peer or a faulty link.
    pub(super) fn delays_commits(&self, leader: u64, membership: &Membership<Test>) -> bool {
        let is_prompt =
            |id| id == leader || !self.is_sick(id) && self.is_connected(Ids::from_iter([leader, id]));
        self.delay_us(Due::Disk(leader)).is_some()
            || !membership.is_quorum(is_prompt)
            || !has_enough_zones(membership, is_prompt)
    }

    pub(super) fn has_thin_link(&self, id: u64) -> bool {
        self.all.iter().any(|fault| matches!(*fault, Fault::Thin { from, to, .. } if from == id || to == id))
    }

    /// Whether the links between `ids` are intact in both directions.
    fn is_connected(&self, ids: Ids) -> bool {
        !self
            .all
            .iter()
            .filter_map(|fault| fault.link())
            .any(|(from, to)| ids.contains(from) && ids.contains(to))
    }

    /// Every quorum of healthy, connected voters that includes a full one.
    pub(super) fn healthy_quorums(&self, membership: &Membership<Test>) -> Vec<Quorum> {
        let healthy: Vec<u64> = membership.voters().iter().copied().filter(|id| !self.is_sick(*id)).collect();
        let subset = |bits: u32| -> Ids {
            healthy.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1).map(|(_, id)| *id).collect()
        };
        let is_healthy = |ids: &Ids| {
            membership.is_quorum(|id| ids.contains(id))
                && membership.full_voters().any(|id| ids.contains(id))
                && self.is_connected(*ids)
        };
        let quorum = |voters: Ids| {
            let helps = |id| !membership.is_voter(id) && !self.is_sick(id) && self.can_respond(id, voters);
            Quorum { voters, has_zones: has_enough_zones(membership, |id| voters.contains(id) || helps(id)) }
        };
        (0..1 << healthy.len()).map(subset).filter(is_healthy).map(quorum).collect()
    }

    /// How long the work `due` takes, if a fault slows it.
    fn delay_us(&self, due: Due) -> Option<u64> {
        let delay = |fault: &Fault| match (*fault, due) {
            (Fault::SlowApply { node, us }, Due::Machine(id) | Due::Sending(id))
            | (Fault::SlowFsync { node, us }, Due::Disk(id))
            | (Fault::LongInstall { node, us }, Due::Installing(id)) => (node == id).then_some(us),
            _ => None,
        };
        self.all.iter().filter_map(delay).max()
    }

    /// Starts the work `due`, and returns how long it takes if a fault slows it.
    pub(super) fn start_work(&mut self, due: Due, world: &World) -> Option<u64> {
        let delay_us = self.delay_us(due)?;
        if let Due::Disk(id) = due {
            self.fsync_writes.insert(id, world.nodes[&id].writes.len());
        }
        Some(delay_us)
    }

    /// Ends the fsync of a slow disk, and returns how many writes it has covered.
    pub(super) fn finish_fsync(&mut self, id: u64) -> Option<usize> {
        self.fsync_writes.remove(&id)
    }

    /// Queues a message on its link. Returns the time that it spends there, or `None` if the queue is full.
    pub(super) fn transmit(&mut self, sent: Sent, now_us: u64, election_us: u64) -> Option<u64> {
        let is_bulk = matches!(sent.kind, MessageKind::Append | MessageKind::Snapshot);
        let rate = self.all.iter().find_map(|fault| match *fault {
            Fault::Thin { from, to, bytes, is_shared } if (from, to) == (sent.from, sent.to) => {
                (is_bulk || is_shared && !sent.is_reliable).then_some(bytes)
            }
            _ => None,
        });
        let Some(rate) = rate else { return Some(0) };
        let busy_until_us = self.busy_until_us.entry((sent.from, sent.to)).or_default();
        if now_us + QUEUE_TIMEOUTS_MAX * election_us < *busy_until_us {
            return None;
        }
        // Messages leave at least one network delay apart, so that the link does not reorder them.
        *busy_until_us = now_us.max(*busy_until_us) + (sent.bytes * election_us / rate).max(300);
        Some(*busy_until_us - now_us)
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", format!("{:?}", self.all).replace(&NEVER_US.to_string(), "never"))
    }
}

impl Plan {
    /// Adapts the settings to what the oracles of lasting faults assume.
    pub(super) fn with_scaled_limits(self, rng: &mut Rng) -> Self {
        Self {
            config: scaled_config(rng, self.config.clone()),
            // Frequent changes would leave too few voters to spare one.
            admin_us: 4 * self.election_us,
            // The backoff after a failed build would let the log grow for longer than a run lasts.
            snapshot_failure_percent: 0,
            command_bytes_max: 300,
            log_hold_bytes_max: Some(one_of(rng, &[1 << 10, 4 << 10])),
            ..self
        }
    }
}

/// Sets the timeouts to about their default ratios, and the limits so low that a short run reaches them.
fn scaled_config(rng: &mut Rng, config: Config) -> Config {
    let timeout_ms = config.election_timeout_ms_max();
    let write_stall_timeout_ms = one_of(rng, &[2, 4, 16]) * timeout_ms;
    Config {
        uncommitted_bytes_max: 8 << 10,
        command_bytes_max: 1 << 10,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(30),
        forward_writes: rng.bool(),
        tuning: Tuning {
            // Without these two, one broken link can disrupt a cluster for ever (thesis 6.2 and 9.6).
            pre_vote: true,
            check_quorum: true,
            write_stall_timeout_ms,
            transfer_timeout_ms: timeout_ms * 5 / 3,
            read_timeout_ms: write_stall_timeout_ms,
            write_outcome_timeout_ms: 7 * timeout_ms,
            append_bytes_max: 1 << 10,
            inflight_appends_max: one_of(rng, &[2, 256]),
            inflight_bytes_max: 4 << 10,
            tail_bytes_max: config.tuning.tail_bytes_max.min(4 << 10),
            apply_bytes_max: config.tuning.apply_bytes_max.min(4 << 10),
            promotion_lag_entries_max: one_of(rng, &[20, 100]),
            ..config.tuning
        },
        ..config
    }
}

impl Planner {
    /// Draws up to three causes of faults. Most runs keep a healthy quorum that satisfies the zone rule, some
    /// only a quorum, and some not even that.
    pub(super) fn draw_faults(&mut self, membership: &Membership<Test>, leader: u64) -> Faults {
        let mut faults = Faults::default();
        let mut causes = one_of(&mut self.rng, &[1, 1, 2, 2, 3]);
        let (needs_quorum, needs_zones) = (self.percent(95), self.percent(50));
        for _ in 0..20 {
            let node = self.draw_victim(membership, leader);
            let more = match self.rng.u64(0..100) {
                0..35 if 1 < membership.commit_zones() => self.zone_faults(membership, leader),
                35..60 if membership.full_voters().count() < membership.voters().len() => {
                    self.witness_faults(membership, leader)
                }
                0..70 => self.node_faults(node, membership, leader),
                _ => self.link_faults(node, membership, leader),
            };
            let is_one =
                faults.all.is_empty() && (more.len() == 1 || more.iter().all(|it| it.link().is_some()));
            let count = if is_one { FaultCount::One } else { FaultCount::Several };
            let together = Faults { count, ..Faults::new([faults.all.clone(), more].concat()) };
            let has_quorum =
                together.healthy_quorums(membership).iter().any(|it| it.has_zones || !needs_zones);
            if 0 < causes && (has_quorum || !needs_quorum) {
                (faults, causes) = (together, causes - 1);
            }
        }
        faults
    }

    /// The leader, the voter that priorities prefer, a learner or any member.
    fn draw_victim(&mut self, membership: &Membership<Test>, leader: u64) -> u64 {
        let preferred = membership.voters().iter().copied().max_by_key(|id| priority_in(membership, *id));
        let any = self.rng.choice(membership.nodes().keys()).copied();
        let victims = [Some(leader), Some(leader), preferred, membership.learners().next(), any];
        one_of(&mut self.rng, &victims).or(any).unwrap_or(leader)
    }

    /// Makes `node` sick. Another voter may lag at that time, so that it needs a snapshot or the log of a
    /// witness.
    fn node_faults(&mut self, node: u64, membership: &Membership<Test>, leader: u64) -> Vec<Fault> {
        let others: Vec<u64> = membership.full_voters().filter(|id| ![node, leader].contains(id)).collect();
        let lagging = self.rng.choice(others).filter(|_| self.percent(30));
        lagging.map(|node| Fault::Lags { node }).into_iter().chain([self.node_fault(node)]).collect()
    }

    /// Makes the leader sick, and separates it from the other full voters, so that only a witness can bridge
    /// them.
    fn witness_faults(&mut self, membership: &Membership<Test>, leader: u64) -> Vec<Fault> {
        let others: Vec<u64> = membership.full_voters().filter(|id| *id != leader).collect();
        let mut faults = if self.percent(35) {
            others.into_iter().map(|node| Fault::Lags { node }).collect()
        } else {
            self.break_links(&[leader], &others)
        };
        let stuck = Fault::SlowApply { node: leader, us: NEVER_US };
        faults.push(if self.percent(40) { stuck } else { self.node_fault(leader) });
        faults
    }

    /// Makes all members of a zone sick, or breaks their links to the leader or to all other members.
    fn zone_faults(&mut self, membership: &Membership<Test>, leader: u64) -> Vec<Fault> {
        let zone = self.rng.choice(membership.zones());
        let (inside, mut outside): (Vec<u64>, Vec<u64>) =
            membership.nodes().keys().partition(|id| membership.zone(**id) == zone);
        match self.rng.u64(0..3) {
            0 => return inside.into_iter().map(|node| self.node_fault(node)).collect(),
            1 => outside.retain(|id| *id == leader),
            _ => {}
        }
        self.break_links(&inside, &outside)
    }

    fn node_fault(&mut self, node: u64) -> Fault {
        if self.plan.has(Feature::FullDisk) && self.percent(30) {
            return Fault::FullDisk { node };
        }
        let (timeout, stall) = (self.plan.election_us, self.plan.stall_us());
        let delays = [timeout / 4, timeout * 14 / 15, 3 * timeout, 2 * stall, NEVER_US, NEVER_US];
        let us = one_of(&mut self.rng, &delays);
        match self.rng.u64(0..6) {
            5 => Fault::Dead { node },
            0 | 1 => Fault::SlowApply { node, us },
            2 | 3 => Fault::SlowFsync { node, us },
            _ => Fault::LongInstall { node, us: us.max(3 * timeout) },
        }
    }

    /// Breaks the links between `node` and one, some or all other members.
    fn link_faults(&mut self, node: u64, membership: &Membership<Test>, leader: u64) -> Vec<Fault> {
        let mut others: Vec<u64> = membership.nodes().keys().copied().filter(|id| *id != node).collect();
        self.rng.shuffle(&mut others);
        match self.rng.u64(0..5) {
            0 | 1 if node != leader => others = vec![leader],
            0 | 1 => others.truncate(1),
            2 => _ = others.pop(),
            _ => {}
        }
        self.break_links(&[node], &others)
    }

    /// Breaks the links between two sets of nodes, in one direction or both.
    fn break_links(&mut self, these: &[u64], others: &[u64]) -> Vec<Fault> {
        let links = these.iter().flat_map(|node| others.iter().map(move |other| (*node, *other)));
        let (kind, direction) = (self.rng.u64(0..7), self.rng.u64(0..3));
        let (bytes, is_shared) = (one_of(&mut self.rng, &[50, 300, 1_000]), self.rng.bool());
        let outgoing = links.clone().filter(|_| direction != 0);
        let incoming = links.filter(|_| direction != 1).map(|(node, other)| (other, node));
        let fault = |(from, to)| match kind {
            0..3 => Fault::Cut { from, to },
            3 | 4 => Fault::CutAppends { from, to },
            _ => Fault::Thin { from, to, bytes, is_shared },
        };
        outgoing.chain(incoming).map(fault).collect()
    }
}

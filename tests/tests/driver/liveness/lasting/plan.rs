//! A random cluster, and the lasting faults of a minority of its voters and of its learner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use openconsensus::{Config, Tuning};

use super::{BUSY, IDLE};
use crate::liveness::fleet::{Fleet, TIMEOUT, ms};

/// The size of each command.
pub(super) const COMMAND_BYTES: u64 = 1000;
/// The limit of the held log.
pub(super) const HOLD_BYTES: u64 = 20 * COMMAND_BYTES;

#[derive(Clone, Debug)]
pub(super) enum Fault {
    StuckApply,
    /// Each entry takes this long, so that even the few writes that a leader admits wait for the stall timeout.
    SlowApply(Duration),
    StalledFsync,
    /// Each log write takes this long: more than an election timeout, and up to twice the stall timeout.
    SlowFsync(Duration),
    /// Each log write takes this long. It must not count as a fault: even an append behind three other writes is not overdue.
    SluggishFsync(Duration),
    /// The node is down until it needs a snapshot, and then each install takes this long.
    LongInstall(Duration),
    /// The links to and from these peers carry only a part of the writes.
    ThinLinks {
        peers: BTreeSet<u64>,
        bytes_per_second: u64,
    },
    /// The links to these peers are cut, or those from them, or both.
    Partition {
        peers: BTreeSet<u64>,
        outbound: bool,
        inbound: bool,
    },
}

#[derive(Debug)]
pub(super) struct Plan {
    /// With their election priorities. The first one leads at the start.
    pub(super) voters: Vec<(u64, u32)>,
    pub(super) learner: Option<u64>,
    /// The other nodes are healthy, connected to each other, and a quorum.
    pub(super) sick: BTreeMap<u64, Fault>,
    /// Whether clients write on the leader, sick or not, which leaves a group quiesced. Otherwise they write on healthy nodes.
    pub(super) writes_on_leader: bool,
    /// Varies the start of the faults relative to the timers.
    pub(super) onset: Duration,
    stall_timeout_ms: u64,
    has_leases: bool,
}

impl Plan {
    pub(super) fn new(mut random: fastrand::Rng) -> Self {
        let (voters, learner) = random.choice([(3, None), (3, Some(4)), (3, Some(4)), (5, None)]).unwrap();
        let members = learner.unwrap_or(voters);
        let priority_max = random.choice([0, 0, 2]).unwrap();
        let stall_timeout_ms = random.choice([2000, 2000, 5000]).unwrap();
        let first = if random.u8(..3) == 0 { 1 } else { random.u64(1..=members) };
        // Two sick nodes leave a quorum if there are five voters, or if one is the learner.
        let second = (3 < members && random.bool()).then_some(members);
        let sick = [first].into_iter().chain(second);
        Self {
            sick: sick.map(|id| (id, Fault::new(&mut random, id, members, stall_timeout_ms))).collect(),
            voters: (1..=voters).map(|id| (id, random.u32(..=priority_max))).collect(),
            learner,
            writes_on_leader: random.bool(),
            onset: ms(random.u64(..1000)),
            stall_timeout_ms,
            has_leases: random.u8(..4) == 0,
        }
    }

    /// The limits are so small that a run writes several times as much as any log or queue may hold.
    pub(super) fn config(&self) -> Config {
        let tuning = Tuning {
            write_stall_timeout_ms: self.stall_timeout_ms,
            append_bytes_max: 2 * COMMAND_BYTES + 500,
            inflight_bytes_max: 4 * COMMAND_BYTES,
            tail_bytes_max: 4 * COMMAND_BYTES,
            receive_bytes_max: 4 * COMMAND_BYTES,
            apply_bytes_max: 4 * COMMAND_BYTES,
            // A slow batch stays below the stall timeout, so that it differs from a stuck one.
            apply_entries_max: 1,
            log_hold_entries_max: 20,
            // Frequent heartbeats and metrics would only cost time.
            heartbeat_interval_ms: Some(167),
            metrics_interval_ms: 100,
            snapshot_install_timeout_ms: 15_000,
            ..Tuning::default()
        };
        Config {
            election_timeout_ms: TIMEOUT.as_millis() as u64,
            lease_clock_drift_ppm_max: self.has_leases.then_some(1000),
            command_bytes_max: COMMAND_BYTES,
            uncommitted_bytes_max: 10 * COMMAND_BYTES,
            snapshot_after_entries: Some(10),
            log_keep_entries: 3,
            tuning,
            ..Config::default()
        }
    }

    pub(super) fn has_priorities(&self) -> bool {
        self.voters.iter().any(|(_, priority)| *priority != self.voters[0].1)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().map(|(id, _)| *id).chain(self.learner)
    }

    pub(super) fn is_healthy(&self, id: u64) -> bool {
        !self.sick.contains_key(&id)
    }

    /// Whether the link between two nodes is cut in either direction.
    pub(super) fn is_cut(&self, a: u64, b: u64) -> bool {
        [(a, b), (b, a)].iter().any(
            |(id, peer)| matches!(self.sick.get(id), Some(Fault::Partition { peers, .. }) if peers.contains(peer)),
        )
    }

    pub(super) fn is_thin(&self, a: u64, b: u64) -> bool {
        [(a, b), (b, a)].iter().any(
            |(id, peer)| matches!(self.sick.get(id), Some(Fault::ThinLinks { peers, .. }) if peers.contains(peer)),
        )
    }

    pub(super) async fn inject(&self, fleet: &Fleet) {
        join_all(self.sick.iter().map(|(id, fault)| fault.inject(fleet, *id))).await;
    }
}

impl Fault {
    fn new(random: &mut fastrand::Rng, id: u64, members: u64, stall_timeout_ms: u64) -> Self {
        let mut others: Vec<u64> = (1..=members).filter(|peer| *peer != id).collect();
        random.shuffle(&mut others);
        let count = if random.bool() { others.len() } else { random.usize(1..others.len()) };
        let peers = others[..count].iter().copied().collect();
        match random.u8(..10) {
            0 => Self::StuckApply,
            1 => Self::SlowApply(ms(stall_timeout_ms * random.u64(5..=8) / 10)),
            2 => Self::StalledFsync,
            3 => Self::SlowFsync(ms(random.u64(1200..2 * stall_timeout_ms))),
            4 => Self::SluggishFsync(ms(random.u64(100..240))),
            5 => Self::LongInstall(ms(random.u64(10_000..20_000))),
            6 => Self::ThinLinks { peers, bytes_per_second: random.u64(COMMAND_BYTES..3 * COMMAND_BYTES) },
            kind => Self::Partition { peers, outbound: kind != 7, inbound: kind != 8 },
        }
    }

    async fn inject(&self, fleet: &Fleet, id: u64) {
        let replicas = [BUSY, IDLE].map(|group| fleet.replica(group, id).unwrap());
        let logs = replicas.iter().map(|replica| &replica.log_faults);
        let states = replicas.iter().map(|replica| &replica.apply_faults);
        match self {
            Self::StuckApply => states.for_each(|faults| faults.stall()),
            Self::SlowApply(time) => states.for_each(|faults| faults.slow_down_entries(*time)),
            Self::StalledFsync => logs.for_each(|faults| faults.stall()),
            Self::SlowFsync(time) | Self::SluggishFsync(time) => {
                logs.for_each(|faults| faults.slow_down(*time))
            }
            Self::LongInstall(time) => {
                states.for_each(|faults| faults.slow_down_installs(*time));
                fleet.kill(id);
                fleet.world.let_pass(TIMEOUT * 12).await;
                fleet.restart(id).await;
            }
            Self::ThinLinks { peers, bytes_per_second } => {
                for (from, to) in peers.iter().flat_map(|peer| [(id, *peer), (*peer, id)]) {
                    fleet.network.set_link_bandwidth(from, to, *bytes_per_second);
                }
            }
            Self::Partition { peers, outbound, inbound } => {
                peers.iter().filter(|_| *outbound).for_each(|peer| fleet.network.cut_one_way(id, *peer));
                peers.iter().filter(|_| *inbound).for_each(|peer| fleet.network.cut_one_way(*peer, id));
            }
        }
    }
}

//! The lasting faults of a run, and which quorums they leave healthy and connected.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::{AsyncRuntime, Membership};

use super::probes::Probes;
use super::promise::{Owed, owed_by};
use crate::network::BACKLOG_MAX;
use crate::sim_runtime::campaign::{Group, LARGE_BYTES, RankedKv, Site};
use crate::verdict::FaultCount;

/// How often faults are drawn at most, until they leave a quorum that must serve.
const DRAWS_MAX: usize = 20;

/// The largest batch on a link: two groups may each have ten commands in flight, plus headers.
const BATCH_BYTES_MAX: u64 = 24 * LARGE_BYTES;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Fault {
    Down,
    /// The application reports it, and rejects writes on this node.
    DiskFull,
    StuckApply,
    /// Each entry takes this long: from three times the interval between writes to most of the stall timeout.
    SlowApply(Duration),
    /// Each entry takes this long, which is less. The node may count as slow.
    MildApply(Duration),
    StalledFsync,
    /// Each log write takes this long: more than an election timeout, and up to twice the stall timeout.
    SlowFsync(Duration),
    /// Each log write takes this long. It must not count as a fault: even an append after three other writes
    /// is not overdue.
    SluggishFsync(Duration),
    /// Each log write takes a time between those two. The node may count as slow.
    MildFsync(Duration),
    /// The node is down until it needs a snapshot, and then each install takes this long.
    LongInstall(Duration),
    /// The links to and from these peers carry only a part of the writes.
    ThinLinks {
        peers: BTreeSet<u64>,
        bytes_per_second: u64,
    },
    /// The links to these peers lose entries and snapshots, or those from them.
    LosesEntries {
        peers: BTreeSet<u64>,
        is_outbound: bool,
    },
    /// The links to these peers are cut, or those from them, or both.
    Partition {
        peers: BTreeSet<u64>,
        outbound: bool,
        inbound: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    /// A node may have several.
    pub(super) sick: Vec<(u64, Fault)>,
    /// A node that misses some writes, and returns when the faults begin.
    pub(super) lagging: Option<u64>,
    /// Whether clients write on the leader, sick or not, which leaves a group quiesced. Otherwise they write
    /// on healthy nodes.
    pub(super) writes_on_leader: bool,
}

impl Faults {
    /// Up to three faults. Each hits a node or a zone, and the first one often the leader.
    pub(super) async fn draw(
        random: &mut fastrand::Rng,
        group: &Group,
        site: &Site,
        membership: &Membership<RankedKv>,
    ) -> Self {
        let (leader, members) = (group.leader().await, Vec::from_iter(membership.nodes().keys().copied()));
        let stall_ms = group.shared.options.config.tuning.write_stall_timeout_ms;
        let zone_of = |id: u64| {
            let is_near = |peer: &u64| {
                *peer == id || site.features.zone(id).is_some_and(|zone| membership.zone(*peer) == Some(zone))
            };
            members.iter().copied().filter(is_near).collect::<BTreeSet<u64>>()
        };
        let mut faults = Self { writes_on_leader: random.bool(), ..Self::default() };
        let wants_outage = 1 < membership.commit_zones() && random.u8(..4) == 0;
        for draw in 0..DRAWS_MAX {
            faults.sick.clear();
            for position in 0..[1, 1, 2, 2, 3][random.usize(..5)] - usize::from(site.features.has_full_disks)
            {
                let [any, other] = [(); 2].map(|()| members[random.usize(..members.len())]);
                let id = if random.u8(..if position == 0 { 2 } else { 4 }) == 0 { leader } else { any };
                let victims = if random.u8(..3) == 0 { zone_of(id) } else { [id].into() };
                let peers = match random.u8(..3) {
                    0 => members.iter().copied().collect(),
                    1 => members.iter().copied().filter(|peer| *peer == other || random.bool()).collect(),
                    _ => zone_of(other),
                };
                let fault = Fault::draw(random, &peers - &victims, stall_ms);
                faults.sick.extend(victims.into_iter().map(|id| (id, fault.clone())));
            }
            // A disk has one speed.
            let slow: Vec<u64> = members
                .iter()
                .copied()
                .filter(|id| faults.has(*id, |it| matches!(it, Fault::SlowFsync(_))))
                .collect();
            faults.sick.retain(|(id, fault)| {
                !slow.contains(id) || !matches!(fault, Fault::SluggishFsync(_) | Fault::MildFsync(_))
            });
            // The slowest state machine is injected last.
            faults.sick.sort_by_key(|(_, fault)| matches!(fault, Fault::SlowApply(_)));
            if site.features.has_full_disks {
                let id = if random.bool() { leader } else { members[random.usize(..members.len())] };
                // A restart forgets the report.
                let restarts = faults.has(id, |fault| matches!(fault, Fault::LongInstall(_)));
                if !restarts {
                    faults.sick.push((id, Fault::DiskFull));
                }
            }
            // Most draws leave enough zones, so some runs insist on an outage.
            if faults.owed(membership).is_some_and(|owed| {
                owed == Owed::Reads || owed == Owed::Writes && (!wants_outage || DRAWS_MAX / 2 < draw)
            }) {
                break;
            }
        }
        let is_spare = |id: &u64| Self::can_spare(*id, membership) && *id != leader;
        faults.lagging =
            Some(members[random.usize(..members.len())]).filter(|id| random.bool() && is_spare(id));
        group.world().note(format_args!("n{leader} leads {membership}; lasting faults: {faults:?}"));
        faults
    }

    /// What the best healthy, connected quorum must serve, if there is one.
    fn owed(&self, membership: &Membership<RankedKv>) -> Option<Owed> {
        let quorums = self.healthy_quorums(membership);
        quorums.iter().map(|quorum| owed_by(quorum, membership, membership.commit_zones())).max()
    }

    /// Whether writes continue while only member `id` is down.
    pub(super) fn can_spare(id: u64, membership: &Membership<RankedKv>) -> bool {
        Self { sick: vec![(id, Fault::Down)], ..Self::default() }.owed(membership) == Some(Owed::Writes)
    }

    /// Keeps the lagging node down for some writes: fewer or more than a witness retains.
    pub(super) async fn make_one_lag(&self, group: &Group, probes: &mut Probes) {
        let Some(id) = self.lagging else { return };
        group.kill(id);
        for _ in 0..group.world().generator().u64(1..40) {
            group.write(probes.next_command()).await;
        }
    }

    pub(super) async fn inject(&self, group: &Group, site: &Site) {
        let network = group.network();
        // This does not count as a fault: connections between followers are often dead when a failover needs
        // them.
        if site.features.has_nat() {
            site.nat.forget_idle_connections(group.world());
        }
        if let Some(id) = self.lagging {
            group.start(id).await;
        }
        for &(id, ref fault) in &self.sick {
            let (log, machine) = (group.log_faults(id), group.machine_faults(id));
            match fault {
                Fault::Down => kill(group, id),
                Fault::DiskFull => set_disk_full(group, id, true),
                Fault::StuckApply => machine.stall(),
                Fault::SlowApply(time) | Fault::MildApply(time) => machine.slow_down_entries(*time),
                Fault::StalledFsync => log.stall(),
                Fault::SlowFsync(time) | Fault::SluggishFsync(time) | Fault::MildFsync(time) => {
                    log.slow_down(*time)
                }
                Fault::LongInstall(time) => {
                    kill(group, id);
                    if !self.has(id, |fault| *fault == Fault::Down) {
                        group.world().spawn(return_later(group.clone(), id, *time));
                    }
                }
                Fault::ThinLinks { peers, bytes_per_second } => {
                    for (from, to) in peers.iter().flat_map(|peer| [(id, *peer), (*peer, id)]) {
                        network.set_link_bandwidth(from, to, *bytes_per_second);
                    }
                }
                Fault::LosesEntries { peers, is_outbound } => {
                    let links = peers.iter().map(|peer| if *is_outbound { (id, *peer) } else { (*peer, id) });
                    links.for_each(|(from, to)| site.filter.lose_entries(from, to));
                }
                Fault::Partition { peers, outbound, inbound } => {
                    peers.iter().filter(|_| *outbound).for_each(|peer| network.cut_one_way(id, *peer));
                    peers.iter().filter(|_| *inbound).for_each(|peer| network.cut_one_way(*peer, id));
                }
            }
        }
    }

    /// How long a store call or a message that began before the repair may still take.
    pub(super) fn longest_delay(&self) -> Duration {
        let time = |(_, fault): &(u64, Fault)| match fault {
            Fault::SlowApply(time)
            | Fault::SlowFsync(time)
            | Fault::MildApply(time)
            | Fault::MildFsync(time)
            | Fault::LongInstall(time) => *time,
            // A full queue, and then one batch.
            Fault::ThinLinks { bytes_per_second, .. } => {
                BACKLOG_MAX + Duration::from_secs(BATCH_BYTES_MAX.div_ceil(*bytes_per_second))
            }
            _ => Duration::ZERO,
        };
        self.sick.iter().map(time).max().unwrap_or_default()
    }

    /// A lagging node counts as a fault, and the fault of a zone counts for each of its nodes.
    pub(super) fn count(&self) -> FaultCount {
        let count = self.sick.len() + usize::from(self.lagging.is_some());
        if count <= 1 { FaultCount::One } else { FaultCount::Several }
    }

    pub(super) fn of(&self, id: u64) -> impl Iterator<Item = &Fault> {
        self.sick.iter().filter(move |(sick, _)| *sick == id).map(|(_, fault)| fault)
    }

    pub(super) fn has(&self, id: u64, matches: impl Fn(&Fault) -> bool) -> bool {
        self.of(id).any(matches)
    }

    /// Whether the node itself has no fault. Its links may.
    pub(super) fn is_healthy(&self, id: u64) -> bool {
        !self.has(id, |fault| fault.peers().is_none())
    }

    /// Whether the link between two nodes is cut in either direction.
    pub(super) fn is_cut(&self, a: u64, b: u64) -> bool {
        self.link_has(a, b, |fault| matches!(fault, Fault::Partition { .. }))
    }

    pub(super) fn is_thin(&self, a: u64, b: u64) -> bool {
        self.link_has(a, b, |fault| matches!(fault, Fault::ThinLinks { .. }))
    }

    pub(super) fn loses_entries(&self, from: u64, to: u64) -> bool {
        [(from, to, true), (to, from, false)].iter().any(|(id, peer, outbound)| {
            self.has(*id, |fault| matches!(fault, Fault::LosesEntries { peers, is_outbound } if peers.contains(peer) && is_outbound == outbound))
        })
    }

    pub(super) fn is_connected(&self, a: u64, b: u64) -> bool {
        !self.link_has(a, b, |_| true)
    }

    /// Every set of healthy members, learners included, that are connected to each other and contain a
    /// quorum.
    pub(super) fn healthy_quorums(&self, membership: &Membership<RankedKv>) -> Vec<Vec<u64>> {
        let mut sets = vec![Vec::new()];
        for &id in membership.nodes().keys().filter(|id| self.is_healthy(**id)) {
            let open = sets.iter().filter(|set| set.iter().all(|peer| self.is_connected(id, *peer)));
            let grown: Vec<Vec<u64>> = open.map(|set| [set.as_slice(), &[id]].concat()).collect();
            sets.extend(grown);
        }
        sets.retain(|set| membership.is_quorum(|id| set.contains(&id)));
        sets
    }

    fn link_has(&self, a: u64, b: u64, matches: impl Fn(&Fault) -> bool) -> bool {
        [(a, b), (b, a)].iter().any(|(id, peer)| {
            self.has(*id, |fault| matches(fault) && fault.peers().is_some_and(|peers| peers.contains(peer)))
        })
    }
}

impl Fault {
    fn draw(random: &mut fastrand::Rng, peers: BTreeSet<u64>, stall_ms: u64) -> Self {
        let ms = Duration::from_millis;
        match random.u8(..19) {
            0 | 1 => Self::Down,
            2 | 3 => Self::StuckApply,
            4 => Self::SlowApply(ms(stall_ms * random.u64(5..=8) / 10)),
            5 | 6 => Self::StalledFsync,
            7 => Self::SlowFsync(ms(random.u64(360..2 * stall_ms))),
            8 => Self::SluggishFsync(ms(random.u64(15..36))),
            9 => Self::LongInstall(ms(random.u64(700..6000))),
            10 => Self::ThinLinks { peers, bytes_per_second: random.u64(3 * LARGE_BYTES..10 * LARGE_BYTES) },
            11 | 12 => Self::LosesEntries { peers, is_outbound: random.bool() },
            16 => Self::SlowApply(super::TICK * random.u32(3..=6)),
            17 => Self::MildApply(ms(random.u64(1..180))),
            18 => Self::MildFsync(ms(random.u64(36..360))),
            kind => Self::Partition { peers, outbound: kind != 13, inbound: kind != 14 },
        }
    }

    /// The other ends, if this is a fault of links.
    fn peers(&self) -> Option<&BTreeSet<u64>> {
        match self {
            Self::ThinLinks { peers, .. }
            | Self::LosesEntries { peers, .. }
            | Self::Partition { peers, .. } => Some(peers),
            Self::Down
            | Self::DiskFull
            | Self::StuckApply
            | Self::SlowApply(_)
            | Self::MildApply(_)
            | Self::MildFsync(_)
            | Self::StalledFsync
            | Self::SlowFsync(_)
            | Self::SluggishFsync(_)
            | Self::LongInstall(_) => None,
        }
    }
}

/// Kills a machine, unless another fault has.
pub(super) fn kill(group: &Group, id: u64) {
    if group.running_host(id).is_some() || group.is_starting_or_stopping(id) {
        group.kill(id);
    }
}

pub(super) fn set_disk_full(hosts: &Group, id: u64, is_full: bool) {
    for node in hosts.groups().iter().filter_map(|group| group.running_node(id)) {
        node.raft.set_disk_full(is_full).expect("no store fails");
    }
}

/// Starts a machine after more writes than any log retains.
async fn return_later(group: Group, id: u64, install_time: Duration) {
    group.world().let_pass(36 * super::TICK).await;
    if group.running_host(id).is_none() && !group.is_starting_or_stopping(id) {
        group.try_start(id).await.expect("no store fails");
        // Only now, because a start may install the node's own snapshot.
        group.machine_faults(id).slow_down_installs(install_time);
    }
}

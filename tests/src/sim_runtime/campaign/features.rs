//! `Features`: what a seed draws in addition to a `KvCampaign`.

use std::collections::BTreeSet;
use std::time::Duration;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// The default is plain full nodes, without zones or priorities, under transient faults.
#[derive(Clone, Debug, Default)]
pub(in crate::sim_runtime) struct Features {
    /// Whether each machine runs a `Host`, on which idle groups quiesce.
    pub(in crate::sim_runtime) is_hosted: bool,
    /// How many of the spare nodes begin as learners.
    pub(super) learners: u64,
    pub(in crate::sim_runtime) witnesses: BTreeSet<u64>,
    /// The zone of each machine, repeated for replacements. Empty for none.
    pub(super) zones: Vec<&'static str>,
    /// How many zones a commit requires, if the members have as many.
    pub(super) commit_zones: u32,
    /// The election priority of each machine, likewise.
    pub(super) priorities: Vec<u32>,
    pub(super) batching_ms: u64,
    pub(super) has_batching: bool,
    /// Whether nodes are told that their disks are full.
    pub(in crate::sim_runtime) has_full_disks: bool,
    /// Without one, messages travel on the links themselves.
    pub(super) transport: Option<Transport>,
    /// Whether state machines make their state durable, and have snapshots only on demand.
    pub(super) is_stored_once: bool,
    pub(super) faults: Phases,
}

/// The phases of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phases {
    #[default]
    Transient,
    Lasting,
    /// The lasting faults hit whatever membership the transient ones have left.
    Both,
}

/// An application's own transport, which all machines use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transport {
    pub(super) api: Api,
    pub(super) pooling: Pooling,
    /// How long a connect takes on a healthy link.
    pub(super) connect: Duration,
    /// Whether a call over a cut link fails at once, as without a listener. Otherwise it gets no response.
    pub(super) refuses_when_cut: bool,
    /// Whether idle connections die silently.
    pub(super) has_nat: bool,
    /// Only a `ByteNetwork` has this limit.
    pub(super) call_bytes_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Requests,
    Bytes,
}

/// How many calls to one peer can run concurrently. Further ones wait in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pooling {
    OnDemand,
    Bounded(usize),
    /// A connection under a mutex. A `RequestTransport` has a second one for bulk data.
    OneAtATime,
}

impl Transport {
    pub(super) fn draw(random: &mut fastrand::Rng, api: Api, faults: Phases) -> Self {
        let slots = random.usize(3..=16);
        // The calls of a `ByteTransport` must run concurrently. Otherwise heartbeats wait for a slow disk or
        // an install, so the cluster stays safe and recovers, but cannot keep its liveness guarantee beside a
        // sick node.
        let kinds = if api == Api::Bytes && faults != Phases::Transient { 2 } else { 3 };
        Self {
            api,
            pooling: [Pooling::OnDemand, Pooling::Bounded(slots), Pooling::OneAtATime][random.usize(..kinds)],
            connect: Duration::from_millis([0, 4, 40][random.usize(..3)]),
            refuses_when_cut: random.u8(..3) == 0,
            has_nat: random.bool(),
            call_bytes_max: [700, 4096, 1 << 20][random.usize(..3)],
        }
    }
}

impl Features {
    pub(super) fn draw(random: &mut fastrand::Rng, voters: u64, spare_nodes: u64) -> Self {
        let machines = voters + spare_nodes;
        let has_batching = random.u8(..3) != 0;
        let batching_ms = if has_batching { [2, 6, 80][random.usize(..3)] } else { 0 };
        let (zones, priority_max) = ([0, 0, 2, 2, 3][random.usize(..5)], [0, 0, 2][random.usize(..3)]);
        Self {
            is_hosted: random.bool(),
            learners: random.u64(..=spare_nodes),
            witnesses: if random.bool() { draw_witnesses(random, voters, machines) } else { BTreeSet::new() },
            zones: (0..machines).filter(|_| 0 < zones).map(|_| ZONES[random.usize(..zones)]).collect(),
            commit_zones: [1, 2, 2, 2, 3][random.usize(..5)],
            priorities: (0..machines).map(|_| random.u32(..=priority_max)).collect(),
            batching_ms,
            has_batching,
            transport: None,
            is_stored_once: false,
            has_full_disks: random.u8(..4) == 0,
            faults: match random.u8(..5) {
                0 | 1 => Phases::Transient,
                2 | 3 => Phases::Lasting,
                _ => Phases::Both,
            },
        }
    }

    pub(in crate::sim_runtime) fn zone(&self, id: u64) -> Option<&'static str> {
        self.zones.iter().cycle().nth(id as usize - 1).copied()
    }

    pub(in crate::sim_runtime) fn priority(&self, id: u64) -> u32 {
        self.priorities.iter().cycle().nth(id as usize - 1).copied().unwrap_or(0)
    }

    /// Every fourth node keeps a snapshot in any case.
    pub(in crate::sim_runtime) fn stores_state_once(&self, id: u64) -> bool {
        self.is_stored_once && !id.is_multiple_of(4)
    }

    pub(in crate::sim_runtime) fn has_nat(&self) -> bool {
        self.transport.is_some_and(|transport| transport.has_nat)
    }

    pub(in crate::sim_runtime) fn has_priorities(&self) -> bool {
        self.priorities.array_windows().any(|[a, b]| a != b)
    }
}

/// At least one voter stays a full node. Witnesses may be half of the voters or more, and so form quorums
/// without much state.
fn draw_witnesses(random: &mut fastrand::Rng, voters: u64, machines: u64) -> BTreeSet<u64> {
    let mut ids: Vec<u64> = (1..=voters).collect();
    random.shuffle(&mut ids);
    let count = if random.u8(..8) == 0 { ids.len() - 1 } else { ids.len() / 2 };
    ids.truncate(if random.u8(..4) == 0 { count.min(1) } else { count });
    ids.into_iter().chain((voters + 1..=machines).filter(|_| random.u8(..4) == 0)).collect()
}

//! What a seed stands for: a cluster, the move that an orchestrator makes on each node, and the mistake that
//! comes with it.

/// What the orchestrator does to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Restart,
    /// Restarts it on an empty volume.
    Wipe,
    /// Restarts it with its volume at a new address.
    Relocate,
    /// Starts an empty node at a new address, awaits its readiness, and stops the old one.
    Surge,
}

/// What is wrong with every node that a rollout starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    /// TLS is on although the cluster has it off, or the reverse.
    Tls,
    /// The certificates are from another CA.
    OtherCa,
    /// `--cluster` is another name.
    OtherCluster,
    /// Nothing listens at `--advertise`.
    AdvertiseNowhere,
    /// `--advertise` is another node's address.
    AdvertiseOther,
    /// Nothing listens at the other addresses of `--peers`.
    PeersNowhere,
    /// `--peers` lists only the node itself.
    PeersSelf,
    /// That, and [`Cut::FromOld`].
    PeersSelfAndCut,
    /// All nodes get `--witness`.
    AllWitnesses,
    /// The witness lacks `--witness`.
    NoWitness,
    /// All nodes get the same `--zone`.
    SameZone,
    Network(Cut),
}

/// The connections between nodes that fail. A node is new once the rollout has started it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    /// Those between new and old nodes.
    FromOld,
    /// Those that are made to a new node.
    Inbound,
    /// Those that a new node makes.
    Outbound,
    /// Those between new nodes.
    AmongNew,
    /// Those between new nodes and the node that the rollout reaches last.
    FromLast,
}

/// Each move, and whether the operator tells the cluster of changed addresses, with `member address` or
/// `member remove`.
const MOVES: [(Move, bool); 6] = [
    (Move::Restart, true),
    (Move::Wipe, true),
    (Move::Relocate, true),
    (Move::Surge, true),
    (Move::Relocate, false),
    (Move::Surge, false),
];

/// Their number has no factor in common with that of the moves, so consecutive seeds vary both, and reach
/// every pair.
const MISTAKES: [Option<Mistake>; 17] = [
    None,
    Some(Mistake::Tls),
    Some(Mistake::Network(Cut::AmongNew)),
    Some(Mistake::AllWitnesses),
    Some(Mistake::AdvertiseNowhere),
    Some(Mistake::PeersSelf),
    Some(Mistake::Network(Cut::FromOld)),
    Some(Mistake::SameZone),
    Some(Mistake::OtherCa),
    Some(Mistake::Network(Cut::Inbound)),
    Some(Mistake::PeersNowhere),
    Some(Mistake::OtherCluster),
    Some(Mistake::Network(Cut::Outbound)),
    Some(Mistake::AdvertiseOther),
    Some(Mistake::PeersSelfAndCut),
    Some(Mistake::Network(Cut::FromLast)),
    Some(Mistake::NoWitness),
];

/// A cluster of three nodes that tolerates one failure, and its rollout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) step: Move,
    pub(super) mistake: Option<Mistake>,
    pub(super) updates_members: bool,
    pub(super) has_autopilot: bool,
    pub(super) has_witness: bool,
    pub(super) has_tls: bool,
    /// In how many of the three zones a write must be durable, or `None` without zones.
    pub(super) commit_zones: Option<u32>,
    /// Whether the rollout passes `--no-bootstrap`.
    pub(super) forbids_bootstrap: bool,
    /// Whether a cut connection hangs, instead of being closed.
    pub(super) cut_hangs: bool,
}

impl Scenario {
    pub(super) fn draw(seed: u64, rng: &mut fastrand::Rng) -> Self {
        let (step, updates_members) = MOVES[(seed % MOVES.len() as u64) as usize];
        let mistake = MISTAKES[(seed % MISTAKES.len() as u64) as usize];
        let needs_zones = mistake == Some(Mistake::SameZone);
        let has_witness = rng.u8(0..3) == 0 || mistake == Some(Mistake::NoWitness);
        // Two zones with a witness would tolerate no failure.
        let commit_zones = if has_witness || rng.bool() && !needs_zones { 1 } else { 2 };
        // No node contacts such a node, so only the flag tells it from the first node of a new deployment.
        let looks_new = mistake == Some(Mistake::PeersSelfAndCut)
            || mistake == Some(Mistake::PeersSelf) && step == Move::Surge;
        Self {
            step,
            mistake,
            updates_members,
            has_autopilot: rng.bool(),
            has_witness,
            has_tls: rng.u8(0..4) == 0 || mistake == Some(Mistake::OtherCa),
            commit_zones: (rng.bool() || needs_zones).then_some(commit_zones),
            forbids_bootstrap: rng.u8(0..4) == 0 || looks_new,
            cut_hangs: rng.bool(),
        }
    }

    /// A cluster of full replicas, for a run that has strays instead of a rollout. Autopilot alternates once
    /// the seeds have reached each kind of stray.
    pub(super) fn without_rollout(seed: u64, rng: &mut fastrand::Rng) -> Self {
        Self {
            has_autopilot: seed / 28 % 2 == 1,
            has_witness: false,
            forbids_bootstrap: true,
            ..Self::draw(0, rng)
        }
    }
}

impl Mistake {
    pub(super) fn cut(self) -> Option<Cut> {
        match self {
            Self::Network(cut) => Some(cut),
            Self::PeersSelfAndCut => Some(Cut::FromOld),
            _ => None,
        }
    }

    /// Whether an empty volume records the mistake, so that its correction needs another empty one.
    pub(super) fn marks_volume(self) -> bool {
        matches!(self, Self::OtherCluster | Self::AllWitnesses | Self::NoWitness | Self::PeersSelf)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn consecutive_seeds_pair_every_move_with_every_mistake() {
        let pairs = MOVES.len() * MISTAKES.len();
        let pair = |seed| {
            let Scenario { step, updates_members, mistake, .. } =
                Scenario::draw(seed, &mut fastrand::Rng::with_seed(seed));
            format!("{step:?} {updates_members} {mistake:?}")
        };
        assert_eq!((1000..).take(pairs).map(pair).collect::<BTreeSet<_>>().len(), pairs);
    }
}

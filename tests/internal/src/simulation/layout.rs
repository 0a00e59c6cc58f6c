//! The nodes of a run: which of them vote, which are witnesses, and their zones.

use std::collections::BTreeMap;

use fastrand::Rng;
use openconsensus::Membership;

use super::event::Ids;
use super::features::{Feature, Features};
use super::plan::one_of;
use crate::engines::{Test, nodes, placement};

/// A zone for each node id, from 1 for `a`. 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Zones(pub(super) [u8; 9]);

impl Zones {
    /// The names of the zones of `ids`. No zone has the empty name.
    pub(super) fn names(self, ids: impl Iterator<Item = u64>) -> BTreeMap<u64, String> {
        ids.map(|id| (id, ["", "a", "b", "c", "d"][usize::from(self.0[id as usize])].to_owned())).collect()
    }
}

/// What the operator intends. Membership changes lead away from it.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The nodes are `1..=nodes`.
    pub(super) nodes: u64,
    /// The initial voters are `1..=voters`.
    pub(super) voters: u64,
    /// The initial members are `1..=members`, unless the cluster is bootstrapped with its voters alone.
    pub(super) members: u64,
    pub(super) witnesses: Ids,
    /// The zones, and how many of them a commit requires.
    pub(super) zones: Option<(Zones, u32)>,
}

impl Layout {
    pub(super) fn draw(rng: &mut Rng, features: Features) -> Self {
        use Feature::*;
        // These features show little unless the cluster can spare a voter, and large clusters make their long
        // runs slow.
        let spares_voter =
            [Witnesses, Priorities, LostStores, LastingFaults].iter().any(|it| features.has(*it));
        let voters = if spares_voter { one_of(rng, &[3, 3, 3, 4, 5, 5]) } else { rng.u64(1..=7) };
        let spare_max = if spares_voter { 2 } else { 3 };
        let spare = if features.has(Learners) { rng.u64(1..=spare_max) } else { 0 };
        let nodes = (voters + spare).clamp(2, 8);
        let mut witnesses = Vec::new();
        if features.has(Witnesses) {
            witnesses.push(rng.u64(1..=voters));
            witnesses.extend(rng.bool().then(|| rng.u64(1..=nodes)));
        }
        let mut layout = Self {
            nodes,
            voters,
            members: if features.has(Learners) { rng.u64(voters..=nodes) } else { voters },
            witnesses: witnesses.into_iter().collect(),
            zones: None,
        };
        if features.has(Zones) {
            layout.draw_zones(rng);
        }
        layout
    }

    /// Puts the first two full nodes into different zones, and most others into the first, so that a quorum
    /// often lies in one zone.
    fn draw_zones(&mut self, rng: &mut Rng) {
        let mut full: Vec<u64> = (1..=self.voters).filter(|id| !self.witnesses.contains(*id)).collect();
        rng.shuffle(&mut full);
        let mut zones = Zones([0; 9].map(|_| one_of(rng, &[1, 1, 1, 2, 3])));
        (1..=2).zip(full).for_each(|(zone, id)| zones.0[id as usize] = zone);
        self.zones = Some((zones, 1));
        let available = placement::zones_of(&self.membership(), |_| true);
        self.zones = Some((zones, one_of(rng, &[1, 2, 2, 2, 3]).min(available).max(1)));
    }

    /// The initial membership without store ids, witnesses or zones.
    pub(super) fn plain_membership(&self) -> Membership<Test> {
        Membership::new((1..=self.voters).collect(), nodes(1..=self.members))
            .expect("every voter is a member")
    }

    pub(super) fn membership(&self) -> Membership<Test> {
        let membership = placement::with_stores(&self.plain_membership(), |id| self.witnesses.contains(id));
        match self.zones {
            Some((zones, required)) => {
                placement::with_zones(&membership, zones.names(1..=self.members), required)
            }
            None => membership,
        }
    }
}

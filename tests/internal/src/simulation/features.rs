//! The features that a seed draws, independently of each other.

use std::fmt;

use fastrand::Rng;

use openconsensus_tests::FeaturePairs;

/// Something that a run may have. Each variant says when a run has exercised it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    /// A command commits while a witness votes.
    Witnesses,
    /// A command commits while several zones are required.
    Zones,
    /// A leader yields to a higher priority.
    Priorities,
    /// A lease confirms a read.
    Leases,
    /// A node quiesces.
    Quiescence,
    /// A command commits while there is a learner.
    Learners,
    /// An engine takes several inputs before its effects.
    Batching,
    /// The disk of a running node fills up.
    FullDisk,
    /// A wall clock is set wrong.
    WallClocks,
    /// A node restarts with an empty store, or with another node's.
    LostStores,
    /// The links of a node lose all health reports.
    LostReports,
    /// Faults that never heal begin.
    LastingFaults,
    /// The group starts as a split from another one.
    SplitOff,
}

/// Each feature with its name, and the percentage of seeds that draw it.
const FEATURES: [(Feature, &str, u64); 13] = [
    (Feature::Witnesses, "witnesses", 45),
    (Feature::Zones, "zones", 45),
    (Feature::Priorities, "priorities", 25),
    (Feature::Leases, "leases", 50),
    (Feature::Quiescence, "quiescence", 35),
    (Feature::Learners, "learners", 65),
    (Feature::Batching, "batching", 65),
    (Feature::FullDisk, "a full disk", 35),
    (Feature::WallClocks, "wall clocks", 25),
    (Feature::LostStores, "lost stores", 30),
    (Feature::LostReports, "lost reports", 15),
    (Feature::LastingFaults, "lasting faults", 50),
    (Feature::SplitOff, "a split", 20),
];

/// The pairs that cannot meet, and why. A seed that draws both drops one of them.
const EXCLUSIONS: [(Feature, Feature); 3] = [
    // A witness applies no command, so a group with one cannot split.
    (Feature::SplitOff, Feature::Witnesses),
    // A leader needs reports to serve a witness, and to find a successor that has enough zones.
    (Feature::LostReports, Feature::Witnesses),
    (Feature::LostReports, Feature::Zones),
];

/// A set of features.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Features(u32);

impl Features {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut features = Self::default();
        for (feature, _, percent) in FEATURES {
            features.add_if(feature, rng.u64(0..100) < percent);
        }
        for (one, other) in EXCLUSIONS {
            if features.has(one) && features.has(other) {
                features = features.without(if rng.bool() { one } else { other });
            }
        }
        features
    }

    pub(super) fn has(self, feature: Feature) -> bool {
        self.0 >> feature as u32 & 1 == 1
    }

    pub(super) fn add_if(&mut self, feature: Feature, is_present: bool) {
        self.0 |= u32::from(is_present) << feature as u32;
    }

    fn without(self, feature: Feature) -> Self {
        Self(self.0 & !(1 << feature as u32))
    }

    pub(super) fn record_in(self, pairs: &mut FeaturePairs) {
        pairs.record(FEATURES.map(|(feature, name, _)| (name, self.has(feature))));
    }
}

impl FromIterator<Feature> for Features {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> Self {
        Self(features.into_iter().fold(0, |set, feature| set | 1 << feature as u32))
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = FEATURES.iter().filter(|it| self.has(it.0)).map(|(_, name, _)| *name).collect();
        write!(f, "[{}]", names.join(", "))
    }
}

/// The pairs that could meet, but have not.
pub(super) fn never_met(pairs: &FeaturePairs) -> Vec<(&'static str, &'static str)> {
    let name = |feature: Feature| FEATURES[feature as usize].1;
    let is_excluded = |a, b| EXCLUSIONS.iter().any(|(one, other)| (name(*one), name(*other)) == (a, b));
    pairs.never_met().into_iter().filter(|(a, b)| !is_excluded(*a, *b) && !is_excluded(*b, *a)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::plan::Plan;

    #[test]
    fn seeds_draw_every_pair_of_features_that_can_meet() {
        let mut pairs = FeaturePairs::default();
        Plan::of(0).features.record_in(&mut pairs);
        assert_ne!(never_met(&pairs), []);
        (1..400).for_each(|seed| Plan::of(seed).features.record_in(&mut pairs));
        assert_eq!(never_met(&pairs), []);
        assert_eq!(pairs.never_met().len(), EXCLUSIONS.len());
    }
}

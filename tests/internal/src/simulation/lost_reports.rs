//! Links that lose every health report and transfer notice. No rule of safety may depend on those.

use fastrand::Rng;
use openconsensus::Message;

use super::event::Ids;
use super::features::{Feature, Features};
use super::world::World;
use crate::engines::{Test, is_advisory};

/// The nodes whose links do that.
pub(super) fn draw(rng: &mut Rng, features: Features, nodes: u64) -> Ids {
    let first = rng.u64(1..=nodes);
    (1..=nodes)
        .filter(|id| features.has(Feature::LostReports) && (*id == first || rng.u64(0..4) == 0))
        .collect()
}

impl World {
    pub(super) fn is_lost_report(&mut self, from: u64, to: u64, message: &Message<Test>) -> bool {
        let is_lost =
            (self.unreported.contains(from) || self.unreported.contains(to)) && is_advisory(&message.body);
        self.used.add_if(Feature::LostReports, is_lost);
        is_lost
    }
}

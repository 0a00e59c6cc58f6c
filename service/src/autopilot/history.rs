//! Turns samples of the leader's metrics into views: it measures how long each member has been healthy or
//! down.

use std::time::Duration;

use openconsensus::{Health, HealthFault, MembershipAt, RaftMetrics};

use super::{Status, View};
use crate::NodeTypes;

/// The most time that the gap between two samples counts for. A leader whose process was paused has observed
/// nothing meanwhile.
const GAP_MAX: Duration = Duration::from_millis(250);

/// The view that follows `previous`, given a sample that was taken `gap` later.
pub(super) fn advance<C: NodeTypes>(
    previous: &View,
    gap: Duration,
    metrics: &RaftMetrics<C>,
    health: &Health<C>,
) -> View {
    let MembershipAt { log_id, membership } = &metrics.membership;
    let track = |id| (id, extend(previous.status(id), sample(id, metrics, health), gap.min(GAP_MAX)));
    // Any change would end a bootstrap, and the founder would then acknowledge writes as the only voter.
    let is_bootstrapping = log_id.index == 1 && !membership.goal().is_empty();
    let ids = || membership.nodes().keys().copied();
    View {
        voters: membership.all_voters().map(track).collect(),
        learners: membership.learners().map(track).collect(),
        goal: membership.goal().clone(),
        is_changing: is_bootstrapping
            || membership.is_joint()
            || metrics.committed < log_id.index
            || metrics.transfer_to.is_some(),
        witnesses: ids().filter(|id| membership.is_witness(*id)).collect(),
        zones: ids().filter_map(|id| Some((id, membership.zone(id)?.to_owned()))).collect(),
        commit_zones: membership.commit_zones(),
    }
}

/// The status of member `id` at this instant.
fn sample<C: NodeTypes>(id: u64, metrics: &RaftMetrics<C>, health: &Health<C>) -> Status {
    let own = (id == metrics.id).then(|| health.own().fault);
    match own.or_else(|| health.condition(id).map(|peer| peer.fault())) {
        // A pause of `apply` is no fault. Whether a learner has caught up, the leader checks at the
        // promotion.
        Some(None) => Status::Healthy(Duration::ZERO),
        // Its state may be the only good one, so only an operator replaces it.
        Some(Some(HealthFault::Unreachable))
            if health.condition(id).is_some_and(|peer| peer.has_diverged()) =>
        {
            Status::Sick
        }
        Some(Some(HealthFault::Unreachable | HealthFault::DataLost | HealthFault::WrongAddress)) => {
            Status::Down(Duration::ZERO)
        }
        Some(_) | None => Status::Sick,
    }
}

fn extend(previous: Option<Status>, sample: Status, gap: Duration) -> Status {
    match (previous, sample) {
        (Some(Status::Healthy(time)), Status::Healthy(_)) => Status::Healthy(time + gap),
        (Some(Status::Down(time)), Status::Down(_)) => Status::Down(time + gap),
        _ => sample,
    }
}

//! A leader that cannot apply committed entries in time transfers leadership, if another voter does clearly better.
//!
//! Its heartbeats and commits continue, so no other rule would replace it. If all voters are about as slow, leadership stays.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::engine::election::transfer::Origin;
use crate::engine::leader::{Context, Leader};
use crate::engine::{Engine, fingerprint, millis};
use crate::health::HealthFault;
use crate::types::TypeConfig;

/// The tolerated delay doubles at most this many times: by default from 5 to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// How often this node has handed over for a delay that overload may have caused.
///
/// Under overload, the leader's backlog is the whole write queue of its clients, and a follower that is only slightly faster has none.
/// The next leader then fares no better. So the tolerated delay doubles each time, until it exceeds what that queue can cause.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct SlowHandOvers {
    count: u32,
    expires: Instant,
}

fingerprint!(SlowHandOvers { value: count; deadline: expires });

impl<C: TypeConfig> Context<'_, C> {
    /// Whether committed entries have waited on this leader for the stall timeout.
    pub(in crate::engine) fn is_sick(&self, now: Instant) -> bool {
        millis(self.config.tuning.write_stall_timeout_ms) <= self.apply_delay.current(now)
    }
}

impl<C: TypeConfig> Leader<C> {
    /// Whether `id` is fit, has applied more than this leader, and takes at most half of its `delay`.
    fn does_better(&self, cx: &Context<'_, C>, now: Instant, id: C::NodeId, delay: Duration) -> bool {
        // A voter of an earlier release sends no report. It may be working on the same long command, and a transfer would only cost
        // that command's client its response.
        let report = self.peers.get(&id).and_then(|peer| peer.report);
        let is_faster = report.is_some_and(|report| {
            Some(cx.log.applied().index) < report.health.applied
                && millis(2 * report.health.apply_delay_ms) <= delay
        });
        is_faster && self.is_fit(cx, now, id)
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Runs at each tick of an awake leader.
    pub(in crate::engine) fn hand_over_if_sick(&mut self, now: Instant) {
        let Some(fault) = self.delay_fault(now) else { return };
        let (delay, tolerated) = (self.apply_delay.current(now), self.tolerated_delay(now));
        let Some((leader, mut cx)) = self.leading() else { return };
        // A backlog from before this term is not due to leading.
        let is_slow = fault == HealthFault::ApplySlow && leader.term_start <= cx.log.applied().index;
        // One large batch looks like a stall. Suspect that if the previous leader had to hand over too.
        let may_be_overload = is_slow || fault == HealthFault::ApplyStalled && leader.has_sick_predecessor;
        let is_tolerated = may_be_overload && delay < tolerated;
        if is_tolerated || leader.transfer.is_some() || leader.hand_over_not_before.is_some_and(|at| now < at)
        {
            return;
        }
        let mut better = leader.ranked_voters(&cx, now);
        better.retain(|id| leader.does_better(&cx, now, *id, delay));
        let Some(&target) = better.first() else { return };
        tracing::warn!(
            name: "raft.hand_over", node = %cx.id, term = cx.term, %target, fault = fault.name(),
            "transferring leadership because this node is unhealthy: {fault}"
        );
        leader.begin_transfer(&mut cx, now, Origin::Health, target, BTreeSet::from_iter(better));
        if may_be_overload {
            self.double_tolerated_delay(now);
        }
    }

    /// How long a leader that makes progress may delay its writes. See [`SlowHandOvers`].
    pub(in crate::engine) fn tolerated_delay(&self, now: Instant) -> Duration {
        millis(self.config.tuning.write_stall_timeout_ms) * (1 << self.slow_hand_over_count(now))
    }

    pub(in crate::engine) fn double_tolerated_delay(&mut self, now: Instant) {
        let count = (self.slow_hand_over_count(now) + 1).min(DOUBLINGS_MAX);
        let expires = now + millis(self.config.tuning.write_stall_timeout_ms) * (2 << DOUBLINGS_MAX);
        self.slow_hand_overs = Some(Box::new(SlowHandOvers { count, expires }));
    }

    fn slow_hand_over_count(&self, now: Instant) -> u32 {
        self.slow_hand_overs.as_ref().filter(|past| now < past.expires).map_or(0, |past| past.count)
    }
}

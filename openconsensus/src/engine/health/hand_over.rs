//! A leader that cannot apply committed entries in time transfers leadership, if another voter does clearly better.
//!
//! Its heartbeats and commits continue, so no other rule would replace it. If all voters are about as slow, leadership stays.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::engine::election::transfer::Origin;
use crate::engine::leader::{Context, Leader};
use crate::engine::{Engine, millis};
use crate::health::HealthFault;
use crate::types::TypeConfig;

impl<C: TypeConfig> Leader<C> {
    /// Whether this leader may start a transfer of its own accord.
    pub(in crate::engine) fn may_hand_over(&self, now: Instant) -> bool {
        self.transfer.is_none() && self.hand_over_not_before.is_none_or(|at| at <= now)
    }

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
        let delay = self.apply_delay.current(now);
        let may_be_overload = self.as_leader().is_some_and(|leader| {
            // A backlog from before this term is not due to leading. One large batch looks like a stall.
            let is_own_backlog = leader.term_start <= self.log.applied().index;
            fault == HealthFault::ApplySlow && is_own_backlog || fault == HealthFault::ApplyStalled
        });
        if may_be_overload && self.tolerates(now, delay) {
            return;
        }
        let Some((leader, mut cx)) = self.leading() else { return };
        if !leader.may_hand_over(now) {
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
            self.note_slow_leadership(now, fault);
        }
    }
}

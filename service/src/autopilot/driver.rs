//! Samples the leader's metrics, and executes and logs the decisions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use openconsensus::{LogId, RoleName};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Autopilot, Decision, View, history};
use crate::node::discovery::Discovery;
use crate::server::AnyRaft;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a failed change.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Returns when the current leadership ends. All history is local, so each term starts without any.
pub(super) fn run(
    autopilot: Autopilot,
    raft: AnyRaft,
    node: Option<Arc<Discovery>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let term = raft.latest_metrics().term;
        let (mut view, mut sampled_at) = (View::default(), Instant::now());
        let mut reported = Vec::new();
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Sampling continues during a change, so that no fault goes unseen.
        let mut change = pin!(Fuse::terminated());
        loop {
            tokio::select! {
                biased;
                () = &mut change => continue,
                _ = ticks.tick() => {}
            }
            let (metrics, now) = (raft.latest_metrics(), Instant::now());
            if metrics.term != term || metrics.role != RoleName::Leader || metrics.fatal.is_some() {
                return;
            }
            view = history::advance(&view, now - sampled_at, &metrics, &raft.health());
            sampled_at = now;
            if !change.is_terminated() {
                continue;
            }
            match autopilot.decide(&view) {
                Some(decision) => {
                    let expected = metrics.membership.log_id;
                    change.set(execute(&raft, node.clone(), decision, view.clone(), expected).fuse());
                }
                None => report_dead_voters(autopilot, &view, &mut reported),
            }
        }
    })
}

/// Requests the change, which the leader rejects unless the membership is still the `expected` one of `view`.
async fn execute(
    raft: &AnyRaft,
    node: Option<Arc<Discovery>>,
    decision: Decision,
    view: View,
    expected: LogId,
) {
    let (voters, learners) = (&view.voters, &view.learners);
    tracing::info!(name: "autopilot.decision", ?voters, ?learners, "autopilot: {decision}");
    if let Err(error) = raft.change_membership(decision.change(&view), Some(expected)).await {
        tracing::warn!(name: "autopilot.failed", error = %error.failure.text, "autopilot could not {decision}");
        tokio::time::sleep(RETRY_DELAY).await;
    } else if let Some((node, ids)) = node.zip(decision.removed()) {
        // It outlasts this leadership, and an unreachable member does not delay the next decision.
        tokio::spawn(node.announce_eviction(ids));
    }
}

/// Warns of the dead voters that remain, unless they are the `reported` ones.
fn report_dead_voters(autopilot: Autopilot, view: &View, reported: &mut Vec<u64>) {
    let dead = autopilot.dead(&view.voters);
    if !dead.is_empty() && dead != *reported {
        let reason = if view.is_changing || !view.goal.is_empty() {
            "another membership change or a leadership transfer is in progress"
        } else {
            "that needs a quorum, the required zones, and a stable learner that keeps the spread over zones and is a witness only in place \
             of one; add such a node, or use `member replace`"
        };
        tracing::warn!(name: "autopilot.blocked", "autopilot cannot replace the dead voters {dead:?}: {reason}");
    }
    *reported = dead;
}

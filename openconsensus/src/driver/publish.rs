//! Puts metrics together, and publishes them: changes of leadership at once, all others at most every few milliseconds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::Span;
use tracing::field::Empty;

use crate::engine::Engine;
use crate::entry::{LogId, Term};
use crate::metrics::{Histograms, RaftMetrics, RoleName, Standing};
use crate::type_config::TypeConfig;

use super::log_loop::LogQueue;
use super::requests::Requests;
use super::shared::Shared;
use super::stages::Stages;

/// Publishes the metrics of an engine.
pub(super) struct Publisher<C: TypeConfig> {
    vital: Vital<C>,
    /// When metrics may be published again.
    not_before: Instant,
    /// Something has changed since the last publication.
    is_behind: bool,
    /// The next publication is the last.
    is_last: bool,
    /// What was published last, and when others may be.
    histograms: Arc<Histograms>,
    histograms_not_before: Option<Instant>,
    /// Open while this node campaigns.
    election: Option<Span>,
}

/// Histograms that were published must be copied before more is counted, and nobody looks at them so often as at other
/// metrics: they are published with every so many.
const INTERVALS_OF_HISTOGRAMS: u32 = 20;

/// Metrics that nobody looks at are published all the same when they are so old and there is nothing else to do.
const UNWANTED_FOR: Duration = Duration::from_secs(1);

/// Everything that metrics are put together from.
pub(super) struct Sources<'a, C: TypeConfig> {
    pub(super) engine: &'a Engine<C>,
    pub(super) stages: &'a Stages,
    pub(super) requests: &'a Requests<C>,
    pub(super) log: &'a LogQueue<C>,
    pub(super) shared: &'a Shared<C>,
}

/// What is published at once when it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Vital<C: TypeConfig> {
    role: RoleName,
    term: Term,
    leader: Option<C::NodeId>,
    membership: LogId,
    standing: Standing,
    snapshot: LogId,
}

impl<C: TypeConfig> Publisher<C> {
    /// Everybody has seen the metrics of `engine` as it is now.
    pub(super) fn new(now: Instant, engine: &Engine<C>) -> Self {
        Self {
            vital: Vital::of(engine),
            not_before: now,
            is_behind: false,
            is_last: false,
            histograms: Arc::default(),
            histograms_not_before: None,
            election: None,
        }
    }

    /// When [`publish`](Self::publish) has something to publish.
    pub(super) fn next_deadline(&self, shared: &Shared<C>) -> Option<Instant> {
        self.is_wanted(shared).then_some(self.not_before)
    }

    /// Whether there is something to publish, and somebody who would see it. To publish the metrics of each group of a host with each write
    /// takes a fifth of its processor time, so there somebody must have looked since the last time.
    pub(super) fn is_wanted(&self, shared: &Shared<C>) -> bool {
        self.is_behind && (shared.place.is_none() || shared.watch.is_wanted() || self.is_last)
    }

    /// The next publication is the last: it waits for nothing, and has everything.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.is_last = true;
        (self.not_before, self.histograms_not_before) = (now, None);
    }

    /// Publishes what has changed: at once if it is vital, or else if the last publication is long enough ago.
    pub(super) fn publish(&mut self, now: Instant, has_changed: bool, sources: &Sources<'_, C>) {
        let Sources { engine, shared, .. } = sources;
        self.is_behind |= has_changed;
        let vital = has_changed.then(|| Vital::of(engine)).filter(|vital| *vital != self.vital);
        // Whoever looks for the first time should not see the state of last week.
        let is_old = || self.is_behind && self.not_before + UNWANTED_FOR <= now && engine.is_idle(now);
        if vital.is_none() && !(self.is_wanted(shared) && self.not_before <= now || is_old()) {
            return;
        }
        let interval = Duration::from_millis(engine.config().tuning.metrics_interval_ms);
        let metrics = self.metrics(now, interval, sources);
        let is_vital = vital.is_some();
        if let Some(vital) = vital {
            if vital.role != self.vital.role {
                self.follow_election(vital.role, &metrics);
            }
            trace_changes(&self.vital, &vital, &metrics);
            self.vital = vital;
        }
        shared.watch.publish(metrics);
        if is_vital && let Some(place) = &shared.place {
            place.common.watchers.tell(place.group);
        }
        self.is_behind = false;
        self.not_before = now + interval;
    }

    fn metrics(&mut self, now: Instant, interval: Duration, sources: &Sources<'_, C>) -> RaftMetrics<C> {
        let Sources { engine, stages, requests, log, shared } = sources;
        if self.histograms_not_before.is_none_or(|not_before| not_before <= now) {
            self.histograms = Arc::new(Histograms {
                writes: stages.write_times(),
                reads: requests.read_times(),
                disk: log.times(),
                apply: stages.apply_times(),
            });
            self.histograms_not_before = Some(now + INTERVALS_OF_HISTOGRAMS * interval);
        }
        let mut metrics = RaftMetrics { histograms: self.histograms.clone(), ..engine.metrics(now) };
        let queues = &mut metrics.queues;
        queues.admitted_bytes = shared.writes.under_way();
        queues.writers_waiting = shared.writes.waiting();
        queues.received_bytes = shared.received.bytes();
        (queues.reads_under_way, queues.requests_under_way) = requests.under_way();
        metrics
    }

    /// An election lasts from the first pre-vote until this node leads or follows.
    fn follow_election(&mut self, role: RoleName, metrics: &RaftMetrics<C>) {
        let begin =
            || tracing::info_span!("raft.election", node = %metrics.id, term = Empty, outcome = Empty);
        let end = |span: Span, outcome| {
            span.record("term", metrics.term);
            span.record("outcome", outcome);
        };
        match role {
            RoleName::PreCandidate | RoleName::Candidate => {
                self.election.get_or_insert_with(begin);
            }
            // A node alone may be elected within one turn.
            RoleName::Leader => end(self.election.take().unwrap_or_else(begin), "won"),
            RoleName::Follower => {
                if let Some(span) = self.election.take() {
                    end(span, "lost");
                }
            }
        }
    }
}

impl<C: TypeConfig> Vital<C> {
    /// Looked at in every turn, so without building all metrics.
    fn of(engine: &Engine<C>) -> Self {
        Self {
            role: engine.role(),
            term: engine.term(),
            leader: engine.leader(),
            membership: engine.membership_at().log_id,
            standing: engine.standing(),
            snapshot: engine.snapshot(),
        }
    }
}

fn trace_changes<C: TypeConfig>(before: &Vital<C>, after: &Vital<C>, metrics: &RaftMetrics<C>) {
    let (node, term) = (metrics.id, metrics.term);
    if before.role != after.role {
        tracing::info!(name: "raft.role", %node, term, from = %before.role, to = %after.role, last = %metrics.last, "role changed");
    }
    if before.leader != after.leader {
        match after.leader {
            Some(leader) => tracing::info!(name: "raft.leader", %node, term, %leader, "leader known"),
            None => tracing::info!(name: "raft.leader", %node, term, "no leader known"),
        }
    }
    if before.membership != after.membership {
        let membership = &metrics.membership;
        tracing::info!(name: "raft.membership", %node, at = %membership.log_id, membership = %membership.membership, "effective membership changed");
    }
    if before.standing != after.standing {
        match after.standing {
            Standing::Removed => tracing::warn!(
                name: "raft.standing", %node, term, from = %before.standing, to = %after.standing,
                "this node is no member of the cluster any more"
            ),
            Standing::Voter | Standing::Learner | Standing::Outsider => tracing::info!(
                name: "raft.standing", %node, term, from = %before.standing, to = %after.standing, "standing changed"
            ),
        }
    }
}

//! Assembles and publishes a node's metrics: at once if a [`Summary`] field has changed, otherwise
//! rate-limited.

use std::time::{Duration, Instant};

use tracing::Span;
use tracing::field::Empty;

use crate::driver::round::Round;
use crate::driver::shared::event::OpenFor;
use crate::driver::shared::published::{Clocks, Published};
use crate::engine::Engine;
use crate::monitoring::health::HealthFault;
use crate::monitoring::metrics::{RaftMetrics, RoleName, Standing};
use crate::sync::{Interest, lock};
use crate::types::{LogId, StoreId, Term, TypeConfig};

use super::Replica;
use super::fault_log::FaultLog;

/// A host publishes the metrics of a busy node on demand, because doing so for every write would take a fifth
/// of its CPU time. Without demand it publishes them at this age, which bounds their staleness for the first
/// reader.
const UNWANTED_AGE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Publisher<C: TypeConfig> {
    summary: Summary<C>,
    /// The [settled store](Engine::settled_store) of a member. While it stays, only a new membership changes
    /// the standing.
    settled: Option<StoreId>,
    /// The earliest time at which metrics may be published again.
    not_before: Instant,
    /// The same for a steady demand, which shares a budget with the other nodes of the worker.
    steady_not_before: Instant,
    /// When changed metrics are published even without demand.
    not_after: Instant,
    /// The state has changed since the last publication.
    pub(super) is_stale: bool,
    pub(super) interest: Interest,
    /// When the call of `current_snapshot` in flight began, and whether it is overdue.
    opening_since: Option<Instant>,
    is_opening_stalled: bool,
    /// Open while this node campaigns.
    election: Option<Box<Span>>,
    faults: FaultLog<C>,
}

/// The metrics whose changes are published at once.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Summary<C: TypeConfig> {
    role: RoleName,
    term: Term,
    leader: Option<C::NodeId>,
    membership: LogId,
    standing: Standing,
    snapshot: LogId,
    has_lost_data: bool,
}

impl<C: TypeConfig> Replica<C> {
    /// Times a call of `current_snapshot`, and tells the engine of one for a peer. Returns when it will be
    /// overdue. If a quorum needs that snapshot, nothing commits, so no late `apply` reveals the call.
    #[inline]
    pub(super) fn time_snapshot_opening(&mut self, now: Instant) -> Option<Instant> {
        let opening = self.machine.opening();
        let for_peer = opening.filter(|(_, user)| *user == OpenFor::Peer).map(|(since, _)| since);
        if std::mem::replace(&mut self.publisher.opening_since, for_peer) != for_peer {
            self.engine.on_snapshot_opening(now, for_peer.is_some());
        }
        let timeout = || Duration::from_millis(self.engine.config().tuning.snapshot_install_timeout_ms);
        let deadline = opening.map(|(since, _)| since + timeout());
        let is_stalled = deadline.is_some_and(|deadline| deadline <= now);
        self.publisher.is_stale |= is_stalled != self.publisher.is_opening_stalled;
        self.publisher.is_opening_stalled = is_stalled;
        deadline.filter(|_| !is_stalled)
    }

    /// Publishes changed metrics if they are due, or if the summary has changed.
    #[inline]
    pub(super) fn publish_if_due(&mut self, round: &mut Round<C>) {
        let Publisher { summary, settled, not_after, is_stale, .. } = &self.publisher;
        let due = self.publisher.wanted_at().unwrap_or(*not_after);
        let standing = || {
            if settled.is_some() && *settled == self.engine.settled_store() {
                summary.standing
            } else {
                self.engine.standing()
            }
        };
        if *is_stale && (due <= round.now || *summary != Summary::of(&self.engine, standing())) {
            self.publish(round, false);
        }
    }

    pub(super) fn publish(&mut self, round: &mut Round<C>, is_last: bool) {
        self.publish_suspicion();
        let Self { engine, shared, publisher, .. } = self;
        // On a host, a reader's demand causes a visit, which may change the metrics again. Without a pause
        // the two would spin.
        let interval_ms = engine.config().tuning.metrics_interval_ms.max(shared.is_hosted().into());
        let interval = Duration::from_millis(interval_ms);
        round.publish_histograms(interval, is_last);
        let mut metrics = engine.metrics(round.now);
        if !shared.is_hosted() {
            metrics.histograms = round.histograms.published();
        }
        let queues = &mut metrics.queues;
        queues.admitted_bytes = shared.writes.in_flight();
        queues.writers_waiting = shared.writes.blocked_commands();
        queues.received_bytes = shared.received.bytes();
        (queues.pending_reads, queues.pending_requests) = self.requests.pending_counts();

        let before = std::mem::replace(&mut publisher.summary, Summary::of(engine, metrics.standing));
        publisher.settled = engine
            .settled_store()
            .filter(|_| matches!(metrics.standing, Standing::Voter | Standing::Learner));
        if before.role != metrics.role {
            publisher.trace_election(metrics.role, &metrics);
        }
        trace_changes(&before, &publisher.summary, &metrics);
        let mut health = engine.health(round.now);
        let install_timeout = Duration::from_millis(engine.config().tuning.snapshot_install_timeout_ms);
        if lock(&shared.incoming).as_ref().is_some_and(|it| it.is_stalled(round.now, install_timeout)) {
            health.own.fault.get_or_insert(HealthFault::InstallStalled);
        }
        if publisher.is_opening_stalled {
            health.own.fault.get_or_insert(HealthFault::SnapshotStalled);
        }
        if self.peers.is_quorum_deleted(engine) {
            health.own.fault.get_or_insert(HealthFault::PeersDeleted);
        }
        // The leader still tries to tell removed nodes of their removal, but a failure there is no fault of
        // the group.
        metrics.peers.retain(|id, _| engine.membership().is_member(*id));
        health.peers.retain(|(id, _)| engine.membership().is_member(*id));
        let stall_timeout = engine.config().stall_timeout();
        publisher.faults.log_changes(round.now, &health, &metrics, shared.is_hosted(), stall_timeout);
        let clocks =
            engine.log_time(round.now).map(|log| Clocks { at: round.now, log, wall: round.time_of_day() });
        let mut published = Published::new(metrics, health, clocks, shared.is_hosted());
        published.network_failures = (published.health.peers())
            .filter(|(_, peer)| {
                matches!(peer.fault, Some(HealthFault::Unreachable | HealthFault::LogLagging))
            })
            .filter_map(|(id, _)| Some((id, round.environment.failure(C::host(id))?)))
            .collect();
        shared.watch.publish(published);
        if before != publisher.summary
            && let Some((context, _)) = &self.hosted
        {
            context.host_state.watchers.notify(context.group);
        }
        publisher.not_before = round.now + interval;
        let turn =
            if publisher.interest == Interest::Steady { round.reserve_publication() } else { round.now };
        publisher.steady_not_before = publisher.not_before.max(turn);
        (publisher.is_stale, publisher.interest) = (false, shared.watch.interest());
        publisher.not_after = publisher.not_before + UNWANTED_AGE_MAX;
    }
}

impl<C: TypeConfig> Publisher<C> {
    /// The caller must have published the current metrics of `engine`.
    pub(super) fn new(now: Instant, engine: &Engine<C>, interest: Interest) -> Self {
        Self {
            summary: Summary::of(engine, engine.standing()),
            settled: None,
            not_before: now,
            steady_not_before: now,
            not_after: now,
            is_stale: false,
            interest,
            opening_since: None,
            is_opening_stalled: false,
            election: None,
            faults: FaultLog::new(now),
        }
    }

    /// Whether the node was removed, and has handed over if it led.
    pub(super) fn has_left(&self) -> bool {
        self.summary.standing == Standing::Removed && self.summary.role != RoleName::Leader
    }

    /// When a waiting reader should get newer metrics.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.wanted_at().filter(|_| self.is_stale)
    }

    #[inline]
    fn wanted_at(&self) -> Option<Instant> {
        match self.interest {
            Interest::None => None,
            Interest::Steady => Some(self.steady_not_before),
            Interest::Prompt => Some(self.not_before),
        }
    }

    /// Whether a reader waits for the effects of this visit. One whose turn is delayed does so only when that
    /// turn has come.
    #[inline]
    pub(super) fn is_wanted(&self, now: Instant) -> bool {
        self.wanted_at().is_some_and(|due| due <= self.not_before.max(now))
    }

    /// Maintains the election span, which lasts from the first pre-vote until this node leads or follows.
    fn trace_election(&mut self, role: RoleName, metrics: &RaftMetrics<C>) {
        let begin = || {
            Box::new(tracing::info_span!("raft.election", node = %metrics.id, term = Empty, outcome = Empty))
        };
        let end = |span: Box<Span>, outcome| {
            span.record("term", metrics.term);
            span.record("outcome", outcome);
        };
        match role {
            RoleName::PreCandidate | RoleName::Candidate => {
                self.election.get_or_insert_with(begin);
            }
            // A sole voter may be elected within one visit.
            RoleName::Leader => end(self.election.take().unwrap_or_else(begin), "won"),
            RoleName::Follower => {
                if let Some(span) = self.election.take() {
                    end(span, "lost");
                }
            }
        }
    }
}

impl<C: TypeConfig> Summary<C> {
    /// Runs on every visit that leaves the metrics stale, so it must be much cheaper than building them all.
    #[inline]
    fn of(engine: &Engine<C>, standing: Standing) -> Self {
        Self {
            role: engine.role(),
            term: engine.term(),
            leader: engine.leader(),
            membership: engine.membership_at().log_id,
            standing,
            snapshot: engine.snapshot(),
            has_lost_data: standing == Standing::Outsider && engine.loss_fault().is_some(),
        }
    }
}

fn trace_changes<C: TypeConfig>(before: &Summary<C>, after: &Summary<C>, metrics: &RaftMetrics<C>) {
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
                "this node was removed from the cluster"
            ),
            Standing::Voter | Standing::Learner | Standing::Outsider => tracing::info!(
                name: "raft.standing", %node, term, from = %before.standing, to = %after.standing, "membership status changed"
            ),
        }
    }
}

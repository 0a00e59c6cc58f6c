//! Replica comparison: serves the leader's requests for a digest and, on the leader, the callers of
//! `compare_replicas`.
//!
//! The state is volatile and belongs to one term. Only a verdict reaches the engine, and only a diverged
//! leader wakes a quiesced group.

mod automatic;
mod coordinator;

use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

use futures::FutureExt;
use futures::channel::oneshot;

use crate::driver::shared::event::CompareCall;
use crate::driver::stores::digest::Capture;
use crate::error::CompareError;
use crate::message::{Body, Compare, DigestStatus, Message};
use crate::sync::lock;
use crate::types::compare::{Comparison, Layouts};
use crate::types::{Index, Term, TypeConfig};

use super::{Replica, earliest};
pub(super) use automatic::DisputeBackoff;
use coordinator::{Coordinator, Outgoing, silence_max};

/// A node's comparison state, allocated only while one lasts.
#[derive(Default)]
pub(super) struct Comparisons<C: TypeConfig> {
    term: Term,
    job: Option<Job<C>>,
    /// On the leader: the comparison in progress, and its callers.
    coordinator: Option<Coordinator<C>>,
    calls: Vec<CompareCall<C>>,
    /// On a leader with new members: its own digest, which shows whether the state machine has any.
    probe: Option<oneshot::Receiver<DigestStatus>>,
    /// Keeps an [`automatic`] call alive. It is then the only one in `calls`.
    automatic: Option<oneshot::Receiver<Result<Comparison<C>, CompareError<C>>>>,
    /// See [`Coordinator::is_quiet`].
    is_quiet: bool,
}

/// This node's work on the latest request.
struct Job<C: TypeConfig> {
    leader: C::NodeId,
    number: u64,
    index: Index,
    status: DigestStatus,
    /// Dropping it releases the captured state.
    result: oneshot::Receiver<DigestStatus>,
    /// Unless the leader polls again before this time, the job is dropped.
    expires: Instant,
}

impl<C: TypeConfig> Replica<C> {
    /// The state for the current term.
    fn comparisons(&mut self) -> &mut Comparisons<C> {
        self.comparisons.get_or_insert_default().reset_on_new_term(self.engine.term())
    }

    pub(super) fn on_compare_call(&mut self, call: CompareCall<C>) {
        let state = self.comparisons();
        (state.automatic, state.is_quiet) = (None, false);
        state.calls.retain(|call| !call.reply.is_canceled());
        if state.calls.is_empty() {
            // The new caller must not get the result of an abandoned comparison.
            state.coordinator = None;
        }
        state.calls.push(call);
    }

    #[cold]
    pub(super) fn on_compare_message(&mut self, now: Instant, from: C::NodeId, message: Message<C>) {
        if self.engine.accepts_driver_message(from, &message) {
            self.on_compare_body(now, from, message.body);
        }
    }

    fn on_compare_body(&mut self, now: Instant, from: C::NodeId, body: Body<C>) {
        let Body::Compare(message) = body else { return };
        let latest = self.comparisons().job.as_ref().map_or(0, |job| job.number);
        match *message {
            Compare::Status { number, schema, mut status, layouts } => {
                if let DigestStatus::Done(digest) = &mut status {
                    digest.layouts = *layouts;
                }
                let Some(coordinator) = &mut self.comparisons().coordinator else { return };
                if let Some(missed) = coordinator.on_status(now, from, number, schema, status) {
                    self.send_compare(now, from, Body::Compare(Box::new(missed)));
                }
            }
            Compare::Request { number, index } if latest < number => {
                self.start_job(now, from, number, index);
                self.send_status(now, from);
            }
            Compare::Verdict { number, has_diverged } if latest == number => {
                if let Some(index) = self.take_verdict(has_diverged) {
                    self.engine.set_verdict(now, has_diverged.then_some(index), None);
                }
                self.publish_suspicion();
                self.send_status(now, from);
            }
            Compare::NoMajority { number } if latest == number => {
                if let Some(index) = self.take_verdict(true) {
                    self.engine.dispute_state(now, index);
                }
                self.publish_suspicion();
                self.send_status(now, from);
            }
            // A duplicate or overtaken message still shows that the leader is waiting.
            Compare::Poll
            | Compare::Request { .. }
            | Compare::Verdict { .. }
            | Compare::NoMajority { .. } => self.on_poll(now, from),
        }
    }

    /// Keeps the current job alive, and reports its status.
    fn on_poll(&mut self, now: Instant, leader: C::NodeId) {
        let expires = now + silence_max(self.engine.config());
        if let Some(job) = &mut self.comparisons().job {
            job.expires = expires;
        }
        self.send_status(now, leader);
    }

    /// Replaces the current job with one that computes the digest at `index`.
    fn start_job(&mut self, now: Instant, leader: C::NodeId, number: u64, index: Index) {
        let expires = now + silence_max(self.engine.config());
        let (reply, result) = oneshot::channel();
        self.comparisons().job =
            Some(Job { leader, number, index, status: DigestStatus::Pending, result, expires });
        self.machine.capture(Capture { index, reply });
    }

    /// Shows the verdict in the metrics. Returns the index of the comparison, unless the verdict is a
    /// duplicate.
    fn take_verdict(&mut self, has_diverged: bool) -> Option<Index> {
        let job = self.comparisons().job.as_mut().filter(|job| job.status != DigestStatus::Recorded)?;
        job.status = DigestStatus::Recorded;
        let index = job.index;
        *lock(&self.shared.has_diverged) = Some(has_diverged);
        if has_diverged {
            tracing::error!(name: "raft.diverged", node = %self.shared.id, index, "the state of this node differs from that of other replicas");
        }
        Some(index)
    }

    /// An operator vouches for this node's state.
    pub(super) fn clear_divergence(&mut self, now: Instant, reply: oneshot::Sender<()>) {
        if lock(&self.shared.has_diverged).take_if(|has_diverged| *has_diverged).is_some() {
            tracing::warn!(name: "raft.divergence_cleared", node = %self.shared.id, "an operator has cleared the verdict that this node has diverged");
        }
        self.engine.set_verdict(now, None, None);
        self.publish_suspicion();
        let _ = reply.send(());
    }

    /// Tells the handles whether they may serve reads. Call it after each verdict, and each change of role.
    pub(super) fn publish_suspicion(&self) {
        self.shared.is_state_suspect.store(self.engine.is_state_suspect(), Ordering::SeqCst);
    }

    fn send_status(&mut self, now: Instant, to: C::NodeId) {
        let is_saving = self.engine.is_saving_verdict();
        let job = self.comparisons().job.as_ref();
        let (number, status) = job.map_or((0, DigestStatus::Pending), |job| (job.number, job.status.clone()));
        if status == DigestStatus::Recorded && is_saving {
            // The leader polls again.
            return;
        }
        let layouts =
            if let DigestStatus::Done(digest) = &status { digest.layouts } else { Layouts::default() };
        let status = Compare::Status { number, schema: C::SCHEMA.newest(), status, layouts: layouts.into() };
        self.send_compare(now, to, Body::Compare(Box::new(status)));
    }

    fn send_compare(&mut self, now: Instant, to: C::NodeId, body: Body<C>) {
        if to == self.shared.id {
            self.on_compare_body(now, to, body);
        } else {
            self.engine.send_driver_message(to, body);
        }
    }

    /// Runs on every visit, and returns when the next visit is due.
    #[inline]
    pub(super) fn poll_comparisons(&mut self, now: Instant) -> Option<Instant> {
        if self.comparisons.is_some() {
            self.advance_comparisons(now);
        }
        earliest(self.poll_interval(now), self.comparisons.as_ref().and_then(|state| state.next_deadline()))
    }

    #[cold]
    fn advance_comparisons(&mut self, now: Instant) {
        self.poll_probe(now);
        self.poll_job(now);
        // The leader's messages to itself are delivered at once, and may allow the next step.
        loop {
            let out = self.coordinate(now);
            if out.is_empty() {
                break;
            }
            out.into_iter().for_each(|(to, body)| self.send_compare(now, to, body));
        }
        self.poll_automatic(now);
        self.comparisons.take_if(|state| state.next_deadline().is_none() && state.probe.is_none());
    }

    fn poll_job(&mut self, now: Instant) {
        let (waker, job) = (self.waker.clone(), &mut self.comparisons().job);
        job.take_if(|job| job.expires <= now);
        if let Some(job) = job.as_mut().filter(|job| job.status == DigestStatus::Pending)
            && let Poll::Ready(status) = job.result.poll_unpin(&mut Context::from_waker(&waker))
        {
            job.status = status.unwrap_or(DigestStatus::Missed);
            let leader = job.leader;
            self.send_status(now, leader);
        }
    }

    /// Advances the leader's comparison, responds to callers, and returns the messages to send.
    fn coordinate(&mut self, now: Instant) -> Outgoing<C> {
        let mut out = Vec::new();
        let engine = &self.engine;
        let state = self.comparisons.get_or_insert_default().reset_on_new_term(engine.term());
        if engine.leading_term().is_none() || engine.is_witness() {
            state.report_result();
            state.fail(&CompareError::NotLeader { leader: engine.leader_hint() });
            return out;
        }
        state.calls.retain(|call| !call.reply.is_canceled());
        if state.calls.is_empty() && !state.coordinator.as_ref().is_some_and(Coordinator::is_concluded) {
            state.coordinator = None;
            return out;
        }
        let coordinator = state.coordinator.get_or_insert_with(|| {
            let (id, health) = (self.shared.id, engine.health(now));
            let mut new =
                Coordinator::new(now, id, engine.membership(), engine.config(), self.comparisons_led);
            self.comparisons_led = self.comparisons_led.wrapping_add(1);
            new.has_verdict = engine.has_verdict();
            new.diverged.extend(health.peers.iter().filter(|(_, it)| it.has_diverged()).map(|(id, _)| *id));
            new.diverged.extend(engine.has_diverged().then_some(id));
            new
        });
        coordinator.is_quiet = state.is_quiet;
        if coordinator.is_unsupported() {
            state.fail(&CompareError::Unsupported);
            return out;
        }
        coordinator.advance(now, engine.last().index, &mut out);
        let is_due = |call: &CompareCall<C>| call.deadline <= now;
        if state.calls.iter().all(is_due) {
            coordinator.conclude(now, &mut out);
        }
        let is_done = coordinator.is_done(now);
        // The leader records its own verdict first.
        if out.is_empty() {
            for call in state.calls.extract_if(.., |call| is_done || is_due(call)) {
                drop(call.reply.send(Ok(coordinator.comparison(now))));
            }
            state.coordinator.take_if(|_| is_done);
        }
        out
    }
}

impl<C: TypeConfig> Comparisons<C> {
    /// Discards the job and the coordinator of any other term. Callers without a result keep waiting.
    fn reset_on_new_term(&mut self, term: Term) -> &mut Self {
        if self.term != term {
            self.report_result();
            *self = Self { term, calls: std::mem::take(&mut self.calls), ..Self::default() };
        }
        self
    }

    /// Drops the coordinator of a leadership that has ended, and gives its callers any result. That may be
    /// why it has ended.
    fn report_result(&mut self) {
        if let Some(result) = self.coordinator.take().and_then(Coordinator::into_result) {
            self.calls.drain(..).for_each(|call| drop(call.reply.send(Ok(result.clone()))));
        }
    }

    fn fail(&mut self, error: &CompareError<C>) {
        self.coordinator = None;
        self.calls.drain(..).for_each(|call| drop(call.reply.send(Err(error.clone()))));
    }

    fn next_deadline(&self) -> Option<Instant> {
        let own = earliest(
            self.job.as_ref().map(|job| job.expires),
            self.coordinator.as_ref().map(|coordinator| coordinator.next_poll),
        );
        earliest(own, self.calls.iter().map(|call| call.deadline).min())
    }
}

//! Replica comparison: serves the leader's requests for a digest and, on the leader, the callers of `compare_replicas`.
//!
//! The state is volatile and belongs to one term. Only a verdict reaches the engine, and only a diverged leader wakes a quiesced group.

mod coordinator;
mod newcomers;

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
use crate::types::compare::Comparison;
use crate::types::{Index, Term, TypeConfig};

use super::{Replica, earliest};
use coordinator::{Coordinator, Outgoing, silence_max};

/// A node's comparison state, allocated by its first comparison.
#[derive(Default)]
pub(super) struct Comparisons<C: TypeConfig> {
    term: Term,
    /// The number of the latest request from this term's leader, or 0.
    number: u64,
    job: Option<Job<C>>,
    /// On the leader: the number of its latest request, and the comparison in progress with its callers.
    last_sent: u64,
    coordinator: Option<Coordinator<C>>,
    calls: Vec<CompareCall<C>>,
    /// On a leader with [`newcomers`]: its own digest, which shows whether the state machine has any.
    probe: Option<oneshot::Receiver<DigestStatus>>,
    /// Keeps the call for them alive. It is then the only one in `calls`.
    automatic: Option<oneshot::Receiver<Result<Comparison<C>, CompareError<C>>>>,
}

/// This node's work on the latest request.
struct Job<C: TypeConfig> {
    leader: C::NodeId,
    index: Index,
    status: DigestStatus,
    /// Present while the status is pending. Dropping it releases the captured state.
    result: Option<oneshot::Receiver<DigestStatus>>,
    /// Unless the leader polls again before this time, the job is abandoned.
    expires: Instant,
}

impl<C: TypeConfig> Replica<C> {
    /// The state for the current term.
    fn comparisons(&mut self) -> &mut Comparisons<C> {
        self.comparisons.get_or_insert_default().reset_on_new_term(self.engine.term())
    }

    pub(super) fn on_compare_call(&mut self, call: CompareCall<C>) {
        let state = self.comparisons();
        state.automatic = None;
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
        let latest = self.comparisons().number;
        match *message {
            Compare::Status { number, schema, status } => {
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
                    self.engine.set_diverged_at(now, has_diverged.then_some(index));
                }
                self.publish_suspicion();
                self.send_status(now, from);
            }
            Compare::NoMajority { number } if latest == number => {
                if self.take_verdict(true).is_some() {
                    self.engine.dispute_state(now);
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
        let state = self.comparisons();
        state.number = number;
        state.job = Some(Job { leader, index, status: DigestStatus::Pending, result: Some(result), expires });
        self.machine.capture(Capture { index, reply });
    }

    /// Shows the verdict in the metrics. Returns the index of the comparison, unless the verdict is a duplicate.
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
        self.engine.set_diverged_at(now, None);
        self.publish_suspicion();
        let _ = reply.send(());
    }

    /// Tells the handles whether they may serve reads. Call it after each verdict, and in each new term.
    pub(super) fn publish_suspicion(&self) {
        self.shared.is_state_suspect.store(self.engine.is_state_suspect(), Ordering::SeqCst);
    }

    fn send_status(&mut self, now: Instant, to: C::NodeId) {
        let is_saving = self.engine.is_saving_verdict();
        let state = self.comparisons();
        let status = state.job.as_ref().map_or(DigestStatus::Pending, |job| job.status.clone());
        if status == DigestStatus::Recorded && is_saving {
            // The leader polls again.
            return;
        }
        let status = Compare::Status { number: state.number, schema: C::SCHEMA.newest(), status };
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
        if !self.comparisons.as_ref()?.is_active() {
            return None;
        }
        self.advance_comparisons(now);
        self.comparisons.as_ref()?.next_deadline()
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
        // A probe alone leaves nothing for later visits to check.
        self.comparisons.take_if(|state| state.number == 0 && state.last_sent == 0 && !state.is_active());
    }

    fn poll_job(&mut self, now: Instant) {
        let waker = self.waker.clone();
        let Some(job) = &mut self.comparisons().job else { return };
        let Some(result) = &mut job.result else { return };
        job.status = match result.poll_unpin(&mut Context::from_waker(&waker)) {
            Poll::Ready(Ok(status)) => status,
            Poll::Pending if now < job.expires => return,
            Poll::Pending | Poll::Ready(Err(_)) => {
                // The leader may be gone, so it learns of this only if it polls again.
                (job.status, job.result) = (DigestStatus::Missed, None);
                return;
            }
        };
        job.result = None;
        let leader = job.leader;
        self.send_status(now, leader);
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
        let begin =
            || Coordinator::new(now, self.shared.id, engine.membership(), engine.config(), state.last_sent);
        let coordinator = state.coordinator.get_or_insert_with(begin);
        coordinator.is_quiet = state.automatic.is_some();
        if coordinator.is_unsupported() {
            state.fail(&CompareError::Unsupported);
            return out;
        }
        coordinator.advance(now, engine.last().index, &mut out);
        state.last_sent = coordinator.number;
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

    /// Drops the coordinator of a leadership that has ended, and gives its callers any result. That may be why it has ended.
    fn report_result(&mut self) {
        if let Some(result) = self.coordinator.take().and_then(Coordinator::into_result) {
            self.calls.drain(..).for_each(|call| drop(call.reply.send(Ok(result.clone()))));
        }
    }

    fn fail(&mut self, error: &CompareError<C>) {
        self.coordinator = None;
        self.calls.drain(..).for_each(|call| drop(call.reply.send(Err(error.clone()))));
    }

    fn is_active(&self) -> bool {
        self.coordinator.is_some()
            || !self.calls.is_empty()
            || self.running_job().is_some()
            || self.probe.is_some()
    }

    fn running_job(&self) -> Option<&Job<C>> {
        self.job.as_ref().filter(|job| job.result.is_some())
    }

    fn next_deadline(&self) -> Option<Instant> {
        let own = earliest(
            self.running_job().map(|job| job.expires),
            self.coordinator.as_ref().map(|coordinator| coordinator.next_poll),
        );
        earliest(own, self.calls.iter().map(|call| call.deadline).min())
    }
}

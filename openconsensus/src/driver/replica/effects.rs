//! Executes the effects of a replica's engine.

use std::time::{Duration, Instant};

use crate::driver::round::Round;
use crate::driver::stores::applier::Committed;
use crate::driver::write::responders::count_commands;
use crate::engine::Reply;
use crate::engine::driving::pending::Unclaimed;
use crate::error::{ChangeMembershipError, InitializeError};
use crate::message::Body;
use crate::sync::lock;
use crate::types::{LogId, TypeConfig};

use super::Replica;
use super::peers::explain;
use super::requests::Appended;

impl<C: TypeConfig> Replica<C> {
    /// Follows the field order of [`Effects`](crate::engine::Effects), and leaves the round's buffers empty.
    pub(super) fn execute_effects(&mut self, round: &mut Round<C>) {
        self.engine.collect_effects(round.now, &mut round.effects);
        round.upcoming.step();
        if let Some(write) = round.effects.write.take() {
            self.log.push(write);
        }
        if !round.effects.messages.is_empty() {
            self.send_messages(round);
        }
        if !round.effects.replies.is_empty() {
            self.deliver_replies(round);
        }
        if !round.effects.reads.is_empty() {
            for read in round.effects.reads.drain(..) {
                round.environment.spawn(self.catch_up.clone().task(read, self.shared.clone()));
            }
        }
        self.count_returning_callers(round.now);
        self.pending.committed(self.engine.committed(), |entry| self.engine.has_entry(entry));
        if let Some(apply) = round.effects.apply.take() {
            let responders = self.pending.take_before(apply.range.end);
            self.uncompared_since.get_or_insert(round.now);
            self.on_dispatch(round.now, !responders.is_empty());
            let keeps_unclaimed = self.engine.unanswered_after().is_some();
            if keeps_unclaimed {
                self.unclaimed_upto = apply.range.end - 1;
            }
            self.machine.push_entries(Committed { apply, responders, keeps_unclaimed });
        }
        if !round.effects.snapshots.is_empty() {
            for effect in std::mem::take(&mut round.effects.snapshots) {
                self.execute_snapshot(round, effect);
            }
        }
        round.upcoming.step();
        self.stages.observe(&mut round.times, round.now, &self.engine);
        if !round.effects.leadership.is_empty() {
            let events = std::mem::take(&mut round.effects.leadership);
            // The first membership precedes the first leadership.
            if self.engine.membership_at().log_id.index == 1 {
                self.compare_newcomers();
            }
            // The application of a witness has nothing to lead.
            if !self.engine.is_witness() {
                self.shared.leadership.publish_events(events);
            }
        }
        self.publisher.is_stale |= round.effects.state_changed;
    }

    /// Ends the writes that need nothing more from the state machine, and drops the responses that no write
    /// can claim any more.
    #[inline]
    pub(super) fn review_writes(&mut self, now: Instant) {
        self.pending.review(&self.engine, now, &mut ());
        if 0 < self.unclaimed_upto {
            let applied = self.engine.applied().index;
            let settled = self.engine.unanswered_after().map_or(applied, |after| after.min(applied));
            let mut unclaimed = lock(&self.shared.writes.unclaimed);
            unclaimed.forget_upto(settled);
            if self.unclaimed_upto <= settled {
                (*unclaimed, self.unclaimed_upto) = (Unclaimed::new(), 0);
            }
        }
    }

    fn send_messages(&self, round: &mut Round<C>) {
        for (peer, message) in &mut round.effects.messages {
            if let Body::ChangeResponse { answer: Err(error), .. } = &mut message.body
                && let ChangeMembershipError::Join(error) = &mut **error
            {
                explain(error, self.hosted.as_ref().map(|(context, _)| context), &*round.environment);
            }
            if let Some((context, _)) = &self.hosted {
                context.address(*peer, message);
            }
        }
        // Messages are large, so each is moved only once.
        let mut messages = round.effects.messages.drain(..);
        while let Some((peer, message)) = messages.as_slice().first() {
            let batch = self.peers.route(&mut round.outbox, round.now, &self.engine, *peer, message);
            if let Some((_, message)) = messages.next() {
                batch.push(message);
            }
        }
    }

    fn deliver_replies(&mut self, round: &mut Round<C>) {
        let (now, times) = (round.now, &mut round.times);
        let read_timeout = Duration::from_millis(self.engine.config().tuning.read_timeout_ms);
        for (request, mut reply) in round.effects.replies.drain(..) {
            if let Reply::InitializeFailed(InitializeError::Join(error))
            | Reply::ChangeMembershipFailed(ChangeMembershipError::Join(error)) = &mut reply
            {
                explain(error, self.hosted.as_ref().map(|(context, _)| context), &*round.environment);
            }
            // The caller can try another host at once.
            if let Reply::ReadReady { index } = reply
                && self.hosted.is_some()
                && self.engine.applied().index < index
                && self.engine.stall(now).or(self.engine.host_fault()).is_some()
            {
                self.requests.reject_read(request, index);
                continue;
            }
            let appended = self.requests.on_reply(request, reply, now, read_timeout, times);
            self.window.on_reply(request, || appended.as_ref().map(Appended::last_index));
            let Some(Appended { first, responders, since }) = appended else { continue };
            if self.engine.leading_term() == Some(first.term) {
                let count = count_commands(&responders);
                self.stages.appended(
                    times,
                    now,
                    since,
                    LogId::new(first.term, first.index + count - 1),
                    count,
                );
            }
            self.pending.on_appended(&self.engine, now, first, responders);
        }
    }
}

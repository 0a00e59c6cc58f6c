//! Feeds a replica's engine: messages, requests, timeouts, writes and completed store calls.

use std::time::{Duration, Instant};

use crate::driver::is_other_creation;
use crate::driver::round::Round;
use crate::driver::shared::event::{Event, FromHost};
use crate::driver::snapshot::build::never_applied;
use crate::driver::stores::applier::Work;
use crate::driver::stores::machine::Applied;
use crate::driver::write::load_control::Overload;
use crate::driver::write::queue::Taken;
use crate::engine::{Input, WriteHold, WriteId};
use crate::error::{Fatal, ReadError, WriteError};
use crate::message::{Body, Message};
use crate::monitoring::health::HealthFault;
use crate::monitoring::metrics::record;
use crate::sync::{Reasons, lock};
use crate::types::TypeConfig;

use super::Replica;
use super::requests::{Readers, Requester, respond_to_reads};

/// The most commands in one batch, which bounds the latency that batching adds to the first.
const COMMANDS_MAX: usize = 4096;

/// The reads of one visit: ReadIndex reads, then lease reads.
type Reads<C> = [Option<Readers<C>>; 2];

/// How many maximum election timeouts a change of leader may take after the stall timeout.
const HOLD_TIMEOUTS: u64 = 10;

impl<C: TypeConfig> Replica<C> {
    #[inline]
    pub(super) fn take_inputs(
        &mut self,
        round: &mut Round<C>,
        reasons: Reasons,
        is_due: bool,
        messages: impl Iterator<Item = (C::NodeId, Message<C>)>,
    ) -> Result<(), Box<Fatal>> {
        if reasons.contains(Reasons::INBOX) {
            self.shared.inbox.take_now(&mut round.events);
            // A lease read may have arrived since the round began, and after the lease expired.
            round.read_clock();
        }
        let now = round.now;
        self.engine.lend_buffers(&mut round.effects);
        if let Some((_, presence)) = &mut self.hosted {
            presence.before_visit(now, &mut self.engine);
        }
        if self.clock_jumps.replace(round.clock_jumps).is_some_and(|seen| seen != round.clock_jumps) {
            self.engine.step(now, Input::ClockJumped);
        }
        if reasons.contains(Reasons::STORES) {
            let durable = self.log.poll(&self.waker, now, &mut round.times)?;
            let applied = self.machine.poll(&self.waker)?;
            self.completed(round, durable, applied);
        } else {
            self.collect_unawaited(round)?;
        }
        round.upcoming.step();
        let reads = (!round.events.is_empty()).then(|| self.accept_events(round));
        for (from, message) in messages {
            self.receive(round, from, message);
        }
        // Fire timers after the messages, one of which may be the leader's heartbeat.
        if is_due {
            // An idle leader, too, notices that its clock was set.
            self.read_wall_clock(round);
            self.engine.step(now, Input::Timeout);
        }
        if self.has_writes || reasons.contains(Reasons::WRITES) {
            self.submit_writes(round);
        }
        if let Some(reads) = reads {
            self.submit_reads(now, reads);
        }
        Ok(())
    }

    #[inline]
    fn receive(&mut self, round: &mut Round<C>, from: C::NodeId, message: Message<C>) {
        let now = round.now;
        if matches!(message.body, Body::Heartbeat { .. } | Body::IdentityRequest { .. }) {
            if let (Some((context, _)), Body::IdentityRequest { application_data, .. }) =
                (&self.hosted, &message.body)
                && !self.engine.membership().is_member(context.id)
                && is_other_creation(&context.data, application_data)
            {
                return;
            }
            self.read_wall_clock(round);
        }
        self.publisher.is_stale |= self.peers.on_message(from, &message.body);
        if matches!(message.body, Body::Compare(_)) {
            self.on_compare_message(now, from, message);
        } else if !matches!(message.body, Body::Deleted) {
            self.batching.on_receive(now, &message.body);
            self.engine.step(now, Input::Receive { from, message });
        }
    }

    /// Starts queued calls of idle stores, and executes the effects of those that complete at once.
    pub(super) fn start_store_calls(&mut self, round: &mut Round<C>) -> Result<(), Box<Fatal>> {
        let (mut durable, mut applied) = (None, None);
        if self.log.can_start() {
            durable = self.log.poll(&self.waker, round.now, &mut round.times)?;
        }
        if self.machine.can_start() {
            let entries_max = self.next_apply_size(round.now);
            let is_awaited = self.awaits_apply(round.now);
            applied =
                self.machine.start(&self.waker, round.now, entries_max, is_awaited, &mut round.yields)?;
        }
        if durable.is_some() {
            self.engine.lend_buffers(&mut round.effects);
        }
        round.upcoming.step();
        self.completed(round, durable, applied);
        if durable.is_some() || self.engine.has_effects() {
            self.execute_effects(round);
        }
        Ok(())
    }

    /// Takes the result of an `apply` whose end has woken no task.
    #[inline]
    pub(super) fn collect_unawaited(&mut self, round: &mut Round<C>) -> Result<(), Box<Fatal>> {
        if self.machine.is_unawaited() {
            let applied = self.machine.try_complete()?;
            self.completed(round, None, applied);
        }
        Ok(())
    }

    #[inline(always)]
    fn completed(&mut self, round: &mut Round<C>, durable: Option<WriteId>, applied: Option<Applied>) {
        if let Some(write) = durable {
            self.engine.step(round.now, Input::Persisted { write });
            self.on_log_calls(round.now);
            self.shares.iter().for_each(|it| it.on_return(HealthFault::DiskStalled, round.now));
        }
        if let Some(applied) = applied {
            self.shares.iter().for_each(|it| it.on_return(HealthFault::ApplyStalled, applied.ended));
            self.on_applied(round, applied);
        }
    }

    fn on_applied(&mut self, round: &mut Round<C>, Applied { last, began, ended }: Applied) {
        let (now, times) = (round.now, &mut round.times);
        let entries = last.index - self.engine.applied().index;
        self.on_apply_call(now, entries, record(&mut times.apply_call, began, ended, 1));
        times.apply_entries.record(entries);
        self.publisher.is_stale = true;
        self.stages.applied(times, ended, last);
        self.engine.step(now, Input::Applied { last });
        self.requests.applied(now, last.index, times);
    }

    fn accept_events(&mut self, round: &mut Round<C>) -> Reads<C> {
        let (now, mut reads) = (round.now, Reads::default());
        let mut events = std::mem::take(&mut round.events);
        for event in events.drain(..) {
            match event {
                Event::Read { reader, by_lease, since } => {
                    debug_assert!(since <= now, "a lease is checked against a time after the read began");
                    let begin = || Readers { readers: Vec::new(), since, by_lease };
                    reads[usize::from(by_lease)].get_or_insert_with(begin).readers.push(reader);
                }
                Event::ReadEntry { reader, index } => {
                    let timeout = Duration::from_millis(self.engine.config().tuning.read_timeout_ms);
                    let since = self.engine.sole_election_at().unwrap_or(now);
                    self.requests.read_entry(index, since + timeout, reader);
                }
                Event::Receive { from, messages, counted } => {
                    for message in messages {
                        self.receive(round, from, message);
                    }
                    drop(counted);
                }
                Event::Request(request) => {
                    let input = self.requests.input(*request);
                    if let Input::Initialize { nodes, .. } = &input {
                        *lock(&self.shared.bootstrap_address) =
                            nodes.get(&self.shared.id).cloned().map(Box::new);
                        self.read_wall_clock(round);
                    }
                    self.engine.step(now, input);
                }
                Event::ChangeOnce(request) => {
                    let input = self.requests.input(*request);
                    self.engine.step_without_repetition(now, input);
                }
                Event::Call(call) => self.on_call(now, *call),
                Event::Schemas(query) => self.query_schemas(round, *query),
                Event::SchemaReport(report) => self.on_schema_report(now, *report),
                Event::Compare(call) => self.on_compare_call(*call),
                Event::ClearDivergence(reply) => self.clear_divergence(now, reply),
                Event::Superseded { entry } => self.pending.superseded(entry, &mut ()),
                Event::OpenSnapshot(reader, user) => self.machine.push(Work::OpenSnapshot(reader, user)),
                Event::CheckLog(reply) => self.log.end_install(reply),
                Event::KeepSnapshot => self.engine.keep_snapshot(),
                Event::Recall(recall) => self.machine.push(Work::Recall(recall)),
                Event::Host(event) => self.accept_from_host(now, event),
                Event::Input(input) => self.accept_input(round, *input),
            }
        }
        round.events = events;
        reads
    }

    #[cold]
    fn accept_from_host(&mut self, now: Instant, event: FromHost<C>) {
        match event {
            FromHost::ReleaseLog { keep_bytes } => {
                self.limit_retained_log();
                self.engine.release_log(keep_bytes);
                self.shares.iter_mut().for_each(|it| it.report_log(&self.engine));
            }
            FromHost::Probe(fault) => self.engine.probe_store(now, fault),
            FromHost::Successors(reply) => {
                // The engine learns of a new verdict only after this visit.
                let host_stall = self.shares.as_ref().and_then(|it| it.host_stall(now));
                drop(reply.send((self.engine.committed(), self.engine.best_successors(now, host_stall))))
            }
            FromHost::Change(request) => {
                let input = self.requests.input(*request);
                self.engine.step_forwarding(now, input);
            }
        }
    }

    /// Gives the engine the wall-clock time, so that it notices a step.
    fn read_wall_clock(&mut self, round: &mut Round<C>) {
        self.engine.step(round.now, Input::TimeOfDay { time: round.time_of_day() });
    }

    fn accept_input(&mut self, round: &mut Round<C>, input: Input<C>) {
        if let Input::Unreachable { peer: host } = input {
            return self.host_unreachable(round.now, host);
        }
        if let Input::TimeOfDay { .. } = input {
            // That reading has aged in the inbox.
            return self.read_wall_clock(round);
        }
        if let Input::SnapshotBuilt { meta, .. } = &input
            && !self.engine.has_reached(meta)
        {
            return self.shared.stop(never_applied(meta));
        }
        let is_installed = matches!(input, Input::SnapshotInstalled { installed: true, .. });
        self.engine.step(round.now, input);
        if is_installed {
            self.log.save_hard_state_again();
            let last = self.engine.applied().index;
            self.pending.covered_by_snapshot(&self.engine, last, &mut ());
            self.requests.applied(round.now, last, &mut round.times);
        }
    }

    /// Reports all members on `host` as unreachable. A standalone node is its own host.
    fn host_unreachable(&mut self, now: Instant, host: C::NodeId) {
        let members = self.engine.membership().nodes().keys().copied();
        let mut peers: Vec<_> = members.filter(|member| C::host(*member) == host).collect();
        if peers.is_empty() {
            // The leader may still be notifying a removed node.
            peers.push(host);
        }
        self.group_commit.iter_mut().for_each(|it| it.on_failed_call(now));
        for peer in peers {
            self.peers.unreachable(now, peer);
            self.engine.step(now, Input::Unreachable { peer });
        }
    }

    /// Submits one batch from the write queue, and rejects the `try_write`s that would have to wait.
    fn submit_writes(&mut self, round: &mut Round<C>) {
        if self.engine.is_state_suspect() {
            return self.reject_writes_as_diverged();
        }
        let (now, leads) = (round.now, self.engine.leading_term().is_some());
        if !leads && self.engine.is_resting() && self.shared.writes.has_work(|| false) {
            // A quiesced follower must wake to learn whether it has a leader to forward to.
            self.engine.step(now, Input::Wake);
        }
        if self.engine.is_waking() || self.delays_for_callers(now) {
            // Waking takes one round trip, and the batching delay is short. Even a `try_write` waits that
            // long.
            self.has_writes = true;
            return;
        }
        let hold = self.engine.write_hold();
        let held_since = self.held_since.take();
        if let Some(WriteHold::Transfer | WriteHold::Founding) = hold {
            // The start wait does not count.
            self.limit_hold(now, held_since.or_else(|| self.engine.sole_election_at()).unwrap_or(now));
        }
        // A forwarded batch must fit into one message.
        let bytes_max = if leads { u64::MAX } else { self.engine.config().tuning.append_bytes_max };
        if hold.is_none()
            && let Some(Taken { mut commands, responders, callers, since, is_drained, is_timed }) =
                self.shared.writes.take(COMMANDS_MAX, bytes_max, || self.write_limit(now))
        {
            self.batch_commits(now);
            self.end_unfair_experiment(now, &responders);
            commands.keeps_order = !leads && responders.iter().any(|responder| responder.is_streamed());
            let request = self.requests.add(Requester::Write(responders, since));
            if is_timed {
                let is_short = self.overload.as_deref().is_some_and(Overload::has_short_backlog);
                let bytes = self.shared.writes.in_flight();
                self.window.on_submitted(now, request, self.engine.term(), bytes, is_short);
            }
            self.engine.step(now, Input::Write { request, commands });
            if is_drained {
                if leads && 0 < callers {
                    self.await_callers(now, callers);
                }
                self.has_writes = false;
                return;
            }
        }
        if let Some((responders, busy)) = self.shared.writes.take_try_writes(hold.is_some()) {
            let limit = self.engine.config().uncommitted_bytes_max;
            let error = match hold {
                Some(WriteHold::Transfer | WriteHold::Founding) => WriteError::Transferring,
                Some(WriteHold::Uncommitted { bytes }) => WriteError::Busy { bytes, limit },
                None => busy.into(),
            };
            responders.into_iter().for_each(|mut responder| responder.fail(&error));
        }
        self.has_writes = !self.shared.writes.is_empty();
    }

    /// The response to a write would come from this node's state.
    #[cold]
    fn reject_writes_as_diverged(&mut self) {
        let reason = "this node's state differs from that of other replicas".into();
        let leader = self.engine.leader_hint().filter(|leader| leader.id != self.shared.id);
        let error = WriteError::WrongNode { reason, leader };
        self.shared.writes.take_all().for_each(|mut responder| responder.fail(&error));
        (self.has_writes, self.held_since) = (false, None);
    }

    /// Rejects the queued writes once a hold has lasted longer than any change of leader. A bootstrap or a
    /// witness may wait for a node that never catches up.
    #[cold]
    fn limit_hold(&mut self, now: Instant, since: Instant) {
        let config = self.engine.config();
        let limit_ms = config.tuning.transfer_timeout_ms + HOLD_TIMEOUTS * config.election_timeout_ms_max();
        if since + config.stall_timeout() + Duration::from_millis(limit_ms) <= now {
            self.shared.writes.take_all().for_each(|mut responder| responder.fail(&WriteError::Transferring));
        }
        self.held_since = (!self.shared.writes.is_empty()).then_some(since);
    }

    fn submit_reads(&mut self, now: Instant, reads: Reads<C>) {
        for readers in reads.into_iter().flatten() {
            if self.publisher.has_left() {
                respond_to_reads(readers.readers, &Err(ReadError::Removed));
                continue;
            }
            let by_lease = readers.by_lease;
            let request = self.requests.add(Requester::Read(readers));
            self.engine
                .step(now, if by_lease { Input::ReadByLease { request } } else { Input::Read { request } });
        }
    }
}

//! `Oracle`: checks the safety of one simulated group, from what an application can observe.
//!
//! - Metrics and leadership events: one leader per term, no regressing term or index, queues within their
//!   limits.
//! - State machines: every node applies the same entry at each index, with the same response, and log time
//!   never decreases.
//! - Clients: a command is applied once for each acknowledged attempt, and at most once more for each unknown
//!   outcome.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::monitoring::Counters;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Fatal, Index, LeadershipEvent, LeadershipWatch, LogId,
    MaybeSync, Membership, MetricsWatch, Owner, Payload, RaftMetrics, RaftStateMachine, RoleName,
    SessionWrite, Sessions, Snapshot, SnapshotMeta, Stamp, StateDigest, Term, TypeConfig, WriteError,
};

use super::comparing::NOT_DETERMINISTIC;
use super::coverage::Coverage;
use super::memory::check_memory;
use super::uses::InUse;

/// Collects observations of one group, and the violations among them. Clones share the data.
#[derive(Clone, Debug, Default)]
pub(super) struct Oracle {
    observed: Arc<Mutex<Observed>>,
}

#[derive(Debug, Default)]
struct Observed {
    /// The leader of each term.
    leaders: BTreeMap<Term, u64>,
    /// The first application of each index, on any node.
    applied: BTreeMap<Index, Applied>,
    /// The entries that witnesses have passed and no state machine has applied yet.
    witnessed: Vec<Applied>,
    /// The commands that were acknowledged at their commit, and that no state machine has applied yet.
    committed: Vec<(LogId, String)>,
    violations: Vec<String>,
    /// The counts that the oracle keeps itself.
    counted: Coverage,
    /// The engine counters of each incarnation of a node.
    counters: BTreeMap<u64, Counters>,
    /// The outcomes and applications of each command, keyed by its `Debug` text.
    commands: BTreeMap<String, Command>,
}

/// The tally for one command. Retries and equal commands share it.
#[derive(Debug, Default)]
struct Command {
    /// The number of indexes at which it was applied.
    applied: u64,
    /// The last of them.
    index: Option<Index>,
    /// The number of acknowledged attempts.
    acknowledged: u64,
    /// The number of attempts that are pending or have an unknown outcome.
    open: u64,
    /// Whether a simulated client wrote it. The application's own commands are not checked.
    is_tracked: bool,
}

#[derive(Debug)]
struct Applied {
    node: u64,
    at: Stamp,
    /// The `Debug` text of the entry.
    entry: String,
    /// The `Debug` text of the response. `None` for an entry without one.
    response: Option<String>,
}

impl Oracle {
    /// The violations so far.
    pub(super) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    pub(super) fn coverage(&self) -> Coverage {
        let observed = self.lock();
        let sum = |count: fn(&Counters) -> u64| observed.counters.values().map(count).sum();
        Coverage {
            leaders: observed.leaders.len() as u64,
            entries_applied: observed.applied.len() as u64,
            elections: sum(|counters| counters.elections_started),
            truncations: sum(|counters| counters.truncations),
            snapshots_built: sum(|counters| counters.snapshots_built),
            snapshots_installed: sum(|counters| counters.snapshots_installed),
            catch_up_reads: sum(|counters| counters.catch_up_reads),
            reads_by_lease: sum(|counters| counters.reads_by_lease),
            clock_jumps: sum(|counters| counters.clock_jumps),
            ..observed.counted
        }
    }

    /// Updates the coverage.
    pub(super) fn count(&self, add: impl FnOnce(&mut Coverage)) {
        add(&mut self.lock().counted);
    }

    /// Which entry was applied at `index`, if any was.
    pub(super) fn applied_at(&self, index: Index) -> Option<LogId> {
        self.lock().applied.get(&index).map(|applied| applied.at.log_id)
    }

    /// Whether the entry at `index` is known to be a leader's no-op.
    pub(super) fn is_noop(&self, index: Index) -> bool {
        self.lock().applied.get(&index).is_some_and(|applied| applied.entry == "Blank")
    }

    /// The last index at which `command` was applied.
    pub(super) fn index_of(&self, command: &str) -> Option<Index> {
        self.lock().commands.get(command)?.index
    }

    pub(super) fn report(&self, violation: String) {
        self.lock().violations.push(violation);
    }

    /// Checks the metrics of one incarnation of a node, until it stops.
    pub(super) async fn watch<C: TypeConfig<NodeId = u64>>(self, mut watch: MetricsWatch<C>, limits: Config) {
        let mut before = watch.changed().await;
        let start = {
            let mut observed = self.lock();
            observed.counted.starts += 1;
            observed.counted.starts
        };
        loop {
            let after = watch.changed().await;
            self.check_metrics(&before, &after, &limits);
            self.lock().counters.insert(start, after.counters);
            if after.fatal.is_some() {
                return;
            }
            before = after;
        }
    }

    /// Checks the metrics `after` of a node, and compares them with earlier ones of the same incarnation.
    pub(super) fn check_metrics<C: TypeConfig<NodeId = u64>>(
        &self,
        before: &RaftMetrics<C>,
        after: &RaftMetrics<C>,
        limits: &Config,
    ) {
        let mut observed = self.lock();
        let id = after.id;
        observed.violations.extend(check_memory(after, limits).err());
        if let Some(fatal @ Fatal::Panicked(_)) = &after.fatal {
            observed.violations.push(format!("node {id}: {fatal}"));
        }
        if after.role == RoleName::Leader {
            let leader = *observed.leaders.entry(after.term).or_insert(id);
            if leader != id {
                observed
                    .violations
                    .push(format!("nodes {leader} and {id} have both led in term {}", after.term));
            }
        }
        let numbers = [
            ("term", before.term, after.term),
            ("commit index", before.committed, after.committed),
            ("applied index", before.applied.index, after.applied.index),
            ("snapshot", before.snapshot.index, after.snapshot.index),
        ];
        for (what, before, after) in numbers {
            if after < before {
                observed
                    .violations
                    .push(format!("node {id}: the {what} has fallen from {before} to {after}"));
            }
        }
        if after.committed < after.applied.index {
            let (applied, committed) = (after.applied.index, after.committed);
            observed
                .violations
                .push(format!("node {id} has applied {applied}, but only {committed} is committed"));
        }
    }

    /// Records the start of a write attempt.
    pub(super) fn record_attempt(&self, command: &str) {
        let mut observed = self.lock();
        let known = observed.commands.entry(command.to_owned()).or_default();
        known.open += 1;
        known.is_tracked = true;
    }

    /// Records that an attempt was acknowledged at its commit. It stays open, because it may not be applied
    /// yet.
    pub(super) fn record_commit(&self, log_id: LogId, command: String) {
        let mut observed = self.lock();
        observed.committed.push((log_id, command));
        observed.compare_committed();
    }

    /// Records the result of an attempt. A success must match an application, and a definite failure can no
    /// longer account for one.
    pub(super) fn record_outcome<C: TypeConfig>(
        &self,
        command: &str,
        outcome: &Result<C::Response, WriteError<C>>,
    ) {
        let mut observed = self.lock();
        let (acknowledged, open) = match outcome {
            Ok(_) => (1, 0),
            Err(WriteError::Unknown { .. }) => (0, 1),
            Err(_) => (0, 0),
        };
        match outcome {
            Err(WriteError::Busy { .. } | WriteError::Transferring) => observed.counted.writes_busy += 1,
            Err(WriteError::NotLeader { .. }) => observed.counted.writes_not_leader += 1,
            Err(WriteError::Dropped) => observed.counted.writes_dropped += 1,
            Err(WriteError::Unknown { .. }) => observed.counted.writes_unknown += 1,
            Ok(_) | Err(_) => {}
        }
        let known = observed.commands.entry(command.to_owned()).or_default();
        known.acknowledged += acknowledged;
        known.open = known.open + open - 1;
        observed.check_command(command);
    }

    /// Checks the order of the leadership events of one incarnation of a node, until it stops.
    pub(super) async fn watch_leadership(self, node: u64, mut watch: LeadershipWatch) {
        let mut open: Option<(Term, bool)> = None;
        let mut last = 0;
        while let Some(event) = watch.next().await {
            let mut observed = self.lock();
            let is_in_order = match event {
                LeadershipEvent::Started { term, .. } => {
                    let leader = *observed.leaders.entry(term).or_insert(node);
                    if leader != node {
                        observed
                            .violations
                            .push(format!("nodes {leader} and {node} have both led in term {term}"));
                    }
                    let is_next = open.is_none() && last < term;
                    (open, last) = (Some((term, false)), term);
                    is_next
                }
                LeadershipEvent::Ready { term } => open.replace((term, true)) == Some((term, false)),
                LeadershipEvent::Stopped { term } => {
                    observed.counted.leaderships_told += 1;
                    open.take().is_some_and(|(open, _)| open == term)
                }
                _ => false,
            };
            if !is_in_order {
                observed.violations.push(format!("node {node} reports {event:?} out of order: {open:?}"));
            }
        }
        if open.is_some() {
            self.report(format!("node {node} has stopped without reporting the end of {open:?}"));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observed {
    /// A witness applies no command, so its entry is compared once a state machine has applied that index.
    fn compare_witnessed(&mut self) {
        let is_due = |entry: &mut Applied| self.applied.contains_key(&entry.at.log_id.index);
        for Applied { node, at, entry, .. } in Vec::from_iter(self.witnessed.extract_if(.., is_due)) {
            self.on_applied(node, at, &entry, None);
        }
    }

    fn compare_committed(&mut self) {
        self.committed.retain(|(log_id, command)| {
            let Some(applied) = self.applied.get(&log_id.index) else { return true };
            if applied.at.log_id != *log_id || applied.entry != *command {
                self.violations
                    .push(format!("{command} was acknowledged as {log_id}, but lost to {applied:?}"));
            }
            false
        });
    }

    fn on_applied(&mut self, node: u64, at: Stamp, entry: &str, response: Option<&str>) {
        let applied = || Applied { node, at, entry: entry.into(), response: response.map(Into::into) };
        let index = at.log_id.index;
        let Some(first) = self.applied.get(&index) else {
            let before =
                self.applied.range(..index).next_back().filter(|(_, before)| at.time < before.at.time);
            if let Some((_, before)) = before {
                let violation = format!("log time decreases between {before:?} and {at:?}");
                self.violations.push(violation);
            }
            if response.is_some() {
                // The caller of a `Session` knows only the command, not its number.
                let command = entry.rsplit_once(" as write ").map(|(command, _)| any_session_key(command));
                for shown in command.as_deref().into_iter().chain([entry]) {
                    let known = self.commands.entry(shown.into()).or_default();
                    (known.applied, known.index) = (known.applied + 1, Some(index));
                    self.check_command(shown);
                }
            }
            self.applied.insert(index, applied());
            return self.compare_committed();
        };
        let is_same_response =
            first.response.is_none() || response.is_none() || first.response.as_deref() == response;
        let is_same_entry = first.at == at && first.entry == entry;
        if is_same_entry && is_same_response {
            return;
        }
        let second = applied();
        let other = first.node;
        let mut violation =
            format!("nodes {other} and {node} differ at index {index}: {first:?}, {second:?}");
        if is_same_entry {
            violation += &format!("; one command had two responses, so {NOT_DETERMINISTIC}");
        }
        self.violations.push(violation);
    }

    /// Checks that a command was applied at least once per acknowledgement, and at most once more per unknown
    /// outcome.
    fn check_command(&mut self, command: &str) {
        let known = self.commands.get(command).filter(|known| known.is_tracked);
        let Some(Command { applied, acknowledged, open, .. }) = known else { return };
        if *applied < *acknowledged || acknowledged + open < *applied {
            self.violations.push(format!(
                "{command} was applied {applied} times; {acknowledged} attempts were acknowledged, and {open} \
                 have an unknown outcome"
            ));
        }
    }
}

fn debug_into<'a>(text: &'a mut String, value: &impl Debug) -> &'a str {
    text.clear();
    write!(text, "{value:?}").expect("a string takes any text");
    text
}

/// The key of a session write, which is the same for all its retries.
pub(super) fn session_key(write: &SessionWrite, command: &impl Debug) -> String {
    format!("{command:?} as write {} of session {}", write.number, write.session)
}

/// A command, given as its `Debug` text, under any number of any session.
pub(super) fn any_session_key(command: &str) -> String {
    format!("{command} in a session")
}

/// A state machine that reports every applied entry to the oracle.
#[derive(Debug)]
pub struct ObservedStateMachine<S> {
    inner: S,
    node: u64,
    oracle: Oracle,
    may_block: bool,
    has_failed_flush: Arc<AtomicBool>,
    _in_use: InUse,
}

impl<S> ObservedStateMachine<S> {
    pub(super) fn new(inner: S, node: u64, oracle: Oracle, may_block: bool, in_use: InUse) -> Self {
        Self { inner, node, oracle, may_block, has_failed_flush: Arc::default(), _in_use: in_use }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, S: RaftStateMachine<C> + MaybeSync> RaftStateMachine<C> for ObservedStateMachine<S> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        self.inner.applied_state().await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.inner.sessions().await
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        self.inner.failed()
    }

    fn is_witness(&self) -> bool {
        self.inner.is_witness()
    }

    fn apply_may_block(&self) -> bool {
        self.may_block || self.inner.apply_may_block()
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let entries = batch.entries().clone();
        // A duplicate session write is not applied again, and has no response.
        let commands: Vec<Stamp> = batch.commands().map(|(at, _)| at).collect();
        let responses = self.inner.apply(batch).await?;
        if responses.len() != commands.len() {
            let (node, responses, commands) = (self.node, responses.len(), commands.len());
            self.oracle.report(format!("node {node} returned {responses} responses for {commands} commands"));
        }
        let mut next = commands.iter().zip(&responses).peekable();
        // Reused, because most entries are only compared with their first application.
        let (mut shown, mut responded) = (String::new(), String::new());
        let mut observed = self.oracle.lock();
        for entry in entries.iter() {
            let (node, at) = (self.node, entry.stamp());
            let response = next.next_if(|(command_at, _)| **command_at == at);
            let response = response.map(|(_, response)| debug_into(&mut responded, response));
            observed.counted.joint_memberships +=
                u64::from(entry.payload.membership().is_some_and(Membership::is_joint));
            let entry = match &entry.payload {
                Payload::InSession(in_session) => &session_key(&in_session.write, &in_session.command),
                payload => debug_into(&mut shown, payload),
            };
            if self.inner.is_witness() {
                observed.witnessed.push(Applied { node, at, entry: entry.into(), response: None });
            } else {
                observed.on_applied(node, at, entry, response);
            }
        }
        observed.compare_witnessed();
        Ok(responses)
    }

    fn avoids_replay(&self) -> bool {
        self.inner.avoids_replay()
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        self.inner.build_snapshot()
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let (flushing, has_failed) = (self.inner.make_durable()?, self.has_failed_flush.clone());
        if has_failed.load(Ordering::Relaxed) {
            self.oracle.report(format!("node {} repeats a failed flush", self.node));
        }
        let record = move |error: &io::Error| {
            has_failed.store(error.kind() != io::ErrorKind::WouldBlock, Ordering::Relaxed)
        };
        Some(Box::pin(async move { flushing.await.inspect_err(record) }))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.inner.remove_snapshot().await
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        self.inner.state_digest()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<C>>> {
        self.inner.current_snapshot().await
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<C>) -> io::Result<()> {
        self.inner.install_snapshot(snapshot).await
    }

    fn owner(&self) -> Option<Owner> {
        self.inner.owner()
    }
}

#[cfg(test)]
mod tests {
    use openconsensus::LogTime;

    use super::*;

    #[test]
    fn detects_differing_entries_and_responses() {
        let apply = |node, log_id, entry: &str, response: Option<&str>, oracle: &Oracle| {
            let at = Stamp { log_id, time: LogTime::from_millis(70) };
            oracle.lock().on_applied(node, at, entry, response);
            oracle.violations().len()
        };
        let oracle = Oracle::default();
        oracle.record_attempt("add 1");
        assert_eq!(apply(1, LogId::new(1, 5), "add 1", Some("1"), &oracle), 0);
        assert_eq!(apply(2, LogId::new(1, 5), "add 1", Some("1"), &oracle), 0);
        assert_eq!(apply(3, LogId::new(2, 5), "add 1", Some("1"), &oracle), 1);
        assert_eq!(apply(3, LogId::new(1, 5), "add 2", Some("1"), &oracle), 2);
        assert_eq!(apply(3, LogId::new(1, 5), "add 1", Some("2"), &oracle), 3);
    }

    #[test]
    fn detects_decreasing_log_time() {
        let oracle = Oracle::default();
        let apply = |index, time| {
            let at = Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(time) };
            oracle.lock().on_applied(1, at, "blank", None);
            oracle.violations().len()
        };
        assert_eq!([apply(1, 70), apply(2, 70), apply(3, 80), apply(4, 79)], [0, 0, 0, 1]);
    }
}

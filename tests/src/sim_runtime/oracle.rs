//! `Oracle`: watches all nodes of a simulated cluster for what must never happen.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, Counters, Fatal, Index, LeadershipEvent, LeadershipWatch,
    LogId, MaybeSync, Membership, MetricsWatch, Payload, RaftMetrics, RaftStateMachine, RoleName,
    SessionWrite, Sessions, Snapshot, SnapshotMeta, Stamp, StateDigest, Term, TypeConfig, WriteError,
};

use super::comparing::NOT_DETERMINISTIC;
use super::coverage::Coverage;
use super::uses::InUse;

/// What has been seen of a cluster, and what of it must not be. All clones are one.
#[derive(Clone, Debug, Default)]
pub(super) struct Oracle {
    seen: Arc<Mutex<Seen>>,
}

#[derive(Debug, Default)]
struct Seen {
    /// Who has led in each term.
    leaders: BTreeMap<Term, u64>,
    /// What was applied at each index, on any node: the entry, and what it returned if it was a command.
    applied: BTreeMap<Index, Applied>,
    violations: Vec<String>,
    /// What is counted as it happens.
    counted: Coverage,
    /// What each start of a node has counted.
    counters: BTreeMap<u64, Counters>,
    /// What clients were told of each command, and how often it was applied.
    commands: BTreeMap<String, Command>,
}

/// A command, under the text by which it shows itself: several attempts to write it, and commands that are equal, are one.
#[derive(Debug, Default)]
struct Command {
    /// At how many indexes it was applied.
    applied: u64,
    /// How many attempts were answered as applied.
    certain: u64,
    /// How many have no answer, or one that leaves it open.
    open: u64,
    /// The simulation has attempted it. An application may write commands of its own.
    is_asked: bool,
}

#[derive(Debug)]
struct Applied {
    node: u64,
    at: Stamp,
    /// A command as it shows itself.
    entry: String,
    /// What the command returned, as it shows itself. A snapshot may have taken the place of applying it.
    response: Option<String>,
}

impl Oracle {
    /// What was found to be wrong so far.
    pub(super) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    /// What has happened so far.
    pub(super) fn coverage(&self) -> Coverage {
        let seen = self.lock();
        let sum = |count: fn(&Counters) -> u64| seen.counters.values().map(count).sum();
        Coverage {
            leaders: seen.leaders.len() as u64,
            entries_applied: seen.applied.len() as u64,
            elections: sum(|counters| counters.elections_started),
            truncations: sum(|counters| counters.truncations),
            snapshots_built: sum(|counters| counters.snapshots_built),
            snapshots_installed: sum(|counters| counters.snapshots_installed),
            catch_up_reads: sum(|counters| counters.catch_up_reads),
            reads_by_lease: sum(|counters| counters.reads_by_lease),
            clock_jumps: sum(|counters| counters.clock_jumps),
            ..seen.counted
        }
    }

    /// Something has happened that is counted.
    pub(super) fn count(&self, add: impl FnOnce(&mut Coverage)) {
        add(&mut self.lock().counted);
    }

    /// Which entry was applied at `index`, if any was.
    pub(super) fn applied_at(&self, index: Index) -> Option<LogId> {
        self.lock().applied.get(&index).map(|applied| applied.at.log_id)
    }

    pub(super) fn report(&self, violation: String) {
        self.lock().violations.push(violation);
    }

    /// Watches one start of a node until it stops.
    pub(super) async fn watch<C: TypeConfig<NodeId = u64>>(self, mut watch: MetricsWatch<C>, limits: Config) {
        let mut before = watch.changed().await;
        let start = {
            let mut seen = self.lock();
            seen.counted.starts += 1;
            seen.counted.starts
        };
        loop {
            let after = watch.changed().await;
            self.compare(&before, &after);
            self.hold_against_limits(&after, &limits);
            self.lock().counters.insert(start, after.counters);
            if let Some(fatal) = &after.fatal {
                if let Fatal::Panicked(_) = fatal {
                    self.report(format!("node {}: {fatal}", after.id));
                }
                return;
            }
            before = after;
        }
    }

    fn compare<C: TypeConfig<NodeId = u64>>(&self, before: &RaftMetrics<C>, after: &RaftMetrics<C>) {
        let mut seen = self.lock();
        let id = after.id;
        if after.role == RoleName::Leader {
            let leader = *seen.leaders.entry(after.term).or_insert(id);
            if leader != id {
                seen.violations.push(format!("nodes {leader} and {id} have both led in term {}", after.term));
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
                seen.violations.push(format!("node {id}: the {what} has fallen from {before} to {after}"));
            }
        }
        if after.committed < after.applied.index {
            let (applied, committed) = (after.applied.index, after.committed);
            seen.violations
                .push(format!("node {id} has applied {applied}, but only {committed} is committed"));
        }
    }

    /// Whatever is slow or dead: what a node keeps stays below its limits.
    fn hold_against_limits<C: TypeConfig<NodeId = u64>>(&self, metrics: &RaftMetrics<C>, limits: &Config) {
        let queues = &metrics.queues;
        // One command is let through alone, however large. What a node got as a follower was in flight once.
        let largest = limits.command_bytes_max + 256;
        let append = limits.tuning.append_bytes_max.max(largest);
        let admitted = limits.uncommitted_bytes_max.max(largest);
        let in_log = admitted + admitted.max(limits.tuning.inflight_bytes_max + append) + append;
        let inflight = metrics.peers.values().map(|peer| peer.inflight_bytes).max().unwrap_or(0);
        let bounds = [
            ("admitted bytes", queues.admitted_bytes, admitted),
            ("uncommitted bytes", queues.uncommitted_bytes, in_log),
            (
                "bytes before the state machine",
                queues.apply_backlog_bytes,
                limits.tuning.apply_bytes_max.max(largest),
            ),
            // What was on its way when the limit was reached still comes.
            (
                "received bytes",
                queues.received_bytes,
                limits.tuning.receive_bytes_max + limits.tuning.inflight_bytes_max + append,
            ),
            ("bytes in flight", inflight, limits.tuning.inflight_bytes_max + append),
            ("bytes in memory", metrics.tail_bytes, limits.tuning.tail_bytes_max + in_log),
        ];
        for (what, bytes, bound) in bounds {
            if bound < bytes {
                self.report(format!("node {}: {bytes} {what}, at most {bound} are allowed", metrics.id));
            }
        }
    }

    /// A client begins an attempt to write a command.
    pub(super) fn attempted(&self, command: &str) {
        let mut seen = self.lock();
        let known = seen.commands.entry(command.to_owned()).or_default();
        known.open += 1;
        known.is_asked = true;
    }

    /// What a client was told of an attempt: that it was applied must be true, and if it was told that it never will be, no
    /// attempt may account for it any more.
    pub(super) fn told<C: TypeConfig>(&self, command: &str, outcome: &Result<C::Response, WriteError<C>>) {
        let mut seen = self.lock();
        let (certain, open) = match outcome {
            Ok(_) => (1, 0),
            Err(WriteError::Unknown { .. }) => (0, 1),
            Err(_) => (0, 0),
        };
        match outcome {
            Err(WriteError::Busy { .. } | WriteError::Transferring) => seen.counted.writes_busy += 1,
            Err(WriteError::NotLeader { .. }) => seen.counted.writes_not_leader += 1,
            Err(WriteError::Dropped) => seen.counted.writes_dropped += 1,
            Err(WriteError::Unknown { .. }) => seen.counted.writes_unknown += 1,
            Ok(_) | Err(_) => {}
        }
        let known = seen.commands.entry(command.to_owned()).or_default();
        known.certain += certain;
        known.open = known.open + open - 1;
        seen.check_command(command);
    }

    /// Watches what one start of a node tells of its leadership until it stops.
    pub(super) async fn watch_leadership(self, node: u64, mut watch: LeadershipWatch) {
        let mut open: Option<(Term, bool)> = None;
        let mut last = 0;
        while let Some(event) = watch.next().await {
            let mut seen = self.lock();
            let is_right = match event {
                LeadershipEvent::Started { term, .. } => {
                    let leader = *seen.leaders.entry(term).or_insert(node);
                    if leader != node {
                        seen.violations
                            .push(format!("nodes {leader} and {node} have both led in term {term}"));
                    }
                    let is_next = open.is_none() && last < term;
                    (open, last) = (Some((term, false)), term);
                    is_next
                }
                LeadershipEvent::Ready { term } => open.replace((term, true)) == Some((term, false)),
                LeadershipEvent::Stopped { term } => {
                    seen.counted.leaderships_told += 1;
                    open.take().is_some_and(|(open, _)| open == term)
                }
                _ => false,
            };
            if !is_right {
                seen.violations.push(format!("node {node} tells {event:?} out of order: {open:?}"));
            }
        }
        if open.is_some() {
            self.report(format!("node {node} has stopped and has not told the end of {open:?}"));
        }
    }

    fn on_applied(&self, node: u64, at: Stamp, entry: String, response: Option<String>) {
        let mut seen = self.lock();
        let index = at.log_id.index;
        let Some(first) = seen.applied.get(&index) else {
            let before =
                seen.applied.range(..index).next_back().filter(|(_, before)| at.time < before.at.time);
            if let Some((_, before)) = before {
                let violation = format!("the time of the log falls between {before:?} and {at:?}");
                seen.violations.push(violation);
            }
            if response.is_some() {
                // The caller of a `Session` knows only the command, not its number.
                let command =
                    entry.rsplit_once(" as write ").map(|(command, _)| shown_in_any_session(command));
                for shown in command.into_iter().chain([entry.clone()]) {
                    seen.commands.entry(shown.clone()).or_default().applied += 1;
                    seen.check_command(&shown);
                }
            }
            seen.applied.insert(index, Applied { node, at, entry, response });
            return;
        };
        let is_same_response = first.response.is_none() || response.is_none() || first.response == response;
        let is_same_entry = first.at == at && first.entry == entry;
        if is_same_entry && is_same_response {
            return;
        }
        let second = Applied { node, at, entry, response };
        let other = first.node;
        let mut violation =
            format!("nodes {other} and {node} differ at index {index}: {first:?}, {second:?}");
        if is_same_entry {
            violation += &format!("; one command had two responses, so {NOT_DETERMINISTIC}");
        }
        seen.violations.push(violation);
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seen {
    /// A command was applied as often as its clients were told, and as often more as nobody knows.
    fn check_command(&mut self, command: &str) {
        let known = self.commands.get(command).filter(|known| known.is_asked);
        let Some(Command { applied, certain, open, .. }) = known else { return };
        if *applied < *certain || certain + open < *applied {
            self.violations.push(format!(
                "{command} was applied {applied} times; {certain} attempts were answered as applied, and of {open} \
                 nobody knows"
            ));
        }
    }
}

/// A command in a session. All requests for one write show the same.
pub(super) fn shown_in_session(write: &SessionWrite, command: &impl Debug) -> String {
    format!("{command:?} as write {} of session {}", write.number, write.session)
}

/// A command, given as its `Debug` text, under any number of any session.
pub(super) fn shown_in_any_session(command: &str) -> String {
    format!("{command} in a session")
}

/// A state machine whose every entry the oracle sees.
#[derive(Debug)]
pub(super) struct WatchedStateMachine<S> {
    inner: S,
    node: u64,
    oracle: Oracle,
    may_block: bool,
    _in_use: InUse,
}

impl<S> WatchedStateMachine<S> {
    pub(super) fn new(inner: S, node: u64, oracle: Oracle, may_block: bool, in_use: InUse) -> Self {
        Self { inner, node, oracle, may_block, _in_use: in_use }
    }
}

impl<C: TypeConfig, S: RaftStateMachine<C> + MaybeSync> RaftStateMachine<C> for WatchedStateMachine<S> {
    async fn applied_state(&mut self) -> io::Result<AppliedState<C>> {
        self.inner.applied_state().await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<C>>> {
        self.inner.sessions().await
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        self.inner.failed()
    }

    fn apply_may_block(&self) -> bool {
        self.may_block || self.inner.apply_may_block()
    }

    async fn apply(&mut self, batch: ApplyBatch<C>) -> io::Result<Vec<C::Response>> {
        let entries = batch.entries().clone();
        // Commands of sessions that were carried out before have no response.
        let commands: Vec<Stamp> = batch.commands().map(|(at, _)| at).collect();
        let responses = self.inner.apply(batch).await?;
        if responses.len() != commands.len() {
            let (node, responses, commands) = (self.node, responses.len(), commands.len());
            self.oracle
                .report(format!("node {node} has answered {commands} commands with {responses} responses"));
        }
        let mut next = commands.iter().zip(&responses).peekable();
        for entry in entries.iter() {
            let response = next.next_if(|(at, _)| **at == entry.stamp());
            let response = response.map(|(_, response)| format!("{response:?}"));
            let is_joint = entry.payload.membership().is_some_and(Membership::is_joint);
            self.oracle.count(|coverage| coverage.joint_memberships += u64::from(is_joint));
            let shown = match &entry.payload {
                Payload::InSession(in_session) => shown_in_session(&in_session.write, &in_session.command),
                payload => format!("{payload:?}"),
            };
            self.oracle.on_applied(self.node, entry.stamp(), shown, response);
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>> {
        self.inner.build_snapshot()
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
}

#[cfg(test)]
mod tests {
    use openconsensus::LogTime;

    use super::*;

    #[test]
    fn entries_and_responses_that_differ_are_noticed() {
        let apply = |node, log_id, entry: &str, response: Option<&str>, oracle: &Oracle| {
            let at = Stamp { log_id, time: LogTime::from_millis(70) };
            oracle.on_applied(node, at, entry.into(), response.map(Into::into));
            oracle.violations().len()
        };
        let oracle = Oracle::default();
        oracle.attempted("add 1");
        assert_eq!(apply(1, LogId::new(1, 5), "add 1", Some("1"), &oracle), 0);
        assert_eq!(apply(2, LogId::new(1, 5), "add 1", Some("1"), &oracle), 0);
        assert_eq!(apply(3, LogId::new(2, 5), "add 1", Some("1"), &oracle), 1);
        assert_eq!(apply(3, LogId::new(1, 5), "add 2", Some("1"), &oracle), 2);
        assert_eq!(apply(3, LogId::new(1, 5), "add 1", Some("2"), &oracle), 3);
    }

    #[test]
    fn a_time_that_falls_is_noticed() {
        let oracle = Oracle::default();
        let apply = |index, time| {
            let at = Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(time) };
            oracle.on_applied(1, at, "blank".into(), None);
            oracle.violations().len()
        };
        assert_eq!([apply(1, 70), apply(2, 70), apply(3, 80), apply(4, 79)], [0, 0, 0, 1]);
    }
}

//! The simulated clients, and the oracle that checks the responses they get.
//!
//! - Each request gets exactly one response, unless its node crashes.
//! - A command that is reported as applied is committed, and only once. One that is reported as rejected or
//!   dropped is never committed.
//! - A read sees every entry that was committed before the read was requested.
//! - A membership change, transfer or snapshot that is reported as done has really happened.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use openconsensus::engine::{Reply, RequestId};
use openconsensus::{ChangeMembershipError, Index, JoinError, LogId, Payload, Term};

use super::coverage::{Count, Coverage};
use crate::engines::{Oracle, Test, number_of, sized_command};

/// What a client knows about its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// No response yet.
    Pending,
    Applied,
    /// It was never appended.
    Rejected,
    /// It was appended, but will never be applied.
    Dropped,
    /// It may or may not be applied.
    Unknown,
}

/// A request that awaits the engine's reply.
#[derive(Clone, Copy, Debug)]
enum Request {
    Write {
        first: u64,
        count: u64,
    },
    /// `floor` is the highest index that was committed anywhere at the time of the request.
    Read {
        floor: Index,
    },
    Change,
    /// `term` is the node's term at the time of the request.
    Transfer {
        term: Term,
        target: Option<u64>,
    },
    Snapshot,
    Purge,
    Initialize,
    ForgetLeader,
}

/// A command that was appended, and whose outcome is not known yet.
#[derive(Clone, Copy, Debug)]
struct Appended {
    id: LogId,
    command: u64,
    /// The deadline, unless this node leads in the term of the entry.
    until_us: Option<u64>,
}

/// A read that waits for its read index to be applied.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    index: Index,
    floor: Index,
    until_us: u64,
    request: RequestId,
}

/// The clients of one node.
#[derive(Clone, Debug, Default)]
struct NodeClients {
    appended: VecDeque<Appended>,
    /// The latest term in which this node has led.
    led_in: Option<Term>,
    readers: Vec<PendingRead>,
    /// The latest of the reads that have been served.
    served: RequestId,
}

/// The clients of all nodes.
#[derive(Debug)]
pub(super) struct Clients {
    /// Indexed by command number.
    outcomes: Vec<Outcome>,
    /// The log index at which each command was committed, or 0. Indexed by command number.
    committed_at: Vec<Index>,
    pending: BTreeMap<RequestId, (u64, Request)>,
    clients: Vec<NodeClients>,
    last_request: u64,
    outcome_timeout_us: u64,
    read_timeout_us: u64,
    /// Sabotage: a command counts as applied when any entry is applied at its index.
    pub(super) by_index_only: bool,
    /// Sabotage: reads are served from local state, without confirming leadership.
    pub(super) reads_at_once: bool,
}

impl Clients {
    pub(super) fn new(nodes: usize, outcome_timeout_us: u64, read_timeout_us: u64) -> Self {
        Self {
            outcomes: Vec::new(),
            committed_at: Vec::new(),
            pending: BTreeMap::new(),
            clients: vec![NodeClients::default(); nodes + 1],
            last_request: 0,
            outcome_timeout_us,
            read_timeout_us,
            by_index_only: false,
            reads_at_once: false,
        }
    }

    /// Allocates a request id without tracking the request.
    pub(super) fn request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }

    fn register(&mut self, node: u64, pending: Request) -> RequestId {
        let request = self.request();
        self.pending.insert(request, (node, pending));
        request
    }

    /// Starts a write of `count` unique commands, each of up to `bytes_max` bytes.
    pub(super) fn write(&mut self, node: u64, count: u64, bytes_max: u64) -> (RequestId, Vec<u64>) {
        let first = self.outcomes.len() as u64;
        self.outcomes.resize((first + count) as usize, Outcome::Pending);
        self.committed_at.resize((first + count) as usize, 0);
        let command = |number: u64| sized_command(number, number.wrapping_mul(7_919) % bytes_max);
        (self.register(node, Request::Write { first, count }), (first..first + count).map(command).collect())
    }

    /// The number of the first command of the next write.
    pub(super) fn next_command(&self) -> u64 {
        self.outcomes.len() as u64
    }

    /// Whether the client of `command` has a response, or has given up.
    pub(super) fn is_decided(&self, command: u64) -> bool {
        self.outcomes[command as usize] != Outcome::Pending
    }

    /// Whether the client of `command` has been told that it is applied.
    pub(super) fn is_applied(&self, command: u64) -> bool {
        self.outcomes[command as usize] == Outcome::Applied
    }

    pub(super) fn is_committed(&self, command: u64) -> bool {
        0 < self.committed_at[command as usize]
    }

    /// The id of the next request.
    pub(super) fn next_request(&self) -> RequestId {
        RequestId(self.last_request + 1)
    }

    /// Whether a read or a change on `node` has no response yet.
    pub(super) fn is_pending(&self, node: u64, request: RequestId) -> bool {
        let readers = &self.clients[node as usize].readers;
        self.pending.contains_key(&request) || readers.iter().any(|reader| reader.request == request)
    }

    /// Whether `node` has served the read `request`, or a later one.
    pub(super) fn has_served(&self, node: u64, request: RequestId) -> bool {
        request <= self.clients[node as usize].served
    }

    /// Starts a read. All entries up to `floor` are known to be committed.
    pub(super) fn read(
        &mut self,
        node: u64,
        floor: Index,
        applied: Index,
        coverage: &mut Coverage,
    ) -> RequestId {
        if self.reads_at_once {
            assert_fresh(node, floor, applied);
            coverage.add(Count::ReadsServed);
        }
        self.register(node, Request::Read { floor })
    }

    pub(super) fn change(&mut self, node: u64) -> RequestId {
        self.register(node, Request::Change)
    }

    pub(super) fn transfer(&mut self, node: u64, term: Term, target: Option<u64>) -> RequestId {
        self.register(node, Request::Transfer { term, target })
    }

    pub(super) fn build_snapshot(&mut self, node: u64) -> RequestId {
        self.register(node, Request::Snapshot)
    }

    pub(super) fn purge_log(&mut self, node: u64) -> RequestId {
        self.register(node, Request::Purge)
    }

    pub(super) fn initialize(&mut self, node: u64) -> RequestId {
        self.register(node, Request::Initialize)
    }

    pub(super) fn forget_leader(&mut self, node: u64) -> RequestId {
        self.register(node, Request::ForgetLeader)
    }

    /// Checks an engine's reply. `now_us` is on the clock of that engine's node.
    pub(super) fn on_reply(
        &mut self,
        request: RequestId,
        reply: &Reply<Test>,
        now_us: u64,
        oracle: &Oracle,
        coverage: &mut Coverage,
    ) {
        let (node, pending) = self
            .pending
            .remove(&request)
            .unwrap_or_else(|| panic!("{request:?} got a second reply: {reply:?}"));
        match (pending, reply) {
            (Request::Write { first, count }, reply) => {
                self.on_write_reply(node, first..first + count, reply, coverage);
            }
            (Request::Read { floor }, Reply::ReadReady { index }) => {
                assert!(
                    floor <= *index,
                    "a read at {index} on node {node}, but {floor} was committed when it was asked for"
                );
                let until_us = now_us + self.read_timeout_us;
                self.clients[node as usize].readers.push(PendingRead {
                    index: *index,
                    floor,
                    until_us,
                    request,
                });
            }
            (Request::Read { .. }, Reply::ReadFailed { .. }) => coverage.add(Count::ReadsFailed),
            (Request::Change, Reply::MembershipChanged { log_id }) => {
                check_changed(*log_id, oracle);
                coverage.add(Count::ChangesDone);
            }
            (Request::Change, Reply::ChangeMembershipFailed(ChangeMembershipError::Unknown { .. })) => {
                coverage.add(Count::ChangesUnknown);
            }
            (Request::Change, Reply::ChangeMembershipFailed(ChangeMembershipError::Dropped)) => {
                coverage.add(Count::ChangesDropped);
            }
            (Request::Change, Reply::ChangeMembershipFailed(error)) => {
                coverage.add(rejection_count(error));
            }
            (Request::Transfer { term, target }, Reply::Transferred { leader }) => {
                assert!(
                    target.is_none_or(|target| target == *leader),
                    "a transfer to {target:?} is reported as done, but node {leader} is the leader"
                );
                let has_led = oracle.latest_leader().is_some_and(|(latest, _)| {
                    (term..=latest).any(|term| oracle.leader_of(term) == Some(*leader))
                });
                assert!(has_led, "a transfer in term {term} is done, but node {leader} has not led since");
                coverage.add(Count::TransfersDone);
            }
            (Request::Transfer { .. }, Reply::TransferFailed(_)) => coverage.add(Count::TransfersFailed),
            (Request::Snapshot, Reply::SnapshotBuilt(meta)) => {
                let (last, committed) = (meta.last, oracle.committed_at(meta.last.index));
                assert_eq!(committed, Some(last), "a snapshot ends at uncommitted {last}");
            }
            (Request::Purge, Reply::LogPurged { .. } | Reply::PurgeFailed(_))
            | (Request::Snapshot, Reply::SnapshotFailed(_))
            | (Request::Initialize, Reply::Initialized | Reply::InitializeFailed(_)) => {}
            (Request::ForgetLeader, Reply::LeaderForgotten) => coverage.add(Count::LeadersForgotten),
            (Request::ForgetLeader, Reply::ForgetLeaderFailed(_)) => coverage.add(Count::LeadersKept),
            (pending, reply) => panic!("node {node} replies to {pending:?} with {reply:?}"),
        }
    }

    fn on_write_reply(
        &mut self,
        node: u64,
        mut commands: Range<u64>,
        reply: &Reply<Test>,
        coverage: &mut Coverage,
    ) {
        let count = commands.end - commands.start;
        match reply {
            Reply::Appended { first } => {
                let ids = (first.index..).map(|index| LogId::new(first.term, index));
                let appended =
                    commands.zip(ids).map(|(command, id)| Appended { id, command, until_us: None });
                self.clients[node as usize].appended.extend(appended);
            }
            Reply::NotLeader { .. } | Reply::ZonesUnavailable { .. } => {
                coverage.add_many(Count::WritesRefused, count);
                commands.for_each(|command| self.not_applied(command, Outcome::Rejected));
            }
            Reply::Busy { bytes, limit } => {
                assert!(limit <= bytes, "node {node} is busy with {bytes} bytes, below its limit of {limit}");
                coverage.add_many(Count::WritesBusy, count);
                commands.for_each(|command| self.not_applied(command, Outcome::Rejected));
            }
            // The leader did not respond to the forwarded write, so the outcome is unknown.
            Reply::WriteUnanswered => assert!(!commands.any(|command| self.unknown(command, coverage))),
            reply => panic!("node {node} replies to a write with {reply:?}"),
        }
    }

    /// Resolves the writes and reads that wait for the consecutive entries `applied`, which `node` has just
    /// applied.
    pub(super) fn on_applied(&mut self, node: u64, applied: &[LogId], coverage: &mut Coverage) {
        let (Some(first), Some(last)) = (applied.first(), applied.last()) else { return };
        let mut open = std::mem::take(&mut self.clients[node as usize].appended);
        let mut superseded = Vec::new();
        open.retain(|appended| {
            if last.index < appended.id.index {
                return true;
            }
            // The entry was applied before the leader's response arrived, so its result is gone.
            if appended.id.index < first.index {
                return self.unknown(appended.command, coverage);
            }
            let is_same_entry = applied
                .get((appended.id.index - first.index) as usize)
                .is_some_and(|id| *id == appended.id || self.by_index_only);
            if is_same_entry {
                self.applied(appended.command);
                coverage.add(Count::WritesApplied);
            } else {
                superseded.push(appended.id);
                coverage.add(Count::WritesDropped);
                self.not_applied(appended.command, Outcome::Dropped);
            }
            false
        });
        // If an entry is superseded, later entries of the same term can never commit either.
        open.retain(|appended| {
            let is_lost = superseded.iter().any(|id| id.term == appended.id.term);
            if is_lost {
                coverage.add(Count::WritesDropped);
                self.not_applied(appended.command, Outcome::Dropped);
            }
            !is_lost
        });
        self.clients[node as usize].appended = open;
        self.serve(node, last.index, coverage);
    }

    fn serve(&mut self, node: u64, applied: Index, coverage: &mut Coverage) {
        let NodeClients { readers, served, .. } = &mut self.clients[node as usize];
        readers.retain(|reader| {
            if applied < reader.index {
                return true;
            }
            assert_fresh(node, reader.floor, applied);
            *served = reader.request.max(*served);
            coverage.add(Count::ReadsServed);
            false
        });
    }

    /// Serves the reads whose read index was already applied when it arrived.
    pub(super) fn serve_ready(&mut self, node: u64, applied: Index, coverage: &mut Coverage) {
        if !self.clients[node as usize].readers.is_empty() {
            self.serve(node, applied, coverage);
        }
    }

    /// A snapshot has replaced the entries up to `last`. It does not tell which commands it includes, so
    /// their outcome is unknown.
    pub(super) fn on_installed(&mut self, node: u64, last: Index, coverage: &mut Coverage) {
        let mut open = std::mem::take(&mut self.clients[node as usize].appended);
        open.retain(|appended| last < appended.id.index || self.unknown(appended.command, coverage));
        self.clients[node as usize].appended = open;
        self.serve(node, last, coverage);
    }

    /// Times out waiting reads and writes. `now_us` is on the node's clock.
    pub(super) fn expire(&mut self, node: u64, now_us: u64, leads_in: Option<Term>, coverage: &mut Coverage) {
        let clients = &mut self.clients[node as usize];
        if !clients.readers.is_empty() {
            let before = clients.readers.len();
            clients.readers.retain(|reader| now_us < reader.until_us);
            coverage.add_many(Count::ReadsFailed, (before - clients.readers.len()) as u64);
        }
        clients.led_in = leads_in.or(clients.led_in);
        if clients.appended.front().is_none_or(|oldest| Some(oldest.id.term) == leads_in) {
            return;
        }
        let (led_in, mut open) = (clients.led_in, std::mem::take(&mut clients.appended));
        open.retain_mut(|Appended { id, command, until_us }| {
            // As in the driver, a forwarded write waits as long as a read.
            let timeout_us =
                if Some(id.term) == led_in { self.outcome_timeout_us } else { self.read_timeout_us };
            Some(id.term) == leads_in
                || now_us < *until_us.get_or_insert(now_us + timeout_us)
                || self.unknown(*command, coverage)
        });
        self.clients[node as usize].appended = open;
    }

    /// Fails every request that is pending on `node`.
    pub(super) fn on_crash(&mut self, node: u64, coverage: &mut Coverage) {
        let clients = std::mem::take(&mut self.clients[node as usize]);
        coverage.add_many(Count::ReadsFailed, clients.readers.len() as u64);
        for appended in clients.appended {
            self.unknown(appended.command, coverage);
        }
        let lost: Vec<_> = self.pending.extract_if(.., |_, (pending, _)| *pending == node).collect();
        for (_, (_, pending)) in lost {
            match pending {
                Request::Write { first, count } => {
                    for command in first..first + count {
                        self.unknown(command, coverage);
                    }
                }
                Request::Read { .. } => coverage.add(Count::ReadsFailed),
                Request::Change
                | Request::Transfer { .. }
                | Request::Snapshot
                | Request::Purge
                | Request::Initialize
                | Request::ForgetLeader => {}
            }
        }
    }

    /// Checks an entry that has just been committed, for the first time on any node.
    pub(super) fn on_committed(&mut self, id: LogId, payload: &Payload<Test>) {
        let Payload::Command(command) = payload else { return };
        let command = number_of(*command);
        let slot = command as usize;
        let outcome = self.outcomes[slot];
        assert!(
            !matches!(outcome, Outcome::Rejected | Outcome::Dropped),
            "command {command} is committed at {id}, but its client was told {outcome:?}"
        );
        let before = std::mem::replace(&mut self.committed_at[slot], id.index);
        assert_eq!(before, 0, "command {command} is committed twice, at {id} too");
    }

    /// Whether a bootstrap or a membership change is pending.
    pub(super) fn is_changing(&self) -> bool {
        self.pending.values().any(|(_, pending)| matches!(pending, Request::Change | Request::Initialize))
    }

    /// Describes all pending requests. A converged cluster has none.
    pub(super) fn waiting(&self) -> Vec<String> {
        let pending = self.pending.values().map(|(node, pending)| format!("{pending:?} on node {node}"));
        let clients = (0..).zip(&self.clients).flat_map(|(node, clients)| {
            let appended = clients.appended.iter();
            let readers = clients.readers.iter();
            appended
                .map(move |appended| format!("{appended:?} on node {node}"))
                .chain(readers.map(move |reader| format!("{reader:?} on node {node}")))
        });
        pending.chain(clients).collect()
    }

    fn applied(&mut self, command: u64) {
        let committed_at = self.committed_at[command as usize];
        assert!(0 < committed_at, "a client was told that command {command} is applied; it is not committed");
        self.decide(command, Outcome::Applied);
    }

    fn not_applied(&mut self, command: u64, outcome: Outcome) {
        let committed_at = self.committed_at[command as usize];
        assert_eq!(committed_at, 0, "command {command} is committed, but its client is told {outcome:?}");
        self.decide(command, outcome);
    }

    /// Gives up on a command. Always returns `false`, for use in `retain`.
    fn unknown(&mut self, command: u64, coverage: &mut Coverage) -> bool {
        coverage.add(Count::WritesUnknown);
        self.decide(command, Outcome::Unknown);
        false
    }

    fn decide(&mut self, command: u64, outcome: Outcome) {
        let before = std::mem::replace(&mut self.outcomes[command as usize], outcome);
        assert_eq!(before, Outcome::Pending, "command {command} gets a second outcome, {outcome:?}");
    }
}

fn rejection_count(error: &ChangeMembershipError<Test>) -> Count {
    match error {
        ChangeMembershipError::Join(JoinError::IdUsed { .. }) => Count::IdsRefused,
        _ => Count::ChangesRefused,
    }
}

/// A linearizable read sees every entry that was committed before it was requested.
fn assert_fresh(node: u64, floor: Index, applied: Index) {
    assert!(floor <= applied, "a read on node {node} sees {applied}, but {floor} was committed before");
}

fn check_changed(log_id: LogId, oracle: &Oracle) {
    assert_eq!(
        oracle.committed_at(log_id.index),
        Some(log_id),
        "a completed change is not committed: {log_id}"
    );
    let is_final =
        matches!(oracle.payload_of(log_id), Some(Payload::Membership(membership)) if !membership.is_joint());
    assert!(is_final, "a change is reported as done at {log_id}, which is not a final membership");
}

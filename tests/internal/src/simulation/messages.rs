//! Messages in flight, with ids that stay valid when shrinking removes other events.

use std::collections::VecDeque;
use std::fmt;

use openconsensus::Message;
use openconsensus::wire::{AppendResult, Body, VoteKind};

use super::coverage::Count;
use crate::engines::{Test, What};

/// An upper bound on node ids.
const IDS: usize = 9;

/// The kind of a message, for addressing it in events and for coverage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MessageKind {
    PreVote,
    Vote,
    /// A vote request that is part of a leadership transfer.
    TransferVote,
    PreVoteResponse,
    VoteResponse,
    /// An append, or a probe without entries.
    Append,
    /// A successful append response.
    Matched,
    /// An append response that reports a log mismatch.
    Conflict,
    /// An append response that reports a higher term.
    StaleTerm,
    Heartbeat,
    HeartbeatResponse,
    Commit,
    ReadRequest,
    ReadResponse,
    WriteRequest,
    WriteResponse,
    ChangeRequest,
    ChangeResponse,
    TimeoutNow,
    /// The rejection of a `TimeoutNow`.
    Declined,
    TransferRequest,
    TransferResponse,
    /// A request or response in a trial election.
    Trial,
    /// A report of health, speed or needed entries, or a request for one.
    Report,
    /// Tells the receiver that it is no longer a member, or asks about that.
    Removed,
    IdentityRequest,
    IdentityResponse,
    /// A request to quiesce, its acknowledgement, or a wake-up.
    Quiesce,
    /// A host heartbeat.
    HostHeartbeat,
    /// A snapshot with its data.
    Snapshot,
    SnapshotResponse,
}

const KINDS: usize = MessageKind::SnapshotResponse as usize + 1;

impl MessageKind {
    pub(super) fn of(what: &What) -> Self {
        match what {
            What::Message(message) => Self::of_message(message),
            What::Snapshot { .. } => Self::Snapshot,
            What::SnapshotAnswer { .. } => Self::SnapshotResponse,
        }
    }

    fn of_message(message: &Message<Test>) -> Self {
        match &message.body {
            Body::VoteRequest { kind: VoteKind::Pre, .. } => Self::PreVote,
            Body::VoteRequest { kind: VoteKind::Normal, .. } => Self::Vote,
            Body::VoteRequest { kind: VoteKind::Transfer, .. } => Self::TransferVote,
            Body::VoteResponse { kind: VoteKind::Pre, .. } => Self::PreVoteResponse,
            Body::VoteResponse { kind: VoteKind::Normal | VoteKind::Transfer, .. } => Self::VoteResponse,
            Body::Append { .. } => Self::Append,
            Body::AppendResponse { result: AppendResult::Matched { .. } } => Self::Matched,
            Body::AppendResponse { result: AppendResult::Conflict { .. } } => Self::Conflict,
            Body::AppendResponse { result: AppendResult::StaleTerm } => Self::StaleTerm,
            Body::Heartbeat { .. } => Self::Heartbeat,
            Body::HeartbeatResponse { .. } => Self::HeartbeatResponse,
            Body::Commit { .. } => Self::Commit,
            Body::ReadRequest { .. } | Body::CommitQuery { .. } => Self::ReadRequest,
            Body::ReadResponse { .. } | Body::CommitQueryResponse { .. } => Self::ReadResponse,
            Body::WriteRequest { .. } => Self::WriteRequest,
            Body::WriteResponse { .. } | Body::WriteRejected { .. } => Self::WriteResponse,
            Body::ChangeRequest { .. } => Self::ChangeRequest,
            Body::ChangeResponse { .. } => Self::ChangeResponse,
            Body::TimeoutNow => Self::TimeoutNow,
            Body::TimeoutNowDeclined => Self::Declined,
            Body::TransferRequest { .. } | Body::TrialInvitation { .. } | Body::LeadershipClaim { .. } => {
                Self::TransferRequest
            }
            Body::TransferResponse { .. }
            | Body::TransferBegun { .. }
            | Body::TransferDrained
            | Body::TransferAborted => Self::TransferResponse,
            Body::TrialRequest { .. } | Body::TrialResponse { .. } => Self::Trial,
            Body::Health(_)
            | Body::LogTime { .. }
            | Body::TimestampRequest
            | Body::NeededEntries { .. }
            | Body::SpeedRequest { .. }
            | Body::Speed(_) => Self::Report,
            Body::Removed { .. } | Body::RemovalQuery | Body::AdditionDiscarded { .. } => Self::Removed,
            Body::IdentityRequest { .. } => Self::IdentityRequest,
            Body::IdentityResponse { .. } => Self::IdentityResponse,
            Body::Host(_) => Self::HostHeartbeat,
            Body::Quiesce(_) => Self::Quiesce,
            body => panic!("the simulator does not support {body:?}"),
        }
    }

    /// The coverage count for delivering this kind.
    pub(super) fn count(self) -> Count {
        match self {
            Self::PreVote | Self::Trial => Count::PreVotes,
            Self::Vote => Count::Votes,
            Self::TransferVote => Count::TransferVotes,
            Self::PreVoteResponse => Count::PreVoteAnswers,
            Self::VoteResponse => Count::VoteAnswers,
            Self::Append => Count::Appends,
            Self::Matched => Count::Acknowledgements,
            Self::Conflict => Count::Conflicts,
            Self::StaleTerm => Count::StaleTerms,
            Self::Heartbeat => Count::Heartbeats,
            Self::HeartbeatResponse => Count::HeartbeatAnswers,
            Self::Commit => Count::CommitMessages,
            Self::ReadRequest => Count::ReadRequests,
            Self::ReadResponse | Self::Report => Count::ReadAnswers,
            Self::WriteRequest => Count::WriteRequests,
            Self::WriteResponse => Count::WriteAnswers,
            Self::ChangeRequest => Count::ChangeRequests,
            Self::ChangeResponse => Count::ChangeAnswers,
            Self::TimeoutNow => Count::TimeoutNows,
            // An up-to-date target declines too rarely to have a count of its own.
            Self::Declined => Count::TimeoutNows,
            Self::TransferRequest => Count::TransferRequests,
            Self::TransferResponse => Count::TransferAnswers,
            Self::Removed => Count::RemovedTold,
            Self::IdentityRequest => Count::IdentityRequests,
            Self::IdentityResponse => Count::IdentityAnswers,
            Self::Quiesce => Count::Rests,
            Self::HostHeartbeat => Count::HostHeartbeats,
            Self::Snapshot => Count::SnapshotStreams,
            Self::SnapshotResponse => Count::SnapshotAnswers,
        }
    }
}

/// Identifies a message in flight by its link, its kind, and its position among the messages of that link and
/// kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageRef {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) kind: MessageKind,
    /// The number of older messages in flight with the same link and kind.
    pub(super) position: usize,
}

impl fmt::Display for MessageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} n{} -> n{}", self.kind, self.from, self.to)?;
        if self.position > 0 { write!(f, " past {} older ones", self.position) } else { Ok(()) }
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) id: u64,
    pub(super) sent_us: u64,
    pub(super) what: What,
}

/// A message that was just sent, whose delivery or loss the planner has yet to schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) kind: MessageKind,
    pub(super) id: u64,
    /// Set for a failure that the sender's own driver reports, which cannot be lost.
    pub(super) is_reliable: bool,
    /// The size of its entries or its snapshot.
    pub(super) bytes: u64,
}

impl Sent {
    fn of(from: u64, to: u64, Envelope { id, what, .. }: &Envelope) -> Self {
        let bytes = match what {
            What::Message(Message { body: Body::Append { entries, .. }, .. }) => entries.size_bytes(),
            What::Snapshot { image, .. } => 1_000 + 8 * image.commands.len() as u64,
            What::Message(_) | What::SnapshotAnswer { .. } => 0,
        };
        let is_reliable = matches!(what, What::SnapshotAnswer { response: None, .. });
        Self { from, to, kind: MessageKind::of(what), id: *id, is_reliable, bytes }
    }
}

/// All messages in flight.
#[derive(Debug)]
pub(super) struct Messages {
    queues: Vec<VecDeque<Envelope>>,
    last_id: u64,
    /// The messages sent since the planner last drained this list.
    pub(super) sent: Vec<Sent>,
}

impl Messages {
    pub(super) fn new() -> Self {
        let queues = (0..IDS * IDS * KINDS).map(|_| VecDeque::new()).collect();
        Self { queues, last_id: 0, sent: Vec::new() }
    }

    fn queue(&mut self, from: u64, to: u64, kind: MessageKind) -> &mut VecDeque<Envelope> {
        let position = (from as usize * IDS + to as usize) * KINDS + kind as usize;
        &mut self.queues[position]
    }

    pub(super) fn push(&mut self, from: u64, to: u64, what: What, now_us: u64) {
        self.last_id += 1;
        let envelope = Envelope { id: self.last_id, sent_us: now_us, what };
        let sent = Sent::of(from, to, &envelope);
        self.queue(from, to, sent.kind).push_back(envelope);
        self.sent.push(sent);
    }

    pub(super) fn locate(&mut self, sent: Sent) -> Option<MessageRef> {
        let Sent { from, to, kind, id, .. } = sent;
        let position = self.queue(from, to, kind).iter().position(|envelope| envelope.id == id)?;
        Some(MessageRef { from, to, kind, position })
    }

    pub(super) fn take(&mut self, target: MessageRef) -> Option<Envelope> {
        self.queue(target.from, target.to, target.kind).remove(target.position)
    }

    pub(super) fn copy(&mut self, target: MessageRef) -> Option<Envelope> {
        self.queue(target.from, target.to, target.kind).get(target.position).cloned()
    }

    /// Removes the snapshots sent by `from` that satisfy `matches`, and returns them with their recipients.
    pub(super) fn take_snapshots(
        &mut self,
        from: u64,
        matches: impl Fn(&What) -> bool,
    ) -> Vec<(u64, Envelope)> {
        let mut taken = Vec::new();
        for to in 1..IDS as u64 {
            let queue = self.queue(from, to, MessageKind::Snapshot);
            while let Some(position) = queue.iter().position(|envelope| matches(&envelope.what)) {
                taken.extend(queue.remove(position).map(|envelope| (to, envelope)));
            }
        }
        taken
    }

    /// Whether a message of this kind is in flight.
    pub(super) fn has(&self, kind: MessageKind) -> bool {
        self.queues.iter().skip(kind as usize).step_by(KINDS).any(|queue| !queue.is_empty())
    }

    /// Marks every message in flight as just sent, so that a new planner schedules it.
    pub(super) fn resend(&mut self) {
        self.sent.clear();
        for from in 1..IDS as u64 {
            for to in 1..IDS as u64 {
                let position = (from as usize * IDS + to as usize) * KINDS;
                for queue in &self.queues[position..position + KINDS] {
                    self.sent.extend(queue.iter().map(|envelope| Sent::of(from, to, envelope)));
                }
            }
        }
    }
}

/// The links that drop messages. Bit `to` of element `from` stands for one link.
#[derive(Debug)]
pub(super) struct Links {
    cut: Vec<u32>,
    /// The links that drop only appends.
    cut_appends: Vec<u32>,
}

impl Links {
    pub(super) fn new(nodes: usize) -> Self {
        Self { cut: vec![0; nodes + 1], cut_appends: vec![0; nodes + 1] }
    }

    pub(super) fn cut(&mut self, from: u64, to: u64) {
        self.cut[from as usize] |= 1 << to;
    }

    pub(super) fn cut_appends(&mut self, from: u64, to: u64) {
        self.cut_appends[from as usize] |= 1 << to;
    }

    pub(super) fn heal(&mut self, from: u64, to: u64) {
        self.cut[from as usize] &= !(1 << to);
        self.cut_appends[from as usize] &= !(1 << to);
    }

    /// Heals all links. With `stays_cut`, a sabotage, node 1 is isolated instead.
    pub(super) fn heal_all(&mut self, stays_cut: bool) {
        self.cut.fill(0);
        self.cut_appends.fill(0);
        if stays_cut {
            self.cut[1] = !0;
            self.cut.iter_mut().for_each(|cut| *cut |= 1 << 1);
        }
    }

    pub(super) fn loses(&self, from: u64, to: u64, kind: MessageKind) -> bool {
        let bulk = if kind == MessageKind::Append { self.cut_appends[from as usize] } else { 0 };
        (self.cut[from as usize] | bulk) >> to & 1 == 1
    }
}

//! The durability oracle: a node sends no message before the state that it depends on is durable.
//!
//! The engine harness, the simulator and the model checker apply it to every message and reply.

use openconsensus::engine::Reply;
use openconsensus::wire::{AppendResult, Body, Quiesce, VoteKind};
use openconsensus::{Index, Message, Term};

use super::{Disk, Test};

/// The stored state of a node at the moment it sends a message or reply.
#[derive(Clone, Copy, Debug)]
pub struct Durable<'a> {
    /// The node.
    pub id: u64,
    /// What would survive a crash.
    pub disk: &'a Disk,
    /// What `disk` will hold once the pending writes complete.
    pub view: &'a Disk,
    /// The last index of the node's snapshot.
    pub snapshot: Index,
}

impl Durable<'_> {
    /// Checks a message to the peer `to`.
    ///
    /// # Errors
    ///
    /// The commitment that a crash would break. A kind of message that has no rule here is an error too.
    pub fn check_message(&self, to: u64, message: &Message<Test>) -> Result<(), String> {
        let term = message.term;
        let has_term = term <= self.disk.hard_state.term;
        let (is_durable, dependency) = match &message.body {
            Body::VoteRequest { kind: VoteKind::Normal | VoteKind::Transfer, .. }
            | Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::Commit { .. }
            | Body::TimeoutNow
            | Body::WriteResponse { .. }
            | Body::WriteRejected { .. }
            | Body::ChangeResponse { answer: Ok(_), .. }
            | Body::Quiesce(Quiesce::Request { .. }) => (self.has_vote(term, self.id), "its vote for itself"),
            Body::VoteResponse { kind: VoteKind::Normal | VoteKind::Transfer, granted: true, .. } => {
                (self.has_vote(term, to), "its vote")
            }
            Body::AppendResponse { result: AppendResult::Matched { matched } } => {
                (has_term && self.has_entry(term, *matched), "the entry or its term")
            }
            Body::HeartbeatResponse { promise_ms: promise_ms @ 1.., .. } => (
                has_term && *promise_ms <= self.disk.hard_state.promise_ms,
                "the term of the lease, or the length of its promise",
            ),
            Body::Quiesce(Quiesce::Ack { last, .. }) => (self.has_entry(term, last.index), "the entry"),
            // It may put the store id into a membership.
            Body::IdentityResponse { request_id: Some(_), who, .. } => {
                (who.store == self.disk.hard_state.store, "its store id")
            }
            // Requests, rejections, pre-votes, reports and facts about the past: a crash of the sender
            // falsifies none.
            Body::VoteRequest { .. }
            | Body::VoteResponse { .. }
            | Body::AppendResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::CommitQuery { .. }
            | Body::CommitQueryResponse { .. }
            | Body::WriteRequest { .. }
            | Body::ChangeRequest { .. }
            | Body::ChangeResponse { .. }
            | Body::TimeoutNowDeclined
            | Body::TransferRequest { .. }
            | Body::TransferResponse { .. }
            | Body::IdentityRequest { .. }
            | Body::IdentityResponse { .. }
            | Body::Removed { .. }
            | Body::RemovalQuery
            | Body::Superseded { .. }
            | Body::AdditionDiscarded { .. }
            | Body::TransferBegun { .. }
            | Body::TransferDrained
            | Body::TransferAborted
            | Body::TrialInvitation { .. }
            | Body::TrialRequest { .. }
            | Body::TrialResponse { .. }
            | Body::LeadershipClaim { .. }
            | Body::Health(_)
            | Body::NeededEntries { .. }
            | Body::LogTime { .. }
            | Body::TimestampRequest
            | Body::SpeedRequest { .. }
            | Body::Speed(_)
            | Body::Host(_)
            | Body::Quiesce(Quiesce::Wake) => return Ok(()),
            other => return Err(format!("the durability oracle has no rule for {other:?}")),
        };
        self.verdict(is_durable, dependency, message)
    }

    /// Checks a reply to a local request or to a snapshot transfer.
    ///
    /// # Errors
    ///
    /// The commitment that a crash would break.
    pub fn check_reply(&self, reply: &Reply<Test>) -> Result<(), String> {
        let (is_durable, dependency) = match reply {
            Reply::Initialized => (0 < self.last_index(), "the first entry"),
            Reply::LogPurged { upto } => (upto.index <= self.disk.purged.index, "the purge"),
            Reply::SnapshotBuilt(meta) => (meta.last.index <= self.snapshot, "the snapshot"),
            // It acknowledges only committed entries, which no leader replaces, so the term does not matter.
            Reply::InstallFinished(response) => {
                (response.installed.is_none_or(|index| index <= self.last_index()), "the snapshot")
            }
            _ => return Ok(()),
        };
        self.verdict(is_durable, dependency, reply)
    }

    fn verdict(&self, is_durable: bool, dependency: &str, sent: &dyn std::fmt::Debug) -> Result<(), String> {
        if is_durable {
            return Ok(());
        }
        let (id, state, last) = (self.id, self.disk.hard_state, self.disk.last());
        Err(format!(
            "node {id} relies on {dependency} before it is durable: it sends {sent:?} with {state:?} and a log up to {last} on disk"
        ))
    }

    /// A later durable term also prevents a second vote in `term`.
    fn has_vote(&self, term: Term, candidate: u64) -> bool {
        let saved = self.disk.hard_state;
        term < saved.term || term == saved.term && saved.voted_for == Some(candidate)
    }

    fn has_entry(&self, term: Term, index: Index) -> bool {
        // A later leader may have replaced the entry in `view` since the acknowledgement was released.
        let entry = self.view.id_at(index).filter(|_| self.view.hard_state.term == term);
        index <= self.snapshot || index <= self.last_index() && entry.is_none_or(|id| self.disk.covers(id))
    }

    fn last_index(&self) -> Index {
        self.disk.last().index.max(self.snapshot)
    }
}

//! `Counters`: event and message counts.

use crate::message::{Body, Message};
use crate::types::TypeConfig;

/// Event counts since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Counters {
    /// Elections that this node started, pre-votes not counted.
    pub elections_started: u64,
    /// Elections that this node won.
    pub elections_won: u64,
    /// Truncations of conflicting entries.
    pub truncations: u64,
    /// Snapshots built here.
    pub snapshots_built: u64,
    /// Snapshots that could not be built here.
    pub snapshots_failed: u64,
    /// Failed reads of the current snapshot, each of which triggers a rebuild.
    pub snapshots_damaged: u64,
    /// Snapshots received and installed.
    pub snapshots_installed: u64,
    /// Received snapshots that were corrupt, interrupted, abandoned, or not from this cluster's leader.
    pub snapshots_refused: u64,
    /// Snapshots sent successfully.
    pub snapshots_sent: u64,
    /// Snapshot sends that failed or were rejected.
    pub snapshots_unsent: u64,
    /// Commands appended as the leader.
    pub commands_appended: u64,
    /// Reads of old entries from the log storage for peers that lag.
    pub catch_up_reads: u64,
    /// Leadership transfers started by this leader, including those after its removal or demotion.
    pub transfers_begun: u64,
    /// Those after which the target was the first to lead.
    pub transfers_succeeded: u64,
    /// Those that the target declined, that took too long, or after which another node led.
    pub transfers_failed: u64,
    /// Local and forwarded lease reads confirmed as leader. A batch counts once, as in `reads_by_round`.
    pub reads_by_lease: u64,
    /// Reads confirmed by a round of heartbeats as the leader.
    pub reads_by_round: u64,
    /// Requested campaigns that a lease promise blocked.
    pub campaigns_refused: u64,
    /// Times that the clock of this node was seen to have stopped or jumped. A leader's lease ends with each.
    /// Counted with leases only.
    pub clock_jumps: u64,
    /// Messages sent.
    pub sent: MessageCounters,
    /// Misdirected or invalid messages. [`RaftMetrics::stranger`](crate::RaftMetrics::stranger) names the
    /// latest sender.
    pub messages_refused: u64,
    /// Messages received and processed.
    pub received: MessageCounters,
}

/// Messages by their kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct MessageCounters {
    /// Requests for votes and pre-votes.
    pub vote_requests: u64,
    /// Their responses.
    pub vote_responses: u64,
    /// Appends, with or without entries.
    pub appends: u64,
    /// Their responses.
    pub append_responses: u64,
    /// Heartbeats.
    pub heartbeats: u64,
    /// Their responses.
    pub heartbeat_responses: u64,
    /// Messages that carry only the commit index.
    pub commits: u64,
    /// Forwarded reads.
    pub read_requests: u64,
    /// Their responses.
    pub read_responses: u64,
    /// Forwarded writes.
    pub write_requests: u64,
    /// Their responses.
    pub write_responses: u64,
    /// Forwarded membership changes.
    pub change_requests: u64,
    /// Their responses.
    pub change_responses: u64,
    /// `TimeoutNow` messages, which ask the target of a leadership transfer to campaign.
    pub timeout_nows: u64,
    /// Declined requests to campaign.
    pub timeout_nows_declined: u64,
    /// Requests to the leader to transfer its leadership.
    pub transfer_requests: u64,
    /// Their responses.
    pub transfer_responses: u64,
    /// Removal notifications.
    pub removals: u64,
    /// Identity requests.
    pub identity_requests: u64,
    /// Their responses.
    pub identity_responses: u64,
    /// Quiescence messages.
    pub quiescence: u64,
    /// Health reports.
    pub health_reports: u64,
    /// All other messages, such as those of trial elections and comparisons.
    pub others: u64,
    /// Entries in all appends.
    pub entries: u64,
    /// Bytes of all messages, as limits count them: 64 for a message, and its entries.
    pub bytes: u64,
}

impl MessageCounters {
    /// Counts a message of size `bytes`, which the caller has usually computed already.
    pub(crate) fn count<C: TypeConfig>(&mut self, message: &Message<C>, bytes: u64) {
        self.bytes += bytes;
        let kind = match &message.body {
            Body::VoteRequest { .. } => &mut self.vote_requests,
            Body::VoteResponse { .. } => &mut self.vote_responses,
            Body::Append { entries, .. } => {
                self.entries += entries.len() as u64;
                &mut self.appends
            }
            Body::AppendResponse { .. } => &mut self.append_responses,
            Body::Heartbeat { .. } => &mut self.heartbeats,
            Body::HeartbeatResponse { .. } => &mut self.heartbeat_responses,
            Body::Commit { .. } => &mut self.commits,
            Body::ReadRequest { .. } => &mut self.read_requests,
            Body::ReadResponse { .. } => &mut self.read_responses,
            Body::WriteRequest { .. } => &mut self.write_requests,
            Body::WriteResponse { .. } | Body::WriteRejected { .. } => &mut self.write_responses,
            Body::ChangeRequest { .. } => &mut self.change_requests,
            Body::ChangeResponse { .. } => &mut self.change_responses,
            Body::TimeoutNow => &mut self.timeout_nows,
            Body::TimeoutNowDeclined => &mut self.timeout_nows_declined,
            Body::TransferRequest { .. } => &mut self.transfer_requests,
            Body::TransferResponse { .. } => &mut self.transfer_responses,
            Body::Removed { .. } => &mut self.removals,
            Body::IdentityRequest { .. } => &mut self.identity_requests,
            Body::IdentityResponse { .. } => &mut self.identity_responses,
            Body::Quiesce(_) => &mut self.quiescence,
            Body::Health(_) => &mut self.health_reports,
            _ => &mut self.others,
        };
        *kind += 1;
    }

    /// The counts of messages by the name of their kind.
    pub fn by_kind(&self) -> [(&'static str, u64); 23] {
        let Self {
            vote_requests,
            vote_responses,
            appends,
            append_responses,
            heartbeats,
            heartbeat_responses,
            commits,
            read_requests,
            read_responses,
            write_requests,
            write_responses,
            change_requests,
            change_responses,
            timeout_nows,
            timeout_nows_declined,
            transfer_requests,
            transfer_responses,
            removals,
            identity_requests,
            identity_responses,
            quiescence,
            health_reports,
            others,
            entries: _,
            bytes: _,
        } = *self;
        [
            ("vote_request", vote_requests),
            ("vote_response", vote_responses),
            ("append", appends),
            ("append_response", append_responses),
            ("heartbeat", heartbeats),
            ("heartbeat_response", heartbeat_responses),
            ("commit", commits),
            ("read_request", read_requests),
            ("read_response", read_responses),
            ("write_request", write_requests),
            ("write_response", write_responses),
            ("change_request", change_requests),
            ("change_response", change_responses),
            ("timeout_now", timeout_nows),
            ("timeout_now_declined", timeout_nows_declined),
            ("transfer_request", transfer_requests),
            ("transfer_response", transfer_responses),
            ("removed", removals),
            ("identity_request", identity_requests),
            ("identity_response", identity_responses),
            ("quiescence", quiescence),
            ("health_report", health_reports),
            ("other", others),
        ]
    }

    /// Messages of all kinds.
    pub fn messages(&self) -> u64 {
        self.by_kind().iter().map(|(_, count)| count).sum()
    }
}

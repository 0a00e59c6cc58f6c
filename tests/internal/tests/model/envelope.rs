//! Messages and snapshots in flight.

use std::fmt;
use std::hash::Hasher;
use std::sync::Arc;

use openconsensus::engine::SnapshotId;
use openconsensus::unstable::Fingerprint;
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{InstallSnapshot, InstallSnapshotResponse, Message, Term};
use openconsensus_internal_tests::engines::{Image, Test};

use crate::node::{Folded, HORIZON, Permutation, hash_image, start};

/// A packet in flight from one node to another.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub from: u64,
    pub to: u64,
    pub packet: Packet,
    /// Its fingerprint under each permutation of the nodes. Envelopes are equal if their first fingerprints
    /// are.
    pub fingerprints: Vec<u64>,
}

#[derive(Clone, Debug)]
pub(crate) enum Packet {
    Message(Message<Test>),
    /// A snapshot with its content, and the sender's id for the transfer.
    Snapshot {
        id: SnapshotId,
        request: InstallSnapshot<Test>,
        image: Arc<Image>,
    },
    /// The response to a snapshot, or `None` if the transfer failed.
    SnapshotResponse {
        id: SnapshotId,
        response: Option<InstallSnapshotResponse>,
    },
}

impl PartialEq for Envelope {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprints[0] == other.fingerprints[0]
    }
}

impl Envelope {
    pub(crate) fn new(from: u64, to: u64, packet: Packet, permutations: &[Permutation]) -> Arc<Self> {
        let fingerprints = permutations.iter().map(|names| fingerprint(from, to, &packet, names)).collect();
        Arc::new(Self { from, to, packet, fingerprints })
    }

    /// Whether it requests a vote, which leader stickiness may reject.
    pub(crate) fn is_vote_request(&self) -> bool {
        matches!(&self.packet, Packet::Message(Message { body: Body::VoteRequest { .. }, .. }))
    }

    /// Whether a receiver that is durably in `term` will always ignore it.
    pub(crate) fn is_stale_in(&self, term: Term) -> bool {
        let Packet::Message(message) = &self.packet else { return false };
        message.term < term
            && match message.body {
                Body::VoteResponse { .. }
                | Body::AppendResponse { .. }
                | Body::HeartbeatResponse { .. }
                | Body::Commit { .. }
                | Body::ReadRequest { .. }
                | Body::ReadResponse { .. }
                | Body::TimeoutNow
                | Body::TimeoutNowDeclined
                | Body::CommitQuery { .. }
                | Body::CommitQueryResponse { .. }
                | Body::TrialInvitation { .. }
                | Body::LeadershipClaim { .. }
                | Body::TransferRequest { .. }
                | Body::TransferResponse { .. } => true,
                // The receiver may respond to these even if they are stale.
                _ => false,
            }
    }
}

fn fingerprint(from: u64, to: u64, packet: &Packet, names: &Permutation) -> u64 {
    let name = |id: u64| names[id as usize];
    let mut hasher = Folded::default();
    let mut out = Fingerprint::new(start(), HORIZON, &name, &mut hasher);
    out.node(&from);
    out.node(&to);
    match packet {
        Packet::Message(message) => {
            out.value(0);
            out.part(message);
        }
        Packet::Snapshot { id, request, image } => {
            out.value((1, id));
            out.part(request);
            hash_image(image, &mut out);
        }
        Packet::SnapshotResponse { id, response } => {
            out.value((2, id, response.map(|response| (response.term, response.installed))));
        }
    }
    hasher.finish()
}

impl fmt::Display for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}: ", self.from, self.to)?;
        match &self.packet {
            Packet::Message(Message { term, body, .. }) => {
                write!(f, "[term {term}] ")?;
                describe(body, f)
            }
            Packet::Snapshot { request, .. } => {
                write!(f, "[term {}] snapshot of {}", request.term, request.meta.last)
            }
            Packet::SnapshotResponse { response, .. } => write!(f, "snapshot response: {response:?}"),
        }
    }
}

/// A short description of a message, for counterexamples.
fn describe(body: &Body<Test>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match body {
        Body::VoteRequest { kind, last, .. } => write!(f, "vote request ({kind:?}), last entry {last}"),
        Body::VoteResponse { kind, granted: true, .. } => write!(f, "vote granted ({kind:?})"),
        Body::VoteResponse { kind, granted: false, .. } => write!(f, "vote rejected ({kind:?})"),
        Body::Append { prev, entries, commit } => {
            write!(f, "append after {prev}, commit {commit}:")?;
            entries.iter().try_for_each(|entry| write!(f, " {} {:?}", entry.log_id, entry.payload))
        }
        Body::AppendResponse { result: AppendResult::Matched { matched } } => {
            write!(f, "matches up to {matched}")
        }
        Body::AppendResponse { result: AppendResult::Conflict { rejected, hint } } => {
            write!(f, "conflict at {rejected}, hint {hint}")
        }
        Body::AppendResponse { result: AppendResult::StaleTerm } => write!(f, "stale term"),
        Body::Heartbeat { round, commit, .. } => write!(f, "heartbeat {round}, commit {commit}"),
        Body::HeartbeatResponse { round, .. } => write!(f, "heartbeat response {round}"),
        Body::Commit { commit } => write!(f, "commit {commit}"),
        Body::ReadRequest { .. } => write!(f, "read request"),
        Body::ReadResponse { index, .. } => write!(f, "read index {index}"),
        other => write!(f, "{other:?}"),
    }
}

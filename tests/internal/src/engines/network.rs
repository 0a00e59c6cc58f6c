//! Messages in flight, and their delivery or loss.

use openconsensus::engine::{Input, SnapshotId};
use openconsensus::wire::Body;
use openconsensus::{InstallSnapshot, InstallSnapshotResponse, Message, Term};

use super::node::{Arrival, Image};
use super::{Cluster, Test};

/// A message or snapshot in flight.
#[doc(alias = "Envelope")]
#[derive(Clone, Debug)]
pub struct Letter {
    /// The sender.
    pub from: u64,
    /// The recipient.
    pub to: u64,
    /// The payload.
    pub what: What,
}

/// The payload of a [`Letter`].
#[doc(alias = "Payload")]
#[derive(Clone, Debug)]
pub enum What {
    /// A message.
    Message(Message<Test>),
    /// A snapshot with its data.
    Snapshot {
        /// The sender's id for the transfer.
        id: SnapshotId,
        /// The metadata.
        request: InstallSnapshot<Test>,
        /// The data.
        image: Box<Image>,
    },
    /// The result of a snapshot transfer.
    SnapshotAnswer {
        /// The sender's id for the transfer.
        id: SnapshotId,
        /// The receiver's response, or `None` if the transfer failed.
        response: Option<InstallSnapshotResponse>,
    },
}

impl Letter {
    /// The body, if it is a message.
    pub fn body(&self) -> Option<&Body<Test>> {
        match &self.what {
            What::Message(message) => Some(&message.body),
            What::Snapshot { .. } | What::SnapshotAnswer { .. } => None,
        }
    }

    /// The term, if it is a message.
    pub fn term(&self) -> Option<Term> {
        match &self.what {
            What::Message(message) => Some(message.term),
            What::Snapshot { .. } | What::SnapshotAnswer { .. } => None,
        }
    }

    /// Whether it is an append, with or without entries.
    pub fn is_append(&self) -> bool {
        matches!(self.body(), Some(Body::Append { .. }))
    }

    /// Whether it is an append response.
    pub fn is_append_response(&self) -> bool {
        matches!(self.body(), Some(Body::AppendResponse { .. }))
    }

    /// Whether it is a heartbeat.
    pub fn is_heartbeat(&self) -> bool {
        matches!(self.body(), Some(Body::Heartbeat { .. }))
    }

    /// Whether it is a heartbeat response.
    pub fn is_heartbeat_response(&self) -> bool {
        matches!(self.body(), Some(Body::HeartbeatResponse { .. }))
    }

    /// Whether it is a request in an election, a pre-vote or a trial.
    pub fn is_vote_request(&self) -> bool {
        matches!(self.body(), Some(Body::VoteRequest { .. } | Body::TrialRequest { .. }))
    }

    /// Whether it is a response in an election, a pre-vote or a trial.
    pub fn is_vote_response(&self) -> bool {
        matches!(self.body(), Some(Body::VoteResponse { .. } | Body::TrialResponse { .. }))
    }

    /// Whether it is a snapshot.
    pub fn is_snapshot(&self) -> bool {
        matches!(self.what, What::Snapshot { .. })
    }
}

/// Whether `body` is a health report, or a notice of a leadership transfer or its acknowledgement. These are
/// never needed for safety or for an election.
pub fn is_advisory(body: &Body<Test>) -> bool {
    matches!(
        body,
        Body::Health(_)
            | Body::NeededEntries { .. }
            | Body::TransferBegun { .. }
            | Body::TransferDrained
            | Body::TransferAborted
    )
}

impl Cluster {
    /// Drops all messages between two nodes, in both directions, until [`heal`](Self::heal).
    pub fn cut(&mut self, one: u64, other: u64) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops all messages from `from` to `to`, until [`heal`](Self::heal).
    pub fn cut_one_way(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Partitions `ids` from all other nodes, and drops the messages in flight on cut links.
    pub fn isolate(&mut self, ids: &[u64]) {
        let others: Vec<u64> = self.nodes.keys().copied().filter(|id| !ids.contains(id)).collect();
        for (one, other) in ids.iter().flat_map(|id| others.iter().map(move |other| (*id, *other))) {
            self.cut(one, other);
        }
        let cut = self.cut.clone();
        let lost = self.intercept(|envelope| cut.contains(&(envelope.from, envelope.to)));
        lost.into_iter().for_each(|envelope| self.lose(envelope));
    }

    /// Heals all links.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Removes and returns the messages in flight that satisfy `matches`. They are lost unless the test
    /// delivers them.
    pub fn intercept(&mut self, matches: impl Fn(&Letter) -> bool) -> Vec<Letter> {
        let in_flight = std::mem::take(&mut self.in_flight).into_iter();
        let (taken, kept): (Vec<Letter>, Vec<Letter>) = in_flight.partition(|envelope| matches(envelope));
        self.in_flight = kept.into();
        taken
    }

    /// Drops all messages in flight.
    pub fn lose_all(&mut self) {
        let lost = self.intercept(|_| true);
        lost.into_iter().for_each(|envelope| self.lose(envelope));
    }

    /// Delivers a message, possibly a duplicate, unless its link is cut or its recipient is down.
    pub fn deliver(&mut self, envelope: Letter) {
        let is_there =
            self.nodes.get(&envelope.to).is_some_and(|node| node.is_alive() || node.host.is_some());
        let is_lost = !is_there || self.cut.contains(&(envelope.from, envelope.to));
        self.arrive(envelope, is_lost);
    }

    /// Drops a message. The sender of a snapshot is notified of the failure.
    pub fn lose(&mut self, envelope: Letter) {
        self.arrive(envelope, true);
    }

    fn arrive(&mut self, envelope: Letter, is_lost: bool) {
        let Letter { from, to, what } = envelope;
        match what {
            What::Message(Message { body: Body::Host(message), .. }) if !is_lost => {
                let now = self.now;
                let host = self.node_mut(to).host.as_mut();
                let inputs = host.map_or_else(Vec::new, |host| host.hear(now, from, &message));
                self.step_all(to, inputs);
            }
            What::Message(message) if !is_lost => self.receive(to, from, message),
            What::Message(_) => {}
            What::Snapshot { id, .. } if is_lost => {
                self.step(from, Input::SnapshotSent { id, response: None });
            }
            What::Snapshot { id, request: snapshot, image } => {
                let request = self.request();
                self.node_mut(to).arrivals.insert(request, Arrival { from, id, image: *image });
                self.step(to, Input::InstallSnapshot { request, snapshot });
            }
            What::SnapshotAnswer { id, response } => {
                let response = if is_lost { None } else { response };
                self.step(to, Input::SnapshotSent { id, response });
            }
        }
    }

    /// Puts a message at the end of the queue.
    pub fn put_back(&mut self, envelope: Letter) {
        self.in_flight.push_back(envelope);
    }

    /// Removes the oldest message in flight.
    pub fn take_oldest(&mut self) -> Option<Letter> {
        self.in_flight.pop_front()
    }

    /// Delivers the oldest message in flight, if any.
    pub fn deliver_oldest(&mut self) {
        if let Some(envelope) = self.in_flight.pop_front() {
            self.deliver(envelope);
        }
    }

    /// Delivers `message` to `to` as if `from` had sent it.
    pub fn receive(&mut self, to: u64, from: u64, message: Message<Test>) {
        self.step(to, Input::Receive { from, message });
    }

    /// Delivers messages until none is in flight. No time passes.
    pub fn settle(&mut self) {
        self.settle_but(|_| false);
    }

    /// Like [`settle`](Self::settle), but drops the messages that satisfy `is_lost`.
    pub fn settle_but(&mut self, is_lost: impl Fn(&Letter) -> bool) {
        for _ in 0..100_000 {
            let Some(envelope) = self.in_flight.pop_front() else { return };
            if is_lost(&envelope) {
                self.lose(envelope);
            } else {
                self.deliver(envelope);
            }
        }
        panic!("the nodes never stop sending: {:#?}", self.in_flight);
    }
}

//! One sample of every message that a node sends.
//!
//! The compiler cannot list the variants of a non-exhaustive enum here. The tests with planted bugs get them from serde, and fail if
//! one has no sample.

use openconsensus::{
    AppendResult, Between, Body, ChangeMembershipError, Compare, Condition, DigestStatus, Entries, Entry,
    InstallSnapshot, InstallSnapshotResponse, Introduction, JoinError, LogId, MembershipChange, Message,
    Payload, ReceivedSnapshot, Recipient, Rest, SnapshotMeta, SnapshotPart, StateDigest, TransferAnswer,
    TransferRefusal, TypeConfig, VoteKind, WriteAnswer,
};

use super::values::{BOUNDARIES, SHAPES, Scale, Values};

impl<C: TypeConfig> Values<'_, C> {
    /// Every variant, with both values of every flag and option.
    pub(in crate::conformance) fn messages(&mut self, route: Between<C>) -> Vec<Message<C>> {
        let groups = [self.replication(), self.writes(), self.elections(), self.hosting(), self.changes()];
        let message = |(at, body): (usize, Body<C>)| {
            let term = match &body {
                Body::Append { prev, .. } => prev.term + SHAPES + 1,
                _ => self.number(),
            };
            Message { recipient: self.recipient(), between: (at % 3 != 1).then_some(route), term, body }
        };
        groups.into_iter().flatten().enumerate().map(message).collect()
    }

    /// The header of an empty stream: an offset probe, or a transfer that resumes at the end of the snapshot.
    pub(in crate::conformance) fn snapshot_request(
        &mut self,
        leader: C::NodeId,
        meta: SnapshotMeta<C>,
        is_question: bool,
    ) -> InstallSnapshot<C> {
        let start = meta.size_bytes.unwrap_or_else(|| self.number());
        let part = SnapshotPart { transfer: self.bits(), start, is_question };
        InstallSnapshot { recipient: self.recipient(), term: meta.last.term + 8, leader, meta, part }
    }

    pub(in crate::conformance) fn snapshot_responses(&mut self) -> [InstallSnapshotResponse; 3] {
        [None, Some(false), Some(true)].map(|waits| InstallSnapshotResponse {
            term: self.number(),
            installed: waits.is_none().then(|| self.number()),
            received: waits.map(|waits| ReceivedSnapshot {
                bytes: self.number(),
                checksum: self.bits(),
                waits,
            }),
        })
    }

    fn recipient(&mut self) -> Recipient {
        Recipient { cluster: self.cluster(), store: self.store(), group: self.bits() }
    }

    fn text(&self) -> String {
        match self.scale {
            Scale::Large | Scale::Small | Scale::Zero => "a \"reason\",\nin Zürich".into(),
            Scale::Max => "a long reason; ".repeat(20),
        }
    }

    fn replication(&mut self) -> Vec<Body<C>> {
        let [.., end] = BOUNDARIES;
        let (prev, shapes) = match self.scale {
            Scale::Large => (LogId::new(end - 20, end), SHAPES),
            Scale::Small => (self.log_id(), 1),
            Scale::Zero => (LogId::ZERO, 0),
            Scale::Max => (LogId::new(end, end), 0),
        };
        let conflict = AppendResult::Conflict { rejected: self.number(), hint: self.log_id() };
        let commit = LogId::new(self.bits(), self.bits());
        vec![
            Body::Append { prev, entries: self.entries(prev, 0..shapes), commit: self.number() },
            Body::AppendResponse { result: AppendResult::Matched { matched: self.number() } },
            Body::AppendResponse { result: conflict },
            Body::AppendResponse { result: AppendResult::StaleTerm },
            Body::Heartbeat { round: self.number(), commit, matched: self.log_id() },
            Body::HeartbeatResponse {
                round: self.number(),
                promise_ms: self.number(),
                election_timeout_ms: self.number(),
            },
            Body::Commit { commit },
            Body::ReadRequest { read: self.number(), by_lease: false },
            Body::ReadRequest { read: self.number(), by_lease: true },
            Body::ReadResponse { read: self.bits(), index: self.number() },
        ]
    }

    fn writes(&mut self) -> Vec<Body<C>> {
        let mut bodies = Vec::new();
        for condition in
            [None, Some(Condition::Term(self.bits())), Some(Condition::NothingAfter(self.number()))]
        {
            let after = self.number();
            let write = self.session_write(after);
            let plain = vec![Payload::Command(self.command()), Payload::Command(self.command())];
            for payloads in [vec![self.in_session(write)], plain] {
                let entries =
                    (1..).zip(payloads).map(|(index, payload)| Entry::new(LogId::new(0, index), payload));
                let (condition, commands) =
                    (condition.map(Box::new), Entries::from(entries.collect::<Vec<_>>()));
                bodies.push(Body::WriteRequest {
                    process: self.bits(),
                    number: self.number(),
                    condition,
                    commands,
                });
            }
        }
        let responses = [
            WriteAnswer::Appended { first: self.log_id() },
            WriteAnswer::Busy { bytes: self.bits(), limit: self.bits() },
            WriteAnswer::Outdated { term: self.number(), last: self.number() },
            WriteAnswer::NotLeader,
        ];
        bodies.extend(responses.map(|answer| Body::WriteResponse { number: self.bits(), answer }));
        bodies
    }

    fn elections(&mut self) -> Vec<Body<C>> {
        let removed = Body::Removed { campaign: self.bits(), membership: self.log_id() };
        let mut bodies = vec![Body::TimeoutNow, Body::TimeoutNowDeclined, removed];
        for kind in [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer] {
            bodies.push(Body::VoteRequest { kind, campaign: self.bits(), last: self.log_id() });
            bodies.extend([false, true].map(|granted| Body::VoteResponse {
                kind,
                campaign: self.bits(),
                granted,
            }));
        }
        let target = self.ids[1];
        bodies.extend(
            [None, Some(target)].map(|target| Body::TransferRequest { transfer: self.bits(), target }),
        );
        let rejections = [
            TransferRefusal::InProgress { target },
            TransferRefusal::NotAVoter { target },
            TransferRefusal::NoTarget,
            TransferRefusal::NotActive { target },
            TransferRefusal::TooFarBehind { target, behind: self.bits(), limit: self.bits() },
            TransferRefusal::TimedOut { target },
            TransferRefusal::Declined { target },
        ];
        let accepted = [TransferAnswer::Begun { target }, TransferAnswer::Leads { leader: target }];
        let responses = accepted.into_iter().chain(rejections.map(TransferAnswer::Refused));
        bodies.extend(responses.map(|answer| Body::TransferResponse { transfer: self.bits(), answer }));
        bodies
    }

    /// Quiescence, identities and replica comparison.
    fn hosting(&mut self) -> Vec<Body<C>> {
        let compare = |message| Body::Compare(Box::new(message));
        let mut bodies = vec![
            Body::Rest(Rest::Offered { round: self.number(), last: self.log_id() }),
            Body::Rest(Rest::Begun { round: self.number(), last: self.log_id() }),
            Body::Rest(Rest::Over),
            Body::Rest(Rest::Beat { process: self.bits() }),
            Body::IdentityRequest { question: self.bits() },
            compare(Compare::Request { number: self.number(), index: self.number() }),
            compare(Compare::NoMajority { number: self.number() }),
        ];
        for flag in [false, true] {
            let who = Introduction { store: self.store(), cluster: self.cluster(), is_founding: flag };
            bodies.push(Body::IdentityResponse { question: self.bits(), who });
            bodies.push(compare(Compare::Verdict { number: self.number(), has_diverged: flag }));
        }
        for status in [
            DigestStatus::Pending,
            DigestStatus::Done(StateDigest::from_bits(self.wide_bits())),
            DigestStatus::Missed,
            DigestStatus::Unsupported,
            DigestStatus::Failed(self.text()),
            DigestStatus::Recorded,
        ] {
            bodies.push(compare(Compare::Status {
                number: self.number(),
                schema: self.number() as u32,
                status,
            }));
        }
        bodies
    }

    /// Omits the changes of zones, which are never forwarded.
    fn changes(&mut self) -> Vec<Body<C>> {
        let changes = [
            MembershipChange::AddLearners(self.nodes(2, 0)),
            MembershipChange::Promote(self.id_set(&[0, 1])),
            MembershipChange::Demote(self.id_set(&[1, 2])),
            MembershipChange::Remove(self.id_set(&[2, 3])),
            MembershipChange::SetVoters(self.id_set(&[3, 4, 5])),
            MembershipChange::UpdateNodes(self.nodes(2, 1)),
            MembershipChange::Set { voters: self.id_set(&[0, 2]), nodes: self.nodes(3, 2) },
        ];
        let mut bodies = Vec::new();
        for (at, change) in changes.map(Box::new).into_iter().enumerate() {
            let expected = (at % 2 == 0).then(|| self.log_id());
            bodies.push(Body::ChangeRequest {
                process: self.bits(),
                number: self.number(),
                change,
                expected,
            });
        }
        let responses =
            self.rejections().into_iter().map(|error| Err(Box::new(error))).chain([Ok(self.log_id())]);
        bodies.extend(responses.map(|answer| Body::ChangeResponse { number: self.bits(), answer }));
        bodies
    }

    /// Omits the errors that only the requesting node produces, and the leader hint, which a network may drop.
    fn rejections(&mut self) -> Vec<ChangeMembershipError<C>> {
        use ChangeMembershipError as Error;
        let id = self.ids[2];
        vec![
            Error::NotLeader { leader: None },
            Error::InProgress { pending: self.log_id() },
            Error::NotReady,
            Error::Transferring,
            Error::Mismatch { expected: self.log_id(), actual: self.log_id() },
            Error::UnknownNode { id, members: self.id_set(&[0, 1]) },
            Error::AlreadyMember { id },
            Error::WrongRole { id, is_voter: false },
            Error::WrongRole { id, is_voter: true },
            Error::NotCaughtUp { id, behind: self.bits(), limit: self.bits() },
            Error::NotActive { id },
            Error::NoVoters,
            Error::NoNode { id },
            Error::QuorumSilent { silent: self.id_set(&[1, 2]), voters: self.id_set(&[0, 1, 2]) },
            Error::Empty,
            Error::Placement { reason: self.text() },
            Error::Join(JoinError::Silent { nodes: self.id_set(&[3]), reason: None }),
            Error::Join(JoinError::Silent { nodes: self.id_set(&[3, 4]), reason: Some(self.text()) }),
            Error::Join(JoinError::Refused { id, reason: self.text() }),
            Error::Join(JoinError::NotEmpty { id, cluster: self.cluster(), ours: self.cluster() }),
            Error::Join(JoinError::Founding { id }),
            Error::Join(JoinError::IdUsed { id }),
        ]
    }
}

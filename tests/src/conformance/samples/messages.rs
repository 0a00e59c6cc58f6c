//! One sample of every message that a node sends.
//!
//! The compiler cannot list the variants of a non-exhaustive enum here. The tests with planted bugs get them
//! from serde, and fail if one has no sample.

use openconsensus::wire::{
    AppendResult, Body, Compare, DigestStatus, HealthReport, HostIdentity, HostMessage, Layouts,
    NodeIdentity, Quiesce, ReceivedSnapshot, Recipient, Route, SnapshotPart, Speed, TransferRejection,
    TransferStatus, VoteKind, VoterClock, WriteRejection, WriteResult,
};
use openconsensus::{
    ChangeMembershipError, Condition, DeploymentId, Entries, Entry, HealthFault, InstallSnapshot,
    InstallSnapshotResponse, JoinError, LogId, LogTime, MembershipChange, Message, Payload, SnapshotMeta,
    StateDigest, TypeConfig,
};

use super::values::{BOUNDARIES, SHAPES, Scale, Values};

impl<C: TypeConfig> Values<'_, C> {
    /// Every variant, with both values of every flag and option.
    pub(in crate::conformance) fn messages(&mut self, route: Route<C>) -> Vec<Message<C>> {
        let groups = [
            self.replication(),
            self.writes(),
            self.elections(),
            self.health(),
            self.identities(),
            self.hosting(),
            self.changes(),
        ];
        let message = |(at, body): (usize, Body<C>)| {
            let term = match &body {
                Body::Append { prev, .. } => prev.term + SHAPES + 1,
                _ => self.number(),
            };
            Message { recipient: self.recipient(), route: (at % 3 != 1).then_some(route), term, body }
        };
        groups.into_iter().flatten().enumerate().map(message).collect()
    }

    /// The header of an empty stream: an offset probe, or a transfer that resumes at the end of the snapshot.
    pub(in crate::conformance) fn snapshot_request(
        &mut self,
        leader: C::NodeId,
        meta: SnapshotMeta<C>,
        is_offset_probe: bool,
    ) -> InstallSnapshot<C> {
        let start = meta.size_bytes.unwrap_or_else(|| self.number());
        let part = SnapshotPart { transfer: self.bits(), start, is_offset_probe };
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
            Body::Heartbeat { round: self.number(), commit, matched: self.log_id(), epoch: self.number() },
            self.heartbeat_response(false),
            self.heartbeat_response(true),
            Body::LogTime { epoch: self.number(), time: LogTime::from_millis(self.number()) },
            Body::TimestampRequest,
            Body::Commit { commit },
            Body::ReadRequest { read: self.number(), by_lease: false },
            Body::ReadRequest { read: self.number(), by_lease: true },
            Body::ReadResponse { read: self.bits(), index: self.number() },
            Body::CommitQuery { request_id: self.bits() },
            Body::CommitQueryResponse { request_id: self.bits(), index: self.number() },
        ]
    }

    fn heartbeat_response(&mut self, has_clock: bool) -> Body<C> {
        Body::HeartbeatResponse {
            round: self.number(),
            promise_ms: self.number(),
            election_timeout_ms: self.number(),
            log_time: self.clock(has_clock),
        }
    }

    fn clock(&mut self, is_known: bool) -> Option<LogTime> {
        is_known.then(|| LogTime::from_millis(self.number()))
    }

    fn health(&mut self) -> Vec<Body<C>> {
        let mut bodies =
            vec![Body::TrialRequest { trial: self.bits() }, Body::TrialResponse { trial: self.bits() }];
        for flag in [false, true] {
            let mut report = HealthReport {
                purged: flag.then(|| self.number()),
                has_paused_elections: flag,
                ..HealthReport::default()
            };
            report.health.applied = flag.then(|| self.number());
            report.health.apply_delay_ms = self.bits() & u64::from(u32::MAX);
            report.health.fault = flag.then_some(HealthFault::SnapshotStalled);
            bodies.extend([
                Body::Health(Box::new(report)),
                Body::NeededEntries { after: flag.then(|| self.number()) },
                Body::SpeedRequest { needs_fixed_time: flag },
                Body::Speed(Speed {
                    fsync: 0.25,
                    call: 1.5,
                    entry: 1.0 / 1024.0,
                    has_paused_elections: flag,
                }),
                Body::TrialInvitation { is_to_lead: flag },
                Body::LeadershipClaim { is_by_priority: flag },
            ]);
        }
        bodies
    }

    fn identities(&mut self) -> Vec<Body<C>> {
        let mut bodies =
            vec![Body::RemovalQuery, Body::Deleted, Body::AdditionDiscarded { last: self.log_id() }];
        bodies.push(Body::Superseded { successor: self.cluster() });
        for flag in [false, true] {
            let (store, cluster, wall) = (self.store(), self.cluster(), self.clock(flag));
            let who =
                Box::new(NodeIdentity { store, cluster, is_bootstrapping: flag, is_returning: !flag, wall });
            let deployment = DeploymentId::new(self.wide_bits());
            let application_data = if flag { vec![0, 0xff, 7] } else { Vec::new() };
            bodies.extend([
                Body::IdentityRequest { request_id: self.bits(), deployment, application_data },
                Body::IdentityResponse { request_id: flag.then(|| self.bits()), who, deployment },
                Body::Removed { campaign: flag.then(|| self.bits()), membership: self.log_id() },
            ]);
        }
        bodies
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
            WriteResult::Appended { first: self.log_id() },
            WriteResult::Busy { bytes: self.bits(), limit: self.bits() },
            WriteResult::Outdated { term: self.number(), last: self.number() },
            WriteResult::NotLeader,
        ];
        bodies.extend(responses.map(|answer| Body::WriteResponse { number: self.bits(), answer }));
        let rejections = [
            WriteRejection::SchemaUnsupported { reason: self.text() },
            WriteRejection::ZonesUnavailable { reason: self.text() },
        ];
        bodies.extend(
            rejections.map(Box::new).map(|rejection| Body::WriteRejected { number: self.bits(), rejection }),
        );
        bodies
    }

    fn elections(&mut self) -> Vec<Body<C>> {
        let begun = Body::TransferBegun { target: self.ids[1] };
        let mut bodies = vec![
            Body::TimeoutNow,
            Body::TimeoutNowDeclined,
            begun,
            Body::TransferDrained,
            Body::TransferAborted,
        ];
        for kind in [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer] {
            bodies.push(Body::VoteRequest { kind, campaign: self.bits(), last: self.log_id() });
            bodies.extend([false, true].map(|granted| Body::VoteResponse {
                kind,
                campaign: self.bits(),
                granted,
                clock: granted.then(|| {
                    let is_known = kind != VoteKind::Transfer;
                    let (estimate, log_time) = (self.clock(is_known), self.clock(is_known));
                    Box::new(VoterClock { estimate, log_time, epoch: self.number() })
                }),
            }));
        }
        let target = self.ids[1];
        bodies.extend(
            [None, Some(target)].map(|target| Body::TransferRequest { transfer: self.bits(), target }),
        );
        let rejections = [
            TransferRejection::InProgress { target },
            TransferRejection::NotAVoter { target },
            TransferRejection::NoTarget,
            TransferRejection::NotActive { target },
            TransferRejection::TooFarBehind { target, behind: self.bits(), limit: self.bits() },
            TransferRejection::TimedOut { target },
            TransferRejection::Declined { target },
        ];
        let accepted = [TransferStatus::Begun { target }, TransferStatus::Leads { leader: target }];
        let responses = accepted.into_iter().chain(rejections.map(TransferStatus::Refused));
        bodies.extend(responses.map(|answer| Body::TransferResponse { transfer: self.bits(), answer }));
        bodies
    }

    /// Quiescence, host heartbeats and replica comparison.
    fn hosting(&mut self) -> Vec<Body<C>> {
        let compare = |message| Body::Compare(Box::new(message));
        let mut bodies = vec![
            Body::Quiesce(Quiesce::Request { round: self.number(), last: self.log_id() }),
            Body::Quiesce(Quiesce::Ack { round: self.number(), last: self.log_id() }),
            Body::Quiesce(Quiesce::Wake),
            Body::Host(Box::new(HostMessage::Buckets {
                incarnation: self.bits(),
                first: self.bits() as u32,
                digests: std::array::from_fn(|_| self.bits() as u32),
            })),
            compare(Compare::Poll),
            compare(Compare::Request { number: self.number(), index: self.number() }),
            compare(Compare::NoMajority { number: self.number() }),
        ];
        for flag in [false, true] {
            let mut identity = HostIdentity::default();
            identity.deployment = DeploymentId::new(self.wide_bits());
            (identity.store, identity.incarnation) = (self.store(), self.bits());
            bodies.push(Body::Host(Box::new(HostMessage::Heartbeat {
                identity,
                digest: self.bits(),
                wants_response: flag,
                fault: flag.then_some(HealthFault::DiskFull),
            })));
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
                layouts: Layouts(std::array::from_fn(|_| self.bits())).into(),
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

    /// Omits the errors that only the requesting node produces, and the leader hint, which a network may
    /// drop.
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

//! Feeds arbitrary messages and completions to a single engine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use openconsensus::engine::{
    Effects, Engine, Input, LogReadId, LogWrite, RequestId, SnapshotEffect, SnapshotId, WriteId,
};
use openconsensus::unstable::MembershipFields;
use openconsensus::wire::{
    AppendResult, Body, HealthReport, TransferRejection, TransferStatus, VoteKind, VoterClock, WriteResult,
};
use openconsensus::{
    AppliedState, Config, Entries, Entry, HardState, InstallSnapshot, InstallSnapshotResponse, LogId,
    LogTime, Membership, MembershipAt, MembershipChange, Message, Payload, RoleName, SnapshotMeta,
    SnapshotPolicy, StoreId, Term, Tuning,
};
use openconsensus_internal_tests::engines::{Disk, Test, log_of, nodes};

use crate::bytes_in::BytesIn;
use openconsensus_tests::panics::{self, Caught};

const ME: u64 = 1;

/// Fragments of the panic messages with which the engine reports that a peer violated Raft.
const CONTRADICTIONS: &[&str] =
    &["both lead in term", "has another entry where", "contradicts what is committed here"];

struct Node {
    engine: Engine<Test>,
    now: Instant,
    disk: Disk,
    writes: VecDeque<LogWrite<Test>>,
    applied: AppliedState<Test>,
    building: Vec<SnapshotId>,
    installing: Vec<(SnapshotId, InstallSnapshot<Test>)>,
    sending: Vec<SnapshotId>,
    reading: Vec<LogReadId>,
    /// The peer that claimed each term. Elections allow only one.
    leader_by_term: BTreeMap<Term, u64>,
    terms_led: BTreeSet<Term>,
    requests: u64,
}

pub(crate) fn run(input: &mut BytesIn<'_>) {
    let choice = input.byte();
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: (choice & 4 == 0).then_some(3),
        log_keep_entries: 0,
        tuning: Tuning {
            pre_vote: choice & 1 == 0,
            check_quorum: choice & 2 == 0,
            tail_bytes_max: if choice & 8 == 0 { 0 } else { 1 << 20 },
            ..Tuning::default()
        },
        ..Config::default()
    };
    let now = Instant::now();
    let terms = &[1, 1, 2, 2, 4][..1 + input.below(5) as usize];
    let term = terms.last().copied().unwrap_or_default();
    let mut log = log_of(3, terms);
    let mut store = StoreId::default();
    input.has_placement = choice & 16 != 0;
    if input.has_placement {
        let first = placed(input, Membership::of_voters(nodes(1..=3)));
        store = first.store(ME).unwrap_or_default();
        log[0].payload = Payload::Membership(first);
    }
    let disk = Disk::new(HardState { term, voted_for: None, commit: 1, store, ..HardState::default() }, log);
    let applied = AppliedState::default();
    let recovered = disk.recover(ME, 7, applied.clone(), LogId::ZERO);
    let config = config.validate().expect("the configuration is valid");
    let engine = Engine::new(config, recovered, now).expect("the disk is valid");
    let mut node = Node {
        engine,
        now,
        disk,
        writes: VecDeque::new(),
        applied,
        building: Vec::new(),
        installing: Vec::new(),
        sending: Vec::new(),
        reading: Vec::new(),
        leader_by_term: BTreeMap::new(),
        terms_led: BTreeSet::new(),
        requests: 0,
    };
    let run = || {
        while !input.is_empty() {
            node.step(input);
        }
    };
    if let Err(Caught { message, place }) = panics::catch(run) {
        let is_known = CONTRADICTIONS.iter().any(|known| message.contains(known));
        assert!(is_known, "{place}: {message}");
    }
}

/// An operator's request that affects elections.
fn admin_request(input: &mut BytesIn<'_>, request: RequestId) -> Input<Test> {
    match input.below(8) {
        0 => Input::PauseElections { paused: true },
        1 => Input::PauseElections { paused: false },
        2 => Input::PauseHeartbeats { paused: true },
        3 => Input::PauseHeartbeats { paused: false },
        4 => Input::ForgetLeader { request },
        _ => Input::ForceCampaign,
    }
}

impl Node {
    fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn step(&mut self, input: &mut BytesIn<'_>) {
        let request = self.request();
        let event = match input.below(24) {
            0..=9 => self.message(input),
            10 => Some(Input::Timeout),
            11 => {
                self.now += Duration::from_millis(input.below(256) * 2);
                Some(Input::Timeout)
            }
            12 => Some(admin_request(input, request)),
            13 => Some(Input::Write { request, commands: (0..=input.below(3)).collect::<Vec<_>>().into() }),
            14 => Some(Input::Read { request }),
            15 => Some(Input::ChangeMembership { request, change: change(input), expected: None }),
            16 => Some(Input::TransferLeadership { request, target: Some(input.below(5)) }),
            17 => Some(Input::Unreachable { peer: input.below(5) }),
            18 | 19 => self.complete_write(),
            20 => Some(Input::BuildSnapshot { request }),
            21 => self.snapshot(input, request),
            22 => self.complete_effect(input),
            _ => Some(Input::Initialize {
                cluster: openconsensus::ClusterId::NONE,
                request,
                nodes: nodes(1..=input.below(4)),
            }),
        };
        if let Some(event) = event {
            self.engine.step(self.now, event);
        }
        self.execute_effects();
        if self.engine.role() == RoleName::Leader {
            self.terms_led.insert(self.engine.term());
        }
    }

    /// Completes the oldest pending write.
    fn complete_write(&mut self) -> Option<Input<Test>> {
        let write = self.writes.pop_front()?;
        self.disk.carry_out(&write);
        Some(Input::Persisted { write: write.id })
    }

    /// Whether `from` may act as the leader of `term`: no other peer has, and this node never led it.
    fn may_lead(&mut self, from: u64, term: Term) -> bool {
        !self.terms_led.contains(&term) && *self.leader_by_term.entry(term).or_insert(from) == from
    }

    /// Whether `body` names an entry that conflicts with the committed prefix on disk.
    fn contradicts_committed(&self, body: &Body<Test>) -> bool {
        let named: Vec<LogId> = match body {
            Body::Append { prev, entries, .. } => {
                [*prev].into_iter().chain(entries.iter().map(|entry| entry.log_id)).collect()
            }
            Body::Heartbeat { commit, .. } | Body::Commit { commit } => vec![*commit],
            _ => Vec::new(),
        };
        let committed = self.engine.committed();
        let conflicts = |id: &LogId| {
            let ours = self.disk.id_at(id.index.min(committed));
            ours.is_some_and(|ours| if committed < id.index { id.term < ours.term } else { *id != ours })
        };
        named.iter().any(conflicts)
    }

    fn message(&mut self, input: &mut BytesIn<'_>) -> Option<Input<Test>> {
        let from = input.below(5);
        let term = input.number();
        let body = body(input);
        let is_leader = matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Commit { .. });
        if is_leader && !self.may_lead(from, term) {
            return None;
        }
        // A conflict ends the run, so allow few of them, or the rest of the input would go unused.
        if self.contradicts_committed(&body) && !self.requests.is_multiple_of(16) {
            return None;
        }
        Some(Input::Receive { from, message: Message::new(term, body) })
    }

    fn snapshot(&mut self, input: &mut BytesIn<'_>, request: RequestId) -> Option<Input<Test>> {
        let (leader, term) = (input.below(5), input.number());
        let last = log_id(input);
        let membership = MembershipAt { log_id: log_id(input), membership: membership(input) };
        let meta = SnapshotMeta { last, time: Default::default(), membership, size_bytes: None };
        if !self.may_lead(leader, term) {
            return None;
        }
        Some(Input::InstallSnapshot {
            request,
            snapshot: InstallSnapshot {
                recipient: openconsensus::wire::Recipient::default(),
                term,
                leader,
                meta,
                part: Default::default(),
            },
        })
    }

    /// Completes a pending effect, or one that the engine never requested.
    fn complete_effect(&mut self, input: &mut BytesIn<'_>) -> Option<Input<Test>> {
        match input.below(5) {
            0 => {
                let id = self.building.pop()?;
                let meta = SnapshotMeta::of(&self.applied, None);
                Some(Input::SnapshotBuilt { id, meta })
            }
            1 => {
                let (id, snapshot) = self.installing.pop()?;
                let installed = input.below(3) != 0;
                if installed {
                    self.applied = snapshot.meta.applied_state();
                }
                Some(Input::SnapshotInstalled { id, installed })
            }
            2 => {
                let id = self.sending.pop().unwrap_or(SnapshotId(input.number()));
                let installed = (input.below(2) == 0).then(|| input.number());
                let response = InstallSnapshotResponse { term: input.number(), installed, received: None };
                Some(Input::SnapshotSent { id, response: (input.below(3) != 0).then_some(response) })
            }
            3 => {
                let read = self.reading.pop().unwrap_or(LogReadId(input.number()));
                Some(Input::LogRead { read, entries: entries(input, LogId::ZERO) })
            }
            _ => Some(Input::Persisted { write: WriteId(0) }),
        }
    }

    /// Executes effects until none remain.
    fn execute_effects(&mut self) {
        loop {
            let effects: Effects<Test> = self.engine.take_effects(self.now);
            let Effects { write, messages, apply, snapshots, reads, .. } = effects;
            self.writes.extend(write);
            for (to, message) in messages {
                self.check_message(to, &message);
            }
            self.reading.extend(reads.into_iter().map(|read| read.id));
            for snapshot in snapshots {
                match snapshot {
                    SnapshotEffect::Build { id } => self.building.push(id),
                    SnapshotEffect::Send { id, .. } => self.sending.push(id),
                    SnapshotEffect::Install { id, snapshot, .. } => self.installing.push((id, snapshot)),
                    // The discarded operation may still complete, with any result.
                    SnapshotEffect::Discard { .. } => {}
                }
            }
            let Some(apply) = apply else { return };
            let last = apply.range.end - 1;
            let id = self.disk.id_at(last).expect("applied entries are durable");
            for index in apply.range {
                if let Some(Entry { log_id, payload: Payload::Membership(membership), .. }) =
                    self.disk.at(index)
                {
                    self.applied.membership =
                        MembershipAt { log_id: *log_id, membership: membership.clone() };
                }
            }
            self.applied.last_applied = id;
            self.engine.step(self.now, Input::Applied { last: id });
        }
    }

    /// Checks that votes and acknowledgements are durable before they are sent.
    fn check_message(&self, to: u64, message: &Message<Test>) {
        let (saved, term) = (self.disk.hard_state, message.term);
        let has_voted =
            |candidate| term < saved.term || term == saved.term && saved.voted_for == Some(candidate);
        match &message.body {
            Body::VoteRequest { kind: VoteKind::Normal | VoteKind::Transfer, .. } => {
                assert!(has_voted(ME), "requested votes before its own vote was durable");
            }
            Body::VoteResponse { kind: VoteKind::Normal | VoteKind::Transfer, granted: true, .. } => {
                assert!(has_voted(to), "granted a vote to {to} before it was durable");
            }
            Body::AppendResponse { result: AppendResult::Matched { matched } } => {
                let last = self.disk.last().index.max(self.applied.last_applied.index);
                assert!(term <= saved.term, "acknowledged entries before the term was durable");
                assert!(*matched <= last, "acknowledged {matched}, but the durable log ends at {last}");
            }
            _ => {}
        }
    }
}

fn log_id(input: &mut BytesIn<'_>) -> LogId {
    LogId::new(input.number(), input.number())
}

fn membership(input: &mut BytesIn<'_>) -> Membership<Test> {
    let mask = input.byte();
    let of = |shift: u32| (0..4).filter(move |id| mask >> shift >> id & 1 == 1);
    let plain = Membership::new(of(0).collect(), nodes(of(0).chain(of(4)))).expect("every voter is a member");
    if input.has_placement { placed(input, plain) } else { plain }
}

/// Adds witnesses and zones, also in ways that no leader would accept.
fn placed(input: &mut BytesIn<'_>, plain: Membership<Test>) -> Membership<Test> {
    let (ids, witnesses) = (plain.nodes().keys().copied(), input.byte() & input.byte());
    let store = |id: u64| {
        if witnesses >> id & 1 == 1 {
            StoreId::of_witness(id.into())
        } else {
            StoreId::new(u128::from(id) + 1)
        }
    };
    let mut zones = input.zones(ids.clone());
    zones.retain(|_, zone| !zone.is_empty());
    let (stores, zones) = (ids.map(|id| (id, store(id))).collect(), Some((zones, input.below(4) as u32)));
    MembershipFields { stores, zones, ..(&plain).into() }.into()
}

/// Consecutive entries with non-decreasing terms, as `Entries` requires. They usually follow `prev`.
fn entries(input: &mut BytesIn<'_>, prev: LogId) -> Entries<Test> {
    let first = if input.below(8) == 0 { input.number().max(1) } else { prev.index.saturating_add(1) };
    let mut term = if input.below(4) == 0 { input.number() } else { prev.term };
    let mut entries = Vec::new();
    for place in 0..input.below(5) {
        let Some(index) = first.checked_add(place).filter(|index| *index < u64::MAX) else { break };
        term = term.saturating_add(input.below(3) / 2);
        let payload = match input.below(4) {
            0 => Payload::Blank,
            1 => Payload::Membership(membership(input)),
            _ => Payload::Command(input.number()),
        };
        entries.push(Entry::new(LogId::new(term, index), payload));
    }
    entries.into()
}

fn kind(input: &mut BytesIn<'_>) -> VoteKind {
    [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer][input.below(3) as usize]
}

fn body(input: &mut BytesIn<'_>) -> Body<Test> {
    match input.below(13) {
        0 => Body::VoteRequest { kind: kind(input), campaign: input.number(), last: log_id(input) },
        1 => Body::VoteResponse {
            kind: kind(input),
            campaign: input.number(),
            granted: input.below(2) == 0,
            clock: Some(Box::new(clock(input))),
        },
        2..=4 => {
            let prev = log_id(input);
            Body::Append { prev, entries: entries(input, prev), commit: input.number() }
        }
        5 | 6 => Body::AppendResponse { result: append_result(input) },
        7 => Body::Heartbeat {
            round: input.number(),
            commit: log_id(input),
            matched: log_id(input),
            epoch: input.number(),
        },
        8 => Body::HeartbeatResponse {
            round: input.number(),
            promise_ms: input.number(),
            election_timeout_ms: input.number(),
            log_time: time(input),
        },
        9 => Body::Commit { commit: log_id(input) },
        10 => match input.below(4) {
            0 => Body::ReadRequest { read: input.number(), by_lease: input.below(2) == 0 },
            1 => Body::ReadResponse { read: input.number(), index: input.number() },
            2 => Body::WriteRequest {
                process: input.below(2),
                number: input.number(),
                condition: None,
                commands: entries(input, LogId::ZERO),
            },
            _ => Body::WriteResponse {
                number: input.number(),
                answer: WriteResult::Appended { first: log_id(input) },
            },
        },
        12 => notice(input),
        _ => match input.below(8) {
            0 | 1 => Body::TimeoutNow,
            2 => Body::ChangeRequest {
                process: input.below(2),
                number: input.number(),
                change: Box::new(change(input)),
                expected: None,
            },
            3 => Body::ChangeResponse { number: input.number(), answer: Ok(log_id(input)) },
            4 => Body::TimeoutNowDeclined,
            5 => Body::TransferRequest {
                transfer: input.number(),
                target: Some(input.below(5)).filter(|id| *id != 0),
            },
            6 => Body::TransferResponse { transfer: input.number(), answer: answer(input) },
            _ => Body::Removed {
                campaign: Some(input.number()).filter(|id| *id != 0),
                membership: log_id(input),
            },
        },
    }
}

fn clock(input: &mut BytesIn<'_>) -> VoterClock {
    VoterClock { estimate: time(input), log_time: time(input), epoch: input.number() }
}

fn time(input: &mut BytesIn<'_>) -> Option<LogTime> {
    Some(input.number()).filter(|ms| *ms != 0).map(LogTime::from_millis)
}

/// A message of an optional feature.
fn notice(input: &mut BytesIn<'_>) -> Body<Test> {
    let (number, flag) = (input.number(), input.below(2) == 0);
    match input.below(13) {
        0 => Body::TransferBegun { target: number % 5 },
        1 => Body::TransferDrained,
        2 => Body::TransferAborted,
        3 => Body::TrialInvitation { is_to_lead: flag },
        4 => Body::TrialRequest { trial: number },
        5 => Body::TrialResponse { trial: number },
        6 => Body::LeadershipClaim { is_by_priority: flag },
        7 => Body::CommitQuery { request_id: number },
        8 => Body::CommitQueryResponse { request_id: number, index: input.number() },
        9 => Body::NeededEntries { after: flag.then_some(number) },
        10 => Body::RemovalQuery,
        11 => Body::AdditionDiscarded { last: log_id(input) },
        _ => {
            let mut report = HealthReport { purged: flag.then_some(number), ..HealthReport::default() };
            (report.health.applied, report.health.apply_delay_ms) = (Some(input.number()), input.number());
            Body::Health(Box::new(report))
        }
    }
}

fn answer(input: &mut BytesIn<'_>) -> TransferStatus<Test> {
    let node = input.below(5);
    match input.below(4) {
        0 => TransferStatus::Begun { target: node },
        1 => TransferStatus::Leads { leader: node },
        2 => TransferStatus::Refused(TransferRejection::NoTarget),
        _ => TransferStatus::Refused(TransferRejection::TimedOut { target: node }),
    }
}

fn change(input: &mut BytesIn<'_>) -> MembershipChange<Test> {
    let mask = input.byte();
    let set: BTreeSet<u64> = (0..5).filter(|id| mask >> id & 1 == 1).collect();
    match input.below(if input.has_placement { 9 } else { 7 }) {
        0 => MembershipChange::AddLearners(nodes(set)),
        1 => MembershipChange::Promote(set),
        2 => MembershipChange::Demote(set),
        3 => MembershipChange::Remove(set),
        4 => MembershipChange::UpdateNodes(nodes(set)),
        5 => MembershipChange::Set { voters: set, nodes: nodes(0..input.below(6)) },
        6 => MembershipChange::SetVoters(set),
        7 => MembershipChange::SetZones(input.zones(set)),
        _ => MembershipChange::SetCommitZones(input.below(4) as u32),
    }
}

fn append_result(input: &mut BytesIn<'_>) -> AppendResult {
    match input.below(4) {
        0 | 1 => AppendResult::Matched { matched: input.number() },
        2 => AppendResult::Conflict { rejected: input.number(), hint: log_id(input) },
        _ => AppendResult::StaleTerm,
    }
}

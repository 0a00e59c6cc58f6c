//! A single engine whose effects the test executes, to control steps that the cluster harness completes
//! immediately.

use std::time::Instant;

use openconsensus::engine::{Effects, Engine, Input, LogRead, LogWrite, RequestId, SnapshotEffect};
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{
    AppliedState, ApplyBatch, Config, Entries, HardState, Index, LogId, Message, SnapshotMeta, Term,
};
use openconsensus_internal_tests::engines::{Disk, Test, log_of};

/// Node 1 of a three-node cluster.
pub(super) struct Standalone {
    pub(super) engine: Engine<Test>,
    pub(super) now: Instant,
    pub(super) disk: Disk,
    applied: AppliedState<Test>,
    /// If set, writes stay pending instead of completing immediately.
    pub(super) is_disk_slow: bool,
    /// Pending writes, oldest first.
    pub(super) writes: Vec<LogWrite<Test>>,
    /// Outgoing messages. Like `reads` and `snapshots`, they accumulate until the test takes them.
    pub(super) messages: Vec<(u64, Message<Test>)>,
    pub(super) reads: Vec<LogRead>,
    pub(super) snapshots: Vec<SnapshotEffect<Test>>,
}

impl Standalone {
    /// A follower with `last` entries of term 1, the first of which is the membership.
    pub(super) fn follower(last: usize, config: Config) -> Self {
        let now = Instant::now();
        let state = HardState { term: 1, voted_for: None, commit: last as Index, ..HardState::default() };
        let disk = Disk::new(state, log_of(3, &vec![1; last]));
        let recovered = disk.recover(1, 1, AppliedState::default(), LogId::ZERO);
        let config = config.validate().expect("the configuration of a test is valid");
        let engine = Engine::new(config, recovered, now).expect("the stored state is valid");
        let mut standalone = Self {
            engine,
            now,
            disk,
            applied: AppliedState::default(),
            is_disk_slow: false,
            writes: Vec::new(),
            messages: Vec::new(),
            reads: Vec::new(),
            snapshots: Vec::new(),
        };
        standalone.execute_effects();
        standalone
    }

    /// Like [`follower`](Self::follower), but elected in term 2, with its blank entry at `last + 1`.
    pub(super) fn leader(last: usize, config: Config) -> Self {
        let mut standalone = Self::follower(last, config);
        standalone.campaign();
        standalone
    }

    /// Wins an election with the vote of node 2.
    pub(super) fn campaign(&mut self) {
        self.step(Input::ForceCampaign);
        let asked = self.messages.iter().rev().find_map(|(_, message)| match message.body {
            Body::VoteRequest { kind, campaign, .. } => Some((kind, campaign)),
            _ => None,
        });
        let (kind, campaign) = asked.expect("a campaign asks for votes");
        let body = Body::VoteResponse { kind, campaign, granted: true, clock: None };
        self.receive(2, self.term(), body);
        assert_eq!(self.engine.metrics(self.now).role, openconsensus::RoleName::Leader);
    }

    pub(super) fn term(&self) -> Term {
        self.engine.metrics(self.now).term
    }

    pub(super) fn receive(&mut self, from: u64, term: Term, body: Body<Test>) {
        self.step(Input::Receive { from, message: Message::new(term, body) });
    }

    /// Delivers an append response in the current term.
    pub(super) fn receive_append_response(&mut self, from: u64, result: AppendResult) {
        self.receive(from, self.term(), Body::AppendResponse { result });
    }

    pub(super) fn step(&mut self, input: Input<Test>) {
        self.engine.step(self.now, input);
        self.execute_effects();
    }

    fn execute_effects(&mut self) {
        loop {
            let Effects { write, messages, reads, apply, snapshots, .. } = self.engine.take_effects(self.now);
            self.messages.extend(messages);
            self.reads.extend(reads);
            self.snapshots.extend(snapshots);
            self.writes.extend(write);
            if let Some(apply) = apply {
                let entries: Entries<Test> = match apply.entries.is_empty() {
                    true => self.disk.read(apply.range.clone(), u64::MAX),
                    false => apply.entries,
                };
                self.applied = ApplyBatch::new(&self.applied, entries).applied_state().clone();
                self.engine.step(self.now, Input::Applied { last: self.applied.last_applied });
            } else if !self.is_disk_slow && !self.writes.is_empty() {
                self.complete();
            } else {
                return;
            }
        }
    }

    /// Completes the oldest write and notifies the engine.
    fn complete(&mut self) {
        let write = self.writes.remove(0);
        self.disk.carry_out(&write);
        self.engine.step(self.now, Input::Persisted { write: write.id });
    }

    /// Builds a snapshot of what is applied.
    pub(super) fn build_snapshot(&mut self) {
        self.step(Input::BuildSnapshot { request: RequestId(1) });
        let build = self.snapshots.pop();
        let Some(SnapshotEffect::Build { id }) = build else { panic!("{build:?}") };
        let meta = SnapshotMeta::of(&self.applied, None);
        self.step(Input::SnapshotBuilt { id, meta });
    }
}

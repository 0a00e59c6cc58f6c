//! Tests of a whole node in virtual time, and the fixture that they share.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyerror::AnyError;
use bytes::Bytes;
use futures::FutureExt;

use super::fakes::{FakeLog, FakeNetwork, FakeRuntime, FakeStateMachine, Fault};
use crate::config::{Config, Tuning};
use crate::error::{
    ChangeMembershipError, Fatal, InitializeError, JoinError, ReadError, SnapshotError, TransferError,
    WaitError, WriteError,
};
use crate::message::{AppendResult, Body, InstallSnapshot, Message, SnapshotMeta, VoteKind, VoterClock};
use crate::monitoring::metrics::{RaftMetrics, RoleName};
use crate::network::NetworkError;
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, snapshot_stream};
use crate::testing::U64;
use crate::types::{ClusterId, Entry, LogId, Membership, NodeIdentity, Payload, Recipient, StoreId};

type PendingWrite<'a> = Pin<Box<dyn Future<Output = Result<u64, WriteError<U64>>> + 'a>>;

struct Node {
    runtime: FakeRuntime,
    log: FakeLog,
    state_machine: FakeStateMachine,
    network: FakeNetwork,
    raft: Raft<U64>,
}

/// The recipient that peers put in their messages to this node.
fn recipient_of(raft: &Raft<U64>) -> Recipient {
    let metrics = raft.metrics().latest();
    let cluster = metrics.membership.membership.cluster();
    Recipient { cluster, store: metrics.store, ..Recipient::default() }
}

impl Node {
    fn start_with(config: Config, log: &FakeLog, state_machine: &FakeStateMachine) -> Self {
        let (runtime, network) = (FakeRuntime::new(), FakeNetwork::default());
        let starting =
            Raft::start(1, config, runtime.clone(), network.clone(), log.clone(), state_machine.clone());
        let raft = runtime.run_until(starting).unwrap().unwrap();
        raft.skip_start_wait();
        Self { runtime, log: log.clone(), state_machine: state_machine.clone(), network, raft }
    }

    /// The leader of a single-node cluster.
    fn leader(config: Config) -> Self {
        let metrics_interval = Duration::from_millis(config.tuning.metrics_interval_ms);
        let node = Self::start_with(config, &FakeLog::default(), &FakeStateMachine::default());
        node.runtime.run_until(node.raft.initialize(BTreeMap::from([(1, ())]))).unwrap().unwrap();
        node.elect();
        node.runtime.advance(metrics_interval);
        node.runtime.run();
        node
    }

    /// The only voter and leader, with one learner that never responds again.
    fn leader_without_peers() -> Self {
        let config = Config {
            tuning: Tuning { check_quorum: false, pre_vote: false, ..Tuning::default() },
            ..Config::default()
        };
        let node = Self::leader(config);
        let learners = BTreeMap::from([(2, ())]);
        let mut adding =
            Box::pin(node.raft.change_membership(crate::MembershipChange::AddLearners(learners), None));
        assert!(
            node.runtime.run_until(adding.as_mut()).is_none(),
            "the change waits for the identity of node 2"
        );
        let request_id = node.network.with(|state| {
            state.sent.iter().find_map(|(_, message)| match message.body {
                Body::IdentityRequest { request_id, .. } => Some(request_id),
                _ => None,
            })
        });
        assert!(request_id.is_some(), "an identity request was sent");
        let who = Box::<NodeIdentity>::default();
        node.deliver(2, 0, Body::IdentityResponse { request_id, who, deployment: Default::default() });
        node.runtime.run_until(adding).unwrap().unwrap();
        node
    }

    /// The leader of three voters. The test plays the other two.
    fn leader_of_three(config: Config) -> Self {
        let config =
            Config { tuning: Tuning { check_quorum: false, pre_vote: false, ..config.tuning }, ..config };
        let log = FakeLog::default();
        let voters = BTreeMap::from([(1, ()), (2, ()), (3, ())]);
        let payload = Payload::Membership(Membership::of_voters(voters));
        log.with(|state| {
            state.hard_state.term = 1;
            state.entries.insert(1, Entry::new(LogId::new(1, 1), payload));
        });
        let node = Self::start_with(config, &log, &FakeStateMachine::default());
        node.raft.force_campaign().unwrap();
        node.runtime.run();
        let (kind, campaign) = node
            .network
            .with(|state| {
                state.sent.iter().find_map(|(_, message)| match message.body {
                    Body::VoteRequest { kind, campaign, .. } => Some((kind, campaign)),
                    _ => None,
                })
            })
            .expect("a vote request was sent");
        node.grant_vote(kind, campaign);
        node.ack(node.metrics().last.index);
        assert_eq!(node.metrics().role, RoleName::Leader);
        node
    }

    /// A message addressed to this node.
    fn message(&self, term: u64, body: Body<U64>) -> Message<U64> {
        Message { recipient: recipient_of(&self.raft), ..Message::new(term, body) }
    }

    fn deliver(&self, from: u64, term: u64, body: Body<U64>) {
        let received = self.raft.receive(from, vec![self.message(term, body)]);
        self.runtime.run_until(received).unwrap().unwrap();
        self.runtime.run();
    }

    /// Node 2, whose wall clock agrees with this node's, grants its vote.
    fn grant_vote(&self, kind: VoteKind, campaign: u64) {
        let term = self.metrics().term;
        let clock = VoterClock { estimate: Some(self.runtime.wall_clock().into()), log_time: None, epoch: 0 };
        self.deliver(
            2,
            term,
            Body::VoteResponse { kind, campaign, granted: true, clock: Some(Box::new(clock)) },
        );
    }

    /// Node 2 acknowledges the log up to `matched`.
    fn ack(&self, matched: u64) {
        let result = AppendResult::Matched { matched };
        self.deliver(2, self.metrics().term, Body::AppendResponse { result });
    }

    /// Starts `count` writes, none of which completes yet.
    fn pending_writes(&self, count: u64) -> Vec<PendingWrite<'_>> {
        let write = |command| -> PendingWrite<'_> { Box::pin(self.raft.write(command)) };
        let mut writes: Vec<_> = (0..count).map(write).collect();
        for write in &mut writes {
            assert!(self.runtime.run_until(write.as_mut()).is_none());
        }
        writes
    }

    fn advance_ms(&self, ms: u64) {
        self.runtime.advance(Duration::from_millis(ms));
        self.runtime.run();
    }

    fn elect(&self) {
        for _ in 0..100 {
            self.runtime.run();
            if self.raft.metrics().latest().role == RoleName::Leader {
                return;
            }
            self.runtime.advance(Duration::from_millis(50));
        }
        panic!("no leader: {:?}", self.raft.metrics().latest());
    }

    /// The current metrics. Advances the clock, so that rate-limited changes are published first.
    fn metrics(&self) -> Arc<RaftMetrics<U64>> {
        self.runtime.advance(Duration::from_millis(5));
        self.runtime.run();
        self.raft.metrics().latest()
    }

    fn write(&self, command: u64) -> Result<u64, WriteError<U64>> {
        self.runtime.run_until(self.raft.write(command)).expect("the call completes")
    }

    /// Asserts that every call fails with `reason`.
    fn check_stopped(&self, reason: &Fatal) {
        let run = |what| self.runtime.run_until(what).expect("the call completes");
        assert_eq!(self.write(1), Err(WriteError::Fatal(reason.clone())));
        let many = self.runtime.run_until(self.raft.write_many(vec![1, 2])).unwrap();
        assert_eq!(many, Err(WriteError::Fatal(reason.clone())));
        assert_eq!(run(self.raft.read().boxed_local()), Err(ReadError::Fatal(reason.clone())));
        let initialized = self.runtime.run_until(self.raft.initialize(BTreeMap::new())).unwrap();
        assert_eq!(initialized, Err(InitializeError::Fatal(reason.clone())));
        let added = self.runtime.run_until(self.raft.add_learner(2, (), None)).unwrap();
        assert_eq!(added, Err(ChangeMembershipError::Fatal(reason.clone())));
        let transferred = self.runtime.run_until(self.raft.transfer_leadership(None)).unwrap();
        assert_eq!(transferred, Err(TransferError::Fatal(reason.clone())));
        let built = self.runtime.run_until(self.raft.snapshot()).unwrap();
        assert_eq!(built, Err(SnapshotError::Fatal(reason.clone())));
        assert_eq!(self.raft.force_campaign(), Err(reason.clone()));
        let wait = self.raft.wait(Duration::from_secs(1));
        assert_eq!(self.runtime.run_until(wait.leader()).unwrap(), Err(WaitError::Fatal(reason.clone())));
        assert_eq!(self.raft.metrics().latest().fatal, Some(reason.clone()));
        self.runtime.run_until(self.raft.shutdown()).expect("all tasks have ended");
    }
}

mod backpressure;
mod batching;
mod conditions;
mod disk;
mod failures;
mod hung_calls;
mod import;
mod known_bugs;
mod latency;
mod lossy_codecs;
mod queue;
mod replaced_log;
mod requests;
mod sessions;
mod snapshot_views;
mod transfers;
mod until_committed;
mod watchers;
mod worker;

//! The steps of the cluster test.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openconsensus::{
    AsyncRuntime, ChangeMembershipError, Fatal, LogId, MembershipChange, Raft, ReadError, RoleName,
    TransferError, WriteError,
};
use openconsensus_memstore::kv::{Command, Kv};

use super::nodes::{Nodes, TIMEOUT};

/// Runs the steps in order, on one cluster.
pub(super) async fn run<R: AsyncRuntime, F: Fn() -> R>(mut nodes: Nodes<R, F>) {
    bootstrap(&mut nodes).await;
    writes(&mut nodes).await;
    reads(&mut nodes).await;
    kill_leader(&mut nodes).await;
    transfer_leadership(&mut nodes).await;
    change_members(&mut nodes).await;
    catch_up_by_snapshot(&mut nodes).await;
    restart_all(&mut nodes).await;
    shut_down_all(&mut nodes).await;
}

/// For a network with queues, from which a killed node could catch up without the snapshot that [`run`]
/// expects.
pub(super) async fn run_without_kills<R: AsyncRuntime, F: Fn() -> R>(mut nodes: Nodes<R, F>) {
    bootstrap(&mut nodes).await;
    writes(&mut nodes).await;
    // The new members can then catch up from a snapshot.
    let leader = nodes.leader().await;
    leader.snapshot().await.expect("failed to build a snapshot");
    change_members(&mut nodes).await;
    transfer_leadership(&mut nodes).await;
    restart_all(&mut nodes).await;
    shut_down_all(&mut nodes).await;
}

impl<R: AsyncRuntime, F: Fn() -> R> Nodes<R, F> {
    /// Writes until `count` more writes are acknowledged. A write with an unknown outcome is not retried.
    async fn write(&mut self, count: usize) {
        let target = self.outcomes.acknowledged() + count;
        while self.outcomes.acknowledged() < target {
            let leader = self.leader().await;
            let missing = target - self.outcomes.acknowledged();
            let attempts: Vec<_> = (0..missing).map(|_| self.outcomes.attempt()).collect();
            let writes = attempts.into_iter().map(|(key, command)| {
                let leader = &leader;
                async move { (key, leader.write(command).await) }
            });
            for (key, outcome) in join_all(writes).await {
                self.outcomes.record(key, outcome);
            }
        }
    }

    /// Reads on every running node. Each state must agree with the recorded outcomes, and all states must be
    /// equal.
    async fn check_states(&mut self) {
        let leader = self.leader().await;
        let mut states = BTreeMap::new();
        for id in self.running() {
            let raft = self.raft(id);
            let index = raft.read().await.unwrap_or_else(|error| panic!("read at node {id}: {error}"));
            assert!(0 < index, "the read index is zero");
            self.outcomes.check(id, &self.pairs(id));
        }
        // Reads order only acknowledged writes. Wait until the other committed writes are applied everywhere
        // too.
        let last = leader.metrics().latest().last;
        self.until("all nodes to apply the leader's log", |seen| {
            seen.values().all(|metrics| last <= metrics.applied).then_some(())
        })
        .await;
        for id in self.running() {
            states.insert(id, self.pairs(id));
        }
        let first = states.values().next().expect("a node is running");
        for (id, state) in &states {
            assert!(state == first, "the state of node {id} differs");
        }
        self.check_logs();
    }

    /// Log Matching: all disks have the same entry at an index (Raft paper, figure 3).
    fn check_logs(&self) {
        let mut known: BTreeMap<u64, LogId> = BTreeMap::new();
        for id in self.running() {
            for entry in self.disk(id).entries() {
                let first = *known.entry(entry.index).or_insert(entry);
                assert_eq!(first, entry, "node {id} has a different entry at {}", entry.index);
            }
        }
    }

    /// Submits a membership change to the current leader, and retries until it succeeds.
    async fn change(&mut self, change: MembershipChange<Kv>) {
        for _ in 0..1000 {
            let leader = self.leader().await;
            match leader.change_membership(change.clone(), None).await {
                // The two errors mean that an earlier attempt succeeded.
                Ok(_) | Err(ChangeMembershipError::Empty | ChangeMembershipError::AlreadyMember { .. }) => {
                    return;
                }
                Err(error) => assert!(is_retryable(&error), "{change:?}: {error}"),
            }
            self.pause().await;
        }
        panic!("{change:?} was rejected on every attempt");
    }

    /// Waits until a learner has caught up, across leader changes.
    async fn wait_for_learner(&mut self, id: u64) {
        for _ in 0..1000 {
            let leader = self.leader().await;
            let term = leader.metrics().latest().term;
            // The learner is a member already, so this only waits.
            let Err(error) = leader.add_learner(id, Self::address(id), Some(TIMEOUT)).await else { return };
            let metrics = leader.metrics().latest();
            let is_deposed = (metrics.role, metrics.term) != (RoleName::Leader, term);
            let is_lagging = matches!(error, ChangeMembershipError::StillCatchingUp { .. });
            assert!(is_retryable(&error) || is_lagging && is_deposed, "waiting for learner {id}: {error}");
            self.pause().await;
        }
        panic!("learner {id} did not catch up");
    }
}

fn is_retryable(error: &ChangeMembershipError<Kv>) -> bool {
    matches!(
        error,
        ChangeMembershipError::NotLeader { .. }
            | ChangeMembershipError::InProgress { .. }
            | ChangeMembershipError::NotReady
            | ChangeMembershipError::Transferring
            | ChangeMembershipError::NotCaughtUp { .. }
            | ChangeMembershipError::NotActive { .. }
            | ChangeMembershipError::Dropped
            | ChangeMembershipError::Unknown { .. }
    )
}

async fn bootstrap<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    for id in 1..=3 {
        nodes.start(id).await;
    }
    let voters = (1..=3).map(|id| (id, Nodes::<R, F>::address(id))).collect();
    nodes.raft(1).skip_start_wait();
    nodes.raft(1).initialize(voters).await.expect("failed to initialize a fresh node");
    nodes.leader().await;
}

async fn writes<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    nodes.write(1).await;
    nodes.write(50).await;

    // A follower rejects the write and names the leader.
    let leader = nodes.leader().await.id();
    let follower = nodes.raft(nodes.follower_of(leader));
    let (key, command) = nodes.outcomes.attempt();
    let rejected = follower.write(command).await;
    match &rejected {
        Err(WriteError::NotLeader { leader: hint }) => {
            let known = hint.as_ref().map(|hint| (hint.id, hint.node.clone()));
            assert!(known.is_none_or(|(id, node)| node == Some(Nodes::<R, F>::address(id))));
        }
        // The follower has become the leader meanwhile.
        Ok(_) => {}
        Err(error) => panic!("unexpected error from a follower: {error}"),
    }
    nodes.outcomes.record(key, rejected);

    // A command above the size limit is rejected.
    let (key, _) = nodes.outcomes.attempt();
    let large = Command::Put { key: key.clone(), value: vec![0; 5 << 20] };
    let rejected = follower.write(large).await;
    assert!(matches!(rejected, Err(WriteError::TooLarge { .. })), "{rejected:?}");
    nodes.outcomes.record(key, rejected);

    // A batch in one call.
    let (keys, commands): (Vec<_>, Vec<_>) = (0..20).map(|_| nodes.outcomes.attempt()).unzip();
    let leader = nodes.leader().await;
    match leader.write_many(commands).await {
        Ok(responses) => {
            assert_eq!(responses.len(), keys.len());
            for (key, response) in keys.into_iter().zip(responses) {
                nodes.outcomes.record(key, Ok(response));
            }
        }
        Err(error) => keys.into_iter().for_each(|key| {
            nodes.outcomes.record(key, Err(error.clone()));
        }),
    }
    nodes.check_states().await;
}

/// A follower read that starts after a write observes it.
async fn reads<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    for _ in 0..5 {
        nodes.write(1).await;
        let leader = nodes.leader().await.id();
        let follower = nodes.follower_of(leader);
        nodes.raft(follower).read().await.unwrap_or_else(|error| panic!("read at a follower: {error}"));
        nodes.outcomes.check(follower, &nodes.pairs(follower));
    }
}

/// Kills the leader with writes in flight.
async fn kill_leader<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    let (leader, term) = (nodes.leader().await, nodes.term().await);
    let mut writes: FuturesUnordered<_> = (0..200)
        .map(|_| {
            let ((key, command), leader) = (nodes.outcomes.attempt(), leader.clone());
            async move { (key, leader.write(command).await) }
        })
        .collect();
    let (key, outcome) = writes.next().await.expect("writes are in flight");
    nodes.outcomes.record(key, outcome);
    nodes.kill(leader.id()).await;
    while let Some((key, outcome)) = writes.next().await {
        nodes.outcomes.record(key, outcome);
    }
    let (key, command) = nodes.outcomes.attempt();
    let rejected = leader.write(command).await;
    assert_eq!(rejected, Err(WriteError::Fatal(Fatal::Stopped)), "write to a killed node");
    nodes.outcomes.record(key, rejected);

    let next = nodes.leader().await;
    assert_ne!(next.id(), leader.id());
    assert!(term < nodes.term().await, "the new leader must have a higher term");
    nodes.write(20).await;
    nodes.check_states().await;
    nodes.start(leader.id()).await;
    nodes.check_states().await;
}

async fn transfer_leadership<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    let to_non_member = nodes.leader().await.transfer_leadership(Some(99)).await;
    let is_rejected =
        matches!(to_non_member, Err(TransferError::NotAVoter { .. } | TransferError::NotLeader { .. }));
    assert!(is_rejected, "{to_non_member:?}");
    for _ in 0..1000 {
        let leader = nodes.leader().await;
        let target = nodes.follower_of(leader.id());
        let (key, command) = nodes.outcomes.attempt();
        let (transferred, written) =
            futures::join!(leader.transfer_leadership(Some(target)), leader.write(command));
        nodes.outcomes.record(key, written);
        if transferred == Ok(target) {
            assert_eq!(nodes.leader().await.id(), target);
            nodes.write(5).await;
            return nodes.check_states().await;
        }
    }
    panic!("every leadership transfer failed");
}

/// Adds two learners. One is promoted alone, the other in a joint change that also removes two voters.
async fn change_members<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    for id in [4, 5] {
        let learner = BTreeMap::from([(id, Nodes::<R, F>::address(id))]);
        nodes.start(id).await;
        nodes.change(MembershipChange::AddLearners(learner)).await;
        nodes.wait_for_learner(id).await;
    }
    nodes.check_states().await;
    let leader = nodes.leader().await;
    let stale = leader.change_membership(MembershipChange::Promote([4].into()), Some(LogId::new(1, 1))).await;
    let is_rejected = matches!(
        stale,
        Err(ChangeMembershipError::Mismatch { .. } | ChangeMembershipError::NotLeader { .. })
    );
    assert!(is_rejected, "{stale:?}");

    nodes.change(MembershipChange::Promote([4].into())).await;
    let retained = nodes.leader().await.id();
    let voters: BTreeSet<u64> = [retained.min(3), 4, 5].into();
    nodes.change(MembershipChange::SetVoters(voters.clone())).await;
    for id in nodes.running() {
        if !voters.contains(&id) {
            nodes.stop(id).await;
        }
    }
    let membership = nodes.membership().await;
    assert_eq!((membership.voters(), membership.is_joint()), (&voters, false));
    assert!(membership.nodes().keys().eq(&voters), "{membership} has unexpected members");
    nodes.write(20).await;
    nodes.check_states().await;
}

/// A follower lags so far that it needs a snapshot.
async fn catch_up_by_snapshot<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    let leader = nodes.leader().await.id();
    let follower = nodes.follower_of(leader);
    let last = nodes.raft(follower).metrics().latest().last.index;
    nodes.kill(follower).await;
    // Two batches, because the leader caches a whole batch while it needs any part of it, and could replicate
    // all of the second from memory.
    nodes.write(150).await;
    nodes.write(150).await;
    let leader = nodes.leader().await;
    let built = leader.snapshot().await.unwrap_or_else(|error| panic!("failed to build a snapshot: {error}"));
    assert!(last < built.last.index, "the snapshot must cover the new writes");
    nodes
        .until("the log to be purged past the follower's last entry", |seen| {
            seen.values().all(|metrics| last < metrics.purged.index).then_some(())
        })
        .await;
    nodes.start(follower).await;
    nodes
        .until("a snapshot to be installed", |seen| {
            (0 < seen[&follower].counters.snapshots_installed).then_some(())
        })
        .await;
    nodes.write(10).await;
    nodes.check_states().await;
}

async fn restart_all<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    let (term, ids) = (nodes.term().await, nodes.running());
    for id in &ids {
        nodes.stop(*id).await;
    }
    for id in ids {
        nodes.start(id).await;
    }
    assert!(term < nodes.term().await, "a restart must cause an election");
    nodes.check_states().await;
    nodes.write(10).await;
    nodes.check_states().await;
}

/// A node that was shut down releases its stores and fails every request.
async fn shut_down_all<R: AsyncRuntime, F: Fn() -> R>(nodes: &mut Nodes<R, F>) {
    let leader: Raft<Kv> = nodes.leader().await;
    let waits = leader.wait(TIMEOUT);
    let waiting = waits.until("a condition that never holds", |_| false);
    let stopped = async {
        for id in nodes.running() {
            let raft = nodes.stop(id).await;
            let (_, command) = nodes.outcomes.attempt();
            assert_eq!(raft.write(command).await, Err(WriteError::Fatal(Fatal::Stopped)));
            assert_eq!(raft.read().await, Err(ReadError::Fatal(Fatal::Stopped)));
            assert_eq!(raft.metrics().latest().fatal, Some(Fatal::Stopped));
            // A second shutdown returns at once.
            assert_eq!(raft.shutdown().now_or_never(), Some(()));
        }
    };
    let (waited, ()) = futures::join!(waiting, stopped);
    assert!(waited.is_err(), "shutdown must end the wait");
}

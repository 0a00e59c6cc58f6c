//! Handles and networks work outside the runtime of their node. These tests need threads, and so real time.
//!
//! A loaded machine can hold up any call. So none is given a short timeout, and only the tests cause
//! elections.

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{LocalBoxFuture, join, join_all};
use futures::{FutureExt, TryStreamExt};
use openconsensus::{
    Condition, Config, DeploymentId, Fatal, Freshness, Host, MembershipChange, Raft, RaftNetwork, RoleName,
    SessionWrite, SmolRuntime, TokioRuntime, WaitError, WriteError,
};
use openconsensus_memstore::MemGroups;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::put;
use tokio::runtime::{Builder, Runtime};

use super::{Servers, TIMEOUT, addresses, compact, wait_for_install};

/// Runs one call to its end.
#[derive(Clone, Copy)]
struct Caller(fn(LocalBoxFuture<'_, ()>));

const PLAIN_THREAD: Caller = Caller(|call| block_on(call));
const OTHER_EXECUTOR: Caller = Caller(|call| SmolRuntime::block_on(call));
/// It has no timers, and drops its tasks with the call.
const RUNTIME_PER_CALL: Caller = Caller(|call| Builder::new_current_thread().build().unwrap().block_on(call));

impl Caller {
    fn run<T>(self, call: impl Future<Output = T>) -> T {
        let mut output = None;
        self.0(Box::pin(async { output = Some(call.await) }));
        output.unwrap()
    }

    /// Servers that handle each request in this way, on a new thread, and a runtime for their nodes.
    fn servers(self) -> (Arc<Servers>, Runtime) {
        let mut config = Config { election_timeout_ms: 20_000, ..Config::default() };
        config.tuning.heartbeat_interval_ms = Some(50);
        (config.tuning.read_timeout_ms, config.tuning.transfer_timeout_ms) = (60_000, 60_000);
        let servers = Servers::new(config, move |network, request| {
            let (handler, response) = network.handle(request).remote_handle();
            std::thread::spawn(move || self.run(handler));
            Box::pin(response)
        });
        (servers, Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap())
    }
}

fn check_clients(caller: Caller, raft: &Raft<Kv>) {
    let command = || put("key", "value");
    caller.run(raft.write(command())).unwrap();
    caller.run(raft.try_write(command())).unwrap();
    caller.run(raft.write_many(vec![command(); 2])).unwrap();
    caller.run(raft.try_write_many(vec![command(); 2])).unwrap();
    caller.run(raft.write_stream(vec![command(); 2]).try_collect::<Vec<_>>()).unwrap();
    let written = caller.run(raft.write_until_committed(command())).unwrap();
    caller.run(raft.write_if(Condition::Term(written.term), command())).unwrap();
    let write = SessionWrite { session: raft.new_session(), number: 1, oldest_open: 1 };
    caller.run(raft.write_in_session(write, command())).unwrap();
    raft.check_load().unwrap();

    let index = caller.run(raft.read()).unwrap();
    caller.run(raft.catch_up()).unwrap();
    for freshness in [Freshness::LatestByLease, Freshness::Within(TIMEOUT), Freshness::Entry(index + 1)] {
        let (read, written) = caller.run(join(raft.read_with(freshness), raft.write(command())));
        assert!(read.is_ok() && written.is_ok(), "{read:?}, {written:?}");
    }
    let waited = caller.run(raft.wait(Duration::from_millis(5)).applied(u64::MAX));
    assert_matches!(waited, Err(WaitError::TimedOut { .. }));
    caller.run(raft.schema_version()).unwrap();
    caller.run(raft.member_schemas()).unwrap();
}

/// The leader has stopped, so a session on `voter` must wait and retry until `candidate` is elected.
fn check_failover(caller: Caller, candidate: &Raft<Kv>, voter: &Raft<Kv>) {
    let (session, command, mut leadership) =
        (voter.session(), put("after", "failover"), candidate.leadership());
    let election = async {
        let mut wait = Duration::from_millis(100);
        while candidate.wait(wait).role(RoleName::Leader).await.is_err() {
            voter.forget_leader().await.unwrap();
            candidate.force_campaign().unwrap();
            wait *= 2;
        }
        leadership.next().await.unwrap()
    };
    caller.run(join(session.write(&command), election)).0.unwrap();
}

fn check_node(caller: Caller) {
    let (servers, runtime) = caller.servers();
    let nodes = runtime.block_on(join_all((1..=4).map(|id| servers.start(id))));
    let [first, second, third, fourth] = &nodes[..] else { unreachable!() };
    first.skip_start_wait();
    caller.run(first.initialize(addresses([1]))).unwrap();
    caller.run(compact(first));
    caller.run(caller.run(first.open_snapshot(1)).unwrap().data.try_collect::<Vec<_>>()).unwrap();
    for id in [2, 4] {
        caller.run(first.add_learner(id, id.to_string(), Some(TIMEOUT))).unwrap();
    }
    caller.run(wait_for_install(fourth));
    caller.run(first.promote([2, 4])).unwrap();
    caller.run(first.replace(4, 3, 3.to_string(), TIMEOUT)).unwrap();
    [first, second].into_iter().for_each(|raft| check_clients(caller, raft));
    caller.run(first.compare_replicas(TIMEOUT)).unwrap();
    let network = servers.networks.lock().unwrap()[&3].clone();
    caller.run(network.peer_schema(2, &2.to_string())).unwrap();
    first.reconfigure(first.config()).unwrap();
    first.pause_elections(false).and(first.pause_heartbeats(false)).and(first.campaign()).unwrap();

    caller.run(second.read()).unwrap();
    caller.run(first.shutdown());
    assert_eq!(caller.run(first.stopped()), Fatal::Stopped);
    check_failover(caller, second, third);
    caller.run(second.change_membership(MembershipChange::Remove([1].into()), None)).unwrap();
    assert_eq!(caller.run(second.transfer_leadership(Some(3))).unwrap(), 3);
    caller.run(second.read()).unwrap();
    assert_eq!(caller.run(third.leave()).unwrap(), Some(2));
}

fn check_host(caller: Caller) {
    let (servers, runtime) = caller.servers();
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|id| {
        let network = servers.network(id);
        let start = Host::start(id, servers.config.clone(), TokioRuntime, network.clone(), MemGroups::new());
        let host = runtime.block_on(start).unwrap();
        network.attach_host(&host);
        host.set_deployment(DeploymentId::new(7)).unwrap();
        host
    });
    let (mut changes, raft) = (first.changes(), caller.run(first.open(7, 1)).unwrap());
    assert_eq!(caller.run(changes.next()), [7].into());
    first.skip_start_wait();
    caller.run(raft.initialize(addresses([1]))).unwrap();
    caller.run(compact(&raft));
    // The other hosts open their nodes while they handle a request.
    for id in [2, 3] {
        caller.run(raft.add_learner(id, id.to_string(), Some(TIMEOUT))).unwrap();
    }
    caller.run(raft.promote([2, 3])).unwrap();
    check_clients(caller, &second.get(7).unwrap());
    assert!(first.peers().contains_key(&2));
    assert_eq!(caller.run(first.hand_over(1)), [].into());
    assert_eq!(caller.run(first.drain(1, TIMEOUT, |_, _| Some((4, 4.to_string())))), [].into());
    let successor = fourth.get(7).unwrap();
    caller.run(wait_for_install(&successor));

    caller.run(successor.read()).unwrap();
    let second_leads = caller.run(successor.wait(TIMEOUT).leader()).unwrap() == 2;
    let (leader, follower) = if second_leads { (&second, &third) } else { (&third, &second) };
    caller.run(leader.shutdown());
    fourth.report_unreachable(leader.id());
    check_failover(caller, &successor, &follower.get(7).unwrap());
    caller.run(fourth.remove(7, 4)).unwrap();
    assert!(first.nodes().is_empty() && fourth.nodes().is_empty());
}

#[test]
fn calls_work_from_a_plain_thread() {
    check_node(PLAIN_THREAD);
    check_host(PLAIN_THREAD);
}

#[test]
fn calls_work_from_another_executor() {
    check_node(OTHER_EXECUTOR);
    check_host(OTHER_EXECUTOR);
}

#[test]
fn calls_work_from_a_runtime_that_lasts_for_one_call() {
    check_node(RUNTIME_PER_CALL);
    check_host(RUNTIME_PER_CALL);
}

/// The test cluster has an `AsyncRuntime` of its own, which calls `tokio::spawn`.
#[test]
fn calls_on_an_own_runtime_work_from_a_plain_thread_and_end_when_it_shuts_down() {
    let (_, runtime) = PLAIN_THREAD.servers();
    let cluster = openconsensus_tests::Cluster::new(Default::default());
    let raft = runtime.block_on(cluster.start(1));
    let (session, command, wait) = (raft.session(), put("key", "value"), raft.wait(TIMEOUT));
    let mut pending = pin!(join(session.write(&command), wait.leader()));
    for _ in 0..3 {
        assert!(pending.as_mut().now_or_never().is_none());
        let waited = block_on(raft.wait(Duration::from_millis(5)).leader());
        assert_matches!(waited, Err(WaitError::TimedOut { .. }));
    }
    drop(runtime);
    let stopped = (Err(WriteError::Fatal(Fatal::Stopped)), Err(WaitError::Fatal(Fatal::Stopped)));
    assert_eq!(block_on(pending), stopped);
    assert_eq!(block_on(join(session.write(&command), wait.leader())), stopped);
}

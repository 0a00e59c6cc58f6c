//! Whole nodes on a runtime.

use std::time::{Duration, Instant, SystemTime};

use openconsensus::{AsyncRuntime, Config, Fatal, MaybeSend, Raft, WriteError};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_memstore::{KvDisk, KvReader, MemLog, MemStateMachine};

use super::super::verdict::{CheckError, ensure_eq, fail};
use super::{Subject, within};
use crate::any_runtime::AnyRuntime;
use crate::everywhere::process::Process;
use crate::network::MemNetwork;

/// The timeout for an election, by the runtime's clock.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// Three nodes on the runtimes of a factory.
struct Nodes<'a, F> {
    factory: &'a F,
    network: MemNetwork<Kv>,
    nodes: Vec<Node>,
}

struct Node {
    id: u64,
    log: MemLog<Kv>,
    disk: KvDisk,
    running: Option<(Raft<Kv>, KvReader)>,
}

impl<F> Drop for Nodes<'_, F> {
    /// The network and the nodes hold each other. Breaking the cycle stops the nodes even if a check fails.
    fn drop(&mut self) {
        self.nodes.iter().for_each(|node| self.network.disconnect(node.id));
    }
}

impl<'a, R: AsyncRuntime, F: Fn() -> R> Nodes<'a, F> {
    fn new(factory: &'a F) -> Self {
        let node = |id| Node { id, log: MemLog::new(), disk: KvDisk::new(), running: None };
        let network = MemNetwork::on(AnyRuntime::new(factory()), 1);
        Self { factory, network, nodes: (1..=3).map(node).collect() }
    }

    async fn start(&mut self, index: usize) -> Result<Raft<Kv>, CheckError> {
        let node = &mut self.nodes[index];
        let machine = MemStateMachine::persistent(&node.disk);
        let (reader, config, network) = (machine.reader(), Config::default(), self.network.node(node.id));
        // Erased, or each runtime and each wrapper of it would compile the driver again.
        let runtime = AnyRuntime::new((self.factory)());
        let started = Raft::start(node.id, config, runtime, network, node.log.clone(), machine).await;
        let raft = started.or_else(|error| fail(format!("node {}: {error}", node.id), "it starts"))?;
        raft.skip_start_wait();
        self.network.connect(raft.clone());
        node.running = Some((raft.clone(), reader));
        Ok(raft)
    }

    async fn stop(&mut self, index: usize) {
        let Some((raft, _)) = self.nodes[index].running.take() else { return };
        self.network.disconnect(raft.id());
        raft.shutdown().await;
    }

    /// Waits until a running node is the leader, and returns its index.
    async fn leader(&self) -> Result<usize, CheckError> {
        let mut last = String::new();
        for index in (0..self.nodes.len()).cycle().take(100) {
            let Some((raft, _)) = &self.nodes[index].running else { continue };
            match raft.wait(LEADER_TIMEOUT).leader().await {
                // The node may not have noticed yet that its leader has stopped.
                Ok(leader) if self.nodes[leader as usize - 1].running.is_some() => {
                    return Ok(leader as usize - 1);
                }
                Ok(gone) => {
                    let wait = raft.wait(LEADER_TIMEOUT);
                    let changed = wait.until("another leader", |metrics| {
                        metrics.leader.is_some_and(|leader| leader != gone)
                    });
                    last = format!("{:?}", changed.await.err());
                }
                Err(error) => return fail(error, "a leader is found"),
            }
        }
        fail(last, "a leader is found")
    }

    /// Writes through the current leader. Retries only after errors that guarantee that the write was not
    /// applied.
    async fn write(&self, value: u64) -> Result<Response, CheckError> {
        for _ in 0..100 {
            let leader = self.leader().await?;
            let Some((raft, _)) = &self.nodes[leader].running else { continue };
            let command = Command::Put { key: "key".into(), value: value.to_string().into_bytes() };
            match raft.write(command).await {
                Ok(response) => return Ok(response),
                Err(WriteError::NotLeader { .. } | WriteError::Dropped) => {}
                Err(error) => return fail(error, "a write succeeds"),
            }
        }
        fail("no write succeeds in a hundred attempts", "the cluster is stable")
    }

    async fn read(&self, index: usize) -> Result<Option<Vec<u8>>, CheckError> {
        let Some((raft, reader)) = &self.nodes[index].running else { return Ok(None) };
        match raft.read().await {
            Ok(_) => Ok(reader.get("key")),
            Err(error) => fail(format!("node {}: {error}", index + 1), "a read is confirmed"),
        }
    }
}

pub(super) async fn three_nodes_elect_write_and_survive_a_stop<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let factory = || subject.runtime();
    let scenario = elect_write_and_stop(&factory);
    within(subject, "three nodes elect, write and survive a stop", scenario).await?
}

async fn elect_write_and_stop<R: AsyncRuntime, F: Fn() -> R>(factory: &F) -> Result<(), CheckError> {
    let mut nodes = Nodes::new(factory);
    let first = nodes.start(0).await?;
    nodes.start(1).await?;
    nodes.start(2).await?;
    let voters = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
    if let Err(error) = first.initialize(voters).await {
        return fail(error, "a fresh node can be initialized");
    }
    drop(first);
    for value in 1..=50 {
        let previous = (value != 1).then(|| (value - 1).to_string().into_bytes());
        ensure_eq("the response to a write", nodes.write(value).await?, Response::Previous(previous))?;
    }
    let leader = nodes.leader().await?;
    nodes.stop(leader).await;
    for value in 51..=100 {
        let previous = Some((value - 1).to_string().into_bytes());
        ensure_eq("the response after a stop", nodes.write(value).await?, Response::Previous(previous))?;
    }
    nodes.start(leader).await?;
    for index in 0..3 {
        let value = nodes.read(index).await?;
        ensure_eq(format!("what node {} reads", index + 1), value, Some(b"100".to_vec()))?;
    }
    for index in 0..3 {
        nodes.stop(index).await;
    }
    Ok(())
}

/// Wraps a runtime so that its timers resolve after half of their duration.
#[derive(Clone)]
struct EarlyRuntime<R>(R);

#[deny(clippy::missing_trait_methods)]
impl<R: AsyncRuntime> AsyncRuntime for EarlyRuntime<R> {
    fn spawn(&self, task: impl Future<Output = ()> + MaybeSend + 'static) {
        self.0.spawn(task);
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + MaybeSend + 'static {
        let now = self.0.now();
        let left = deadline.saturating_duration_since(now);
        // Halving without a lower bound would never reach the deadline.
        let shortened = if left < Duration::from_millis(1) { left } else { left / 2 };
        self.0.sleep_until(now + shortened)
    }

    fn seed(&self) -> u64 {
        self.0.seed()
    }

    fn wall_clock(&self) -> SystemTime {
        self.0.wall_clock()
    }

    fn threads(&self) -> usize {
        self.0.threads()
    }
}

pub(super) async fn nodes_live_with_timers_that_are_early<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let factory = || EarlyRuntime(subject.runtime());
    let scenario = elect_write_and_stop(&factory);
    within(subject, "three nodes do the same with timers that are early", scenario).await?
}

pub(super) async fn a_node_whose_tasks_are_dropped_stops<R, S>(subject: &S) -> Result<(), CheckError>
where
    R: AsyncRuntime,
    S: Subject<R>,
{
    let scenario = async {
        let process = Process::new(subject.runtime());
        let factory = || process.clone();
        let mut nodes = Nodes::new(&factory);
        // The tasks of the network must keep running.
        nodes.network = MemNetwork::on(AnyRuntime::new(subject.runtime()), 1);
        let raft = nodes.start(0).await?;
        if let Err(error) = raft.initialize([(1, "node-1".to_string())].into()).await {
            return fail(error, "a fresh node can be initialized");
        }
        nodes.write(1).await?;
        process.kill().await;
        let mut metrics = raft.metrics();
        while metrics.latest().fatal.is_none() {
            metrics.changed().await;
        }
        let result = raft.write(Command::Delete { key: "key".into() }).await;
        ensure_eq("a write to a node whose tasks are gone", result, Err(WriteError::Fatal(Fatal::Stopped)))
    };
    within(subject, "a node whose tasks are dropped stops", scenario).await?
}

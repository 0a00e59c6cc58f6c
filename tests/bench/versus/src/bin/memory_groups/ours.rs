//! Three hosts of openconsensus.

use std::future::{Future, ready};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use openconsensus::{
    AnyError, CommandGuard, Config, GroupId, Groups, Host, InstallSnapshot, InstallSnapshotResponse, Message,
    NetworkError, Raft, RaftNetwork, SnapshotStream, TokioRuntime,
};
use openconsensus_bench::Failure;
use openconsensus_memstore::MemLog;
use openconsensus_versus::ours::{Counter, Types};

use crate::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, Hosts};

/// The number of groups that start concurrently.
const STARTED_AT_ONCE: usize = 100;

/// Delivers messages synchronously in `send`.
#[derive(Clone)]
struct Direct {
    id: u64,
    hosts: Arc<OnceLock<Vec<Host<Types>>>>,
}

impl RaftNetwork<Types> for Direct {
    fn send(&self, peer: u64, _node: Option<&()>, messages: Vec<Message<Types>>) {
        let Some(hosts) = self.hosts.get() else { return };
        let received = hosts[peer as usize - 1].receive(self.id, messages).now_or_never();
        assert!(received.is_some(), "the receive budget must cover all messages in flight");
    }

    fn send_snapshot(
        &self,
        _peer: u64,
        _node: &(),
        _request: InstallSnapshot<Types>,
        _data: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        ready(Err(NetworkError::Unreachable(AnyError::error("this benchmark sends no snapshots"))))
    }

    fn command_guard(&self) -> Option<CommandGuard<Types>> {
        None
    }
}

/// All groups of a host add to one count.
struct Stores {
    count: Arc<AtomicU64>,
    may_block: bool,
}

impl Groups<Types> for Stores {
    type Log = MemLog<Types>;
    type StateMachine = Counter;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _group: GroupId, _id: u64) -> io::Result<(MemLog<Types>, Counter)> {
        Ok((MemLog::new(), Counter::adding_to(self.count.clone()).may_block(self.may_block)))
    }

    async fn remove(&self, _group: GroupId) -> io::Result<()> {
        Ok(())
    }
}

/// With `APPLY_TASKS`, the state machines apply in tasks instead of inline.
pub(crate) struct Ours<const APPLY_TASKS: bool> {
    hosts: Vec<Host<Types>>,
    leaders: Vec<Raft<Types>>,
    counts: [Arc<AtomicU64>; 3],
}

impl<const APPLY_TASKS: bool> Hosts for Ours<APPLY_TASKS> {
    type Leader = Raft<Types>;

    async fn start(groups: u64) -> Result<Self, Failure> {
        let config = Config {
            election_timeout_ms: ELECTION_TIMEOUT_MS,
            snapshot_after_entries: None,
            snapshot_after_bytes: None,
            ..Config::default()
        };
        assert_eq!(
            config.heartbeat_interval_ms(),
            HEARTBEAT_INTERVAL_MS,
            "raft-rs must use the same interval"
        );
        let known = Arc::new(OnceLock::new());
        let counts: [Arc<AtomicU64>; 3] = Default::default();
        let mut hosts = Vec::new();
        for (id, count) in (1..).zip(&counts) {
            let network = Direct { id, hosts: known.clone() };
            let stores = Stores { count: count.clone(), may_block: APPLY_TASKS };
            hosts.push(Host::start(id, config.clone(), TokioRuntime, network, stores).await?);
        }
        let _ = known.set(hosts.clone());
        let leaders = stream::iter(0..groups).map(|group| bootstrap(&hosts, group));
        let leaders = leaders.buffered(STARTED_AT_ONCE).try_collect().await?;
        for (_, raft) in hosts.iter().flat_map(Host::nodes) {
            raft.wait(Duration::from_mins(1)).until("quiescence", |metrics| metrics.is_resting).await?;
        }
        Ok(Self { hosts, leaders, counts })
    }

    fn leaders(&self) -> Vec<Raft<Types>> {
        self.leaders.clone()
    }

    fn applied(&self) -> [u64; 3] {
        self.counts.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    async fn stop(self) {
        join_all(self.hosts.iter().map(Host::shutdown)).await;
    }
}

/// Bootstraps a group and returns its leader.
async fn bootstrap(hosts: &[Host<Types>], group: GroupId) -> Result<Raft<Types>, Failure> {
    let host = &hosts[group as usize % 3];
    let raft = host.open(group, host.id()).await?;
    raft.initialize((1..=3).map(|id| (id, ())).collect()).await?;
    let leader = raft.wait(Duration::from_mins(1)).leader().await?;
    Ok(hosts[leader as usize - 1].get(group).ok_or("a leader has stopped")?)
}

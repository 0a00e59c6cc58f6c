//! The child process that runs one host.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use openconsensus::{Config, GroupId, Groups, Host, PostcardCodec, Raft, TokioRuntime, Tuning, WriteError};
use openconsensus_bench::Failure;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemStateMachine};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_wal::{HostLog, Identity, WalLog, WalOptions};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::time::Instant;

use super::stalling::Stalling;

const VALUE_BYTES: usize = 256;
const FAILOVER_MAX: Duration = Duration::from_mins(1);

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Logs on disk, and in-memory state machines that are rebuilt from the log after a restart.
struct Stores {
    host: u64,
    log: HostLog<Kv, PostcardCodec>,
    hangs: watch::Receiver<bool>,
}

impl Groups<Kv> for Stores {
    type Log = Stalling<WalLog<Kv, PostcardCodec>>;
    type StateMachine = MemStateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(self.log.groups().into_iter().map(|group| (group, self.host)).collect())
    }

    async fn open(&self, group: GroupId, _: u64) -> io::Result<(Self::Log, MemStateMachine)> {
        let log = Stalling::new(self.log.group(group).await?, self.hangs.clone());
        Ok((log, MemStateMachine::volatile(&KvDisk::new())))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.log.remove(group).await
    }
}

/// Executes one request per line of standard input, and responds to each with a number.
#[tokio::main]
pub(crate) async fn run(id: u64, ports: &[u16]) -> Result<(), Failure> {
    let nodes: BTreeMap<u64, String> =
        (1..).zip(ports.iter().map(|port| format!("127.0.0.1:{port}"))).collect();
    let server = GrpcServer::bind(&nodes[&id]).await?;
    let network = GrpcNetwork::<Kv, PostcardCodec>::new(GrpcConfig::new("groups"), id)?;
    let log = HostLog::open("log", &Identity::new("groups", id), &WalOptions::default())?;
    let config = Config {
        election_timeout_ms: 500,
        snapshot_after_entries: None,
        snapshot_after_bytes: None,
        tuning: Tuning { write_stall_timeout_ms: 1000, ..Tuning::default() },
        ..Config::default()
    };
    let disk = watch::Sender::new(false);
    let stores = Stores { host: id, log, hangs: disk.subscribe() };
    let host = Host::start(id, config, TokioRuntime, network.clone(), stores).await?;
    let _serving = server.serve(network.service(host.clone()), None);
    println!("0");
    let mut requests = BufReader::new(tokio::io::stdin()).lines();
    while let Some(request) = requests.next_line().await? {
        let words: Vec<&str> = request.split(' ').collect();
        let numbers: Vec<u64> = words[1..].iter().map(|word| word.parse()).collect::<Result<_, _>>()?;
        let response = match (words[0], &numbers[..]) {
            ("begin", [groups]) => bootstrap(&host, *groups, &nodes).await?,
            ("rest", []) => wait_until_quiesced(&host).await?,
            ("write", [clients, ms]) => write(&host, *clients, Duration::from_millis(*ms)).await?,
            ("watch", [gone]) => tokio::time::timeout(FAILOVER_MAX, watch(&host, *gone))
                .await
                .map_err(|_| format!("groups of host {gone} have no new leader after {FAILOVER_MAX:?}"))?,
            ("read", [clients]) => read(&host, *clients).await?,
            ("hang", []) => hang(&host, &disk),
            ("go_on", []) => disk.send_replace(false).into(),
            _ => return Err(format!("unknown request {request:?}").into()),
        };
        println!("{response}");
    }
    Ok(())
}

/// Bootstraps this host's third of the groups.
async fn bootstrap(host: &Host<Kv>, groups: u64, nodes: &BTreeMap<u64, String>) -> Result<u64, Failure> {
    let own = (1..=groups).filter(|group| group % 3 + 1 == host.id());
    let initialize = async |group| {
        let raft = host.open(group, host.id()).await?;
        raft.skip_start_wait();
        raft.initialize(nodes.clone()).await?;
        Ok::<_, Failure>(())
    };
    // Bootstrapping all groups at once would queue requests for longer than their timeout.
    let own: Vec<u64> = own.collect();
    for chunk in own.chunks(100) {
        try_join_all(chunk.iter().map(|group| initialize(*group))).await?;
    }
    Ok(own.len() as u64)
}

async fn wait_until_quiesced(host: &Host<Kv>) -> Result<u64, Failure> {
    for (_, raft) in host.nodes() {
        raft.wait(Duration::from_mins(2)).until("quiescence", |metrics| metrics.is_resting).await?;
    }
    Ok(0)
}

/// Runs closed-loop clients, each writing round-robin to the groups that this host leads.
async fn write(host: &Host<Kv>, clients: u64, duration: Duration) -> Result<u64, Failure> {
    let led: Vec<Raft<Kv>> = host.nodes().into_iter().map(|(_, raft)| raft).filter(is_leader).collect();
    let until = Instant::now() + duration;
    let client = async |number: usize| {
        let mut writes = 0;
        for raft in led.iter().cycle().skip(number * led.len() / clients as usize) {
            if until <= Instant::now() {
                break;
            }
            let command = Command::Put { key: "key".into(), value: vec![7; VALUE_BYTES] };
            match raft.write(command).await {
                Ok(_) => writes += 1,
                // An election costs throughput, but does not end the run.
                Err(WriteError::NotLeader { .. } | WriteError::Unknown { .. }) => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                Err(error) => return Err(error),
            }
        }
        Ok(writes)
    };
    let writes = try_join_all((0..clients as usize).map(client)).await?;
    Ok(writes.iter().sum())
}

fn is_leader(raft: &Raft<Kv>) -> bool {
    raft.metrics().latest().leader == Some(raft.id())
}

/// Waits until every group has a leader on a host other than `gone`.
async fn watch(host: &Host<Kv>, gone: u64) -> u64 {
    let waits = host.nodes().into_iter().map(async |(_, raft)| {
        let mut metrics = raft.metrics();
        while metrics.latest().leader.is_none_or(|leader| leader == gone) {
            metrics.changed().await;
        }
    });
    join_all(waits).await;
    0
}

/// Stalls the disk, and starts a write that blocks on it.
fn hang(host: &Host<Kv>, disk: &watch::Sender<bool>) -> u64 {
    disk.send_replace(true);
    // With a single group, this host may have no leader.
    if let Some(led) = host.nodes().into_iter().map(|(_, raft)| raft).find(is_leader) {
        tokio::spawn(async move { led.write(Command::Put { key: "key".into(), value: Vec::new() }).await });
    }
    0
}

/// Makes one linearizable read of each group, `clients` at a time.
async fn read(host: &Host<Kv>, clients: u64) -> Result<u64, Failure> {
    let read = async |(_, raft): (GroupId, Raft<Kv>)| {
        while raft.read().await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    stream::iter(host.nodes()).for_each_concurrent(clients as usize, read).await;
    Ok(0)
}

//! One node with default settings. It responds to each line of its input with a number or an error.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use openconsensus::{ByteNetwork, Config, MembershipChange, Raft, TokioRuntime};
use openconsensus_rocksdb::{BoxError, Identity, open};
use tokio::task::JoinSet;

use crate::rows::{Rows, value};
use crate::tcp::{Tcp, serve};
use crate::{CLUSTER, PATIENCE};

const CLIENTS: u32 = 20;
const WRITES_PER_SECOND: u32 = 1000;

static ACKNOWLEDGED: AtomicU64 = AtomicU64::new(0);
static LONGEST_MS: AtomicU64 = AtomicU64::new(0);
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

type Clients = JoinSet<Result<(), BoxError>>;

pub(crate) async fn run(id: u64, address: &str, dir: &str) -> Result<(), BoxError> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    let (log, state) = open(dir, &Identity::new(CLUSTER, id), Rows)?;
    let network = ByteNetwork::new(TokioRuntime, Tcp::default(), CLUSTER, id, address.to_owned());
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
    network.attach(&raft);
    tokio::spawn(serve(listener, network));
    let mut clients = Clients::new();
    for line in std::io::stdin().lines() {
        match execute(&raft, &mut clients, &line?).await {
            Ok(number) => println!("{number}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(())
}

async fn execute(raft: &Raft<Rows>, clients: &mut Clients, line: &str) -> Result<u64, BoxError> {
    let wait = raft.wait(PATIENCE);
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["term"] => return Ok(wait.until("now", |_| true).await?.term),
        ["leader"] => return Ok(wait.leader().await?),
        ["read"] => return Ok(raft.read().await?),
        ["writes"] => return Ok(ACKNOWLEDGED.load(Relaxed)),
        ["longest"] => return Ok(LONGEST_MS.swap(0, Relaxed)),
        ["compare"] => return Ok(raft.compare_replicas(PATIENCE).await?.is_consistent().into()),
        ["await", index] => wait.applied(index.parse()?).await?,
        ["add", id, address] => drop(raft.add_learner(id.parse()?, address.into(), None).await?),
        ["promote", id, address] => {
            raft.add_learner(id.parse()?, address.into(), Some(PATIENCE)).await?;
            raft.promote([id.parse()?]).await?;
        }
        ["remove", id] => {
            raft.change_membership(MembershipChange::Remove([id.parse()?].into()), None).await?;
        }
        ["transfer"] => return Ok(raft.transfer_leadership(None).await?),
        ["load", rows] => {
            for _ in 0..CLIENTS {
                clients.spawn(write(raft.clone(), rows.parse()?));
            }
        }
        ["stop"] => {
            IS_STOPPING.store(true, Relaxed);
            while let Some(ended) = clients.join_next().await {
                ended??;
            }
            return Ok(raft.session().write(&(0, value())).await?);
        }
        _ => return Err("unknown command".into()),
    }
    Ok(0)
}

async fn write(raft: Raft<Rows>, rows: u64) -> Result<(), BoxError> {
    let session = raft.session();
    let mut pace = tokio::time::interval(Duration::from_secs(1) * CLIENTS / WRITES_PER_SECOND);
    while !IS_STOPPING.load(Relaxed) {
        pace.tick().await;
        let begun = Instant::now();
        session.write(&(fastrand::u64(..rows), value())).await?;
        LONGEST_MS.fetch_max(begun.elapsed().as_millis() as u64, Relaxed);
        ACKNOWLEDGED.fetch_add(1, Relaxed);
    }
    Ok(())
}

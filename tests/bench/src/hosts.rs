//! Three durable hosts in one process, for the test of an idle replica's memory.

mod heap;
mod network;
mod stores;

use std::path::Path;
use std::time::{Duration, Instant};

use openconsensus::{Config, GroupId, Host, Raft, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};

use crate::Failure;
use stores::Stores;

const ELECTION_TIMEOUT_MS: u64 = 500;
const WAIT_MAX: Duration = Duration::from_mins(1);
const VALUE_BYTES: usize = 256;

/// Three hosts with a `HostLog` each, stateless state machines and no snapshots. They run until their Tokio
/// runtime is dropped.
struct Hosts {
    hosts: Vec<Host<Kv>>,
}

impl Hosts {
    /// Starts the hosts with their logs in `directory`.
    async fn start(directory: &Path) -> Result<Self, Failure> {
        let config = Config {
            election_timeout_ms: ELECTION_TIMEOUT_MS,
            snapshot_after_entries: None,
            snapshot_after_bytes: None,
            ..Config::default()
        };
        let (mut hosts, mut lanes) = (Vec::new(), Vec::new());
        for id in 1..=3 {
            let network = network::Channels::new(id, &mut lanes);
            let stores = Stores::new(directory, id)?;
            hosts.push(Host::start(id, config.clone(), TokioRuntime, network, stores).await?);
        }
        lanes.into_iter().for_each(|lane| lane.connect(&hosts));
        Ok(Self { hosts })
    }

    /// Bootstraps a group on all hosts, and returns its leader, which is on the first host.
    async fn bootstrap(&self, group: GroupId) -> Result<Raft<Kv>, Failure> {
        let raft = self.hosts[0].open(group, 1).await?;
        raft.skip_start_wait();
        raft.initialize((1..=3).map(|id| (id, String::new())).collect()).await?;
        raft.wait(WAIT_MAX).leader().await?;
        Ok(raft)
    }
}

/// Writes 256 bytes. Retries for a minute, since a busy machine can cause elections.
async fn write(raft: &Raft<Kv>) -> Result<(), Failure> {
    let mut failed_at = None;
    while let Err(error) = raft.write(Command::Put { key: "key".into(), value: vec![7; VALUE_BYTES] }).await {
        if WAIT_MAX < failed_at.get_or_insert_with(Instant::now).elapsed() {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(5)).await; // paces
    }
    Ok(())
}

//! Faults that are specific to `shards`.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use openconsensus_harness::ProxyState;
use shards::grpc::Grpc;
use shards::protocol::Wish;

use super::{Sharded, admin_request, fetch_map};
use crate::Error;
use crate::processes::CLIENTS;
use crate::target::{POLL_INTERVAL, Target as _};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShardsFault {
    /// Clients cannot reach two hosts, which still reach each other.
    CutClients,
    /// A host restarts with an empty data directory.
    LoseDisk,
    /// A host of another deployment takes the id and address of a host, and names this deployment in
    /// `--join`.
    CrossDeployments,
}

impl ShardsFault {
    pub(super) const ALL: [Self; 3] = [Self::CrossDeployments, Self::LoseDisk, Self::CutClients];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::CutClients => "cut client traffic",
            Self::LoseDisk => "lose a disk",
            Self::CrossDeployments => "cross two deployments",
        }
    }
}

impl Sharded {
    pub(super) async fn inject(
        &mut self,
        fault: ShardsFault,
        rng: &mut fastrand::Rng,
        timeout: Duration,
    ) -> Result<(), Error> {
        let mut hosts = self.processes.ids();
        rng.shuffle(&mut hosts);
        let victim = hosts[0];
        match fault {
            ShardsFault::CutClients => {
                let cut = if rng.bool() { ProxyState::Cut } else { ProxyState::Stalled };
                self.processes.set_links(&[CLIENTS], &hosts[..2], cut);
            }
            ShardsFault::LoseDisk => {
                self.wait_removable(victim, timeout).await?;
                self.processes.kill(victim).await?;
                wipe(self.processes.data_dir(victim))
                    .map_err(|error| format!("cannot wipe host {victim}: {error}"))?;
            }
            ShardsFault::CrossDeployments => {
                self.processes.kill(victim).await?;
                self.impostor = Some(victim);
                let created = tokio::time::timeout(timeout, self.create_impostor(victim)).await;
                created.map_err(|_| "the other deployment did not split its region")??;
                let (address, join) = (self.processes.address(victim), self.processes.address(hosts[1]));
                self.start_impostor(victim, &["--listen", &address, "--join", &join])?;
            }
        }
        Ok(())
    }

    /// Waits as an operator does before rebuilding a host.
    async fn wait_removable(&mut self, host: u64, timeout: Duration) -> Result<(), Error> {
        let check = async |this: &mut Self| match this.client.removal_blockers(host).await {
            Ok(blockers) if blockers.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        };
        self.wait_until(&format!("host {host} to be removable"), timeout, check).await
    }

    /// Creates a deployment whose region and replica ids collide with those under test.
    async fn create_impostor(&mut self, id: u64) -> Result<(), Error> {
        let address =
            openconsensus_harness::free_addresses(1).map_err(|error| error.to_string())?[0].to_string();
        self.start_impostor(id, &["--listen", &address])?;
        let client = Grpc::default().client(vec![address]);
        for key in [b"4", b"8"].map(Vec::from) {
            while !fetch_map(&client).await.is_ok_and(|map| map.directory.map().contains_key(&key)) {
                // The loop retries a failure.
                let _ = admin_request(&client, &Wish::Split(key.clone())).await;
                tokio::time::sleep(POLL_INTERVAL).await; // paces the polling
            }
        }
        self.processes.kill(id).await
    }

    fn start_impostor(&mut self, id: u64, flags: &[&str]) -> Result<(), Error> {
        let mut args: Vec<OsString> =
            ["shards", "serve", &id.to_string()].iter().chain(flags).map(OsString::from).collect();
        args.extend(["--data-dir".into(), self.processes.data_dir(id).with_extension("stranger").into()]);
        self.processes.start(id, &args)
    }
}

/// Keeps `dir` itself, which may be a mount point.
fn wipe(dir: &Path) -> std::io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    })
}

//! Fencing after a recovery: the recovered node stops the old cluster's nodes, and they do not restart.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::process::atomic_file::AtomicFile;
use crate::tls::Tls;
use futures::future::join_all;
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{self, ClusterGuard, format_id, id_in, parse_id};
use tokio::net::TcpStream;

use crate::address::{for_clients, parse_reachable};
use crate::client::{Connections, describe};
use crate::process::outcome::{Failure, Result};

/// In a recovered node's data directory: a line `CLUSTER_ID ADDRESS` for each old member.
pub(crate) const TARGETS: &str = "fence-targets";
/// In a fenced node's data directory: the successor's cluster id.
pub(crate) const MARKER: &str = "fenced";

const INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that a recovered node fences.
#[derive(Debug)]
pub struct Targets {
    path: PathBuf,
    /// The cluster id and address of each.
    pub nodes: BTreeSet<(ClusterId, String)>,
}

impl Targets {
    /// Reads the list of `data_dir`, which is empty if there is no file.
    pub fn load(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(TARGETS);
        let parse = |line: &str| {
            let (id, address) = line.split_once(' ')?;
            Some((parse_id(id).ok()?, parse_reachable(address.trim()).ok()?))
        };
        let malformed = |line| {
            Failure::refused(format!("{}: expected CLUSTER_ID HOST:PORT, found {line:?}", path.display()))
        };
        let text = read(&path)?.unwrap_or_default();
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let nodes = lines.map(|line| parse(line).ok_or_else(|| malformed(line))).collect::<Result<_>>()?;
        Ok(Self { path, nodes })
    }

    /// Saves the list in `data_dir`.
    pub fn save_in(&self, data_dir: &Path) -> io::Result<()> {
        let lines = self.nodes.iter().map(|(id, address)| format!("{} {address}\n", format_id(*id)));
        write(&data_dir.join(TARGETS), &lines.collect::<String>())
    }

    /// Fences the nodes until the operator deletes the file. Never resolves.
    pub(super) async fn fence(self, guard: ClusterGuard, tls: Option<Tls>) -> Infallible {
        let connections = Connections::between_nodes(tls);
        if !self.nodes.is_empty() {
            tracing::info!(
                "fencing the nodes in {}; delete it once they are decommissioned",
                self.path.display()
            );
        }
        join_all(self.nodes.iter().map(|(old, address)| self.fence_one(*old, address, &guard, &connections)))
            .await;
        std::future::pending().await
    }

    /// Continues after a success, because the node may crash before its marker is durable.
    async fn fence_one(
        &self,
        old: ClusterId,
        address: &str,
        guard: &ClusterGuard,
        connections: &Connections,
    ) {
        let mut reported = None;
        while tokio::fs::try_exists(&self.path).await.unwrap_or(true) {
            if let Some(own) = guard.id() {
                let call = async { cluster::fence(connections.channel(address).await?, old, own).await };
                match tokio::time::timeout(ATTEMPT_TIMEOUT, call).await {
                    Ok(Ok(())) => tracing::warn!("fenced the node at {address}, of the old cluster {old}"),
                    // A member of the new cluster has taken over the address.
                    Ok(Err(status)) if id_in(status.metadata()) == Some(own) => break,
                    Ok(Err(status)) => report(address, &describe(&status), &mut reported).await,
                    Err(_) => {
                        connections.disconnect(address);
                        report(address, "no response in time", &mut reported).await;
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
        connections.disconnect(address);
    }
}

/// Logs a reason that differs from the last one. An open port is a warning: the old node may be serving clients.
async fn report(address: &str, reason: &str, last: &mut Option<String>) {
    // Certificate errors can contain the current time.
    let kind = reason.replace(|c: char| c.is_ascii_digit(), "");
    if last.replace(kind.clone()) == Some(kind) {
        return;
    }
    if let Ok(Ok(_)) = tokio::time::timeout(INTERVAL, TcpStream::connect(for_clients(address))).await {
        tracing::warn!("cannot fence {address}, which accepts connections; retrying: {reason}");
    } else {
        tracing::info!("cannot fence {address}, retrying: {reason}");
    }
}

/// Fails if the node was fenced.
pub(super) fn check_not_fenced(data_dir: &Path) -> Result<()> {
    let path = data_dir.join(MARKER);
    read(&path)?.map_or(Ok(()), |successor| Err(fenced(&path, successor.trim())))
}

/// Records that the node is fenced, and returns the error to exit with.
pub(super) fn mark_fenced(data_dir: &Path, successor: ClusterId) -> Failure {
    let (path, successor) = (data_dir.join(MARKER), format_id(successor));
    if let Err(error) = write(&path, &format!("{successor}\n")) {
        tracing::error!("cannot write {}, so nothing prevents a restart: {error}", path.display());
    }
    fenced(&path, &successor)
}

fn fenced(marker: &Path, successor: &str) -> Failure {
    Failure::refused(format!(
        "this node is fenced: its cluster was recovered as cluster {successor}. Join that one with an empty directory. \
         The data is intact: to return to the old cluster, stop the new one and delete {}",
        marker.display()
    ))
}

fn read(path: &Path) -> Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::refused(format!("cannot read {}: {error}", path.display()))),
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = AtomicFile::create(path)?;
    file.write_all(text.as_bytes())?;
    file.commit()
}

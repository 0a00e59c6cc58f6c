//! Fencing after a restore or recovery: the new cluster stops the nodes of its ancestors, and they do not
//! restart.

pub(crate) mod check_file;
pub(crate) mod history_file;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{self, ClusterGuard, format_id, parse_id};
use tokio::net::TcpStream;
use tonic::Code;

use self::check_file::CheckFile;
use self::history_file::HistoryFile;
use super::discovery::Discovery;
use super::plan::{Origin, Plan};
use crate::address::{for_clients, parse_reachable};
use crate::client::{Connections, describe};
use crate::process::atomic_file::AtomicFile;
pub(crate) use crate::process::data_dir::FENCE_TARGETS as TARGETS;
use crate::process::outcome::{Failure, Result};

/// The address in a line that only names an ancestor. It never resolves (RFC 2606).
pub(crate) const NO_ADDRESS: &str = "restored.invalid:1";
/// In a fenced node's data directory: the successor's cluster id.
pub(crate) const MARKER: &str = "fenced";

const INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that a restored or recovered cluster fences.
#[derive(Debug)]
pub(crate) struct Targets {
    path: PathBuf,
    /// The cluster id and address of each.
    pub(crate) nodes: BTreeSet<(ClusterId, String)>,
}

impl Targets {
    /// Reads the list of `data_dir`, which is empty if there is no file.
    pub(crate) fn load(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(TARGETS);
        let parse = |line: &str| {
            let (id, address) = line.split_once(char::is_whitespace)?;
            Some((parse_id(id).ok()?, parse_reachable(address.trim()).ok()?))
        };
        let malformed = |line| {
            Failure::refused(format!("{}: expected CLUSTER_ID HOST:PORT, found {line:?}", path.display()))
        };
        let text = read(&path)?.unwrap_or_default();
        let lines =
            text.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty());
        let nodes = lines.map(|line| parse(line).ok_or_else(|| malformed(line))).collect::<Result<_>>()?;
        Ok(Self { path, nodes })
    }

    /// Saves the list in `data_dir`.
    pub(crate) fn save_in(&self, data_dir: &Path) -> io::Result<()> {
        let lines = self.nodes.iter().map(|(id, address)| format!("{} {address}\n", format_id(*id)));
        write(&data_dir.join(TARGETS), &lines.collect::<String>())
    }
}

/// Fences `targets`, and those of the other members, until the operator deletes the file. Never resolves.
///
/// An ancestor's node may also return at an expected address. A node that is not in its own list fences none
/// of those: it may be a rehearsal that has picked up the list of the live cluster from the environment.
pub(super) fn run(
    targets: Targets,
    guard: ClusterGuard,
    discovery: Arc<Discovery>,
    address: &str,
    plan: &Plan,
) -> impl Future<Output = !> + use<> {
    let expected =
        Some(plan.peers()).filter(|peers| peers.iter().any(|peer| peer == address)).unwrap_or_default();
    let fencer = Fencer {
        expected,
        own: address.to_owned(),
        guard,
        connections: Connections::between_nodes(plan.tls.clone()),
    };
    let (dir, inherits) = (plan.data_dir.clone(), matches!(plan.origin, Origin::Peers(_) | Origin::Joins));
    let addresses = [vec![address.to_owned()], plan.peers()].concat();
    async move {
        let mut all = Targets { path: targets.path.clone(), nodes: targets.nodes.clone() };
        let mut sources = BTreeSet::new();
        let inherit = async {
            let known = HistoryFile::load(&dir).map_or_default(|history| history.sources);
            for report in if inherits { discovery.member_reports().await } else { Vec::new() } {
                sources.extend(report.sources.into_iter().filter(|id| !known.contains(id)));
                let ancestors = report.ancestors.into_iter();
                all.nodes
                    .extend(ancestors.filter_map(|old| Some((parse_id(&old.cluster_id).ok()?, old.address))));
            }
            if all.nodes == targets.nodes && sources.is_empty() {
                std::future::pending().await
            }
        };
        tokio::select! {
            never = fencer.fence(&targets) => match never {},
            () = inherit => {}
        }
        let check = CheckFile::joined(fencer.guard.id().map_or_default(format_id), addresses);
        if let Err(error) = save_inherited(&dir, &check, sources, &all) {
            tracing::error!("cannot write to {}, so this node fences nothing new: {error}", dir.display());
        }
        fencer.fence(&all).await
    }
}

/// Saves the `check` first, if it is the node's first. Without it, the node would start with any later list.
fn save_inherited(dir: &Path, check: &CheckFile, sources: BTreeSet<String>, targets: &Targets) -> Result<()> {
    if is_unrecorded(dir) {
        check.save_in(dir)?;
    }
    let mut history = HistoryFile::load(dir)?;
    history.sources.extend(sources);
    history.save_in(dir)?;
    if !targets.nodes.is_empty() {
        targets.save_in(dir)?;
    }
    Ok(())
}

/// Creates the check of a member of `cluster` that a release before 0.1.7 has left with `targets` alone.
pub(super) fn add_missing_check(
    dir: &Path,
    cluster: ClusterId,
    address: &str,
    targets: &Targets,
) -> Result<()> {
    // A node that rejoins is empty at first, and may then replay an ancestor's log.
    let is_rejoining = cluster.is_none() || targets.nodes.iter().any(|(old, _)| *old == cluster);
    if !targets.nodes.is_empty() && !is_rejoining && is_unrecorded(dir) {
        CheckFile::joined(format_id(cluster), vec![address.to_owned()]).save_in(dir)?;
    }
    Ok(())
}

/// Whether `data_dir` records neither a check, nor that an operator has waived it.
fn is_unrecorded(data_dir: &Path) -> bool {
    [check_file::NAME, history_file::NAME].iter().all(|name| !data_dir.join(name).exists())
}

struct Fencer {
    expected: Vec<String>,
    /// The address of this node.
    own: String,
    guard: ClusterGuard,
    connections: Connections,
}

impl Fencer {
    async fn fence(&self, Targets { path, nodes }: &Targets) -> ! {
        if !nodes.is_empty() {
            tracing::info!("fencing the clusters in {}, in case their nodes return", path.display());
        }
        let expected =
            nodes.iter().flat_map(|(old, _)| self.expected.iter().map(move |address| (*old, address)));
        let mut all: BTreeSet<_> =
            nodes.iter().map(|(old, address)| (*old, address)).chain(expected).collect();
        all.retain(|(_, address)| **address != self.own && *address != NO_ADDRESS);
        join_all(all.into_iter().map(|(old, address)| self.fence_one(old, address, path))).await;
        std::future::pending().await
    }

    /// Continues after a success, because the node may crash before its marker is durable. Also continues
    /// while a member of the new cluster has the address, because the old volume may be mounted there again.
    async fn fence_one(&self, old: ClusterId, address: &str, path: &Path) {
        let mut reported = None;
        while tokio::fs::try_exists(path).await.unwrap_or(true) {
            if let Some(own) = self.guard.id().filter(|own| *own != old) {
                let call = async { cluster::fence(self.connections.channel(address).await?, old, own).await };
                match tokio::time::timeout(ATTEMPT_TIMEOUT, call).await {
                    Ok(Ok(())) => tracing::warn!("fenced the node at {address}, of the old cluster {old}"),
                    // The node is empty, or in another cluster.
                    Ok(Err(status)) if status.code() == Code::FailedPrecondition => {}
                    Ok(Err(status)) => report(address, &describe(&status), &mut reported).await,
                    Err(_) => {
                        self.connections.disconnect(address);
                        report(address, "no response in time", &mut reported).await;
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
        self.connections.disconnect(address);
    }
}

/// Logs a reason that differs from the last one. An open port is a warning: the old node may be serving
/// clients.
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

/// The id of the cluster that has fenced the node, if one has.
pub(crate) fn successor(data_dir: &Path) -> Result<Option<String>> {
    Ok(read(&data_dir.join(MARKER))?.map(|text| text.trim().to_owned()))
}

/// Fails if the node was fenced.
pub(super) fn check_not_fenced(data_dir: &Path) -> Result<()> {
    successor(data_dir)?.map_or(Ok(()), |successor| Err(fenced(&data_dir.join(MARKER), &successor)))
}

/// Records that the node is fenced, and returns the error to exit with.
pub(super) fn mark_fenced(data_dir: &Path, successor: &str) -> Failure {
    let path = data_dir.join(MARKER);
    if let Err(error) = write(&path, &format!("{successor}\n")) {
        tracing::error!("cannot write {}, so nothing prevents a restart: {error}", path.display());
    }
    fenced(&path, successor)
}

fn fenced(marker: &Path, successor: &str) -> Failure {
    Failure::refused(format!(
        "this node is fenced: its cluster was restored or recovered as cluster {successor}. Keep its data, which may have writes \
         that the other lacks. To return to this cluster, stop all nodes of the other, move their directories aside, and delete {}. \
         Only if the other is meant to replace it, join that one with a new, empty directory",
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

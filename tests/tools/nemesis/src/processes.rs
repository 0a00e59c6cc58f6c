//! The nodes under test, and the proxies and disk through which faults reach them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use openconsensus_harness::{Cluster, Node, Proxy, ProxyState, SmallDisk};

use crate::Error;

/// How long a node may take to stop after SIGTERM.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The size of the small disk. Far more than a node needs, so that only the filler can fill it.
const DISK_MIB: u32 = 512;

/// The sender id of the links from clients to nodes.
pub(crate) const CLIENTS: u64 = 0;

/// The name of the file that fills the small disk.
const FILLER: &str = "filler";

/// The node processes, with a link for each ordered pair of nodes and from the clients to each node. Dropping
/// it ends them all.
#[derive(Debug)]
pub(crate) struct Processes {
    pub(crate) nodes: Cluster,
    /// The node that has no state.
    pub(crate) witness: Option<u64>,
    /// The connections that one node opens to another carry all Raft messages in that direction, and none
    /// back.
    links: BTreeMap<(u64, u64), Proxy>,
    small_disk: Option<NodeDisk>,
    /// The state of the clients' links when there is no fault.
    client_links: ProxyState,
}

/// The small disk that holds the data directory of node `id`.
#[derive(Debug)]
struct NodeDisk {
    id: u64,
    _disk: SmallDisk,
    is_full: bool,
}

/// Converts an error of the process harness, which already names the node.
pub(crate) fn message(error: io::Error) -> Error {
    error.to_string()
}

impl Processes {
    /// Opens the links between `nodes`, which need not run yet.
    pub(crate) async fn new(nodes: Cluster, witness: Option<u64>) -> Result<Self, Error> {
        let mut links = BTreeMap::new();
        for to in nodes.ids() {
            for from in nodes.ids().into_iter().chain([CLIENTS]).filter(|from| *from != to) {
                links.insert((from, to), Proxy::to(&nodes[to].address).await.map_err(message)?);
            }
        }
        Ok(Self { nodes, witness, links, small_disk: None, client_links: ProxyState::Open })
    }

    /// Mounts a small disk as the data directory of the last node, before its first start. Without permission
    /// to mount, it prints a warning, or fails if `MUST_MOUNT` is set.
    pub(crate) fn mount_small_disk(&mut self) -> Result<(), Error> {
        let Some(id) = self.ids().pop() else { return Ok(()) };
        let mounted = SmallDisk::mount(self.data_dir(id), DISK_MIB).map_err(message)?;
        if mounted.is_none() {
            if std::env::var_os("MUST_MOUNT").is_some() {
                return Err("no permission to mount a small disk".into());
            }
            eprintln!("warning: no permission to mount a small disk; skipping the full-disk fault");
        }
        self.small_disk = mounted.map(|disk| NodeDisk { id, _disk: disk, is_full: false });
        Ok(())
    }

    pub(crate) fn has_small_disk(&self) -> bool {
        self.small_disk.is_some()
    }

    fn is_disk_full(&self, id: u64) -> bool {
        self.small_disk.as_ref().is_some_and(|disk| disk.is_full && disk.id == id)
    }

    /// Fills the small disk until [`heal`](Self::heal). Its node may exit as a result.
    pub(crate) fn fill_disk(&mut self) -> Result<(), Error> {
        let Some(disk) = &mut self.small_disk else { return Ok(()) };
        disk.is_full = true;
        let filler = File::create(self.nodes[disk.id].data_dir.join(FILLER));
        let mut filler = filler.map_err(|error| format!("cannot create the filler file: {error}"))?;
        // Small writes take the space that is left after the large ones.
        for bytes in [1 << 20, 1 << 12] {
            while filler.write_all(&vec![0; bytes]).is_ok() {}
        }
        Ok(())
    }

    /// Removes the filler, and kills the disk's node, which may have stopped serving.
    async fn free_disk(&mut self) -> Result<(), Error> {
        let Some(disk) = self.small_disk.as_ref().filter(|disk| disk.is_full) else { return Ok(()) };
        let id = disk.id;
        std::fs::remove_file(self.data_dir(id).join(FILLER)).map_err(message)?;
        self.kill(id).await?;
        self.small_disk.iter_mut().for_each(|disk| disk.is_full = false);
        Ok(())
    }

    /// Copies the small disk to a sibling directory for diagnosis, because dropping `self` discards the disk.
    pub(crate) async fn save_disk(&mut self) -> Result<(), Error> {
        let Some(id) = self.small_disk.as_ref().map(|disk| disk.id) else { return Ok(()) };
        self.kill(id).await?;
        let data = self.data_dir(id);
        let copied =
            Command::new("cp").arg("-r").arg(data.join(".")).arg(data.with_extension("disk")).status();
        copied.map(drop).map_err(|error| format!("cannot save the data of node {id}: {error}"))
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(id).expect("faults choose among the existing nodes")
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.ids()
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.nodes[id].address.clone()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.addresses()
    }

    /// The addresses of the nodes that have a state.
    pub(crate) fn full_addresses(&self) -> Vec<String> {
        self.ids().into_iter().filter(|id| self.witness != Some(*id)).map(|id| self.address(id)).collect()
    }

    pub(crate) fn data_dir(&self, id: u64) -> &Path {
        &self.nodes[id].data_dir
    }

    pub(crate) fn start(&mut self, id: u64, args: &[OsString]) -> Result<(), Error> {
        self.node(id).start(args).map_err(message)
    }

    /// Sends SIGKILL, and returns when the process is gone.
    pub(crate) async fn kill(&mut self, id: u64) -> Result<(), Error> {
        self.node(id).kill().await.map_err(message)
    }

    /// Pauses a node with SIGSTOP, until [`heal`](Self::heal).
    pub(crate) fn pause(&mut self, id: u64) -> Result<(), Error> {
        self.node(id).pause().map_err(message)
    }

    /// Sends SIGTERM, and waits for a successful exit. Does nothing if the node is not running.
    pub(crate) async fn stop(&mut self, id: u64) -> Result<(), Error> {
        if self.is_disk_full(id) {
            // A graceful shutdown may fail on a full disk.
            return self.kill(id).await;
        }
        if !self.nodes[id].process.is_started() {
            return Ok(());
        }
        self.node(id).stop(STOP_TIMEOUT).await.map_err(message)
    }

    /// The receiver and the proxy address of each link from `sender`.
    pub(crate) fn links_from(&self, sender: u64) -> impl Iterator<Item = (u64, &str)> {
        let links = self.links.iter().filter(move |((from, _), _)| *from == sender);
        links.map(|((_, to), link)| (*to, link.address.as_str()))
    }

    /// Sets the state of the links from each of `from` to each of `to`. The reverse links are unaffected.
    pub(crate) fn set_links(&self, from: &[u64], to: &[u64], state: ProxyState) {
        for ((sender, receiver), link) in &self.links {
            if from.contains(sender) && to.contains(receiver) {
                link.set(state);
            }
        }
    }

    /// Delays all traffic on the clients' links from now on.
    pub(crate) fn delay_clients(&mut self, delay: Duration) {
        self.client_links = if delay.is_zero() { ProxyState::Open } else { ProxyState::Slow(delay) };
        self.set_links(&[CLIENTS], &self.ids(), self.client_links);
    }

    /// Closes all connections on all links. New ones are accepted at once.
    pub(crate) fn reset_links(&self) {
        self.links.values().for_each(Proxy::reset);
    }

    /// Frees the disk, restores all links and resumes all nodes. Returns the nodes that need a restart.
    pub(crate) async fn heal(&mut self) -> Result<Vec<u64>, Error> {
        self.free_disk().await?;
        for ((from, _), link) in &self.links {
            link.set(if *from == CLIENTS { self.client_links } else { ProxyState::Open });
        }
        self.nodes.nodes_mut().try_for_each(Node::resume).map_err(message)?;
        Ok(self.ids().into_iter().filter(|id| !self.nodes[*id].process.is_started()).collect())
    }

    /// Fails if a node has exited by itself, unless its disk is full.
    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        for id in self.ids() {
            if !self.is_disk_full(id) {
                self.node(id).check_running().map_err(message)?;
            }
        }
        Ok(())
    }

    /// Appends the end of every log to `error`.
    pub(crate) fn with_logs(&self, error: Error) -> Error {
        error + &self.nodes.log_tails()
    }
}

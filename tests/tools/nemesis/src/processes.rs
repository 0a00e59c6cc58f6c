//! `Processes`: the nodes of a store as processes, and a link for each direction between two of them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv::disk::SmallDisk;
use kv::process::{Process, free_addresses, tail};

use crate::Error;
use crate::link::{Link, LinkState};

/// How long a node may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The room of a small disk. Much more than a node needs, so that it is full only when a filler takes the rest.
const DISK_MIB: u32 = 512;

/// Stands for the clients as the sender on a link.
pub(crate) const CLIENTS: u64 = 0;

/// The name of the filler.
const FILLER: &str = "filler";

/// Lines of each log that an error shows.
const TAIL_LINES: usize = 10;

#[derive(Debug)]
struct Node {
    address: SocketAddr,
    data: PathBuf,
    process: Process,
    is_paused: bool,
}

/// Processes, and a link for each direction between two of them. They end with this value.
#[derive(Debug)]
pub(crate) struct Processes {
    nodes: BTreeMap<u64, Node>,
    links: BTreeMap<(u64, u64), Link>,
    small: Option<Small>,
    /// The state of the clients' links when there is no fault.
    client_links: LinkState,
}

/// A node that has a small disk for itself.
#[derive(Debug)]
struct Small {
    id: u64,
    _disk: SmallDisk,
    is_full: bool,
}

impl Processes {
    /// Nodes 1 to `count`, which do not run yet, with data and logs in `folder`. Data of an earlier attempt is not used again.
    pub(crate) async fn new(
        program: &Path,
        folder: &Path,
        count: u64,
        attempt: usize,
    ) -> Result<Self, Error> {
        let io = |error: std::io::Error| error.to_string();
        let addresses = free_addresses(usize::try_from(count).unwrap_or(usize::MAX)).map_err(io)?;
        let mut nodes = BTreeMap::new();
        for (id, address) in (1..=count).zip(addresses) {
            let name = if attempt == 1 { format!("node-{id}") } else { format!("node-{id}.{attempt}") };
            let process = Process::new(program, folder.join(format!("{name}.log")));
            nodes.insert(id, Node { address, data: folder.join(name), process, is_paused: false });
        }
        let mut links = BTreeMap::new();
        for from in CLIENTS..=count {
            for to in (1..=count).filter(|to| *to != from) {
                links.insert((from, to), Link::new(nodes[&to].address).await.map_err(io)?);
            }
        }
        Ok(Self { nodes, links, small: None, client_links: LinkState::Open })
    }

    /// Gives the last node, which has no folder yet, a small disk for itself. Where the system does not allow that, it has none, unless
    /// `MUST_MOUNT` is in the environment: that makes it an error.
    pub(crate) fn mount_small_disk(&mut self) -> Result<(), Error> {
        let Some((id, node)) = self.nodes.last_key_value() else { return Ok(()) };
        let mounted = SmallDisk::mount(&node.data, DISK_MIB).map_err(|error| error.to_string())?;
        if mounted.is_none() {
            if std::env::var_os("MUST_MOUNT").is_some() {
                return Err("no permission to mount a small disk".into());
            }
            eprintln!("warning: no permission to mount a small disk; skipping the full-disk fault");
        }
        self.small = mounted.map(|disk| Small { id: *id, _disk: disk, is_full: false });
        Ok(())
    }

    /// Whether a disk can be filled.
    pub(crate) fn has_small_disk(&self) -> bool {
        self.small.is_some()
    }

    fn is_full(&self, id: u64) -> bool {
        self.small.as_ref().is_some_and(|small| small.is_full && small.id == id)
    }

    /// Fills the small disk until [`heal`](Self::heal). Its node may end because of that.
    pub(crate) fn fill_disk(&mut self) -> Result<(), Error> {
        let Some(small) = &mut self.small else { return Ok(()) };
        small.is_full = true;
        let unable = |error: std::io::Error| format!("the filler cannot be made: {error}");
        let mut filler = File::create(self.nodes[&small.id].data.join(FILLER)).map_err(unable)?;
        // The last bytes are taken by small pieces.
        for piece in [1 << 20, 1 << 12] {
            while filler.write_all(&vec![0; piece]).is_ok() {}
        }
        Ok(())
    }

    /// Makes room on the small disk, and ends its node, which may have given up.
    async fn empty_disk(&mut self) -> Result<(), Error> {
        let Some(small) = self.small.as_mut().filter(|small| small.is_full) else { return Ok(()) };
        let id = small.id;
        std::fs::remove_file(self.nodes[&id].data.join(FILLER)).map_err(|error| error.to_string())?;
        self.kill(id).await?;
        self.small.iter_mut().for_each(|small| small.is_full = false);
        Ok(())
    }

    /// Copies what is on the small disk to a folder beside it, because the disk goes with this value.
    pub(crate) async fn keep_disk(&mut self) -> Result<(), Error> {
        let Some(id) = self.small.as_ref().map(|small| small.id) else { return Ok(()) };
        self.kill(id).await?;
        let data = &self.nodes[&id].data;
        let copied =
            Command::new("cp").arg("-r").arg(data.join(".")).arg(data.with_extension("disk")).status();
        copied.map(drop).map_err(|error| format!("the data of node {id} is lost: {error}"))
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of the store")
    }

    /// Starts a node.
    pub(crate) fn start(&mut self, id: u64, args: &[OsString]) -> Result<(), Error> {
        let started = self.node(id).process.start(args);
        started.map_err(|error| format!("node {id} cannot be started: {error}"))
    }

    /// The ids of all nodes.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Those that run and are not paused.
    pub(crate) fn awake(&self) -> Vec<u64> {
        let awake = self.nodes.iter().filter(|(_, node)| node.process.is_started() && !node.is_paused);
        awake.map(|(id, _)| *id).collect()
    }

    /// Where a node listens.
    pub(crate) fn address(&self, id: u64) -> String {
        self.nodes[&id].address.to_string()
    }

    /// Where all nodes listen.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|id| self.address(*id)).collect()
    }

    /// Where a node keeps its data.
    pub(crate) fn data(&self, id: u64) -> &Path {
        &self.nodes[&id].data
    }

    /// The links that begin at a node: to whom, and where.
    pub(crate) fn links_from(&self, id: u64) -> impl Iterator<Item = (u64, SocketAddr)> {
        let from = self.links.iter().filter(move |((from, _), _)| *from == id);
        from.map(|((_, to), link)| (*to, link.address()))
    }

    /// Kills a node with SIGKILL and returns when it is gone.
    pub(crate) async fn kill(&mut self, id: u64) -> Result<(), Error> {
        let node = self.node(id);
        node.is_paused = false;
        node.process.kill().await.map_err(|error| format!("node {id} cannot be killed: {error}"))
    }

    /// Pauses a node with SIGSTOP, until [`heal`](Self::heal).
    pub(crate) fn pause(&mut self, id: u64) -> Result<(), Error> {
        let node = self.node(id);
        node.is_paused = true;
        node.process.pause().map_err(|error| format!("node {id} cannot be paused: {error}"))
    }

    fn resume(&mut self, id: u64) -> Result<(), Error> {
        let node = self.node(id);
        if std::mem::replace(&mut node.is_paused, false) {
            node.process.resume().map_err(|error| format!("node {id} cannot be resumed: {error}"))?;
        }
        Ok(())
    }

    /// Stops a node with SIGTERM and waits until it has ended well. Nothing happens if it does not run.
    pub(crate) async fn stop(&mut self, id: u64) -> Result<(), Error> {
        if self.is_full(id) {
            // It need not end well.
            return self.kill(id).await;
        }
        if !self.node(id).process.is_started() {
            return Ok(());
        }
        self.resume(id)?;
        let ended = self.node(id).process.terminate(STOP_TIMEOUT).await;
        let status = ended.map_err(|error| format!("node {id} did not stop: {error}"))?;
        if !status.success() {
            return Err(format!("node {id} was asked to stop and ended with {status}"));
        }
        Ok(())
    }

    /// What the links do from nodes to nodes, in this direction.
    pub(crate) fn set_links(&self, from: &[u64], to: &[u64], state: LinkState) {
        for ((sender, receiver), link) in &self.links {
            if from.contains(sender) && to.contains(receiver) {
                link.set(state);
            }
        }
    }

    /// Delays all traffic on the clients' links from now on.
    pub(crate) fn delay_clients(&mut self, delay: Duration) {
        self.client_links = if delay.is_zero() { LinkState::Open } else { LinkState::Slow(delay) };
        self.set_links(&[CLIENTS], &self.ids(), self.client_links);
    }

    /// Ends all connections between nodes. New ones can be made at once.
    pub(crate) fn reset_links(&self) {
        self.links.values().for_each(Link::reset);
    }

    /// All links open, nobody is paused, and there is room on all disks. Returns those that do not run.
    pub(crate) async fn heal(&mut self) -> Result<Vec<u64>, Error> {
        self.empty_disk().await?;
        for ((from, _), link) in &self.links {
            link.set(if *from == CLIENTS { self.client_links } else { LinkState::Open });
        }
        for id in self.ids() {
            self.resume(id)?;
        }
        Ok(self.ids().into_iter().filter(|id| !self.nodes[id].process.is_started()).collect())
    }

    /// Insists that nobody has ended by itself, unless its disk is full. The error says who it is.
    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        for id in self.ids().into_iter().filter(|id| !self.is_full(*id)).collect::<Vec<_>>() {
            match self.node(id).process.ended() {
                Ok(None) => {}
                Ok(Some(status)) => return Err(format!("node {id} has ended by itself with {status}")),
                Err(error) => return Err(format!("node {id}: {error}")),
            }
        }
        Ok(())
    }

    /// Whether one of the logs has `text`, or cannot be read.
    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.nodes.values().any(|node| match std::fs::read(node.process.log()) {
            Ok(log) => String::from_utf8_lossy(&log).contains(text),
            Err(_) => true,
        })
    }

    /// The error, with the ends of all logs.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let logs = self.nodes.iter().map(|(id, node)| {
            let log =
                tail(node.process.log(), TAIL_LINES).unwrap_or_else(|error| format!("(unreadable: {error})"));
            format!("\n\nThe log of node {id}, {}, ends with:\n{log}", node.process.log().display())
        });
        error + &logs.collect::<String>()
    }
}

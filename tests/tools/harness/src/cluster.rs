//! Numbered processes of one program, each with an address, a data directory and a log.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::ops::Index;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::ports::free_ports;
use crate::process::{Process, tail};

/// The maximum number of starts, if other processes keep taking the cluster's ports before the nodes bind
/// them.
const START_ATTEMPTS: usize = 5;

/// An error quotes this many lines of each log.
const TAIL_LINES: usize = 15;

/// A member of a [`Cluster`].
#[derive(Debug)]
pub struct Node {
    /// A free loopback address for it to listen on, as `HOST:PORT`.
    pub address: String,
    /// The path for its data. The harness does not create the directory.
    pub data_dir: PathBuf,
    /// Its process.
    pub process: Process,
    /// How errors refer to it, such as `node 3`.
    name: String,
    is_paused: bool,
}

impl Node {
    /// Starts the program with `args`.
    ///
    /// # Errors
    ///
    /// As for [`Process::start`].
    pub fn start(&mut self, args: &[OsString]) -> io::Result<()> {
        self.process.start(args).map_err(|error| self.error("cannot be started", &error))
    }

    /// Sends SIGKILL, and returns when the process is gone.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub async fn kill(&mut self) -> io::Result<()> {
        self.is_paused = false;
        self.process.kill().await.map_err(|error| self.error("cannot be killed", &error))
    }

    /// Sends SIGSTOP.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn pause(&mut self) -> io::Result<()> {
        self.is_paused = true;
        self.process.pause().map_err(|error| self.error("cannot be paused", &error))
    }

    /// Sends SIGCONT, if the node is paused.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn resume(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_paused) {
            self.process.resume().map_err(|error| self.error("cannot be resumed", &error))?;
        }
        Ok(())
    }

    /// Resumes the node if it is paused, sends SIGTERM, and waits for a successful exit.
    ///
    /// # Errors
    ///
    /// It is not running, does not exit within `timeout`, or exits with a failure.
    pub async fn stop(&mut self, timeout: Duration) -> io::Result<()> {
        self.resume()?;
        match self.process.terminate(timeout).await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(io::Error::other(format!("{} exited after SIGTERM with {status}", self.name))),
            Err(error) => Err(self.error("did not stop", &error)),
        }
    }

    /// Checks that the node has not exited by itself.
    ///
    /// # Errors
    ///
    /// It has. Each exit is reported once.
    pub fn check_running(&mut self) -> io::Result<()> {
        match self.process.ended() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                Err(io::Error::other(format!("{} exited unexpectedly with {status}", self.name)))
            }
            Err(error) => Err(self.error("cannot be checked", &error)),
        }
    }

    /// Whether the node is started and not paused.
    pub fn is_running(&self) -> bool {
        self.process.is_started() && !self.is_paused
    }

    fn error(&self, what: &str, cause: &io::Error) -> io::Error {
        io::Error::new(cause.kind(), format!("{} {what}: {cause}", self.name))
    }
}

/// Nodes by id. Dropping the cluster kills them. Indexing panics for an unknown id.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    dir: PathBuf,
    prefix: &'static str,
    attempt: usize,
    nodes: BTreeMap<u64, Node>,
}

impl Cluster {
    /// Defines nodes 1 to `count` without starting them. With the prefix `node-`, node 1 has the data
    /// directory `node-1` and the log `node-1.log` in `dir`, and errors call it `node 1`.
    ///
    /// # Errors
    ///
    /// Too few ports are free.
    pub fn new(program: &Path, dir: &Path, prefix: &'static str, count: u64) -> io::Result<Self> {
        let mut cluster = Self {
            program: program.to_owned(),
            dir: dir.to_owned(),
            prefix,
            attempt: 1,
            nodes: BTreeMap::new(),
        };
        (1..=count).try_for_each(|id| cluster.add(id))?;
        Ok(cluster)
    }

    /// Call this after a failed start. If attempts remain and a log contains "in use" or is unreadable,
    /// returns the same nodes, not yet started, with new ports, data directories and logs.
    ///
    /// # Errors
    ///
    /// Too few ports are free.
    pub fn retry_on_port_conflict(&self) -> io::Result<Option<Self>> {
        if START_ATTEMPTS <= self.attempt || !self.has_logged("in use") {
            return Ok(None);
        }
        let mut next = Self::new(&self.program, &self.dir, self.prefix, 0)?;
        next.attempt = self.attempt + 1;
        self.nodes.keys().try_for_each(|id| next.add(*id))?;
        Ok(Some(next))
    }

    /// Defines node `id` without starting it.
    ///
    /// # Errors
    ///
    /// No port is free.
    pub fn add(&mut self, id: u64) -> io::Result<()> {
        let Self { prefix, attempt, .. } = *self;
        let file = if attempt == 1 { format!("{prefix}{id}") } else { format!("{prefix}{id}.{attempt}") };
        let node = Node {
            address: format!("127.0.0.1:{}", free_ports(1)?),
            process: Process::new(&self.program, self.dir.join(format!("{file}.log"))),
            data_dir: self.dir.join(file),
            name: self.name_of(id),
            is_paused: false,
        };
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Forgets node `id`, and kills it if it runs. Its files stay.
    pub fn remove(&mut self, id: u64) {
        self.nodes.remove(&id);
    }

    /// Returns node `id`.
    ///
    /// # Errors
    ///
    /// There is no such node.
    pub fn get(&self, id: u64) -> io::Result<&Node> {
        self.nodes.get(&id).ok_or_else(|| self.not_found(id))
    }

    /// Returns node `id`.
    ///
    /// # Errors
    ///
    /// There is no such node.
    pub fn get_mut(&mut self, id: u64) -> io::Result<&mut Node> {
        let not_found = self.not_found(id);
        self.nodes.get_mut(&id).ok_or(not_found)
    }

    /// All nodes, in the order of their ids.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.nodes.values_mut()
    }

    /// The ids of all nodes, in ascending order.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The ids of the nodes that are started and not paused.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.is_running()).map(|(id, _)| *id).collect()
    }

    /// The addresses of all nodes, in the order of their ids.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(|node| node.address.clone()).collect()
    }

    /// All nodes as `ID=HOST:PORT,...`.
    pub fn member_list(&self) -> String {
        self.nodes.iter().map(|(id, node)| format!("{id}={}", node.address)).collect::<Vec<_>>().join(",")
    }

    /// Checks that no node has exited by itself.
    ///
    /// # Errors
    ///
    /// As for [`Node::check_running`].
    pub fn check_running(&mut self) -> io::Result<()> {
        self.nodes_mut().try_for_each(Node::check_running)
    }

    /// Whether any log contains `text`. An unreadable log counts, so that a check for panics cannot pass by
    /// mistake.
    pub fn has_logged(&self, text: &str) -> bool {
        self.nodes.values().any(|node| node.process.read_log().ok().is_none_or(|log| log.contains(text)))
    }

    /// The end of every log, to append to an error message.
    pub fn log_tails(&self) -> String {
        let quote = |node: &Node| {
            let path = node.process.log();
            let log = tail(path, TAIL_LINES).unwrap_or_else(|error| format!("(unreadable: {error})"));
            format!("\n\nThe log of {}, {}, ends with:\n{log}", node.name, path.display())
        };
        self.nodes.values().map(quote).collect()
    }

    fn name_of(&self, id: u64) -> String {
        format!("{} {id}", self.prefix.trim_end_matches('-'))
    }

    fn not_found(&self, id: u64) -> io::Error {
        io::Error::new(io::ErrorKind::NotFound, format!("there is no {}", self.name_of(id)))
    }
}

impl Index<u64> for Cluster {
    type Output = Node;

    fn index(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }
}

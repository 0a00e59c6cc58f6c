//! Nodes with fixed addresses and directories, which a test starts, stops and wipes as an orchestrator would.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use openconsensus::{Config, Membership, MembershipChange};
use openconsensus_harness::poll;
use openconsensus_service::client::status::cluster_status;
use openconsensus_service::node::Types;
use openconsensus_service::{Admin, Error, NodeBuilder, NodeHandle, Tls};
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::common::{Counters, INTERVAL, TIMEOUT, add, addresses, builder, options};

pub(super) struct Pods {
    /// Sorted, so that node 0 is the founder.
    pub(super) addresses: Vec<String>,
    /// How many of them a starting node expects.
    pub(super) expected: usize,
    pub(super) tls: Option<Tls>,
    /// Whether empty nodes with a list of several wait before they bootstrap.
    pub(super) keeps_start_wait: bool,
    running: Vec<Option<Pod>>,
    dir: TempDir,
}

struct Pod {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
    started: watch::Receiver<Option<(NodeHandle<Counters>, SocketAddr)>>,
}

impl Pods {
    pub(super) fn new(count: usize) -> Self {
        crate::warnings::capture();
        let mut addresses = addresses(count);
        addresses.sort();
        let running = addresses.iter().map(|_| None).collect();
        Self {
            addresses,
            expected: 3,
            tls: None,
            keeps_start_wait: false,
            running,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn dir(&self, pod: usize) -> PathBuf {
        self.dir.path().join(pod.to_string())
    }

    pub(super) fn builder(&self, pod: usize) -> NodeBuilder<Counters> {
        let builder = builder(&self.dir(pod), &self.addresses[pod]).peers(&self.addresses[..self.expected]);
        let Some(tls) = self.tls.clone() else { return builder };
        // All nodes share one thread, and a debug build takes long for a handshake.
        let config = Config { election_timeout_ms: 500, ..Config::default() };
        builder.config(config).tls(tls)
    }

    /// Starts the nodes concurrently.
    pub(super) async fn start(&mut self, pods: impl IntoIterator<Item = usize> + Clone) {
        pods.clone().into_iter().for_each(|pod| self.spawn(pod, self.builder(pod)));
        for pod in pods {
            self.running[pod].as_mut().unwrap().started.wait_for(Option::is_some).await.unwrap();
        }
    }

    pub(super) fn spawn(&mut self, pod: usize, builder: NodeBuilder<Counters>) {
        let ((stop, stopped), (announce, started)) = (oneshot::channel(), watch::channel(None));
        let skips_start_wait = 1 < self.expected && !self.keeps_start_wait;
        let task = tokio::spawn(async move {
            let builder = builder.metrics("127.0.0.1:0");
            let run = builder.run_until(async { stopped.await.unwrap_or(()) }, |node| {
                if skips_start_wait && !node.raft().is_initialized() {
                    node.raft().skip_start_wait();
                }
                announce.send_replace(Some((NodeHandle::clone(node), node.metrics_address().unwrap())));
            });
            run.await
        });
        self.running[pod] = Some(Pod { stop, task, started });
    }

    pub(super) async fn try_stop(&mut self, pod: usize) -> Result<(), Error> {
        let Some(Pod { stop, task, .. }) = self.running[pod].take() else { return Ok(()) };
        drop(stop);
        task.await.unwrap()
    }

    pub(super) async fn stop(&mut self, pods: impl IntoIterator<Item = usize>) {
        for pod in pods {
            self.try_stop(pod).await.unwrap();
        }
    }

    pub(super) async fn wipe(&mut self, pod: usize) {
        self.stop([pod]).await;
        std::fs::remove_dir_all(self.dir(pod)).unwrap();
    }

    pub(super) fn node(&self, pod: usize) -> NodeHandle<Counters> {
        self.running[pod].as_ref().unwrap().started.borrow().clone().unwrap().0
    }

    fn nodes(&self) -> Vec<NodeHandle<Counters>> {
        self.running.iter().flatten().filter_map(|pod| Some(pod.started.borrow().clone()?.0)).collect()
    }

    pub(super) fn membership(&self, pod: usize) -> Membership<Types<Counters>> {
        self.node(pod).raft().metrics().latest().membership.membership.clone()
    }

    /// The HTTP response for `path`, or an empty text while the node starts.
    async fn fetch(&self, pod: usize, path: &'static str) -> String {
        let address = self.running[pod].as_ref().unwrap().started.borrow().as_ref().map(|started| started.1);
        let fetch = move || {
            let (mut stream, mut response) = (TcpStream::connect(address?).ok()?, String::new());
            write!(stream, "GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").ok()?;
            stream.read_to_string(&mut response).ok().map(|_| response)
        };
        tokio::task::spawn_blocking(fetch).await.unwrap().unwrap_or_default()
    }

    /// The HTTP status of `path`, or 0 while the node starts.
    pub(super) async fn get(&self, pod: usize, path: &'static str) -> u16 {
        self.fetch(pod, path).await.split(' ').nth(1).map_or(0, |status| status.parse().unwrap())
    }

    pub(super) async fn await_text(&self, pod: usize, path: &'static str, text: &str) {
        let check = async || {
            let response = self.fetch(pod, path).await;
            response.contains(text).ok_or(response)
        };
        poll(TIMEOUT, INTERVAL, check).await.expect(text);
    }

    /// Waits until the node stops by itself.
    pub(super) async fn await_failure(&mut self, pod: usize) -> Error {
        let Pod { stop: _running, task, .. } = self.running[pod].take().unwrap();
        tokio::time::timeout(TIMEOUT, task).await.unwrap().unwrap().unwrap_err()
    }

    pub(super) async fn await_status(&self, pod: usize, path: &'static str, status: u16) {
        self.await_text(pod, path, &format!("HTTP/1.1 {status} ")).await;
    }

    /// What `status` prints below its table.
    pub(super) async fn remarks(&self) -> String {
        let admin = Admin::new(self.addresses.clone(), options());
        cluster_status(&admin, TIMEOUT).await.unwrap().remarks().join("\n")
    }

    /// Waits until all running nodes know that they, and no others, are the members and voters.
    pub(super) async fn await_voters(&self) {
        let check = async || {
            let nodes = self.nodes();
            let ids = nodes.iter().map(NodeHandle::id).collect();
            nodes.iter().map(|node| node.raft().metrics().latest()).try_for_each(|metrics| {
                let members = &metrics.membership.membership;
                let is_final = !members.is_joint() && metrics.membership.log_id.index <= metrics.committed;
                let is_exact = *members.voters() == ids && members.nodes().len() == nodes.len();
                if is_final && is_exact { Ok(()) } else { Err(format!("{ids:?}: {members}")) }
            })
        };
        poll(TIMEOUT, INTERVAL, check).await.unwrap();
    }

    /// Adds to a counter, and returns its value. A retry may add twice.
    pub(super) async fn add(&self, name: &str, amount: i64) -> i64 {
        let write = async || {
            let leader = self.leader().ok_or("no leader")?;
            leader.raft().write(add(name, amount)).await.map_err(|error| error.to_string())
        };
        poll(TIMEOUT, INTERVAL, write).await.unwrap()
    }

    /// Repeats `change` until the leader's membership `is_done`.
    pub(super) async fn change(
        &self,
        change: MembershipChange<Types<Counters>>,
        is_done: impl Fn(&Membership<Types<Counters>>) -> bool,
    ) {
        let attempt = async || {
            let leader = self.leader().ok_or("no leader")?;
            let changed = leader.raft().change_membership(change.clone(), None).await;
            let is_done = is_done(&leader.raft().metrics().latest().membership.membership);
            is_done.ok_or_else(|| format!("{changed:?}"))
        };
        poll(TIMEOUT, INTERVAL, attempt).await.unwrap();
    }

    fn leader(&self) -> Option<NodeHandle<Counters>> {
        self.nodes().into_iter().find(|node| node.raft().metrics().latest().leader == Some(node.id()))
    }
}

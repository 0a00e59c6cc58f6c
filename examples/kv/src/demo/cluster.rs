//! The demo's `kv serve` processes: their arguments, and the conditions that the demo waits for.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};

use openconsensus_harness::{self as harness, poll};

use super::load::Serving;
use crate::client::{Client, ClientOptions, NodeStatus};
use crate::outcome::{Failure, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The status of each node that responded.
pub(super) type Statuses = BTreeMap<u64, NodeStatus>;

/// Frequent snapshots, so that the log is purged and a new node needs a snapshot. Small log segments, so that
/// the nodes fit on any disk.
const LIMITS: [&str; 8] = [
    "--snapshot-after",
    "20000",
    "--log-keep-entries",
    "5000",
    "--log-segment-bytes",
    "8388608",
    "--disk-reserve-bytes",
    "0",
];

/// The nodes, which are killed on drop.
#[derive(Debug)]
pub(super) struct Cluster {
    nodes: harness::Cluster,
    name: String,
    election_timeout_ms: u64,
    serving: Serving,
    status_client: Client,
}

impl Cluster {
    /// Starts nodes 1 to `count` as a new cluster, with data and logs in `dir`, and waits until it serves.
    pub(super) async fn start(
        program: &Path,
        dir: &Path,
        count: u64,
        election_timeout_ms: u64,
        timeout: Duration,
    ) -> Result<Self> {
        let options = ClientOptions {
            timeout: STATUS_TIMEOUT,
            connect_timeout: STATUS_TIMEOUT,
            ..ClientOptions::default()
        };
        let mut cluster = Self {
            nodes: harness::Cluster::new(program, dir, "node-", count)?,
            // Unique, so that the nodes reject messages from another demo that used the same ports.
            name: format!("demo-{:08x}", fastrand::u32(..)),
            election_timeout_ms,
            serving: Serving::default(),
            status_client: Client::new(Vec::new(), options),
        };
        loop {
            let members = cluster.nodes.member_list();
            (1..=count).try_for_each(|id| cluster.spawn(id, &["--init", &members, "--bootstrap-at-once"]))?;
            let Err(failure) = cluster.wait_healthy("the new cluster to serve", timeout).await else { break };
            cluster.nodes =
                cluster.nodes.retry_on_port_conflict()?.ok_or_else(|| cluster.explain(failure))?;
        }
        (1..=count).try_for_each(|id| cluster.serve_reads(id))?;
        Ok(cluster)
    }

    fn spawn(&mut self, id: u64, more: &[&str]) -> Result<()> {
        let node = self.nodes.get_mut(id)?;
        let (id, timeout) = (id.to_string(), self.election_timeout_ms.to_string());
        let mut args: Vec<OsString> =
            ["--log", "info", "serve", "--id", &id, "--listen", &node.address].map(OsString::from).to_vec();
        args.extend(["--data-dir".into(), node.data_dir.clone().into()]);
        args.extend(["--cluster", &self.name, "--election-timeout-ms", &timeout].map(OsString::from));
        args.extend(LIMITS.iter().chain(more).map(OsString::from));
        Ok(node.start(&args)?)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.addresses()
    }

    pub(super) fn running(&self) -> Vec<u64> {
        self.nodes.running()
    }

    pub(super) fn running_addresses(&self) -> Vec<String> {
        self.running().into_iter().map(|id| self.nodes[id].address.clone()).collect()
    }

    pub(super) fn address(&self, id: u64) -> Result<&str> {
        Ok(&self.nodes.get(id)?.address)
    }

    /// The nodes that clients may read from.
    pub(super) fn serving(&self) -> &Serving {
        &self.serving
    }

    /// A client that knows all nodes.
    pub(super) fn client(&self, options: ClientOptions) -> Client {
        Client::new(self.addresses(), options)
    }

    /// Starts a new node that waits to be added to the cluster.
    pub(super) fn add_node(&mut self, id: u64) -> Result<()> {
        self.nodes.add(id)?;
        self.spawn(id, &["--join"])
    }

    /// Lets clients read from the node.
    pub(super) fn serve_reads(&self, id: u64) -> Result<()> {
        self.serving.add(self.address(id)?);
        Ok(())
    }

    /// Kills a node with SIGKILL, and returns the time of the signal.
    pub(super) async fn kill(&mut self, id: u64) -> Result<Instant> {
        let node = self.nodes.get_mut(id)?;
        let killed = Instant::now();
        node.kill().await?;
        self.serving.remove(&node.address);
        Ok(killed)
    }

    /// Restarts a node on its data directory.
    pub(super) fn restart(&mut self, id: u64) -> Result<()> {
        self.spawn(id, &[])
    }

    /// Stops and forgets a node that is no longer a member.
    pub(super) async fn retire(&mut self, id: u64) -> Result<()> {
        let node = self.nodes.get_mut(id)?;
        self.serving.remove(&node.address);
        node.stop(STOP_TIMEOUT).await?;
        self.nodes.remove(id);
        Ok(())
    }

    /// Stops all nodes concurrently.
    pub(super) async fn stop_all(&mut self) -> Result<()> {
        let stops = self.nodes.nodes_mut().map(|node| {
            self.serving.remove(&node.address);
            node.stop(STOP_TIMEOUT)
        });
        Ok(futures::future::join_all(stops).await.into_iter().collect::<std::io::Result<()>>()?)
    }

    pub(super) fn restart_all(&mut self) -> Result<()> {
        for id in self.nodes.ids() {
            self.restart(id)?;
            self.serve_reads(id)?;
        }
        Ok(())
    }

    /// Queries all running nodes concurrently.
    pub(super) async fn statuses(&self) -> Statuses {
        let queries = self.running().into_iter().map(async |id| {
            self.status_client.status(&self.nodes[id].address).await.ok().map(|status| (id, status))
        });
        futures::future::join_all(queries).await.into_iter().flatten().collect()
    }

    /// Polls the nodes' statuses until `condition` returns `Ok`. Its errors say what is still missing.
    ///
    /// # Errors
    ///
    /// The timeout expires, or a node exits.
    pub(super) async fn wait_until<T>(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut(&Statuses) -> Result<T, String>,
    ) -> Result<T> {
        let check = async || match self.nodes.check_running() {
            Ok(()) => condition(&self.statuses().await).map(Ok),
            Err(exited) => Ok(Err(exited.into())),
        };
        poll(timeout, POLL_INTERVAL, check).await.unwrap_or_else(|missing| {
            let seconds = timeout.as_secs_f32();
            Err(Failure::negative(format!("still waiting for {what} after {seconds} s: {missing}")))
        })
    }

    /// Waits until all running nodes follow one leader, which is in contact with all of them. Returns that
    /// leader.
    pub(super) async fn wait_healthy(&mut self, what: &str, timeout: Duration) -> Result<NodeStatus> {
        let running = self.running();
        self.wait_until(what, timeout, |statuses| healthy_leader(&running, statuses).cloned()).await
    }

    /// Awaits `request`, unless a node exits first.
    ///
    /// # Errors
    ///
    /// The request fails, or a node exits.
    pub(super) async fn while_running<T>(&mut self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let watch = async {
            loop {
                self.nodes.check_running()?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = request => result,
            exited = watch => exited,
        }
    }

    /// Appends the end of every log to `failure`.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        failure.text += &self.nodes.log_tails();
        failure
    }
}

/// The leader in the highest term, if all of `running` follow it and are active peers of it.
pub(super) fn healthy_leader<'a>(running: &[u64], statuses: &'a Statuses) -> Result<&'a NodeStatus, String> {
    let leader = current_leader(statuses).ok_or("there is no leader")?;
    for id in running {
        let status = statuses.get(id).ok_or_else(|| format!("node {id} does not respond"))?;
        if status.leader != Some(leader.id) || status.term != leader.term {
            return Err(format!("node {id} does not follow node {} in term {}", leader.id, leader.term));
        }
        let peer = leader.peers.iter().find(|peer| peer.id == *id);
        if *id != leader.id && !peer.is_some_and(|peer| peer.active) {
            return Err(format!("the leader, node {}, has no contact with node {id}", leader.id));
        }
    }
    // A leader serves reads and membership changes only once it has committed an entry.
    if leader.applied_index == 0 {
        return Err("nothing has been applied yet".into());
    }
    Ok(leader)
}

/// The leader in the highest term that any node reports.
pub(super) fn current_leader(statuses: &Statuses) -> Option<&NodeStatus> {
    let term = statuses.values().map(|status| status.term).max()?;
    statuses.values().find(|status| status.role == "leader" && status.term == term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::PeerStatus;

    fn status(id: u64, role: &str, term: u64, leader: u64) -> (u64, NodeStatus) {
        let peers = match role {
            "leader" => vec![peer(2), peer(3)],
            _ => vec![],
        };
        let status = NodeStatus {
            id,
            role: role.into(),
            term,
            leader: Some(leader),
            applied_index: 1,
            peers,
            ..NodeStatus::default()
        };
        (id, status)
    }

    fn peer(id: u64) -> PeerStatus {
        PeerStatus { id, active: true, ..PeerStatus::default() }
    }

    fn three() -> Statuses {
        [status(1, "leader", 2, 1), status(2, "follower", 2, 1), status(3, "follower", 2, 1)].into()
    }

    #[test]
    fn healthy_cluster_has_one_leader_with_active_peers() {
        let missing =
            |statuses: &Statuses| healthy_leader(&[1, 2, 3], statuses).map(|leader| leader.id).unwrap_err();
        assert_eq!(healthy_leader(&[1, 2, 3], &three()).unwrap().id, 1);

        let mut statuses = three();
        statuses.remove(&3);
        assert_eq!(missing(&statuses), "node 3 does not respond");
        assert!(healthy_leader(&[1, 2], &statuses).is_ok());

        let mut statuses = three();
        statuses.get_mut(&2).unwrap().leader = None;
        assert_eq!(missing(&statuses), "node 2 does not follow node 1 in term 2");

        let mut statuses = three();
        statuses.get_mut(&1).unwrap().peers[1].active = false;
        assert_eq!(missing(&statuses), "the leader, node 1, has no contact with node 3");

        let mut statuses = three();
        statuses.get_mut(&3).unwrap().term = 3;
        assert_eq!(missing(&statuses), "there is no leader");
        assert_eq!(missing(&Statuses::new()), "there is no leader");
    }

    #[test]
    fn leader_of_stale_term_is_ignored() {
        let statuses: Statuses = [status(1, "leader", 2, 1), status(2, "leader", 3, 2)].into();
        assert_eq!(current_leader(&statuses).unwrap().id, 2);
        assert!(current_leader(&Statuses::new()).is_none());
    }
}

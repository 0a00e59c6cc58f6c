//! The `kv` target: processes that form one Raft group.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::time::Duration;

use kv::client::{Checksum, Client, ClientError, ClientOptions, NodeStatus};

use crate::Error;
use crate::load::Reads;
use crate::processes::Processes;
use crate::seen::Seen;
use crate::target::Target;
use client::KvClient;

mod client;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The election timeout is a little above the default, because all nodes share one machine. Frequent snapshots make a
/// node that was down catch up from one. Leases enable lease reads. Small segments make the WAL rotate often.
const SETTINGS: [&str; 12] = [
    "--election-timeout-ms",
    "200",
    "--snapshot-after",
    "100",
    "--log-keep-entries",
    "10",
    "--log-hold-entries",
    "20",
    "--lease-drift-ppm",
    "1000",
    "--log-segment-bytes",
    "65536",
];

/// A cluster of `kv` nodes.
#[derive(Debug)]
pub(crate) struct Cluster {
    name: String,
    processes: Processes,
    client: Client,
    /// Whether a node may have been demoted.
    may_have_learners: bool,
    seen: Seen,
}

impl Cluster {
    fn start_node(&mut self, id: u64, more: &[&str]) -> Result<(), Error> {
        let via: Vec<_> = self.processes.links_from(id).map(|(to, at)| format!("{to}={at}")).collect();
        let mut args: Vec<OsString> =
            ["kv", "--log", "info", "serve", "--cluster", &self.name].map(OsString::from).to_vec();
        args.extend(["--data-dir".into(), self.processes.data_dir(id).as_os_str().to_owned()]);
        let (id_text, address, via) = (id.to_string(), self.processes.address(id), via.join(","));
        args.extend(["--id", &id_text, "--listen", &address, "--peer-via", &via].map(OsString::from));
        args.extend(SETTINGS.iter().chain(more).map(OsString::from));
        self.processes.start(id, &args)
    }

    /// A client for administrative requests, with a short timeout.
    fn admin_client(&self) -> Client {
        let options = ClientOptions { timeout: STATUS_TIMEOUT, ..ClientOptions::default() };
        Client::new(self.processes.addresses(), options)
    }

    /// Promotes all learners, and returns their number. Returns `None` once all nodes are voters and the membership is
    /// not joint.
    async fn promote_learners(&self, client: &Client) -> Result<Option<u64>, ClientError> {
        let membership = client.member_list().await?;
        let kind =
            |id: u64| membership.members.iter().find(|member| member.id == id).map(|member| &*member.kind);
        let learners: Vec<u64> = self
            .processes
            .ids()
            .into_iter()
            .filter(|id| kind(*id).is_some_and(|kind| kind != "voter"))
            .collect();
        if learners.is_empty() {
            return Ok(membership.joint.then_some(0));
        }
        client.member_promote(&learners).await?;
        Ok(Some(learners.len() as u64))
    }

    async fn statuses(&self) -> BTreeMap<u64, NodeStatus> {
        let running = self.processes.nodes.running().into_iter().map(|id| self.processes.address(id));
        let queries = running.map(async |address| self.client.status(&address).await.ok());
        let statuses = futures::future::join_all(queries).await;
        statuses.into_iter().flatten().map(|status| (status.id, status)).collect()
    }

    /// Waits until all nodes have the same applied index and checksum. Fails at once if two nodes differ at the same
    /// index.
    async fn wait_converged(&mut self, timeout: Duration) -> Result<Checksum, Error> {
        // The inner result is final: divergence must not be retried.
        let compare = async |this: &mut Self| {
            let addresses = this.processes.addresses();
            let queries = addresses.iter().map(|address| this.client.checksum(address));
            let checksums = futures::future::join_all(queries).await;
            let known: Vec<_> = checksums.iter().flatten().collect();
            for (at, one) in known.iter().enumerate() {
                if let Some(other) =
                    known[..at].iter().find(|other| other.applied_index == one.applied_index && other != &one)
                {
                    return Ok(Err(format!(
                        "two nodes differ at the same applied index: {other:?} and {one:?}"
                    )));
                }
            }
            match &known[..] {
                [first, rest @ ..]
                    if known.len() == addresses.len() && rest.iter().all(|other| other == first) =>
                {
                    Ok(Ok(**first))
                }
                _ => Err(format!("{checksums:?}")),
            }
        };
        self.wait_until("all nodes to reach the same applied index", timeout, compare).await?
    }
}

impl Target for Cluster {
    type Client = KvClient;

    const FAULT_MS: Range<u64> = 100..2_500;

    /// Clients retry a write for longer than any fault lasts.
    const WRITE_OUTCOMES_ARE_KNOWN: bool = true;

    fn bootstrap(processes: Processes) -> Result<Self, Error> {
        let options = ClientOptions {
            timeout: STATUS_TIMEOUT,
            connect_timeout: STATUS_TIMEOUT,
            ..ClientOptions::default()
        };
        let members = processes.nodes.member_list();
        let mut cluster = Self {
            // Unique, so that the nodes reject messages from another run that used the same ports.
            name: format!("nemesis-{:08x}", fastrand::u32(..)),
            processes,
            client: Client::new(Vec::new(), options),
            may_have_learners: false,
            seen: Seen::default(),
        };
        for id in cluster.processes.ids() {
            cluster.start_node(id, &["--init", &members])?;
        }
        Ok(cluster)
    }

    fn processes(&mut self) -> &mut Processes {
        &mut self.processes
    }

    fn restart(&mut self, id: u64) -> Result<(), Error> {
        self.start_node(id, &[])
    }

    /// All nodes follow one leader.
    async fn check_health(&self) -> Result<(), Error> {
        let statuses = self.statuses().await;
        let leaders: Vec<_> = statuses.values().map(|status| (status.term, status.leader)).collect();
        match leaders[..] {
            [(_, Some(leader)), ..]
                if leaders.len() == self.processes.ids().len()
                    && leaders.iter().all(|other| *other == leaders[0])
                    && statuses[&leader].applied_index != 0 =>
            {
                Ok(())
            }
            _ => Err(format!("terms and leaders are {leaders:?}")),
        }
    }

    /// The writers use all nodes. Each node also gets a reader of its own, so that a deposed leader keeps receiving
    /// reads before it learns of the new term.
    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<KvClient>, Vec<KvClient>), Error> {
        let addresses = self.processes.addresses();
        let mut rng = fastrand::Rng::with_seed(seed);
        let writers = (0..count).map(|_| KvClient::for_all_nodes(&addresses, reads, &mut rng)).collect();
        let readers = addresses.iter().map(|address| KvClient::for_node(address, reads)).collect();
        Ok((writers, readers))
    }

    /// The leader of the highest term that any node reports.
    async fn leader(&self) -> Option<u64> {
        let statuses = self.statuses().await;
        let term = statuses.values().map(|status| status.term).max()?;
        statuses
            .values()
            .find(|status| status.role == "leader" && status.term == term)
            .map(|status| status.id)
    }

    async fn transfer(&self) {
        // Failure is expected under faults.
        let _ = self.admin_client().transfer(None).await;
    }

    async fn demote(&mut self, ids: &[u64]) {
        self.may_have_learners = true;
        // Under faults, the request may fail, or time out and commit later.
        let _ = self.admin_client().member_demote(ids).await;
    }

    /// Makes all nodes voters again.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error> {
        if !self.may_have_learners {
            return Ok(());
        }
        let client = self.admin_client();
        let promote = async |this: &mut Self| {
            let step = this.promote_learners(&client).await.map_err(|error| error.to_string())?;
            let Some(promoted) = step else { return Ok(()) };
            this.seen.members_restored += promoted;
            Err("a membership change is in progress".to_owned())
        };
        self.wait_until("all nodes to be voters again", timeout, promote).await?;
        self.may_have_learners = false;
        Ok(())
    }

    async fn sample(&mut self) {
        let statuses = self.statuses().await;
        self.seen.look(statuses.into_values());
    }

    /// Checks that all replicas converge.
    async fn check(&mut self, timeout: Duration) -> Result<u64, Error> {
        self.wait_healthy("all nodes to follow one leader", timeout).await?;
        Ok(self.wait_converged(timeout).await?.keys)
    }

    fn final_readers(&self, timeout: Duration) -> Vec<KvClient> {
        self.processes.addresses().iter().map(|address| KvClient::with_timeout(address, timeout)).collect()
    }

    fn statistics(&self) -> String {
        self.seen.to_string()
    }

    fn missing(&self) -> Vec<&'static str> {
        self.seen.missing()
    }
}

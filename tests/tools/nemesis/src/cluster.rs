//! `Cluster`: `kv` processes, which are one Raft group.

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

/// How long a node may take to tell its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Elections a little slower than usual, because all nodes share one machine; snapshots often, so that a node that was
/// away comes back through one. Leases, for the reads that rest on them. Short files of the log, so that there are many.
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

/// Nodes of `kv`.
#[derive(Debug)]
pub(crate) struct Cluster {
    name: String,
    processes: Processes,
    client: Client,
    /// Whether somebody may not be a voter.
    are_members_changed: bool,
    seen: Seen,
}

impl Cluster {
    fn spawn(&mut self, id: u64, more: &[&str]) -> Result<(), Error> {
        let via: Vec<_> = self.processes.links_from(id).map(|(to, at)| format!("{to}={at}")).collect();
        let mut args: Vec<OsString> =
            ["kv", "--log", "info", "serve", "--cluster", &self.name].map(OsString::from).to_vec();
        args.extend(["--data-dir".into(), self.processes.data_dir(id).as_os_str().to_owned()]);
        let (id_text, address, via) = (id.to_string(), self.processes.address(id), via.join(","));
        args.extend(["--id", &id_text, "--listen", &address, "--peer-via", &via].map(OsString::from));
        args.extend(SETTINGS.iter().chain(more).map(OsString::from));
        self.processes.start(id, &args)
    }

    /// A client of operators, who do not wait for long.
    fn operator(&self) -> Client {
        let options = ClientOptions { timeout: STATUS_TIMEOUT, ..ClientOptions::default() };
        Client::new(self.processes.addresses(), options)
    }

    /// One step towards all nodes being voters: how many have become voters by it. `None` when all are.
    async fn restore_some(&self, client: &Client) -> Result<Option<u64>, ClientError> {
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
        let awake = self.processes.nodes.running().into_iter().map(|id| self.processes.address(id));
        let asked = awake.map(async |address| self.client.status(&address).await.ok());
        let statuses = futures::future::join_all(asked).await;
        statuses.into_iter().flatten().map(|status| (status.id, status)).collect()
    }

    /// Waits until all nodes have applied the same entries, and compares what they hold.
    ///
    /// # Errors
    ///
    /// They have applied the same and hold different things, or do not come to the same entry within `timeout`.
    async fn wait_equal(&mut self, timeout: Duration) -> Result<Checksum, Error> {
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

    /// They repeat a write until they know, and longer than any fault lasts.
    const ARE_WRITES_CERTAIN: bool = true;

    fn begin(processes: Processes) -> Result<Self, Error> {
        let options = ClientOptions {
            timeout: STATUS_TIMEOUT,
            connect_timeout: STATUS_TIMEOUT,
            ..ClientOptions::default()
        };
        let members = processes.nodes.member_list();
        let mut cluster = Self {
            // Of another campaign on this machine nothing must be heard, whatever ports it had before.
            name: format!("nemesis-{:08x}", fastrand::u32(..)),
            processes,
            client: Client::new(Vec::new(), options),
            are_members_changed: false,
            seen: Seen::default(),
        };
        for id in cluster.processes.ids() {
            cluster.spawn(id, &["--init", &members])?;
        }
        Ok(cluster)
    }

    fn processes(&mut self) -> &mut Processes {
        &mut self.processes
    }

    fn restart(&mut self, id: u64) -> Result<(), Error> {
        self.spawn(id, &[])
    }

    /// All nodes follow one leader.
    async fn is_well(&self) -> Result<(), Error> {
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

    /// Clients that write and read through all nodes, and for each node one that reads there and nowhere else: it meets a leader that
    /// does not know yet that it was deposed.
    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<KvClient>, Vec<KvClient>), Error> {
        let addresses = self.processes.addresses();
        let mut rng = fastrand::Rng::with_seed(seed);
        let writers = (0..count).map(|_| KvClient::of_all(&addresses, reads, &mut rng)).collect();
        let readers = addresses.iter().map(|address| KvClient::of_one(address, reads)).collect();
        Ok((writers, readers))
    }

    /// The leader in the highest term that any node tells of.
    async fn leader(&self) -> Option<u64> {
        let statuses = self.statuses().await;
        let term = statuses.values().map(|status| status.term).max()?;
        statuses
            .values()
            .find(|status| status.role == "leader" && status.term == term)
            .map(|status| status.id)
    }

    async fn transfer(&self) {
        // It may well fail: then leadership stays, or is elected.
        let _ = self.operator().transfer(None).await;
    }

    async fn demote(&mut self, ids: &[u64]) {
        self.are_members_changed = true;
        // It may well fail, or succeed later.
        let _ = self.operator().member_demote(ids).await;
    }

    /// Makes all nodes voters again.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error> {
        if !self.are_members_changed {
            return Ok(());
        }
        let client = self.operator();
        let promote = async |this: &mut Self| {
            let step = this.restore_some(&client).await.map_err(|error| error.to_string())?;
            let Some(promoted) = step else { return Ok(()) };
            this.seen.members_restored += promoted;
            Err("a membership change is in progress".to_owned())
        };
        self.wait_until("all nodes to be voters again", timeout, promote).await?;
        self.are_members_changed = false;
        Ok(())
    }

    async fn look(&mut self) {
        let statuses = self.statuses().await;
        self.seen.look(statuses.into_values());
    }

    /// All nodes must hold the same.
    async fn check(&mut self, timeout: Duration) -> Result<u64, Error> {
        self.wait_healthy("all nodes to follow one leader", timeout).await?;
        Ok(self.wait_equal(timeout).await?.keys)
    }

    fn last_readers(&self, timeout: Duration) -> Vec<KvClient> {
        self.processes.addresses().iter().map(|address| KvClient::patient(address, timeout)).collect()
    }

    fn seen(&self) -> String {
        self.seen.to_string()
    }

    fn missing(&self) -> Vec<&'static str> {
        self.seen.missing()
    }
}

//! The targets `kv` and `lease`: processes that form one Raft group.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::marker::PhantomData;
use std::ops::Range;
use std::time::Duration;

use openconsensus_service::proto::NodeStatus;
use openconsensus_service::{Admin, ClientError, ClientOptions};
use openconsensus_tests::linearizability::Outcome;

pub(crate) use self::kv::Kv;
use crate::Error;
use crate::load::{Client, Reads, Workload};
use crate::processes::Processes;
use crate::seen::Seen;
use crate::target::Target;
pub(crate) use lease::Leases;
pub(crate) use lease_model::LeaseModel;

mod kv;
mod lease;
mod lease_model;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of a read. Longer than an election, so that most reads succeed.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Longer than any fault lasts, so that every write has a known outcome.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The election timeout is a little above the default, because all nodes share one machine. Frequent
/// snapshots make a node that was down catch up from one. Leases enable lease reads. Small segments make the
/// WAL rotate often.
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

/// A program on `openconsensus-service`.
pub(crate) trait Program: Sized {
    type Workload: Workload;
    type Client: Client<Self::Workload>;

    /// The arguments before `serve`.
    const PREFIX: &[&str];

    /// The flags by which a node finds its cluster.
    fn origin(processes: &Processes, is_first_start: bool) -> Vec<String>;

    fn admin(endpoints: Vec<String>, options: ClientOptions) -> Admin;

    /// A client of the workload. The timeout in `options` applies to its reads.
    fn client(endpoints: Vec<String>, options: ClientOptions, reads: Reads) -> Self::Client;

    /// Checks that all replicas converge. Returns the number of keys, if the program reports it.
    async fn check_replicas(cluster: &mut Cluster<Self>, timeout: Duration) -> Result<Option<u64>, Error>;
}

/// A cluster of nodes of `P`.
#[derive(Debug)]
pub(crate) struct Cluster<P> {
    name: String,
    processes: Processes,
    client: Admin,
    /// Whether a node may have been demoted.
    may_have_learners: bool,
    seen: Seen,
    program: PhantomData<P>,
}

impl<P: Program> Cluster<P> {
    fn start_node(&mut self, id: u64, is_first_start: bool) -> Result<(), Error> {
        let via: Vec<_> = self.processes.links_from(id).map(|(to, at)| format!("{to}={at}")).collect();
        let mut args: Vec<OsString> = P::PREFIX.iter().map(OsString::from).collect();
        args.extend(["--log", "info", "serve", "--cluster", &self.name].map(OsString::from));
        args.extend(["--data-dir".into(), self.processes.data_dir(id).as_os_str().to_owned()]);
        let (id_text, address, via) = (id.to_string(), self.processes.address(id), via.join(","));
        args.extend(["--id", &id_text, "--listen", &address, "--peer-via", &via].map(OsString::from));
        args.extend(SETTINGS.map(OsString::from));
        args.extend(self.processes.witness.map(|_| "--compress".into()));
        args.extend((self.processes.witness == Some(id)).then(|| "--witness".into()));
        args.extend(P::origin(&self.processes, is_first_start).into_iter().map(OsString::from));
        self.processes.start(id, &args)
    }

    /// A client for administrative requests, with a short timeout.
    fn admin_client(&self) -> Admin {
        let options = ClientOptions { timeout: STATUS_TIMEOUT, ..ClientOptions::default() };
        P::admin(self.processes.addresses(), options)
    }

    /// Promotes all learners, and returns their number. Returns `None` once all nodes are voters and the
    /// membership is not joint.
    async fn promote_learners(&self, client: &Admin) -> Result<Option<u64>, ClientError> {
        let membership = client.member_list().await?;
        let kind =
            |id: u64| membership.members.iter().find(|member| member.id == id).map(|member| &*member.kind);
        let learners: Vec<u64> = self
            .processes
            .ids()
            .into_iter()
            .filter(|id| kind(*id).is_some_and(|kind| kind != "voter" && kind != "witness"))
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
}

impl<P: Program> Target for Cluster<P> {
    type Workload = P::Workload;
    type Client = P::Client;

    const FAULT_MS: Range<u64> = 100..2_500;

    /// Clients retry a write for longer than any fault lasts.
    const WRITE_OUTCOMES_ARE_KNOWN: bool = true;

    async fn bootstrap(processes: Processes) -> Result<Self, Error> {
        let options = ClientOptions {
            timeout: STATUS_TIMEOUT,
            connect_timeout: STATUS_TIMEOUT,
            ..ClientOptions::default()
        };
        let mut cluster = Self {
            // Unique, so that the nodes reject messages from another run that used the same ports.
            name: format!("nemesis-{:08x}", fastrand::u32(..)),
            processes,
            client: P::admin(Vec::new(), options),
            may_have_learners: false,
            seen: Seen::default(),
            program: PhantomData,
        };
        for id in cluster.processes.ids() {
            cluster.start_node(id, true)?;
        }
        Ok(cluster)
    }

    fn processes(&mut self) -> &mut Processes {
        &mut self.processes
    }

    fn restart(&mut self, id: u64) -> Result<(), Error> {
        self.start_node(id, false)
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

    /// The writers use all nodes. Each node also gets a reader of its own, so that a deposed leader keeps
    /// receiving reads before it learns of the new term.
    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<P::Client>, Vec<P::Client>), Error> {
        let addresses = self.processes.addresses();
        let mut rng = fastrand::Rng::with_seed(seed);
        let options = ClientOptions {
            timeout: READ_TIMEOUT,
            connect_timeout: Duration::from_millis(300),
            attempt_timeout: Duration::from_millis(700),
            ..ClientOptions::default()
        };
        let writer = |_| {
            let mut shuffled = addresses.clone();
            rng.shuffle(&mut shuffled);
            P::client(shuffled, options.clone(), reads)
        };
        let writers = (0..count).map(writer).collect();
        let readers =
            addresses.into_iter().map(|address| P::client(vec![address], options.clone(), reads)).collect();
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
    async fn check(&mut self, timeout: Duration) -> Result<Option<u64>, Error> {
        self.wait_healthy("all nodes to follow one leader", timeout).await?;
        P::check_replicas(self, timeout).await
    }

    fn final_readers(&self, timeout: Duration) -> Vec<P::Client> {
        let options = ClientOptions { timeout, ..ClientOptions::default() };
        let reader = |address| P::client(vec![address], options.clone(), Reads::Linearizable);
        self.processes.full_addresses().into_iter().map(reader).collect()
    }

    fn statistics(&self) -> String {
        self.seen.to_string()
    }

    fn missing(&self) -> Vec<&'static str> {
        self.seen.missing()
    }
}

/// Classifies a failed write for the history.
fn failed_write<R>(error: &ClientError) -> Outcome<R> {
    match error {
        ClientError::Unknown { .. } | ClientError::Failed(_) => Outcome::Unknown,
        // These errors guarantee that the write had no effect, and the checker verifies that.
        ClientError::Unavailable { .. } | ClientError::Busy(_) | ClientError::Refused(_) => Outcome::Absent,
    }
}

//! `lease` as a target: its flags, its client, and the comparison of its replicas.

use std::time::Duration;

use openconsensus_service::{
    Admin, Application, BoxError, Client, ClientOptions, Freshness, InMemory, Stamp, State,
};
use openconsensus_tests::linearizability::Outcome;
use serde::{Deserialize, Serialize};

use super::lease_model::{Command, Lease, LeaseModel, Request};
use super::{Cluster, Program, WRITE_TIMEOUT, failed_write};
use crate::Error;
use crate::load::{Client as LoadClient, Reads};
use crate::processes::Processes;

/// The types of `lease`, for its client. The nodes run the real program.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Leases;

impl State for Leases {
    type Command = Command;
    type Response = Option<Lease>;

    fn apply(&mut self, _: &Command, _: Stamp) -> Option<Lease> {
        unreachable!("a client applies no commands")
    }
}

impl Application for Leases {
    const NAME: &str = "lease";
    type Store = InMemory<Self>;
    type Query = String;
    type Output = Option<Lease>;

    fn query(_: &Self, _: String) -> Result<Option<Lease>, BoxError> {
        unreachable!("a client evaluates no queries")
    }
}

impl Program for Leases {
    type Workload = LeaseModel;
    type Client = LeaseClient;

    const PREFIX: &[&str] = &[];

    /// The nodes also get ids, because `--peer-via` needs them. Partitions affect Raft's messages, but not
    /// the probes of discovery.
    fn origin(processes: &Processes, _: bool) -> Vec<String> {
        vec!["--peers".into(), processes.addresses().join(",")]
    }

    fn admin(endpoints: Vec<String>, options: ClientOptions) -> Admin {
        Admin::new(endpoints, options)
    }

    fn client(endpoints: Vec<String>, options: ClientOptions, reads: Reads) -> LeaseClient {
        let reader = Client::with_options(endpoints, options);
        LeaseClient { writer: reader.with_timeout(WRITE_TIMEOUT), reader, reads }
    }

    async fn check_replicas(cluster: &mut Cluster<Self>, timeout: Duration) -> Result<Option<u64>, Error> {
        let admin = cluster.admin_client().with_timeout(timeout);
        let replicas = admin.compare(timeout).await.map_err(|error| error.to_string())?.replicas;
        let are_equal = replicas.len() == cluster.processes.ids().len()
            && replicas
                .iter()
                .all(|replica| replica.digest.is_some() && replica.digest == replicas[0].digest);
        if are_equal { Ok(None) } else { Err(format!("the replicas are not equal: {replicas:?}")) }
    }
}

/// A client of `lease`.
#[derive(Debug)]
pub(crate) struct LeaseClient {
    reader: Client<Leases>,
    writer: Client<Leases>,
    reads: Reads,
}

impl LoadClient<LeaseModel> for LeaseClient {
    async fn execute(&mut self, request: &Request, rng: &mut fastrand::Rng) -> Outcome<Option<Lease>> {
        match request {
            Request::Write(command) => {
                self.writer.write(command).await.map_or_else(|error| failed_write(&error), Outcome::Returned)
            }
            Request::Query(name) => {
                let freshness = match self.reads {
                    Reads::Stale => Freshness::Local,
                    Reads::Linearizable if rng.bool() => Freshness::LatestByLease,
                    Reads::Linearizable => Freshness::Latest,
                };
                self.reader.query_with(name, freshness).await.map_or(Outcome::Absent, Outcome::Returned)
            }
        }
    }
}

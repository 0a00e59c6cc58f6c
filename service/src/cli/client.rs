//! The flags of every command that calls a cluster.

use std::time::Duration;

use clap::Args;
use clap::builder::StringValueParser;
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::parse_id;

use super::values::{Variable, trimmed};
use super::{TlsArgs, env_name, parse_seconds};
use crate::Program;
use crate::address::{parse_address, parse_list};
use crate::client::{Admin, ClientOptions, Connection};
use crate::process::outcome::Result;

/// How a client command reaches the cluster.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs<P: Program> {
    /// Addresses of nodes; one reachable node is enough
    #[arg(
        long,
        env = env_name::<P>("ENDPOINTS"),
        value_name = "HOST:PORT,...",
        required = true,
        value_parser = |text: &str| parse_list(text, parse_address)
    )]
    endpoints: Vec<Vec<String>>,
    /// Deadline of a request in seconds, including retries
    #[arg(long, env = env_name::<P>("TIMEOUT"), default_value = "10", value_name = "SECONDS", value_parser = parse_seconds)]
    timeout: Duration,
    /// The cluster name in the nodes' certificates. Only used with TLS
    #[arg(long, env = env_name::<P>("CLUSTER"), default_value = P::PROFILE.name(), value_parser = Variable(StringValueParser::new()))]
    cluster: String,
    /// Use only nodes of the cluster with this id, which `status` prints. Restore and recovery change it
    #[arg(long, env = env_name::<P>("CLUSTER_ID"), value_name = "ID", value_parser = trimmed(parse_id))]
    cluster_id: Option<ClusterId>,
    #[command(flatten)]
    tls: TlsArgs<P>,
}

impl<P: Program> ClientArgs<P> {
    /// An administration client of that cluster.
    ///
    /// # Errors
    ///
    /// The certificates cannot be used.
    pub fn admin(&self) -> Result<Admin> {
        let tls = self.tls.tls(&self.cluster, false)?;
        let options = ClientOptions { timeout: self.timeout, tls, ..ClientOptions::default() };
        let client = Admin::from(Connection::new(P::PROFILE, self.endpoints.concat(), options));
        Ok(match self.cluster_id {
            Some(id) => client.with_cluster_id(id),
            None => client,
        })
    }

    /// The program's own client of that cluster.
    ///
    /// # Errors
    ///
    /// The certificates cannot be used.
    pub fn client(&self) -> Result<P::Client> {
        Ok(Connection::clone(&*self.admin()?).into())
    }

    /// The first address of `--endpoints`.
    pub fn first_endpoint(&self) -> &str {
        self.endpoints.iter().flatten().next().map_or("", String::as_str)
    }
}

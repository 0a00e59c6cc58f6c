//! `serve`: runs a node until a signal stops it.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use clap::builder::{BoolishValueParser, PossibleValuesParser, StringValueParser, TypedValueParser};
use openconsensus::{ClusterId, SnapshotPolicy};
use openconsensus_network_grpc::cluster::parse_id;
use tokio::runtime::Runtime;

use super::values::{Variable, trimmed};
use super::{TlsArgs, env_name};
use crate::address::{NodeList, parse_address, parse_list, parse_port, parse_reachable};
use crate::node::plan;
use crate::process::outcome::{self, Exit, Failure, Result};
use crate::process::program;
use crate::process::signals::Signals;
use crate::settings::ConfigArgs;
use crate::{Node, NodeBuilder, Service};

/// `serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs<P: Service> {
    /// The addresses of all nodes: the same list on each. They bootstrap a cluster once all are running and
    /// empty. An empty node that finds a cluster joins it, in place of the member that had its address
    #[arg(
        long,
        env = env_name::<P>("PEERS"),
        value_name = "HOST:PORT,...",
        value_parser = |list: &str| parse_list(list, parse_reachable),
        conflicts_with_all = ["init", "join"]
    )]
    peers: Vec<Vec<String>>,
    /// Never bootstrap a cluster. Set it once the cluster exists, so that nodes whose volumes are missing
    /// wait for them
    #[arg(long, env = env_name::<P>("NO_BOOTSTRAP"), value_parser = Variable(BoolishValueParser::new()))]
    no_bootstrap: bool,
    /// For tests and demos: an empty node skips its start wait, and may then found a second cluster
    #[arg(long, hide = true)]
    bootstrap_at_once: bool,
    /// Run only in the cluster with this id, which `status` prints: exit on another cluster's directory, join
    /// no other cluster, and never bootstrap. Set it once the cluster exists. Restore and recovery change the
    /// id
    #[arg(long, env = env_name::<P>("REQUIRE_CLUSTER_ID"), value_name = "ID", value_parser = trimmed(parse_id))]
    require_cluster_id: Option<ClusterId>,
    /// The node id: a number that this cluster has never used for another node. Default: that of the data
    /// directory, or a generated one
    #[arg(long)]
    id: Option<u64>,
    /// Listen address; port 0 picks a free port. HOST:PORT/HOST:PORT separates peers from clients: use that
    /// form wherever this node's address is given
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_address))]
    listen: String,
    /// Allow non-loopback addresses without TLS, as behind a service mesh. Any client that reaches the port
    /// controls the cluster
    #[arg(long)]
    insecure: bool,
    /// The data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The size of a WAL segment. There are at least two. Default: 16 MiB, or 4 MiB for a state in memory
    #[arg(long, value_name = "BYTES")]
    log_segment_bytes: Option<u64>,
    /// Maximum bytes of log to retain for lagging peers, and of a follower's unapplied log. It must exceed
    /// what is written during one snapshot transfer. Default: about a quarter of the free disk space
    #[arg(long, value_name = "BYTES")]
    log_hold_bytes: Option<u64>,
    /// Disk space to reserve, capped at a quarter of the disk. A nearly full node releases it for deletes,
    /// and rejects writes that add data. Four times `--uncommitted-bytes` is enough; 0 disables it
    #[arg(long, default_value_t = plan::DISK_RESERVE_BYTES, value_name = "BYTES")]
    disk_reserve_bytes: u64,
    /// The cluster name. Peers with another name are rejected
    #[arg(long, env = env_name::<P>("CLUSTER"), default_value = P::PROFILE.name(), value_parser = Variable(StringValueParser::new()))]
    cluster: String,
    /// The address that peers and clients use, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_address))]
    advertise: Option<String>,
    /// Bootstrap a cluster with these members. Pass the same list to all of them. Ignored if the directory
    /// has data
    #[arg(long, value_name = "1=HOST:PORT,...", conflicts_with = "join")]
    init: Option<NodeList>,
    /// Start empty and wait for `member add`. Ignored if the directory has data
    #[arg(long)]
    join: bool,
    /// Run as a witness: a small node that votes and keeps the log, but has no state and serves no client.
    /// Pass it at every start
    #[arg(long)]
    witness: bool,
    /// The zone of this node, which it has the leader record after each start. See `zones`
    #[arg(long, env = env_name::<P>("ZONE"), value_name = "NAME", value_parser = super::zones::parse_zone)]
    zone: Option<String>,
    /// Move leadership to the healthy voter with the highest priority: the same list on each node. Other
    /// addresses have 0
    #[arg(
        long,
        env = env_name::<P>("ELECTION_PRIORITY"),
        value_name = "HOST:PORT=N,...",
        value_parser = |list: &str| parse_list(list, parse_priority)
    )]
    election_priority: Vec<Vec<(String, u32)>>,
    /// Keep leadership on this node even if another voter is faster. A stuck leader still gives it up
    #[arg(long, env = env_name::<P>("NO_SLOW_LEADER_TRANSFER"), value_parser = Variable(BoolishValueParser::new()))]
    no_slow_leader_transfer: bool,
    /// Compress the snapshots and large appends that this node sends, for each peer that supports it
    #[arg(long)]
    compress: bool,
    /// Override these peers' addresses in the membership: after all addresses have changed, or for tunnels
    /// and proxies
    #[arg(long, value_name = "2=HOST:PORT,...")]
    peer_via: Option<NodeList>,
    /// Threads for clients and peers; disk I/O has its own. Default: one per core, but one on two cores
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Serve /metrics (Prometheus), /health, /live and /readyz without TLS; port 0 picks a free port. A
    /// non-loopback address needs `--expose-monitoring`
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_port))]
    metrics: Option<String>,
    /// Serve the cluster dashboard without TLS; port 0 picks a free port. A non-loopback address needs
    /// `--expose-monitoring`
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_port))]
    dashboard: Option<String>,
    /// Allow non-loopback addresses for the read-only ports of `--metrics` and `--dashboard`. It opens no
    /// other port
    #[arg(long)]
    expose_monitoring: bool,
    /// How often the leader checks that all nodes have the same data; 0 disables it. Each check scans every
    /// node's state [default: 3600]
    #[arg(long, value_name = "SECONDS")]
    compare_interval_seconds: Option<u64>,
    /// Print the line that begins with `ready` as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Timeouts and limits")]
    config: ConfigArgs,
    /// Whether `--snapshot-after` and `--snapshot-after-bytes` also wait until the entries are as large as
    /// the latest snapshot (proportional), or not (fixed). Default: proportional. It has no effect on a state
    /// that is stored once, as on redb or fjall
    #[arg(long, help_heading = "Timeouts and limits", value_name = "POLICY", value_parser = snapshot_policy_parser())]
    snapshot_policy: Option<SnapshotPolicy>,
    /// Maximum client connections, lowered to fit the open-file limit. Peers, probes and admin calls do not
    /// count
    #[arg(
        long,
        help_heading = "Limits for clients",
        default_value_t = plan::CLIENT_CONNECTIONS,
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..=1_000_000)
    )]
    client_connections: u64,
    /// Maximum bytes of pending requests across all clients; further requests wait
    #[arg(long, help_heading = "Limits for clients", default_value_t = plan::REQUEST_BYTES, value_name = "BYTES")]
    request_bytes: u64,
    #[command(flatten)]
    tls: TlsArgs<P>,
    /// Also accept and make plaintext connections, while a cluster switches to TLS. A non-loopback address
    /// needs `--insecure`
    #[arg(long, requires = "tls_cert", help_heading = "TLS")]
    tls_optional: bool,
    /// Let every client certificate take backups, and change members and settings. By default, that needs the
    /// name admin.CLUSTER.openconsensus
    #[arg(long, requires = "tls_cert", help_heading = "TLS")]
    tls_clients_administer: bool,
    #[command(flatten)]
    autopilot: super::autopilot::AutopilotArgs,
}

impl<P: Service> ServeArgs<P> {
    /// The runtime of a node.
    ///
    /// # Errors
    ///
    /// The threads cannot be started.
    pub fn runtime(&self) -> io::Result<Runtime> {
        program::runtime(self.threads.map(usize::from))
    }

    /// A builder with the settings of these flags.
    ///
    /// # Errors
    ///
    /// The TLS files are invalid, or a flag needs a feature that is off.
    pub fn builder(&self, store: impl Into<P::Store>) -> Result<NodeBuilder<P>> {
        let mut builder = NodeBuilder::new(store, &self.cluster, &self.data_dir, &self.listen)
            .config_args(self.config.clone())
            .election_priority(self.election_priority.concat())
            .disk_reserve_bytes(self.disk_reserve_bytes)
            .client_connections_max(self.client_connections)
            .request_bytes_max(self.request_bytes)
            .peer_addresses(self.peer_via.clone().unwrap_or_default().0);
        if let Some(seconds) = self.compare_interval_seconds {
            builder = builder.compare_interval(Duration::from_secs(seconds));
        }
        if let Some(id) = self.id {
            builder = builder.id(id);
        }
        if !self.peers.is_empty() {
            builder = builder.peers(self.peers.concat());
        } else if let Some(members) = &self.init {
            builder = builder.initial_members(members.0.clone());
        } else if self.join {
            builder = builder.wait_to_be_added();
        }
        let plan = &mut builder.plan;
        plan.forbids_bootstrap = self.no_bootstrap;
        plan.bootstraps_at_once = self.bootstrap_at_once;
        plan.required_cluster = self.require_cluster_id;
        plan.log_hold_bytes = self.log_hold_bytes;
        plan.snapshot_policy = self.snapshot_policy;
        plan.keeps_slow_leader = self.no_slow_leader_transfer;
        plan.advertise.clone_from(&self.advertise);
        plan.log_segment_bytes = self.log_segment_bytes;
        plan.tls = self.tls.tls(&self.cluster, self.tls_optional)?;
        plan.clients_administer = self.tls_clients_administer;
        plan.insecure = self.insecure;
        plan.exposes_monitoring = self.expose_monitoring;
        plan.is_witness = self.witness;
        plan.zone.clone_from(&self.zone);
        plan.compresses = self.compress;
        plan.metrics.clone_from(&self.metrics);
        plan.dashboard.clone_from(&self.dashboard);
        Ok(self.autopilot.autopilot()?.into_iter().fold(builder, NodeBuilder::autopilot))
    }

    /// Starts the node, announces it on standard output, and runs it until SIGTERM or SIGINT. A node that
    /// [must restart](Node::must_restart) does so, and is announced again with its new id.
    ///
    /// # Errors
    ///
    /// Why it could not start, or stopped by itself.
    pub async fn run(&self, builder: NodeBuilder<P>) -> Result<Exit> {
        let mut signals = Signals::new()?;
        let limit_shutdown = signals.shutdown_limiter();
        let shutdown = async {
            let signal = signals.next().await;
            tracing::info!("{signal}: stopping");
        };
        let has_started = AtomicBool::new(false);
        let announce = |node: &Node<P>| {
            has_started.store(true, Ordering::Relaxed);
            self.announce(node);
        };
        match builder.run(shutdown, announce, limit_shutdown).await {
            Ok(()) => Ok(Exit::Done),
            Err(failure) if has_started.load(Ordering::Relaxed) => Err(failure),
            Err(failure) => Err(self.with_origin_of_name(failure)),
        }
    }

    /// Names the variable that set the cluster name, if a failure to start quotes that name. The operator may
    /// have set it for clients only, and must not conclude that the data directory is another node's.
    fn with_origin_of_name(&self, Failure { exit, mut text }: Failure) -> Failure {
        let (variable, name, default) = (env_name::<P>("CLUSTER"), &self.cluster, P::PROFILE.name());
        let is_origin = name != default && std::env::var(variable).is_ok_and(|value| value.trim() == name);
        let quotes = [format!("{name:?}"), format!(".{name}.openconsensus"), "--cluster".into()];
        if is_origin && quotes.iter().any(|quote| text.contains(quote)) {
            text = format!(
                "{variable} sets the cluster name {name:?}. If this node has run under another name, such as the default \
                 {default:?}, keep its data directory, and pass that name with --cluster.\n{text}"
            );
        }
        Failure { exit, text }
    }

    /// Prints the one line on standard output, for which scripts wait.
    fn announce(&self, node: &Node<P>) {
        let (id, cluster, listen, address) =
            (node.id(), &self.cluster, node.listen_address(), node.address());
        let dashboard = node.dashboard_address().map(|address| format!("http://{address}/"));
        let metrics = node.metrics_address().map(|address| format!("http://{address}/metrics"));
        outcome::announce(if self.json {
            serde_json::json!({
                "event": "ready",
                "id": id,
                "cluster": cluster,
                "listen": listen,
                "address": address,
                "dashboard": dashboard,
                "metrics": metrics,
            })
            .to_string()
        } else {
            format!(
                "ready: node {id} of cluster {cluster} at {address}, listening on {listen}{}{}",
                dashboard.map_or_else(String::new, |url| format!(", dashboard at {url}")),
                metrics.map_or_else(String::new, |url| format!(", metrics at {url}"))
            )
        });
    }
}

fn parse_priority(text: &str) -> Result<(String, u32), String> {
    let (address, priority) = text.split_once('=').ok_or_else(|| {
        format!("{text:?} is not host:port=priority, as in 127.0.0.1:7001=1; give all nodes the same list")
    })?;
    let invalid = |_| format!("{priority:?} is not a priority: a number from 0 to {}", u32::MAX);
    Ok((parse_reachable(address)?, priority.parse().map_err(invalid)?))
}

fn snapshot_policy_parser() -> impl TypedValueParser<Value = SnapshotPolicy> {
    PossibleValuesParser::new(["proportional", "fixed"])
        .map(|name| if name == "fixed" { SnapshotPolicy::Fixed } else { SnapshotPolicy::Proportional })
}

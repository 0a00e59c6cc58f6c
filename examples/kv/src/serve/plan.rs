//! The arguments of `kv serve`, and what they come to when they fit together.

use std::io;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use openconsensus::{Config, NodeOptions};
use openconsensus_network_grpc::{Subject, Tls};
use openconsensus_wal::WalOptions;
use tokio::runtime::{Builder, Runtime};

use super::limits::{LimitArgs, Limits};
use super::stores::LogStore;
use crate::address::{NodeList, has_any_port, is_any_host, is_reachable, parse_address, parse_port, split};
use crate::outcome::{Failure, Result};
use crate::settings::{ConfigArgs, Settings};
use crate::tls::TlsArgs;

/// `kv serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// The node id: a number that this cluster has never used for another node
    #[arg(long)]
    id: u64,
    /// Listen address; port 0 picks a free port. HOST:PORT/HOST:PORT separates peers from clients: use that form
    /// wherever this node's address is given
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    listen: String,
    /// Allow non-loopback addresses without TLS. Any client that reaches the port controls the cluster. If TLS is
    /// required, this affects only the read-only ports of `--metrics` and `--dashboard`
    #[arg(long)]
    insecure: bool,
    /// The data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The log store of a new node; default wal. An existing node keeps its store
    #[arg(long, value_enum, value_name = "STORE")]
    log_store: Option<LogStore>,
    /// The size of a WAL segment. There are at least two
    #[arg(long, default_value_t = 64 << 20, value_name = "BYTES")]
    log_segment_bytes: u64,
    /// Maximum bytes of log to retain for lagging peers, and of a follower's unapplied log. It must exceed what is
    /// written during one snapshot transfer. Default: about a quarter of the free disk space
    #[arg(long, value_name = "BYTES")]
    log_hold_bytes: Option<u64>,
    /// Disk space to reserve, capped at a quarter of the disk. A nearly full node releases it for deletes, and rejects
    /// writes that add data. Four times `--uncommitted-bytes` is enough; 0 disables it
    #[arg(long, default_value_t = 256 << 20, value_name = "BYTES")]
    disk_reserve_bytes: u64,
    /// The cluster name. Peers with another name are rejected
    #[arg(long, default_value = "kv")]
    cluster: String,
    /// The address that peers and clients use, if it differs from --listen
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    advertise: Option<String>,
    /// Bootstrap a cluster with these members. Pass the same list to all of them. Ignored if the directory has data
    #[arg(long, value_name = "1=HOST:PORT,...", conflicts_with = "join")]
    init: Option<NodeList>,
    /// Start empty and wait for `kv member add`. Ignored if the directory has data
    #[arg(long)]
    join: bool,
    /// Override these peers' addresses in the membership: after all addresses have changed, or for tunnels and proxies
    #[arg(long, value_name = "2=HOST:PORT,...")]
    peer_via: Option<NodeList>,
    /// Threads for clients and peers; disk I/O has its own. Default: one per core, but one on two cores
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Serve /metrics (Prometheus) and /health without TLS; port 0 picks a free port. A non-loopback address needs
    /// `--insecure`
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_port)]
    metrics: Option<String>,
    /// Serve the cluster dashboard without TLS; port 0 picks a free port. A non-loopback address needs `--insecure`
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_port)]
    dashboard: Option<String>,
    /// How often the leader checks that all nodes have the same data; 0 disables it. Each check scans every node's state
    #[arg(long, default_value_t = 3600, value_name = "SECONDS")]
    compare_interval_seconds: u64,
    /// Print the line that begins with `ready` as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Timeouts and limits")]
    config: ConfigArgs,
    #[command(flatten, next_help_heading = "Limits for clients")]
    limits: LimitArgs,
    #[command(flatten)]
    tls: TlsArgs,
    /// Also accept and make plaintext connections, while a cluster switches to TLS. A non-loopback address needs
    /// `--insecure`
    #[arg(long, requires = "tls_cert", help_heading = "TLS")]
    tls_optional: bool,
}

impl ServeArgs {
    /// The runtime of a node.
    ///
    /// # Errors
    ///
    /// The threads cannot be started.
    pub fn runtime(&self) -> io::Result<Runtime> {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        // On one thread, tasks run in the order in which they were woken: a connection writes the answers to all requests
        // that have become ready together, and nobody is woken to share the work. On two processors a second thread takes
        // from the disk's threads and from the clients more than it gives.
        let by_default = if processors <= 2 { 1 } else { processors };
        let mut builder = match self.threads.map_or(by_default, usize::from) {
            1 => Builder::new_current_thread(),
            threads => {
                let mut builder = Builder::new_multi_thread();
                builder.worker_threads(threads);
                builder
            }
        };
        builder.enable_all().build()
    }
}

/// How an empty node comes to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It is one of the first members.
    First(NodeList),
    /// It waits to be added.
    Joins,
    /// Nothing was said: there must be data.
    Restarts,
}

impl Origin {
    /// What was said, held against what is in the data folder.
    fn of(
        id: u64,
        advertise: Option<&str>,
        data_dir: &Path,
        init: Option<NodeList>,
        join: bool,
    ) -> Result<Self> {
        let is_fresh = is_fresh(data_dir)?;
        match init {
            Some(list) => {
                if is_fresh {
                    check_own_entry(id, advertise, &list)?;
                }
                Ok(Self::First(list))
            }
            None if join => Ok(Self::Joins),
            None if is_fresh => Err(Failure::usage(format!(
                "{} has no data: start a new cluster with --init 1=HOST:PORT,2=HOST:PORT,..., or add this node \
                 to one with --join; if it had data, this is the wrong directory",
                data_dir.display()
            ))),
            None => Ok(Self::Restarts),
        }
    }
}

/// Arguments that fit together.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) id: u64,
    pub(super) cluster: String,
    pub(super) listen: String,
    /// `None`: where it turns out to listen.
    pub(super) advertise: Option<String>,
    pub(super) data_dir: PathBuf,
    /// Said by the operator.
    pub(super) log_store: Option<LogStore>,
    pub(super) wal: WalOptions,
    pub(super) disk_reserve_bytes: u64,
    pub(super) origin: Origin,
    pub(super) peer_via: NodeList,
    pub(super) config: Config,
    pub(super) node_options: NodeOptions,
    pub(super) settings: Settings,
    pub(super) limits: Limits,
    pub(super) tls: Option<Tls>,
    pub(super) insecure: bool,
    pub(super) metrics: Option<String>,
    pub(super) dashboard: Option<String>,
    pub(super) compare_interval: Duration,
    pub(super) json: bool,
}

impl Plan {
    /// Checks what can be checked without touching anything.
    pub(super) fn new(args: ServeArgs) -> Result<Self> {
        let ServeArgs {
            id,
            listen,
            data_dir,
            log_store,
            log_segment_bytes,
            log_hold_bytes,
            disk_reserve_bytes,
            cluster,
            advertise,
            init,
            join,
            peer_via,
            metrics,
            dashboard,
            compare_interval_seconds,
            json,
            threads: _,
            config,
            limits,
            tls,
            tls_optional,
            insecure,
        } = args;
        let settings = Settings::new(config.clone());
        let config = config.config();
        config.clone().validate().map_err(|error| Failure::usage(format!("configuration: {error}")))?;
        let limits = Limits::new(&limits, &config)?;
        if cluster.is_empty() {
            return Err(Failure::usage("--cluster is empty: give the cluster a name"));
        }
        let tls = tls.tls(&cluster, tls_optional)?;
        if let Some(tls) = &tls {
            check_names(tls, id)?;
        }
        let advertise = own_address(&listen, advertise)?;
        let origin = Origin::of(id, advertise.as_deref(), &data_dir, init, join)?;
        let peer_via = peer_via.unwrap_or_default();
        let wal = WalOptions { segment_bytes: log_segment_bytes, ..WalOptions::default() };
        wal.check().map_err(|error| Failure::usage(format!("--log-segment-bytes: {error}")))?;
        Ok(Self {
            id,
            cluster,
            listen,
            advertise,
            data_dir,
            log_store,
            wal,
            disk_reserve_bytes,
            origin,
            peer_via,
            config,
            node_options: node_options(log_hold_bytes),
            settings,
            limits,
            tls,
            insecure,
            metrics,
            dashboard,
            compare_interval: Duration::from_secs(compare_interval_seconds),
            json,
        })
    }
}

/// The certificate is that of this node: its peers ask for the first name, clients for the second, and it calls other nodes as a
/// client too.
fn check_names(tls: &Tls, id: u64) -> Result<()> {
    for subject in [Subject::Node(&id.to_string()), Subject::AnyNode, Subject::Client] {
        tls.check_own(subject).map_err(Failure::usage)?;
    }
    Ok(())
}

/// Where others reach this node. `None`: where it turns out to listen.
fn own_address(listen: &str, advertise: Option<String>) -> Result<Option<String>> {
    let advertise = advertise.or_else(|| (!has_any_port(listen)).then(|| listen.to_owned()));
    let address = advertise.as_deref().unwrap_or(listen);
    if is_any_host(address) || advertise.is_some() && !is_reachable(address) {
        return Err(Failure::usage(format!(
            "peers cannot connect to {address}: name a host and a port that they can reach with --advertise"
        )));
    }
    if split(address).1.is_some() != split(listen).1.is_some() {
        return Err(Failure::usage(
            "--listen and --advertise do not fit together: name one port in both, or in both one for peers and one for clients",
        ));
    }
    Ok(advertise)
}

/// Whether no node has ever stored anything there.
///
/// # Errors
///
/// It cannot be read, or has something else in it: a node would mix its files with those of somebody.
fn is_fresh(dir: &Path) -> Result<bool> {
    let unreadable = |error| Failure::refused(format!("cannot read {}: {error}", dir.display()));
    // The state is made before the log.
    if dir.join("state.redb").try_exists().map_err(unreadable)? || LogStore::of(dir)?.is_some() {
        return Ok(false);
    }
    // A node makes these first, and may have come no further.
    cli_common::data_dir::check_unused(dir, &["reserve", "snapshots", "log"]).map(|()| true)
}

/// A first member must be in the list, under the address at which the others will look for it.
///
/// # Errors
///
/// What does not fit, and what would.
pub(super) fn check_own_entry(id: u64, advertise: Option<&str>, list: &NodeList) -> Result<()> {
    let ids: Vec<String> = list.0.keys().map(u64::to_string).collect();
    let Some(listed) = list.0.get(&id) else {
        return Err(Failure::usage(format!(
            "--init names nodes {} and not this one, node {id}: name every first member, or start with --join",
            ids.join(", ")
        )));
    };
    match advertise {
        Some(own) if own == listed => Ok(()),
        Some(own) => Err(Failure::usage(format!(
            "--init says that node {id} is at {listed}, but this node is at {own}: correct the list, or --listen, or \
             say --advertise {listed}"
        ))),
        None => Err(Failure::usage(format!(
            "--init says that node {id} is at {listed}, but --listen takes any free port: listen on that of {listed}, \
             or say --advertise {listed}"
        ))),
    }
}

fn node_options(log_hold_bytes: Option<u64>) -> NodeOptions {
    log_hold_bytes.into_iter().fold(NodeOptions::default(), NodeOptions::log_hold_bytes_max)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;
    use tokio::runtime::RuntimeFlavor;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        serve: ServeArgs,
    }

    fn plan(dir: &Path, line: &str) -> Result<Plan> {
        let mut args = vec!["serve", "--data-dir", dir.to_str().unwrap()];
        args.extend(line.split_whitespace());
        Plan::new(Line::try_parse_from(args).map_err(Failure::usage)?.serve)
    }

    #[test]
    fn a_first_member_is_in_the_list_at_its_own_address() {
        let dir = tempfile::tempdir().unwrap();
        let list = "--init 1=h:1,2=h:2";
        let first = plan(dir.path(), &format!("--id 1 --listen h:1 {list}")).unwrap();
        assert_eq!(first.origin, Origin::First("1=h:1,2=h:2".parse().unwrap()));
        assert_eq!(first.advertise.as_deref(), Some("h:1"));
        assert!(plan(dir.path(), &format!("--id 2 --listen 0.0.0.0:9 --advertise h:2 {list}")).is_ok());
        for (wrong, says) in [
            (format!("--id 3 --listen h:3 {list}"), "not this one, node 3"),
            (format!("--id 1 --listen h:7 {list}"), "node 1 is at h:1, but this node is at h:7"),
            (format!("--id 1 --listen h:0 {list}"), "any free port"),
            (format!("--id 1 --listen 0.0.0.0:1 {list}"), "--advertise"),
            (format!("--id 1 --listen h:1/h:3 --advertise h:1 {list}"), "do not fit together"),
            ("--id 1 --listen h:1 --init 1=h:1,1=h:2".into(), "named twice"),
            ("--id 1 --listen h:1".into(), "has no data"),
            (format!("--id 1 --listen h:1 --join {list}"), "cannot be used with"),
            (format!("--id 1 --listen h:1 {list} --heartbeat-interval-ms 900"), "heartbeat_interval_ms"),
        ] {
            let error = plan(dir.path(), &wrong).unwrap_err();
            assert!(error.text.contains(says), "{wrong}: {error}");
            assert_eq!(error.exit, crate::outcome::Exit::Usage);
        }
    }

    #[test]
    fn a_node_runs_on_as_many_threads_as_are_wanted() {
        let runtime = |line: &str| {
            let args = format!("serve --id 1 --listen h:1 --data-dir x {line}");
            let line = Line::try_parse_from(args.split_whitespace()).map_err(|error| error.to_string())?;
            line.serve.runtime().map_err(|error| error.to_string())
        };
        let one = runtime("--threads 1").unwrap();
        assert_eq!(one.handle().runtime_flavor(), RuntimeFlavor::CurrentThread);
        let three = runtime("--threads 3").unwrap();
        assert_eq!(three.handle().runtime_flavor(), RuntimeFlavor::MultiThread);
        assert_eq!(three.metrics().num_workers(), 3);
        let processors = std::thread::available_parallelism().unwrap().get();
        let expected = if processors <= 2 { 1 } else { processors };
        assert_eq!(runtime("").unwrap().metrics().num_workers(), expected);
        assert!(runtime("--threads 0").unwrap_err().contains("0 is not in 1..=1024"));
    }

    #[test]
    fn with_data_nothing_need_be_said_and_the_list_is_not_looked_at() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(plan(dir.path(), "--id 1 --listen h:1 --join").unwrap().origin, Origin::Joins);
        fs::write(dir.path().join("log.redb"), "").unwrap();
        assert_eq!(plan(dir.path(), "--id 1 --listen h:1").unwrap().origin, Origin::Restarts);
        assert!(plan(dir.path(), "--id 1 --listen h:1 --init 2=h:2").is_ok());
    }

    /// A typing mistake was enough for a node to put its files into `/etc`.
    #[test]
    fn a_folder_with_files_of_somebody_else_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        assert!(plan(dir.path(), "--id 1 --listen h:1 --join").is_ok(), "the root of a new file system");
        fs::write(dir.path().join("passwd"), "").unwrap();
        for how in ["--join", "--init 1=h:1", ""] {
            let error = plan(dir.path(), &format!("--id 1 --listen h:1 {how}")).unwrap_err();
            assert!(error.text.contains("is not a data directory: it has passwd"), "{how}: {error}");
        }
        // As `/var` has one.
        fs::create_dir(dir.path().join("log")).unwrap();
        assert!(plan(dir.path(), "--id 1 --listen h:1 --join").is_err(), "the log is of somebody else");
        fs::write(dir.path().join("state.redb"), "").unwrap();
        assert!(plan(dir.path(), "--id 1 --listen h:1").is_ok(), "a node was here before");
    }

    /// A first start had failed for want of room, and the second one took what was left of it for files of somebody else.
    #[test]
    fn a_node_that_did_not_get_far_at_its_first_start_can_be_started_again() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("reserve"), "").unwrap();
        assert_eq!(plan(dir.path(), "--id 1 --listen h:1 --join").unwrap().origin, Origin::Joins);
    }

    #[test]
    fn the_room_for_requests_has_room_for_one() {
        let dir = tempfile::tempdir().unwrap();
        let error = plan(dir.path(), "--id 1 --listen h:1 --join --request-bytes 1000000").unwrap_err();
        assert!(error.text.contains("allowed: 18874368 or more"), "{error}");
    }

    /// Without a limit in bytes, 1.5 GiB of log were kept for a state of 2 MiB.
    #[test]
    fn the_log_is_limited_in_bytes_unless_told_otherwise() {
        let dir = tempfile::tempdir().unwrap();
        let config =
            |more: &str| plan(dir.path(), &format!("--id 1 --listen h:1 --join {more}")).unwrap().config;
        let limited = config("");
        assert_eq!(
            (limited.snapshot_after_bytes, limited.tuning.log_keep_bytes),
            (Some(256 << 20), 256 << 20)
        );
        assert_eq!(config("--snapshot-after-bytes 0").snapshot_after_bytes, None);
    }

    #[test]
    fn peers_must_be_able_to_reach_the_node() {
        let dir = tempfile::tempdir().unwrap();
        for wrong in ["0.0.0.0:1", "[::]:1", "0.0.0.0:0", "h:1 --advertise h:0"] {
            let error = plan(dir.path(), &format!("--id 1 --join --listen {wrong}")).unwrap_err();
            assert!(error.text.contains("cannot connect"), "{wrong}: {error}");
        }
        let any = plan(dir.path(), "--id 1 --join --listen 127.0.0.1:0").unwrap();
        assert_eq!(any.advertise, None);
    }
}

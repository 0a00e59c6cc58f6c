//! `shards serve`: starts and stops a host.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv::address::parse_port;
use kv::cli::parse_seconds;
use kv::http::Port;
use kv::outcome::{Exit, Failure, Result};
use kv::tls::TlsArgs;
use kv::via::{Via, parse_detour};
use openconsensus::{Config, Host, TokioRuntime, Tuning};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};

use crate::Shard;
use crate::dashboard::Dashboard;
use crate::data_dir;
use crate::directory::{HOSTS_MAX, HostInfo};
use crate::grpc::{Grpc, service};
use crate::scheduler::Goals;
use crate::server::Server;
use crate::store::CACHE_MIB;

/// How many leaderships a host that stops gives away at a time.
const HANDED_OVER_AT_ONCE: usize = 64;

/// `shards serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// Host id, from 1 to 999. Never reuse an id
    #[arg(value_parser = clap::value_parser!(u64).range(1..HOSTS_MAX))]
    id: u64,
    /// Address to listen on, for clients and peers
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_port)]
    listen: String,
    /// Data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Hosts of the cluster to join. Without this flag, the host bootstraps a new cluster
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = parse_port)]
    join: Vec<String>,
    /// Reach peers through other addresses, such as tunnels or proxies
    #[arg(long, value_name = "HOST:PORT=HOST:PORT,...", value_delimiter = ',', value_parser = parse_detour)]
    peer_via: Vec<(String, String)>,
    /// Failure zone. The replicas of a region are placed in different zones where possible
    #[arg(long, default_value = "")]
    zone: String,
    /// Size above which a region splits. Use the same value on all hosts
    #[arg(long, default_value_t = 64, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..))]
    region_mib: u64,
    /// Time after which the replicas of an unreachable host are replaced. Use the same value on all hosts
    #[arg(long, default_value = "60", value_name = "SECONDS", value_parser = parse_seconds)]
    gone_after: Duration,
    /// How long old versions stay readable. A transaction must commit within half of it. Use the same value on all hosts
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(60..=604_800))]
    retention: u64,
    /// Threads for networking and consensus. Default: 1 on up to two cores, otherwise one per core
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Maximum clock drift between hosts, in parts per million. Lease reads are linearizable only within this bound.
    /// 0 disables leases: a quorum confirms every read
    #[arg(long, default_value_t = 1000, value_name = "PPM")]
    lease_drift_ppm: u64,
    /// Size of the database's page cache
    #[arg(long, default_value_t = CACHE_MIB, value_name = "MIB")]
    cache_mib: u32,
    /// Address of the web dashboard
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_port)]
    dashboard: Option<String>,
    /// Allow listening on non-loopback addresses without TLS
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Runs a host until it is told to stop.
///
/// # Errors
///
/// The host could not start, or its database failed.
pub(crate) async fn run(args: ServeArgs) -> Result<Exit> {
    let tls = args.tls.tls("shards", false)?;
    let page = Port::bind(args.dashboard.as_deref(), "the dashboard", args.insecure).await?;
    let port = GrpcServer::bind(&args.listen).await.map_err(Failure::refused)?;
    if tls.is_none() && !args.insecure && !port.local_addr().ip().is_loopback() {
        let what = format!("{} is not a loopback address: configure TLS or pass --insecure", args.listen);
        return Err(Failure::usage(what));
    }
    let address = port.local_addr().to_string();
    let port = if let Some(tls) = tls.clone() { port.with_tls(tls) } else { port };
    let config = GrpcConfig::new("shards");
    let network = match tls.clone() {
        Some(tls) => GrpcNetwork::<Shard>::with_connector(config, tls, args.id),
        None => GrpcNetwork::new(config, args.id),
    };
    let network = network.map_err(Failure::refused)?;

    let replicas = data_dir::open(&args.data_dir, args.id, args.cache_mib)?;
    let store = replicas.store().clone();
    let tuning = Tuning { write_stall_timeout_ms: 1000, ..Tuning::default() };
    let config = Config {
        election_timeout_ms: 500,
        lease_clock_drift_ppm_max: Some(args.lease_drift_ppm).filter(|ppm| 0 < *ppm),
        forward_writes: false,
        tuning,
        ..Config::default()
    };
    let detours: BTreeMap<String, String> = args.peer_via.into_iter().collect();
    let via = Via { network: network.clone(), detours: detours.clone() };
    let host = Host::start(args.id, config, TokioRuntime, via, replicas.clone()).await;
    let host = host.map_err(Failure::refused)?;

    let info = HostInfo { address: address.clone(), zone: args.zone, leaves: false };
    let goals = Goals {
        region_bytes_max: args.region_mib << 20,
        gone_after: args.gone_after,
        kept_for: Duration::from_secs(args.retention),
        ..Goals::default()
    };
    let directory = if args.join.is_empty() { vec![address.clone()] } else { args.join.clone() };
    let grpc = Grpc::new(tls).via(detours);
    // A host that joins knows the others, and later all who keep the directory are known.
    let dashboard = Dashboard::new(grpc.client(directory.clone()));
    let transport = (TokioRuntime, grpc);
    let server = Server::start(host.clone(), info, replicas, transport, directory, goals);
    let serving = port.serve(
        network.service(host.clone()),
        Some(crate::api::services(server.clone()).with(service(server.clone()))),
    );
    if args.join.is_empty() {
        server.begin().await.map_err(Failure::refused)?;
    }
    let page = page.map(|page| page.serve(dashboard)).transpose()?;
    let shown =
        page.as_ref().map_or_else(String::new, |page| format!(", dashboard at http://{}/", page.address()));
    let mut signals = cli_common::signals::Signals::new()?;
    cli_common::outcome::announce(format!("ready: host {} at {address}{shown}", args.id));

    let exit = tokio::select! {
        _ = signals.next() => Ok(Exit::Done),
        error = store.failed() => {
            let file = args.data_dir.join(data_dir::DATABASE);
            Err(Failure::fatal(format!("{}: {}", file.display(), data_dir::with_remedy(&error, args.id))))
        }
    };
    tracing::info!("stopping");
    if exit.is_ok() {
        host.hand_over(HANDED_OVER_AT_ONCE).await;
    }
    host.shutdown().await;
    serving.shutdown().await;
    exit
}

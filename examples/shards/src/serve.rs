//! `shards serve`: starts and stops a host.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::TlsArgs;
use clap::Args;
use cli_common::outcome::{Exit, Failure, Result};
use cli_common::signals::Signals;
use openconsensus::{
    AsyncRuntime, Config, Fatal, Host, HostOptions, OpenError, PostcardCodec, StartError, TokioRuntime,
    Tuning,
};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Subject, Tls};
use openconsensus_service::cli::parse_seconds;
use openconsensus_service::unstable::address::parse_detour;
use openconsensus_service::unstable::address::{has_any_port, parse_list, parse_port, parse_reachable};
use openconsensus_service::unstable::http::Port;
use openconsensus_service::unstable::{lease_promise, open_files};
use openconsensus_store_common::reserve::Reserve;

use crate::Shard;
use crate::dashboard::Dashboard;
use crate::data_dir;
use crate::directory::{DIRECTORY, HOSTS_MAX, HostInfo};
use crate::grpc::{Grpc, service};
use crate::limits::RETENTION_MIN;
use crate::monitor::{Monitor, storage_failure, watch_disk};
use crate::replicas::{Logs, Replicas};
use crate::scheduler::Goals;
use crate::server::Server;
use crate::store::{CACHE_MIB, Identity, Store};

/// How many leadership transfers a graceful shutdown runs concurrently.
const CONCURRENT_TRANSFERS_MAX: usize = 64;
/// Leaves time to close the stores before [`Signals`] ends the process.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an empty host listens for hosts of an existing deployment before it bootstraps.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(1);

/// `shards serve`.
#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    /// Host id, from 1 to 999. Unique in the deployment
    #[arg(value_parser = clap::value_parser!(u64).range(1..HOSTS_MAX))]
    id: u64,
    /// Address to listen on, for clients and peers
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| parse_port(text.trim()))]
    listen: String,
    /// Address at which clients and peers reach this host. Defaults to the listen address
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| parse_reachable(text.trim()))]
    advertise: Option<String>,
    /// Data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Hosts of the cluster to join. Without this flag, an empty host bootstraps a new cluster, which grows
    /// only once that host has restarted with it
    #[arg(long, value_name = "HOST:PORT,...", value_parser = |list: &str| parse_list(list, parse_port))]
    join: Vec<Vec<String>>,
    /// Reach peers through other addresses, such as tunnels or proxies
    #[arg(long, value_name = "HOST:PORT=HOST:PORT,...", value_parser = |list: &str| parse_list(list, parse_detour))]
    peer_via: Vec<Vec<(String, String)>>,
    /// Failure zone. The replicas of a region are placed in different zones where possible
    #[arg(long, default_value = "")]
    zone: String,
    /// Size above which a region splits. Use the same value on all hosts
    #[arg(long, default_value_t = 64, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..))]
    region_mib: u64,
    /// Time after which the replicas of an unreachable host are replaced. Use the same value on all hosts
    #[arg(long, default_value = "60", value_name = "SECONDS", value_parser = parse_seconds)]
    gone_after: Duration,
    /// How long old versions stay readable, at least 60. A transaction must commit within half of it. Use the
    /// same value on all hosts
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(RETENTION_MIN.as_secs()..=604_800))]
    retention: u64,
    /// Threads for networking and consensus. Default: 1 on up to two cores, otherwise one per core
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// A follower campaigns after one to two times this long without a leader, from 100 to 10000. Raise it
    /// for overloaded or distant hosts; it also scales the time until a host is down or a replica is stalled.
    /// Use the same value on all hosts.
    #[arg(long, default_value_t = 500, value_name = "MS", value_parser = clap::value_parser!(u64).range(100..=10_000))]
    election_timeout_ms: u64,
    /// Enable lease reads, with this maximum clock drift between hosts in parts per million. They are
    /// linearizable only within this bound, which a suspended virtual machine exceeds. With 0, a quorum
    /// confirms every read
    #[arg(long, default_value_t = 0, value_name = "PPM")]
    lease_drift_ppm: u64,
    /// Size of the database's page cache
    #[arg(long, default_value_t = CACHE_MIB, value_name = "MIB")]
    cache_mib: u32,
    /// Maximum bytes of log to retain for lagging peers, and of a follower's unapplied log, for all regions
    /// together. It must exceed what is written during one snapshot transfer. Default: about a quarter of the
    /// free disk space
    #[arg(long, value_name = "BYTES")]
    log_hold_bytes: Option<u64>,
    /// Address of the web dashboard
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| parse_port(text.trim()))]
    dashboard: Option<String>,
    /// Address for /metrics (Prometheus) and /health
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| parse_port(text.trim()))]
    metrics: Option<String>,
    /// With less free disk space, the host gets no new replicas, and its replicas move to other hosts
    #[arg(long, default_value_t = 128, value_name = "MIB")]
    min_free_mib: u32,
    /// Disk space to reserve, capped at a quarter of the disk. A nearly full host releases it for deletes,
    /// and rejects writes that add data. 0 disables it
    #[arg(long, default_value_t = 256 << 20, value_name = "BYTES")]
    disk_reserve_bytes: u64,
    /// Allow non-loopback addresses for the read-only ports of `--metrics` and `--dashboard`. It opens no
    /// other port
    #[arg(long)]
    expose_monitoring: bool,
    /// Allow non-loopback addresses without TLS, as behind a service mesh. Any client that reaches the port
    /// controls the deployment
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Let every client certificate split, merge and move regions, and drain hosts. By default, that needs
    /// the name admin.shards.openconsensus
    #[arg(long, requires = "tls_cert", help_heading = "TLS")]
    tls_clients_administer: bool,
}

/// Runs a host until it receives a stop signal.
///
/// # Errors
///
/// The host could not start, or its database failed.
pub(crate) async fn run(args: ServeArgs) -> Result<Exit> {
    // `Signals` ignores SIGHUP too, but only after the start, which is long with many regions.
    #[cfg(unix)]
    let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
    let tls = args.tls.tls("shards", false)?;
    tls.iter().try_for_each(|tls| tls.check_own(Subject::AnyNode)).map_err(Failure::usage)?;
    let is_exposed = args.expose_monitoring || args.insecure;
    let dashboard = Port::bind(args.dashboard.as_deref(), "the dashboard", is_exposed).await?;
    let monitor = Port::bind(args.metrics.as_deref(), "the metrics", is_exposed).await?;
    let port = bind(&args, tls.clone()).await?;
    let address = args.advertise.clone().unwrap_or_else(|| port.local_addr().to_string());
    if args.advertise.is_none() && port.local_addr().ip().is_unspecified() {
        tracing::warn!(address, "other machines cannot reach this address: pass --advertise");
    }

    tracing::info!(dir = %args.data_dir.display(), "verifying the data directory");
    let (replicas, reserve) =
        data_dir::open(&args.data_dir, args.id, args.cache_mib, args.disk_reserve_bytes)?;
    lease_promise::keep(&args.data_dir).await?;
    let store = replicas.store().clone();
    let (host, network) = start_host(&args, tls.clone(), &replicas).await?;

    let info = HostInfo { address: address.clone(), zone: args.zone.trim().to_owned(), leaves: false };
    let goals = Goals {
        region_bytes_max: args.region_mib << 20,
        gone_after: args.gone_after,
        kept_for: Duration::from_secs(args.retention),
        ..Goals::default()
    };
    let grpc = Grpc::new(tls.clone()).via(args.peer_via.iter().flatten().cloned().collect());
    let transport = (TokioRuntime, grpc);
    let server = Server::start(host.clone(), info, replicas, transport, args.join.concat(), goals);
    let reserve = Arc::new(reserve);
    server.set_reserve(reserve.clone());
    let requests = service(server.clone(), tls.is_some() && !args.tls_clients_administer);
    let serving =
        port.serve(network.service(host.clone()), Some(crate::api::services(server.clone()).with(requests)));
    if args.join.is_empty() {
        if server.is_empty()? && !has_any_port(&args.listen) {
            TokioRuntime.sleep_until(TokioRuntime.now() + BOOTSTRAP_DELAY).await;
        }
        server.begin().await.map_err(Failure::refused)?;
    }
    let dashboard = dashboard.map(|port| port.serve(Dashboard::new(server.gateway().clone()))).transpose()?;
    let monitor = monitor.map(|port| port.serve(Monitor { server: server.clone(), tls })).transpose()?;
    let mut ready = format!("ready: host {} at {address}", args.id);
    ready.extend(monitor.as_ref().map(|port| format!(", metrics at http://{}/metrics", port.address())));
    ready.extend(dashboard.as_ref().map(|port| format!(", dashboard at http://{}/", port.address())));
    let mut signals = Signals::new()?;
    cli_common::outcome::announce(ready);

    let exit = tokio::select! {
        _ = signals.next() => Ok(Exit::Done),
        failure = supervise(&args, &server, &store, &reserve) => Err(failure),
        reason = server.rejected_as_duplicate() => Err(Failure::refused(reason)),
        reason = fenced(&host) => Err(Failure::refused(reason)),
    };
    tracing::info!("stopping");
    match &exit {
        Ok(_) => drop(tokio::time::timeout(TRANSFER_TIMEOUT, host.hand_over(CONCURRENT_TRANSFERS_MAX)).await),
        Err(failure) => signals.limit_shutdown(failure),
    }
    host.shutdown().await;
    serving.shutdown().await;
    exit
}

/// Resolves once the local replica of the directory is fenced.
async fn fenced(host: &Host<Shard>) -> Fatal {
    loop {
        if let Some(directory) = host.get(DIRECTORY)
            && let fenced @ Fatal::Fenced(_) = directory.stopped().await
        {
            return fenced;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Binds the port for clients and peers.
async fn bind(args: &ServeArgs, tls: Option<Tls>) -> Result<GrpcServer> {
    let port = tls.into_iter().fold(GrpcServer::bind(&args.listen).await?, GrpcServer::with_tls);
    port.check(&grpc_config(args)).map_err(|_| {
        Failure::usage(format!("{} is not a loopback address: configure TLS or pass --insecure", args.listen))
    })?;
    Ok(port)
}

fn grpc_config(args: &ServeArgs) -> GrpcConfig {
    GrpcConfig { insecure: args.insecure, ..GrpcConfig::new("shards") }
}

async fn start_host<L: Logs>(
    args: &ServeArgs,
    tls: Option<Tls>,
    replicas: &Replicas<L>,
) -> Result<(Host<Shard>, GrpcNetwork<Shard, PostcardCodec>)> {
    let mut config = grpc_config(args);
    config.client_connections_max = open_files::client_connections_max(config.client_connections_max);
    let network = match tls {
        Some(tls) => GrpcNetwork::<Shard, PostcardCodec>::with_connector(config, tls, args.id),
        None => GrpcNetwork::new(config, args.id),
    };
    let network = network.map_err(Failure::refused)?;
    let overrides: BTreeMap<String, String> = args.peer_via.iter().flatten().cloned().collect();
    let addresses = replicas.addresses().clone();
    let network = network.with_resolver(move |host, listed: &str| {
        let current = addresses.get(host);
        overrides.get(current.as_deref().unwrap_or(listed)).cloned().or(current)
    });
    let Identity { store, deployment } = replicas.store().identify(Identity::new(&TokioRuntime)).await?;
    let options = HostOptions::default().store(store).deployment(deployment.unwrap_or_default());
    let host = Host::start_with(
        args.id,
        raft_config(args),
        TokioRuntime,
        network.clone(),
        replicas.clone(),
        options,
    );
    let host = host.await.map_err(Failure::refused)?;
    let directory = replicas.store().read()?.replica(DIRECTORY)?.filter(|_| host.get(DIRECTORY).is_none());
    if let Some(directory) = directory
        && let Err(OpenError::Start(fenced @ StartError::HistoryConflict(_))) =
            host.open(DIRECTORY, directory.id).await
    {
        host.shutdown().await;
        return Err(Failure::refused(fenced));
    }
    Ok((host, network))
}

fn raft_config(args: &ServeArgs) -> Config {
    let (election_timeout_ms, defaults) = (args.election_timeout_ms, Tuning::default());
    let tuning = Tuning {
        write_stall_timeout_ms: 1000.max(2 * election_timeout_ms),
        transfer_timeout_ms: defaults.transfer_timeout_ms.max(election_timeout_ms),
        write_outcome_timeout_ms: defaults.write_outcome_timeout_ms.max(4 * election_timeout_ms),
        read_timeout_ms: defaults.read_timeout_ms.max(4 * election_timeout_ms),
        log_hold_bytes_max: args.log_hold_bytes,
        ..defaults
    };
    Config {
        election_timeout_ms,
        lease_clock_drift_ppm_max: Some(args.lease_drift_ppm).filter(|ppm| 0 < *ppm),
        forward_writes: false,
        tuning,
        ..Config::default()
    }
}

/// Watches the storage until it fails.
async fn supervise<L: Logs>(
    args: &ServeArgs,
    server: &Server<TokioRuntime, L, Grpc>,
    store: &Store,
    reserve: &Reserve,
) -> Failure {
    let dir = &args.data_dir;
    Failure::fatal(tokio::select! {
        biased;
        error = store.failed() => {
            format!("{}: {}", dir.join(data_dir::DATABASE).display(), data_dir::with_remedy(&error, args.id))
        }
        (group, fatal) = storage_failure(server) => format!("{}: region {group}: {fatal}", dir.display()),
        never = watch_disk(server, dir, reserve, u64::from(args.min_free_mib) << 20) => never,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Serve {
        #[command(flatten)]
        args: ServeArgs,
    }

    #[test]
    fn other_timeouts_scale_with_the_election_timeout() {
        let config = |flags: &str| {
            let line = format!("serve 1 --listen 127.0.0.1:0 --data-dir data {flags}");
            Serve::try_parse_from(line.split_whitespace()).map(|serve| raft_config(&serve.args))
        };
        for (flags, election, stall) in [
            ("", 500, 1000),
            ("--election-timeout-ms 100", 100, 1000),
            ("--election-timeout-ms 10000", 10_000, 20_000),
        ] {
            let config = config(flags).unwrap();
            assert_eq!((config.election_timeout_ms, config.tuning.write_stall_timeout_ms), (election, stall));
            assert_eq!(config.lease_clock_drift_ppm_max, None, "reads depend on no clock by default");
            config.validate().unwrap();
        }
        assert!(config("--election-timeout-ms 99").is_err());
    }
}

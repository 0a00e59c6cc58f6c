//! The metrics of a node's resource use, client requests and certificates.

use std::fs;

use crate::Profile;
use crate::metrics::{Scrape, clock};
use crate::tls::TlsStatus;

use openconsensus_store_common::reserve::Room;

use crate::server::{DiskBytes, NetworkStatus, NodeInfo, Outcomes};

/// The sources of these metrics.
pub(super) struct Usage {
    profile: Profile,
    info: NodeInfo,
    network: Box<dyn NetworkStatus>,
    outcomes: Outcomes,
}

impl Usage {
    pub(super) fn new(
        profile: Profile,
        info: NodeInfo,
        network: Box<dyn NetworkStatus>,
        outcomes: Outcomes,
    ) -> Self {
        Self { profile, info, network, outcomes }
    }

    /// The sizes of the node's files.
    pub(super) async fn disk(&self) -> DiskBytes {
        DiskBytes::of(&self.info).await
    }

    pub(super) fn add_to(&self, scrape: &mut Scrape, node: u64, disk: DiskBytes) {
        let id = node.to_string();
        let label = ("node", id.as_str());
        let version = [label, ("version", self.profile.version)];
        scrape.gauge(&self.name("build_info"), "1, with the version of the program", &version, 1.0);
        let seconds = clock::now_ms() as f64 / 1e3;
        scrape.gauge(&self.name("clock_timestamp_seconds"), "The node's wall clock", &[label], seconds);
        let DiskBytes { log, state, snapshots, free } = disk;
        let parts = [("log", log), ("state", state), ("snapshots", snapshots)];
        // A failed measurement has no samples.
        for (part, bytes) in parts.into_iter().filter(|_| 0 < disk.total()) {
            scrape.gauge(
                &self.name("disk_bytes"),
                "Size of the node's files",
                &[label, ("part", part)],
                bytes as f64,
            );
        }
        let is_in_use = self.info.reserve.room() != Room::Enough;
        let gauges = [
            (self.name("disk_free_bytes"), "Free disk space, excluding the reserve", free),
            (
                self.name("disk_reserve_in_use"),
                "1 while the disk is nearly full and the node stores no more data, else 0",
                Some(is_in_use.into()),
            ),
            ("process_resident_memory_bytes".into(), "Resident memory", resident_bytes()),
            ("process_open_fds".into(), "Open files and connections", open_files()),
        ];
        add_gauges(scrape, node, &gauges);
        scrape.counter(
            &self.name("calls_refused_total"),
            "Calls from other nodes that were rejected: wrong address, cluster name, version or certificate",
            &[label],
            self.network.refused_calls().count as f64,
        );
        self.outcomes.add_to(scrape, node);
    }

    /// Adds whether the node serves clients, and the peers that have stopped for a conflict of histories.
    pub(super) fn add_service(&self, scrape: &mut Scrape, node: u64, serves: bool, conflicts: &[u64]) {
        let help = "1 while the node passes /health, else 0";
        add_gauges(scrape, node, &[(self.name("serves_clients"), help, Some(serves.into()))]);
        let help = "1 for a peer that has stopped, because it has committed entries that this leader lacks";
        for peer in conflicts {
            let labels = [("node", &*node.to_string()), ("peer", &*peer.to_string())];
            scrape.gauge(&self.name("peer_history_conflict"), help, &labels, 1.0);
        }
    }

    /// Adds whether the node is pinned, and to which cluster.
    pub(super) fn add_pin(&self, scrape: &mut Scrape, node: u64, required: Option<&str>) {
        let labels = [("node", &*node.to_string()), ("cluster_id", required.unwrap_or_default())];
        let help = "1, with the id, if the node runs with --require-cluster-id, else 0";
        scrape.gauge(&self.name("pinned"), help, &labels, required.is_some().into());
    }

    fn name(&self, suffix: &str) -> String {
        format!("{}_{suffix}", self.profile.prefix())
    }

    /// Adds the gauges of a node with TLS.
    pub(super) fn add_tls(&self, scrape: &mut Scrape, node: u64, status: &TlsStatus) {
        scrape.tls(&self.profile.prefix(), &[("node", &node.to_string())], status);
    }
}

/// Adds each (name, help, value) whose value is known.
fn add_gauges(scrape: &mut Scrape, node: u64, gauges: &[(String, &str, Option<u64>)]) {
    for (name, help, value) in gauges {
        if let Some(value) = value {
            scrape.gauge(name, help, &[("node", &node.to_string())], *value as f64);
        }
    }
}

/// `None` on a system without `/proc`.
fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// `None` on a system without `/proc`.
fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use openconsensus_memstore::kv::Kv;
    use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork};
    use openconsensus_store_common::reserve::Reserve;

    use super::*;

    /// Alerts see only metrics, so it is not enough to report a full disk in the status and the log.
    #[tokio::test]
    async fn metrics_report_free_space_and_reserve_use() {
        let dir = tempfile::tempdir().unwrap();
        let free = Arc::new(AtomicU64::new(1 << 30));
        let seen = free.clone();
        let reserve = Reserve::open_with(dir.path(), 1 << 20, move |_| Ok(seen.load(Ordering::SeqCst)));
        let info = NodeInfo {
            cluster: "test".into(),
            address: "h:1".into(),
            data_dir: dir.path().into(),
            log: dir.path().join("log"),
            reserve: Arc::new(reserve.unwrap()),
            started: Instant::now(),
        };
        let network =
            GrpcNetwork::<Kv, openconsensus::PostcardCodec>::new(GrpcConfig::new("test"), 7).unwrap();
        let usage = Usage::new(Profile::new("test", "1"), info, Box::new(network), Outcomes::default());
        let disk = usage.disk().await;
        let in_use = || {
            let mut scrape = Scrape::default();
            usage.add_to(&mut scrape, 7, disk);
            let text = scrape.encode();
            let value = |name: &str| {
                let series = format!("{name}{{node=\"7\"}} ");
                let line = text.lines().find_map(|line| line.strip_prefix(series.as_str()));
                line.unwrap_or_else(|| panic!("{name} is not in {text}")).parse::<u64>().unwrap()
            };
            assert!(0 < value("test_disk_free_bytes"));
            assert!(!text.contains("test_disk_bytes"), "no file was measured: {text}");
            value("test_disk_reserve_in_use")
        };
        assert_eq!(in_use(), 0);
        free.store(1 << 17, Ordering::SeqCst);
        usage.info.reserve.look().unwrap();
        assert_eq!(in_use(), 1);
        free.store(1 << 30, Ordering::SeqCst);
        usage.info.reserve.look().unwrap();
        assert_eq!(in_use(), 0);
    }
}

//! What a node takes of its machine and how its clients fare, as samples for Prometheus.

use std::fmt::{Display, Write as _};
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::{GrpcNetwork, TlsStatus};
use openconsensus_store_common::reserve::Room;

use crate::service::{DiskBytes, NodeInfo, Outcomes};

/// Where it is read from.
pub(super) struct Usage {
    info: NodeInfo,
    network: GrpcNetwork<Kv>,
    outcomes: Outcomes,
}

impl Usage {
    pub(super) fn new(info: NodeInfo, network: GrpcNetwork<Kv>, outcomes: Outcomes) -> Self {
        Self { info, network, outcomes }
    }

    /// What its files take.
    pub(super) async fn disk(&self) -> DiskBytes {
        DiskBytes::of(&self.info).await
    }

    /// As it is now.
    pub(super) fn write(&self, node: u64, disk: DiskBytes, text: &mut String) {
        let mut gauge = |name: &str, help: &str, samples: &[(&str, Option<u64>)]| {
            let known = samples.iter().filter_map(|(labels, value)| Some((labels, (*value)?)));
            let samples: String =
                known.map(|(labels, value)| format!("{name}{{node=\"{node}\"{labels}}} {value}\n")).collect();
            if !samples.is_empty() {
                family(text, name, "gauge", help);
                text.push_str(&samples);
            }
        };
        let version = format!(",version=\"{}\"", env!("CARGO_PKG_VERSION"));
        gauge("kv_build_info", "1, with the version of the program", &[(&version, Some(1))]);
        let DiskBytes { log, state, snapshots, free } = disk;
        let parts = [
            (",part=\"log\"", Some(log)),
            (",part=\"state\"", Some(state)),
            (",part=\"snapshots\"", Some(snapshots)),
        ];
        gauge("kv_disk_bytes", "What the files of the node take", &parts);
        gauge("kv_disk_free_bytes", "Free disk space, excluding the reserve", &[("", free)]);
        let is_in_use = self.info.reserve.room() != Room::Enough;
        gauge(
            "kv_disk_reserve_in_use",
            "1 while the disk is nearly full and the node stores no more data, else 0",
            &[("", Some(is_in_use.into()))],
        );
        gauge("process_resident_memory_bytes", "Resident memory", &[("", resident_bytes())]);
        gauge("process_open_fds", "Open files and connections", &[("", open_files())]);
        family(
            text,
            "kv_calls_refused_total",
            "counter",
            "Calls of other nodes that were refused: wrong address, cluster name, version or certificate",
        );
        // A string takes everything.
        let _ = writeln!(
            text,
            "kv_calls_refused_total{{node=\"{node}\"}} {}",
            self.network.refused_calls().count
        );
        family(text, "kv_requests_total", "counter", "Requests of clients, by how they ended");
        self.outcomes.write(node, text);
    }
}

/// Appends the gauges of a node with TLS.
pub(super) fn write_tls(node: u64, status: &TlsStatus, text: &mut String) {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let has_failed = status.error.is_some() || status.reload_error.is_some();
    for (name, help, value) in [
        (
            "kv_tls_certificate_expiry_timestamp_seconds",
            "When the node's certificate expires",
            Some(seconds(status.certificate_expires)),
        ),
        ("kv_tls_ca_expiry_timestamp_seconds", "When its CA expires", status.ca_expires.map(seconds)),
        (
            "kv_tls_reload_failed",
            "1 while a TLS file is invalid, expired or revoked, else 0",
            Some(has_failed.into()),
        ),
    ] {
        let Some(value) = value else { continue };
        family(text, name, "gauge", help);
        text.push_str(&format!("{name}{{node=\"{node}\"}} {value}\n"));
    }
}

fn family(text: &mut String, name: &str, kind: impl Display, help: &str) {
    // A string takes everything.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

/// `None` where the system does not say.
fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// `None` where the system does not say.
fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    use openconsensus_network_grpc::GrpcConfig;
    use openconsensus_store_common::reserve::Reserve;

    use super::*;

    /// A node that took no more data said so in its status and its log, where no alarm looks.
    #[tokio::test]
    async fn the_metrics_say_how_much_room_is_left_and_whether_the_reserve_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let free = Arc::new(AtomicU64::new(1 << 30));
        let seen = free.clone();
        let reserve = Reserve::open_with(dir.path(), 1 << 20, move |_| Ok(seen.load(Ordering::SeqCst)));
        let info = NodeInfo {
            cluster: "kv".into(),
            address: "h:1".into(),
            data_dir: dir.path().into(),
            log: dir.path().join("log"),
            reserve: Arc::new(reserve.unwrap()),
            started: Instant::now(),
        };
        let network = GrpcNetwork::new(GrpcConfig::new("kv"), 7).unwrap();
        let usage = Usage::new(info, network, Outcomes::default());
        let disk = usage.disk().await;
        let in_use = || {
            let mut text = String::new();
            usage.write(7, disk, &mut text);
            let value = |name: &str| {
                let series = format!("{name}{{node=\"7\"}} ");
                let line = text.lines().find_map(|line| line.strip_prefix(series.as_str()));
                line.unwrap_or_else(|| panic!("{name} is not in {text}")).parse::<u64>().unwrap()
            };
            assert!(0 < value("kv_disk_free_bytes"));
            value("kv_disk_reserve_in_use")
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

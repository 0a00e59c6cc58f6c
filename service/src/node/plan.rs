//! The settings of a node, and the checks that need no change to its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use openconsensus::{ClusterId, Config, SnapshotPolicy, check_zone_name};
use openconsensus_wal::WalOptions;

use super::discovery::{FoundsAlone, evictions, last_peers};
use super::{fencing, id_file, retired, witness};
use crate::Profile;
use crate::address::{
    NodeList, has_any_port, is_any_host, is_reachable, parse_address, parse_reachable, split,
};
use crate::process::outcome::{Failure, Result};
use crate::process::{compressed, data_dir, lease_promise, new_directory};
use crate::settings::ConfigArgs;
use crate::tls::{self, Tls};

pub(crate) const DISK_RESERVE_BYTES: u64 = 256 << 20;
pub(crate) const CLIENT_CONNECTIONS: u64 = 1000;
pub(crate) const REQUEST_BYTES: u64 = 256 << 20;
const COMPARE_INTERVAL_MS: u64 = 3_600_000;

/// An empty file that exists while a node creates its stores. It shows that the directory was accepted,
/// whatever else is in it.
pub(crate) const FIRST_START: &str = "first-start";

/// What a directory without a store may have: the node's own files, and what a first start leaves that does
/// not write [`FIRST_START`].
const FIRST_FILES: &[&str] = &[
    "state.redb.new",
    fencing::TARGETS,
    fencing::check_file::NAME,
    fencing::history_file::NAME,
    evictions::NAME,
    last_peers::NAME,
    "reserve",
    "snapshots",
    "log",
    id_file::FILE,
    id_file::TEMPORARY,
    id_file::LOCK,
    lease_promise::FILE,
    lease_promise::TEMPORARY,
    crate::server::history::SAVED_FILE,
    retired::DIRECTORY,
    witness::DIRECTORY,
];

/// How an empty node becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It bootstraps or joins a cluster with the nodes at these addresses.
    Peers(Vec<String>),
    /// It is one of the initial members.
    First(NodeList),
    /// It waits to be added.
    Joins,
    /// It must not be empty.
    Restarts,
}

/// The settings of a node that do not depend on its types.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) profile: Profile,
    pub(super) id: Option<u64>,
    pub(super) cluster: String,
    pub(super) listen: String,
    pub(crate) advertise: Option<String>,
    pub(super) data_dir: PathBuf,
    pub(crate) log_segment_bytes: Option<u64>,
    pub(super) disk_reserve_bytes: u64,
    pub(super) origin: Origin,
    pub(crate) forbids_bootstrap: bool,
    pub(crate) bootstraps_at_once: bool,
    pub(crate) required_cluster: Option<ClusterId>,
    /// Where a restored sole voter without a list looks for other restores of the same cluster. Its start
    /// sets them.
    pub(super) sibling_addresses: Vec<String>,
    /// That of its autopilot, or 0. Without autopilot, a leader makes a voter of each joining node that
    /// replaces no member.
    pub(crate) voters_target: u64,
    pub(super) peer_via: NodeList,
    pub(super) config: Config,
    /// The flags from which `config` was derived, if any.
    pub(super) args: Option<ConfigArgs>,
    pub(crate) log_hold_bytes: Option<u64>,
    pub(crate) snapshot_policy: Option<SnapshotPolicy>,
    /// By address. If empty, those of the application apply.
    pub(super) priorities: Vec<(String, u32)>,
    pub(crate) keeps_slow_leader: bool,
    pub(super) client_connections: u64,
    pub(super) request_bytes: u64,
    pub(crate) tls: Option<Tls>,
    pub(crate) clients_administer: bool,
    pub(crate) insecure: bool,
    pub(crate) exposes_monitoring: bool,
    pub(crate) metrics: Option<String>,
    pub(crate) dashboard: Option<String>,
    pub(super) compare_interval: Option<Duration>,
    pub(crate) is_witness: bool,
    pub(crate) zone: Option<String>,
    pub(crate) compresses: bool,
}

impl Plan {
    pub(super) fn new(profile: Profile, cluster: String, data_dir: PathBuf, listen: String) -> Self {
        Self {
            profile,
            id: None,
            cluster,
            listen,
            advertise: None,
            data_dir,
            log_segment_bytes: None,
            disk_reserve_bytes: DISK_RESERVE_BYTES,
            origin: Origin::Restarts,
            forbids_bootstrap: false,
            bootstraps_at_once: false,
            required_cluster: None,
            sibling_addresses: Vec::new(),
            voters_target: 0,
            peer_via: NodeList::default(),
            config: ConfigArgs::default().config(),
            args: Some(ConfigArgs::default()),
            log_hold_bytes: None,
            snapshot_policy: None,
            priorities: Vec::new(),
            keeps_slow_leader: false,
            client_connections: CLIENT_CONNECTIONS,
            request_bytes: REQUEST_BYTES,
            tls: None,
            clients_administer: false,
            insecure: false,
            exposes_monitoring: false,
            metrics: None,
            dashboard: None,
            compare_interval: None,
            is_witness: false,
            zone: None,
            compresses: false,
        }
    }

    /// The expected addresses, sorted.
    pub(super) fn peers(&self) -> Vec<String> {
        let Origin::Peers(peers) = &self.origin else { return Vec::new() };
        BTreeSet::from_iter(peers).into_iter().cloned().collect()
    }

    /// How the node at `address` would found a cluster alone, if it were empty.
    pub(super) fn founds_alone(&self, address: &str) -> Option<FoundsAlone> {
        let init = if let Origin::First(list) = &self.origin { &list.0 } else { &BTreeMap::new() };
        let forbids_bootstrap = self.forbids_bootstrap || self.required_cluster.is_some();
        FoundsAlone::of(address, &self.peers(), init, forbids_bootstrap)
    }

    /// `config`, with the settings that an operator may give even if the program has replaced it.
    pub(super) fn raft_config(&self) -> Config {
        let mut config = self.config.clone();
        config.snapshot_policy = self.snapshot_policy.unwrap_or(config.snapshot_policy);
        let interval_ms = self.compare_interval.map(|interval| interval.as_millis().min(1 << 40) as u64);
        config.compare_interval_ms = interval_ms.or(config.compare_interval_ms).or(Some(COMPARE_INTERVAL_MS));
        config.tuning.log_hold_bytes_max = self.log_hold_bytes.or(config.tuning.log_hold_bytes_max);
        config.tuning.slow_leader_transfer &= !self.keeps_slow_leader;
        config.unstable.priorities_by_address =
            (!self.priorities.is_empty()).then(|| BTreeMap::from_iter(self.priorities.clone()).into());
        config
    }

    /// The TLS settings towards peers. A certificate cannot name a generated id, and with expected addresses
    /// any peer may have one.
    pub(super) fn peer_tls(&self) -> Option<Tls> {
        let has_fixed_ids = self.id.is_some() && !matches!(self.origin, Origin::Peers(_));
        self.tls.clone().map(|tls| if has_fixed_ids { tls } else { tls::with_shared_node_identity(tls) })
    }

    /// Whether admin calls need an admin certificate. While the node accepts plaintext, any caller could act
    /// as a node instead.
    pub(super) fn restricts_administration(&self) -> bool {
        !self.clients_administer && self.tls.as_ref().is_some_and(|tls| !tls::is_optional(tls))
    }

    /// Returns the advertised address, unless that depends on the bound port.
    pub(super) fn check(&self, has_store: impl FnOnce(&Path) -> Result<bool>) -> Result<Option<String>> {
        self.config.clone().validate().map_err(|error| Failure::usage(format!("configuration: {error}")))?;
        if self.cluster.is_empty() {
            return Err(Failure::usage("--cluster is empty: give the cluster a name"));
        }
        if self.required_cluster.is_some_and(ClusterId::is_none) {
            return Err(Failure::usage(
                "the required cluster id is all zero: pass the id that `status` prints",
            ));
        }
        self.zone.as_deref().map_or(Ok(()), check_zone_name).map_err(Failure::usage)?;
        if self.compresses {
            compressed::check_available()?;
        }
        if let Some(segment_bytes) = self.log_segment_bytes {
            let wal = WalOptions { segment_bytes, ..WalOptions::default() };
            wal.check().map_err(|error| Failure::usage(format!("--log-segment-bytes: {error}")))?;
        }
        if let Origin::Peers(peers) = &self.origin {
            check_peers(peers)?;
        }
        self.check_priorities()?;
        if let Some(tls) = &self.peer_tls() {
            tls::check_names(tls, self.id.unwrap_or_default())?;
        }
        for address in self.advertise.iter().chain([&self.listen]) {
            parse_address(address).map_err(Failure::usage)?;
        }
        let advertise = own_address(&self.listen, self.advertise.clone())?;
        if self.data_dir.is_file() {
            return Err(Failure::refused(format!("{} is a file, not a directory", self.data_dir.display())));
        }
        new_directory::check_complete(&self.data_dir)?;
        if retired::is_pending(&self.data_dir)? {
            self.check_first_start(advertise.as_deref())?;
        } else if !has_store(&self.data_dir)? {
            if !self.data_dir.join(FIRST_START).exists() {
                data_dir::check_unused(&self.data_dir, FIRST_FILES)?;
            }
            self.check_first_start(advertise.as_deref())?;
        }
        Ok(advertise)
    }

    fn check_priorities(&self) -> Result<()> {
        let invalid = |problem: String| Failure::usage(format!("--election-priority: {problem}"));
        for (count, (address, _)) in self.priorities.iter().enumerate() {
            parse_reachable(address).map_err(invalid)?;
            if self.priorities[..count].iter().any(|(earlier, _)| earlier == address) {
                return Err(invalid(format!("{address} is named twice: give each node one priority")));
            }
        }
        Ok(())
    }

    /// The addresses that have a priority, but are not among the `members`, or those that an empty node
    /// expects.
    pub(super) fn unknown_priorities(&self, members: &BTreeMap<u64, String>) -> Vec<&String> {
        let mut known = Vec::from_iter(members.values());
        match &self.origin {
            Origin::Peers(peers) if known.is_empty() => known.extend(peers),
            Origin::First(list) if known.is_empty() => known.extend(list.0.values()),
            Origin::Peers(_) | Origin::First(_) | Origin::Joins | Origin::Restarts => {}
        }
        let addresses = self.priorities.iter().map(|(address, _)| address);
        addresses.filter(|address| !known.is_empty() && !known.contains(address)).collect()
    }

    fn check_first_start(&self, advertise: Option<&str>) -> Result<()> {
        match (&self.origin, self.id) {
            (Origin::First(list), Some(id)) => check_own_entry(id, advertise, list),
            (Origin::First(_), None) => {
                Err(Failure::usage("--init needs --id; --peers bootstraps a cluster without ids"))
            }
            (Origin::Peers(_) | Origin::Joins, _) => Ok(()),
            (Origin::Restarts, None) => Err(Failure::usage(format!(
                "{} has no data: list the addresses of all nodes with --peers HOST:PORT,HOST:PORT,..., or use --id with \
                 --init or --join; if it had data, this is the wrong directory",
                self.data_dir.display()
            ))),
            (Origin::Restarts, Some(_)) => Err(Failure::usage(format!(
                "{} has no data: start a new cluster with --init 1=HOST:PORT,2=HOST:PORT,..., or add this node \
                 to one with --join; if it had data, this is the wrong directory",
                self.data_dir.display()
            ))),
        }
    }
}

fn check_peers(peers: &[String]) -> Result<()> {
    if peers.is_empty() {
        return Err(Failure::usage("--peers is empty: list the address of every node"));
    }
    for (count, address) in peers.iter().enumerate() {
        parse_reachable(address).map_err(|error| Failure::usage(format!("--peers: {error}")))?;
        let port = split(address).0;
        if peers[..count].iter().any(|earlier| split(earlier).0 == port) {
            return Err(Failure::usage(format!("--peers has {port} twice: list each node once")));
        }
    }
    Ok(())
}

/// The advertised address, or `None` if it depends on the bound port.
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
            "--listen and --advertise do not match: give both a single port, or both separate ports for peers and clients",
        ));
    }
    Ok(advertise)
}

/// Checks that the initial members in `list` include node `id`, at its advertised address.
pub(super) fn check_own_entry(id: u64, advertise: Option<&str>, list: &NodeList) -> Result<()> {
    let ids: Vec<String> = list.0.keys().map(u64::to_string).collect();
    let Some(listed) = list.0.get(&id) else {
        return Err(Failure::usage(format!(
            "--init names nodes {} and not this one, node {id}: name every initial member, or start with --join",
            ids.join(", ")
        )));
    };
    match advertise {
        Some(own) if own == listed => Ok(()),
        Some(own) => Err(Failure::usage(format!(
            "--init says that node {id} is at {listed}, but this node is at {own}: correct the list, or --listen, or \
             pass --advertise {listed}"
        ))),
        None => Err(Failure::usage(format!(
            "--init says that node {id} is at {listed}, but --listen picks any free port: listen on the port of {listed}, \
             or pass --advertise {listed}"
        ))),
    }
}

#[cfg(all(test, feature = "cli", feature = "snapshot-store"))]
mod tests;

//! Bootstraps or joins a cluster, given only the expected addresses of its nodes.

mod calls;
mod conflict;
pub(crate) mod evictions;
mod facts;
mod founding;
mod guards;
pub(crate) mod last_peers;
mod pinned;
mod ready;
mod restored;
mod rivals;
mod rules;
mod server;
mod startup;
mod task;
mod watch;

#[allow(dead_code, missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod proto {
    include!("../../proto/openconsensus.discovery.v1.rs");
}

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openconsensus::{EntryCodec, RaftMetrics, RaftNetwork, RoleName, Standing, StoreId};
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_network_grpc::{GrpcNetwork, RefusedCalls, Services};
use tokio::time::Instant;

use self::calls::Caller;
use self::proto::{Ancestor, Report};
use self::rules::{Bootstrap, Members, Probe};
use super::fencing::Targets;
use super::fencing::history_file::HistoryFile;
use super::gate::Gate;
use super::id_file;
use super::plan::Plan;
use crate::NodeTypes;
use crate::grpc::raw::RawServer;
use crate::metrics::clock::now_ms;
use crate::server::{AnyRaft, Findings};
use crate::store::Untyped;

#[cfg(feature = "cli")]
pub(crate) use calls::invite;
pub(super) use conflict::check_no_conflict;
pub(crate) use conflict::has_conflict;
pub(super) use founding::FoundsAlone;
pub(super) use pinned::check_directory;
pub(super) use restored::check_restored;
pub(super) use task::Task;

/// The schema as an encoded `FileDescriptorSet`.
pub(super) const DESCRIPTORS: &[u8] = include_bytes!("../../proto/openconsensus.discovery.v1.binpb");

const REQUEST_BYTES_MAX: usize = 4096;

/// A leader calls an unreachable member at least once a second.
const CALL_INTERVAL_MAX: Duration = Duration::from_millis(1250);

/// The name of the gRPC service.
pub(super) const SERVICE: &str = "openconsensus.discovery.v1.Discovery";

/// The part of a node that other nodes discover. Every node has one, so that no node bootstraps over its
/// cluster.
pub(crate) struct Discovery {
    raft: AnyRaft,
    /// The fields of the report that do not change while the node runs.
    constant: Report,
    /// The id of the cluster to which the node is pinned.
    required_cluster: Option<String>,
    founds_alone: Option<FoundsAlone>,
    has_fixed_id: bool,
    /// See [`Plan::sibling_addresses`].
    sibling_addresses: Vec<String>,
    /// Only forked, so that a settled node keeps no connections.
    caller: Caller,
    transport: Box<dyn Transport>,
    gate: Gate,
    data_dir: PathBuf,
    /// Whether the node has created its stores in this run.
    is_new: bool,
    /// The zones that count towards a commit, as they were when a new node was first ready.
    first_zones: OnceLock<BTreeMap<u64, String>>,
    awaits_zone: AtomicBool,
    has_seen_leader: AtomicBool,
    /// Whether a new node is not in its own list, and has replaced no member either.
    may_be_misplaced: AtomicBool,
    /// What the node waits for, until it is a member that has caught up.
    waits_for: Mutex<Option<String>>,
    /// By then, the leader of any cluster that has a member at this address has called it.
    called_by: Instant,
    /// Until then, the node does not serve alone.
    start_wait_end: Instant,
    started_ms: u64,
    /// The latest completed probe of each other voter.
    voters: Arc<Mutex<BTreeMap<u64, Probe>>>,
    /// The members that have stopped, because their committed entries conflict with this cluster's.
    conflicts: Mutex<BTreeSet<u64>>,
    /// The nodes that autopilot has removed, the oldest first.
    evicted: Mutex<Vec<u64>>,
    /// Held while their file is written.
    evicted_file: tokio::sync::Mutex<()>,
    /// Whether an operator has let this node return, since it last knew itself to be a member.
    is_invited: tokio::sync::watch::Sender<bool>,
}

/// What discovery asks the transport to the peers.
pub(super) trait Transport: Send + Sync + 'static {
    /// Resolves to whether the node has a connection to member `id`.
    fn connects(&self, id: u64, address: String) -> BoxFuture<'static, bool>;

    fn rejections(&self) -> RefusedCalls;

    fn reconnect_delay(&self) -> Duration;
}

impl<C: NodeTypes, K: EntryCodec<C>> Transport for GrpcNetwork<C, K> {
    fn connects(&self, id: u64, address: String) -> BoxFuture<'static, bool> {
        self.peer_schema(id, &address).map(|schema| schema.is_ok()).boxed()
    }

    fn rejections(&self) -> RefusedCalls {
        self.refused_calls()
    }

    fn reconnect_delay(&self) -> Duration {
        RaftNetwork::reconnect_delay(self)
    }
}

impl Discovery {
    pub(super) fn new(
        raft: AnyRaft,
        transport: Box<dyn Transport>,
        plan: &Plan,
        address: String,
        abandoned: Vec<String>,
        is_new: bool,
    ) -> Self {
        let peers = plan.peers();
        let gate = Gate::undecided();
        if peers.is_empty() && plan.sibling_addresses.is_empty() {
            gate.set(None);
        }
        let is_unlisted = !peers.is_empty() && !peers.contains(&address);
        let founds_alone = plan.founds_alone(&address);
        let constant = Report {
            cluster_name: plan.cluster.clone(),
            id: raft.id(),
            address,
            peers,
            abandoned,
            forbids_bootstrap: plan.forbids_bootstrap || plan.required_cluster.is_some(),
            voters_target: plan.voters_target,
            run_id: id_file::generate(),
            ..Report::default()
        };
        Self {
            raft,
            constant,
            required_cluster: plan.required_cluster.map(format_id),
            founds_alone,
            has_fixed_id: plan.id.is_some(),
            sibling_addresses: plan.sibling_addresses.clone(),
            caller: Caller::new(plan),
            start_wait_end: Instant::now() + plan.config.start_wait(transport.reconnect_delay()),
            transport,
            gate,
            data_dir: plan.data_dir.clone(),
            is_new,
            first_zones: OnceLock::new(),
            awaits_zone: plan.zone.is_some().into(),
            has_seen_leader: false.into(),
            may_be_misplaced: (is_new && is_unlisted).into(),
            waits_for: Mutex::default(),
            called_by: Instant::now() + CALL_INTERVAL_MAX,
            started_ms: now_ms(),
            voters: Arc::default(),
            conflicts: Mutex::default(),
            evicted: evictions::load(&plan.data_dir).into(),
            evicted_file: tokio::sync::Mutex::default(),
            is_invited: tokio::sync::watch::Sender::new(false),
        }
    }

    /// Whether the node has expected addresses.
    pub(super) fn is_enabled(&self) -> bool {
        !self.constant.peers.is_empty()
    }

    pub(super) fn founds_alone(&self) -> Option<FoundsAlone> {
        self.founds_alone
    }

    /// Why this node adds no member, if it does not.
    pub(super) fn growth_refusal(&self) -> Option<String> {
        self.founds_alone.map(|command| command.growth_refusal(self.constant.id))
    }

    /// Whether another cluster can keep the node from serving clients.
    pub(super) fn has_gate(&self) -> bool {
        self.is_enabled() || !self.sibling_addresses.is_empty()
    }

    /// The gRPC service for other nodes.
    pub(super) fn services(self: Arc<Self>) -> Services {
        Services::default().with(RawServer::new(self, REQUEST_BYTES_MAX))
    }

    pub(super) fn gate(&self) -> &Gate {
        &self.gate
    }

    pub(super) fn findings(&self) -> Findings {
        // A member's own status and its leader's explain what it waits for.
        let is_out = matches!(self.raft.latest_metrics().standing, Standing::Outsider | Standing::Removed);
        let waits_for = if is_out { self.reason_to_wait() } else { self.start_wait() };
        Findings {
            other_cluster: self.gate.reason(),
            conflicts: self.conflicts(),
            waits_for,
            required_cluster: self.required_cluster.clone(),
            ..Findings::default()
        }
    }

    pub(super) fn required_cluster(&self) -> Option<&str> {
        self.required_cluster.as_deref()
    }

    /// Why the node is not a member that has caught up, if it knows.
    pub(super) fn reason_to_wait(&self) -> Option<String> {
        let found = self.waits_for().clone();
        found.or_else(|| self.start_wait()).or_else(|| {
            let metrics = self.raft.latest_metrics();
            let required = self.required_cluster().filter(|_| metrics.standing == Standing::Outsider)?;
            Some(format!("it waits to be added, and joins only cluster {required}, its --require-cluster-id"))
        })
    }

    /// Describes the start wait, while it keeps the node from serving alone.
    fn start_wait(&self) -> Option<String> {
        let (left, metrics) =
            (self.start_wait_end.checked_duration_since(Instant::now())?, self.raft.latest_metrics());
        let membership = &metrics.membership.membership;
        let is_alone = if membership.is_empty() {
            self.founds_alone.is_some()
        } else {
            membership.voters().iter().eq([&metrics.id]) && !membership.is_joint()
        };
        (is_alone && metrics.leader.is_none()).then(|| {
            format!(
                "it is in its start wait, and serves alone in {:.1} s unless a larger cluster calls it",
                left.as_secs_f64()
            )
        })
    }

    pub(super) fn waits_for(&self) -> MutexGuard<'_, Option<String>> {
        lock(&self.waits_for)
    }

    /// The recent calls that the node has rejected, once a leader has had the time to make one.
    async fn rejections(&self) -> RefusedCalls {
        tokio::time::sleep_until(self.called_by).await;
        self.transport.rejections()
    }

    /// The expected addresses, other than the node's own.
    fn others(&self) -> Vec<String> {
        self.constant.peers.iter().filter(|address| **address != self.constant.address).cloned().collect()
    }

    /// Reads the ancestors anew, because an operator ends fencing by deleting their file.
    async fn report_with_ancestors(&self) -> Report {
        let dir = self.data_dir.clone();
        let load = move || (Targets::load(&dir).ok(), HistoryFile::load(&dir).ok());
        let (targets, history) = tokio::task::spawn_blocking(load).await.unwrap_or_default();
        let evicted = lock(&self.evicted).clone();
        Report {
            ancestors: targets.as_ref().map_or_default(ancestors),
            sources: history.into_iter().flat_map(|history| history.sources).collect(),
            evicted,
            ..self.report(&self.raft.latest_metrics())
        }
    }

    fn report(&self, metrics: &RaftMetrics<Untyped>) -> Report {
        let membership = &metrics.membership.membership;
        Report {
            store_id: format_store(metrics.store),
            cluster_id: format_id(membership.cluster()),
            is_empty: metrics.last.index == 0 && membership.is_empty() && metrics.leader.is_none(),
            is_outsider: metrics.standing == Standing::Outsider,
            is_bootstrapping: bootstrap(metrics).is_some(),
            is_leader: metrics.role == RoleName::Leader,
            leader: metrics.leader.and_then(|id| membership.node(id)).cloned(),
            voters: membership.voters().iter().copied().collect(),
            has_moved: membership.node(metrics.id).is_some_and(|known| *known != self.constant.address),
            is_suspended: self.gate.check().is_err(),
            ..self.constant.clone()
        }
    }
}

/// Whether this node is a member that has its final role, and has replaced any earlier member at its address.
fn has_joined(metrics: &RaftMetrics<Untyped>) -> bool {
    let (id, membership) = (metrics.id, &metrics.membership.membership);
    let is_alone = |address: &String| rules::others_at(membership.nodes(), id, address).next().is_none();
    matches!(metrics.standing, Standing::Voter | Standing::Learner)
        && membership.node(id).is_some_and(is_alone)
        && (membership.is_voter(id) || !membership.goal().contains(&id))
}

/// Whether the membership is committed, and neither joint nor that of a bootstrap.
fn is_settled(metrics: &RaftMetrics<Untyped>) -> bool {
    let at = &metrics.membership;
    at.log_id.index <= metrics.committed && !at.membership.is_joint() && bootstrap(metrics).is_none()
}

fn members(metrics: &RaftMetrics<Untyped>) -> Members {
    let membership = &metrics.membership.membership;
    let ids = || membership.nodes().keys().copied();
    let active = metrics.peers.iter().filter(|(_, peer)| peer.active).map(|(id, _)| *id);
    Members {
        nodes: membership.nodes().clone(),
        voters: membership.voters().clone(),
        goal: membership.goal().clone(),
        retiring: membership.retiring().clone(),
        active: active.chain([metrics.id]).collect(),
        witnesses: ids().filter(|id| membership.is_witness(*id)).collect(),
        zones: ids().filter_map(|id| Some((id, membership.zone(id)?.to_owned()))).collect(),
        commit_zones: membership.commit_zones() as usize,
    }
}

/// Fails if the cluster would no longer tolerate a failure after this node has moved to `zone`.
pub(super) fn check_zone(metrics: &RaftMetrics<Untyped>, zone: &str) -> Result<(), String> {
    rules::check_zone(
        &members(metrics),
        metrics.id,
        zone,
        metrics.membership.membership.is_witness(metrics.id),
    )
}

/// The bootstrap in progress, if this node's log has nothing else.
///
/// The leader admits no writes while the first entry is the membership. It does in the joint membership that
/// follows its blank entry, so that one counts only at the end of the log.
fn bootstrap(metrics: &RaftMetrics<Untyped>) -> Option<Bootstrap> {
    let (index, membership) = (metrics.membership.log_id.index, &metrics.membership.membership);
    let is_joint = membership.is_joint();
    let founders = match index {
        1 if !membership.goal().is_empty() => membership.voters(),
        3 if is_joint && metrics.last.index == 3 => membership.outgoing_voters(),
        _ => return None,
    };
    let store = |id: &u64| format_store(membership.store(*id).unwrap_or_default());
    let stores = membership.nodes().iter().map(|(id, address)| (address.clone(), store(id))).collect();
    let founder = membership.node(*founders.first()?)?.clone();
    // An outsider may be replaying the first entries of a cluster that has long finished its bootstrap.
    (metrics.standing != Standing::Outsider).then_some(Bootstrap { stores, founder, is_joint })
}

fn ancestors(targets: &Targets) -> Vec<Ancestor> {
    let ancestor = |(id, at): &(_, String)| Ancestor { cluster_id: format_id(*id), address: at.clone() };
    targets.nodes.iter().map(ancestor).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn format_store(id: StoreId) -> String {
    format!("{:032x}", id.bits())
}

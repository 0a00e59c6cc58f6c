//! The health of a node and of its peers.

pub(crate) mod condition;
mod loss;
mod priority_wait;

use std::fmt;

use crate::types::{Index, Membership, TypeConfig};

pub use condition::PeerStatus;
pub use priority_wait::PriorityWait;

/// Why a node is unhealthy. `Display` states the cause.
///
/// The stall timeout is the node's [`write_stall_timeout_ms`](crate::Tuning::write_stall_timeout_ms).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum HealthFault {
    /// It has not responded to the leader for the maximum election timeout, or the network reports it
    /// unreachable.
    Unreachable,
    /// It was wiped, has lost the end of its log, or started from an old copy. The leader reports this, and
    /// so does [the node itself](crate::guide::membership#noticing-a-data-loss).
    DataLost,
    /// A node of another cluster responds at its address.
    WrongAddress,
    /// A log write has been in flight for the stall timeout.
    DiskStalled,
    /// Its log writes complete, but delay committed entries for the stall timeout, or are
    /// [clearly slower](crate::guide::health#a-slow-node) than a peer's.
    DiskSlow,
    /// Its state machine has applied nothing for the stall timeout, although entries are committed. A large
    /// call [during a catch-up](crate::guide::health#a-node-that-catches-up) gets more time.
    ApplyStalled,
    /// Its state machine makes progress, but committed entries wait for the stall timeout outside a catch-up,
    /// or it is [clearly slower](crate::guide::health#a-slow-node) than a peer's.
    ApplySlow,
    /// It has just given up leadership, because its entries did not reach a quorum. This lasts for ten
    /// maximum election timeouts.
    CommitSlow,
    /// It needs a snapshot, lags by more than
    /// [`promotion_lag_entries_max`](crate::Tuning::promotion_lag_entries_max) unsent entries, or has not
    /// acknowledged an append for the maximum election timeout.
    LogLagging,
    /// Its latest snapshot build failed, so its log cannot be purged, or it cannot catch a peer up.
    SnapshotFailing,
    /// Its application has [reported](crate::Raft::set_disk_full) that the disk is too full for more writes.
    DiskFull,
    /// It leads, and a [read of its log](crate::RaftLogReader::read) for a lagging peer has not returned for
    /// the stall timeout.
    LogReadStalled,
    /// A snapshot build, a flush or the opening of a snapshot has not ended for
    /// [`snapshot_install_timeout_ms`](crate::Tuning::snapshot_install_timeout_ms), so its log cannot be
    /// purged, or it cannot catch a peer up. Or committed entries have waited for the opening for the stall
    /// timeout. Its leader does not see an opening for which no entry waits.
    SnapshotStalled,
    /// The install of a snapshot has read no data for that time. Its leader sees this as
    /// [`LogLagging`](Self::LogLagging).
    InstallStalled,
    /// A [comparison](crate::guide::failures#when-replicas-differ) has found its state to differ, so it
    /// serves no clients. If no state has a majority, every replica has this fault, and the leader still
    /// serves.
    Diverged,
    /// It is the only voter of its cluster, and another cluster has contacted it as a member within ten
    /// maximum election timeouts. It may have lost its disk, and bootstrapped while it was cut off. It serves
    /// on, because the other cluster may be a retired one.
    OtherCluster,
    /// It has no leader, and the [hosts](crate::Host) of so many voters have
    /// [deleted](crate::Groups::was_removed) them that the rest are no quorum. Its group was deleted, or has
    /// moved without telling it.
    PeersDeleted,
}

impl HealthFault {
    /// Every fault.
    pub const ALL: &[Self] = &[
        Self::Unreachable,
        Self::DataLost,
        Self::WrongAddress,
        Self::DiskStalled,
        Self::DiskSlow,
        Self::ApplyStalled,
        Self::ApplySlow,
        Self::CommitSlow,
        Self::LogLagging,
        Self::SnapshotFailing,
        Self::DiskFull,
        Self::LogReadStalled,
        Self::SnapshotStalled,
        Self::InstallStalled,
        Self::Diverged,
        Self::OtherCluster,
        Self::PeersDeleted,
    ];

    /// A stable name for metric labels and JSON, such as `apply_stalled`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::DataLost => "data_lost",
            Self::WrongAddress => "wrong_address",
            Self::DiskStalled => "disk_stalled",
            Self::DiskSlow => "disk_slow",
            Self::ApplyStalled => "apply_stalled",
            Self::ApplySlow => "apply_slow",
            Self::CommitSlow => "commit_slow",
            Self::LogLagging => "log_lagging",
            Self::SnapshotFailing => "snapshot_failing",
            Self::DiskFull => "disk_full",
            Self::LogReadStalled => "log_read_stalled",
            Self::SnapshotStalled => "snapshot_stalled",
            Self::InstallStalled => "install_stalled",
            Self::Diverged => "diverged",
            Self::OtherCluster => "other_cluster",
            Self::PeersDeleted => "peers_deleted",
        }
    }

    /// What an operator should do, as a lowercase phrase.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Unreachable => {
                "check its process, the errors that it logs, and its network path to the leader"
            }
            Self::DataLost => {
                "replace it with an empty node or, outside Multi-Raft, remove it and add it again empty; \
                 keep its data unless the other nodes have a quorum"
            }
            Self::WrongAddress => "correct its address in the membership",
            Self::OtherCluster => {
                "if that cluster is the live one, stop this node, keep its data, and replace it there; otherwise stop that \
                 cluster, or correct the address in its membership"
            }
            Self::PeersDeleted => {
                "remove it from its host if its group was deleted, or a current member reports it as removed; otherwise keep its \
                 data, which may be the last copy"
            }
            Self::DiskStalled => "check the disk of its log, and replace the node if the disk has failed",
            Self::DiskSlow => "give it a faster or less busy disk",
            Self::ApplyStalled => "check the disk of its state and what `apply` waits for, then restart it",
            Self::ApplySlow => "give it more CPU or a faster disk, or reduce the write load",
            Self::CommitSlow => {
                "check the bandwidth of its links to the other voters, or reduce the write load"
            }
            Self::LogLagging => "wait if its match index advances; otherwise check its link and its disk",
            Self::SnapshotFailing => "free disk space or fix the error that it logs, then request a snapshot",
            Self::DiskFull => "remove other files from its disk, or enlarge the disk",
            Self::LogReadStalled => {
                "transfer leadership, then check the disk of its log and what that call waits for"
            }
            Self::SnapshotStalled | Self::InstallStalled => {
                "check what that call waits for, then restart it; if the call is only slow, raise snapshot_install_timeout_ms"
            }
            Self::Diverged => {
                "keep its data, and compare the replicas again; replace it if the majority is right, or else clear the verdict"
            }
        }
    }

    /// Whether the node itself is stuck or too slow to serve clients.
    pub(crate) fn delays_clients(self) -> bool {
        matches!(
            self,
            Self::DiskStalled | Self::DiskSlow | Self::ApplyStalled | Self::ApplySlow | Self::CommitSlow
        )
    }
}

impl fmt::Display for HealthFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "it does not respond to the leader",
            Self::DataLost => "it has lost its data",
            Self::WrongAddress => "a node of another cluster responds at its address",
            Self::DiskStalled => "a write to its log is stalled",
            Self::DiskSlow => "writes to its log are slow",
            Self::ApplyStalled => "its state machine is stalled",
            Self::ApplySlow => "its state machine cannot keep up",
            Self::CommitSlow => "as leader it replicated entries too slowly",
            Self::LogLagging => "its log lags behind the leader's",
            Self::SnapshotFailing => "it fails to build snapshots",
            Self::DiskFull => "its disk is nearly full",
            Self::LogReadStalled => "a call of `read` on its log has not returned",
            Self::SnapshotStalled => {
                "a call of `build_snapshot`, `make_durable` or `current_snapshot` has not returned"
            }
            Self::InstallStalled => "a call of `install_snapshot` has not returned",
            Self::Diverged => "its state differed from that of other replicas at the last comparison",
            Self::OtherCluster => {
                "it is the only voter of its cluster, and another cluster calls it as a member"
            }
            Self::PeersDeleted => "too many of the voters that it knows were deleted from their hosts",
        })
    }
}

/// The health of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct NodeHealth {
    /// Its applied index. For a peer it is that of the latest report, and `None` without one.
    pub applied: Option<Index>,
    /// The time from commit to apply: of the entries that it is applying, or else of the latest ones.
    pub apply_delay_ms: u64,
    /// Its most serious fault, or `None` if it is healthy.
    pub fault: Option<HealthFault>,
}

impl NodeHealth {
    /// Whether its only fault is that a peer is faster. It can still replace a leader that is worse off.
    pub(crate) fn is_only_outpaced(self, stall_timeout_ms: u64) -> bool {
        matches!(self.fault, Some(HealthFault::DiskSlow | HealthFault::ApplySlow))
            && self.apply_delay_ms < stall_timeout_ms
    }
}

/// The health of a node and, on a leader, of its peers. See
/// [`MetricsWatch::health`](crate::MetricsWatch::health).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health<C: TypeConfig> {
    pub(crate) own: NodeHealth,
    pub(crate) peers: Vec<(C::NodeId, PeerStatus)>,
    /// Set on a leader that knows its peers.
    pub(crate) membership: Option<Membership<C>>,
    /// A change is pending, so acknowledged writes may not satisfy the zone rule of `membership`.
    pub(crate) is_changing: bool,
}

impl<C: TypeConfig> Health<C> {
    /// This node's health.
    pub fn own(&self) -> NodeHealth {
        self.own
    }

    /// The leader's view of each peer, in the order of their ids. Empty on other nodes.
    pub fn peers(&self) -> impl Iterator<Item = (C::NodeId, NodeHealth)> + '_ {
        self.peers.iter().map(|(id, peer)| (*id, peer.health()))
    }

    /// The leader's view of the peer `id`. `None` on other nodes, and for an unknown peer.
    pub fn peer(&self, id: C::NodeId) -> Option<NodeHealth> {
        self.condition(id).map(|peer| peer.health())
    }

    /// All that the leader knows of the peer `id`. `None` on other nodes, and for an unknown peer.
    pub fn condition(&self, id: C::NodeId) -> Option<PeerStatus> {
        self.peers.iter().find_map(|(peer, condition)| (*peer == id).then_some(*condition))
    }
}

impl<C: TypeConfig> Default for Health<C> {
    fn default() -> Self {
        Self { own: NodeHealth::default(), peers: Vec::new(), membership: None, is_changing: false }
    }
}

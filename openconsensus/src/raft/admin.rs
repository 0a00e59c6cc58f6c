//! Administration: bootstrap, leadership, snapshots and configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyerror::AnyError;
use futures::channel::oneshot;

use crate::config::Config;
use crate::driver::{Awaited, Event, OpenFor, Request};
use crate::engine::{Input, Reply, RequestId, SnapshotId, catch_up_patience};
use crate::error::{
    ConfigError, Fatal, ForgetLeaderError, InitializeError, JoinError, PurgeError, SnapshotError,
    TransferError, WaitError,
};
use crate::message::SnapshotMeta;
use crate::monitoring::metrics::RaftMetrics;
use crate::runtime::SnapshotStream;
use crate::storage::Snapshot;
use crate::sync::clock::{reached, within};
use crate::types::{ClusterId, Index, LogId, TypeConfig};

use super::Raft;

/// How long `initialize` waits for all nodes to become voters. They have already responded once by then.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(10);

/// For this long, `initialize` repeats a handshake that a node has not responded to. A first connect can
/// outlast one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl<C: TypeConfig> Raft<C> {
    /// Bootstraps a cluster whose voters are `nodes`, which must include this node. All of them must be
    /// running with empty stores. Call it on one node, or with the same list on several, of which one then
    /// proceeds.
    ///
    /// It is safe at every start. The call first lets the [start
    /// wait](crate::guide::membership#the-start-wait) pass, and fails if a cluster contacts the node
    /// meanwhile.
    ///
    /// Returns when all nodes are voters. Writes wait until then.
    ///
    /// # Errors
    ///
    /// * [`InitializeError::AlreadyInitialized`]: this node already belongs to a cluster.
    /// * [`InitializeError::Join`]: another node is unreachable or cannot join, or a cluster is calling this
    ///   node as a member. Nothing was written; fix it and retry.
    /// * [`InitializeError::Incomplete`]: the cluster exists, but some nodes are not voters after ten
    ///   seconds.
    #[doc(alias = "bootstrap")]
    pub async fn initialize(&self, nodes: BTreeMap<C::NodeId, C::Node>) -> Result<(), InitializeError<C>> {
        self.shared().admission.admit_nodes(&nodes).map_err(InitializeError::Join)?;
        let voters: BTreeSet<_> = nodes.keys().copied().collect();
        let cluster = ClusterId::generate(self.shared().clock.random_bits());
        // It counts from the first failure, which follows the start wait.
        let (clock, mut deadline) = (&self.shared().clock, None);
        let reply = loop {
            let input = Input::Initialize { request: UNASSIGNED_ID, cluster, nodes: nodes.clone() };
            match self.call_engine(input).await? {
                Reply::InitializeFailed(InitializeError::Join(JoinError::Silent { .. }))
                    if clock.now() < *deadline.get_or_insert(clock.now() + CONNECT_TIMEOUT) => {}
                reply => break reply,
            }
        };
        match reply {
            Reply::Initialized => {}
            Reply::InitializeFailed(InitializeError::Join(JoinError::Founding { id })) if id != self.id() => {
                self.await_bootstrap_by(id, &voters).await?;
            }
            Reply::InitializeFailed(error) => return Err(error),
            reply => unexpected(&reply),
        }
        let all_vote = |metrics: &RaftMetrics<C>| {
            let at = &metrics.membership;
            let is_settled = at.log_id.index <= metrics.committed && !at.membership.is_joint();
            is_settled && voters.is_subset(at.membership.voters())
        };
        let wait = self.wait(INITIALIZE_TIMEOUT);
        let voting = wait.until("all nodes of the new cluster to vote", all_vote);
        match self.shared().explaining("the bootstrap", Awaited::Cluster, voting).await {
            Ok(_) => Ok(()),
            Err(WaitError::TimedOut { .. }) => {
                let metrics = self.metrics().latest();
                let missing = voters.difference(metrics.membership.membership.voters()).copied().collect();
                Err(InitializeError::Incomplete { missing })
            }
            Err(WaitError::Fatal(fatal)) => Err(InitializeError::Fatal(fatal)),
        }
    }

    /// Waits for the first membership from node `id`, which is bootstrapping too.
    async fn await_bootstrap_by(
        &self,
        id: C::NodeId,
        voters: &BTreeSet<C::NodeId>,
    ) -> Result<(), InitializeError<C>> {
        // Its start wait, two timeouts for its handshake, and as many for its election and first append.
        let timeout = {
            let config = self.shared().config();
            config.start_wait(crate::config::RECONNECT_DELAY)
                + Duration::from_millis(4 * config.election_timeout_ms_max())
        };
        let has_membership = |metrics: &RaftMetrics<C>| !metrics.membership.membership.is_empty();
        match self.wait(timeout).until("the first membership", has_membership).await {
            Ok(metrics) if metrics.membership.membership.nodes().keys().eq(voters) => Ok(()),
            Ok(metrics) => Err(InitializeError::AlreadyInitialized { last: metrics.last }),
            Err(WaitError::TimedOut { .. }) => Err(InitializeError::Join(JoinError::Founding { id })),
            Err(WaitError::Fatal(fatal)) => Err(fatal.into()),
        }
    }

    /// Whether this node has a log or follows a leader, so that [`initialize`](Self::initialize) would return
    /// [`AlreadyInitialized`](InitializeError::AlreadyInitialized).
    ///
    /// `false` does not prove that there is no cluster: this node may have lost its disk.
    pub fn is_initialized(&self) -> bool {
        self.metrics().latest().is_initialized()
    }

    /// Transfers leadership to `target` and returns the new leader (Raft thesis, 3.10). With `None`, the
    /// leader tries the voters [from best to worst](crate::guide::health#choosing-a-successor).
    ///
    /// Works on any node: a follower waits for a leader and forwards the request. Does nothing if `target`
    /// already leads. The leader rejects a `target` that has not [caught
    /// up](crate::guide::membership#when-a-node-has-caught-up).
    ///
    /// Writes wait while the target catches up and takes over, usually for about a round trip. The leader
    /// resumes if the target stops responding or [`transfer_timeout_ms`](crate::Tuning::transfer_timeout_ms)
    /// passes. Another call can name a different target, or the leader to cancel, and a membership change can
    /// remove the target. A target that has already been told to campaign may still win.
    /// [`transfer_to`](crate::RaftMetrics::transfer_to) shows the current target.
    ///
    /// # Errors
    ///
    /// The leader is unchanged, except possibly after [`TransferError::TimedOut`], [`TransferError::Failed`],
    /// [`TransferError::NotAnswered`] and [`Fatal`].
    ///
    /// The call returns within `2 * transfer_timeout_ms + 5 * election_timeout_ms_max`, plus
    /// `transfer_timeout_ms` for each further voter that is tried.
    pub async fn transfer_leadership(
        &self,
        target: Option<C::NodeId>,
    ) -> Result<C::NodeId, TransferError<C>> {
        self.await_sole_election().await;
        let clock = &*self.shared().clock;
        let pause = Duration::from_millis(self.shared().config().heartbeat_interval_ms());
        let deadline = clock.now() + catch_up_patience(&self.shared().config());
        loop {
            match self.call_engine(Input::TransferLeadership { request: UNASSIGNED_ID, target }).await? {
                Reply::Transferred { leader } => return Ok(leader),
                // Waiting here holds no writes.
                Reply::TransferFailed(TransferError::TooFarBehind { .. })
                    if target.is_some() && clock.now() < deadline =>
                {
                    reached(clock, deadline.min(clock.now() + pause)).await;
                }
                Reply::TransferFailed(error) => return Err(error),
                reply => unexpected(&reply),
            }
        }
    }

    /// Shuts down gracefully: transfers leadership if this node leads, then calls
    /// [`shutdown`](Self::shutdown). The node remains a member and may be restarted. Returns the successor,
    /// or `None` if this node was not the leader or is the only voter. Let this node's writes complete first:
    /// those in flight end as `Unknown`.
    ///
    /// # Errors
    ///
    /// The transfer failed. The node has stopped anyway, and the others elect a leader. This can take as long
    /// as [`transfer_leadership`](Self::transfer_leadership); to stop sooner, drop the future and call
    /// `shutdown`.
    #[doc(alias = "graceful_shutdown")]
    pub async fn leave(&self) -> Result<Option<C::NodeId>, TransferError<C>> {
        self.shared().is_stop_graceful.store(true, Ordering::Relaxed);
        let successor = match self.call_engine(Input::HandOver { request: UNASSIGNED_ID }).await {
            Ok(Reply::Transferred { leader }) => Ok(Some(leader)),
            Ok(Reply::TransferFailed(TransferError::NotLeader { .. } | TransferError::NoTarget)) => Ok(None),
            // This node may have been elected again, but is about to stop.
            Ok(Reply::TransferFailed(TransferError::Failed { target, leader })) => {
                Err(TransferError::Failed { target, leader: leader.filter(|leader| leader.id != self.id()) })
            }
            Ok(Reply::TransferFailed(error)) => Err(error),
            Ok(reply) => unexpected(&reply),
            Err(fatal) => Err(fatal.into()),
        };
        self.shutdown().await;
        successor
    }

    /// A follower may not know yet that the latest acknowledged writes are committed. A read tells it,
    /// whether it or its leader is about to stop. A quiesced group has no such writes.
    pub(crate) async fn confirm_commit(&self) {
        let shared = self.shared();
        let is_due = shared.avoids_replay.load(Ordering::Relaxed) && self.leader().is_some();
        if is_due && !self.has_stopped() && !shared.watch.published().metrics.is_resting {
            let timeout = Duration::from_millis(shared.config().election_timeout_ms_max());
            // Boxed, to keep the future of each of a host's nodes small.
            drop(Box::pin(within(&*shared.clock, timeout, self.read_latest(false))).await);
        }
    }

    /// Stops a running node, which then saves its state.
    pub(crate) fn stop_gracefully(&self) {
        self.shared().is_stop_graceful.fetch_or(!self.has_stopped(), Ordering::Relaxed);
        self.stop();
    }

    /// Stops the node. It saves no state, unless a [`leave`](Self::leave) has begun.
    pub(crate) fn stop(&self) {
        self.shared().stop(Fatal::Stopped);
    }

    /// Builds a snapshot on this node (Raft paper, section 7) and returns its metadata once it is durable. It
    /// joins a build in progress, and reuses a snapshot from this run if nothing has been applied since. The
    /// state machine [chooses the entry](crate::RaftStateMachine::build_snapshot) that it ends with.
    ///
    /// A node whose state is [stored once](crate::guide::sizing#a-state-that-is-stored-once) keeps a snapshot
    /// from then on, for as long as it runs.
    ///
    /// # Errors
    ///
    /// See [`SnapshotError`]. The previous snapshot remains.
    pub async fn snapshot(&self) -> Result<SnapshotMeta<C>, SnapshotError> {
        self.push(Event::KeepSnapshot)?;
        self.request_snapshot().await
    }

    async fn request_snapshot(&self) -> Result<SnapshotMeta<C>, SnapshotError> {
        match self.call_engine(Input::BuildSnapshot { request: UNASSIGNED_ID }).await? {
            Reply::SnapshotBuilt(meta) => Ok(meta),
            Reply::SnapshotFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Builds a [`snapshot`](Self::snapshot) and opens it as a backup for
    /// [`restore_cluster`](crate::restore_cluster). Later snapshots do not affect the stream.
    ///
    /// It covers at least the entry `upto`. Pass the result of [`read`](Self::read) to include every
    /// acknowledged write, or 0 to accept a stale state when there is no quorum.
    ///
    /// # Errors
    ///
    /// As for [`snapshot`](Self::snapshot). Also [`SnapshotError::Failed`] if this node has not applied and
    /// flushed `upto`, or if the snapshot is unreadable, in which case a retry builds another.
    /// [`SnapshotError::Diverged`] if its state differs from that of other replicas.
    pub async fn open_snapshot(&self, upto: Index) -> Result<Snapshot<C>, SnapshotError> {
        if self.is_witness() {
            return Err(SnapshotError::Failed(AnyError::error("this node is a witness, which has no state")));
        }
        self.check_state().map_err(|_| SnapshotError::Diverged)?;
        let mut last = self.request_snapshot().await?.last;
        if last.index < upto {
            // The call joined a build that was already running. The next build covers everything applied so
            // far.
            last = self.request_snapshot().await?.last;
        }
        if last.index < upto {
            let error = AnyError::error(format!(
                "entry {upto} was requested, but only {last} has been applied and flushed"
            ));
            return Err(SnapshotError::Failed(error));
        }
        let (reader, opened) = oneshot::channel();
        self.push(Event::OpenSnapshot(reader, OpenFor::Application))?;
        let opened = self.shared().explaining("the opening of a snapshot", Awaited::Stores, opened).await;
        let opened = opened.map_err(|_stopped| self.shared().reason())?;
        self.check_state().map_err(|_| SnapshotError::Diverged)?;
        opened.map_err(|error| {
            // Otherwise an idle node would offer this snapshot again.
            let input = Input::SnapshotUnreadable { id: NO_TRANSFER, last: Some(last) };
            let _ = self.push(Event::input(input));
            SnapshotError::Failed(AnyError::new(&error))
        })
    }

    /// Durably purges the local log up to and including `upto`. Returns the last purged entry, which may be a
    /// later one. Use it to free disk space; log compaction is otherwise automatic.
    ///
    /// It overrides [`log_keep_entries`](crate::Config::log_keep_entries),
    /// [`log_keep_bytes`](crate::Tuning::log_keep_bytes) and
    /// [`log_hold_entries_max`](crate::Tuning::log_hold_entries_max), so lagging peers may need a snapshot.
    /// It never purges beyond the latest snapshot or
    /// [flush](crate::guide::sizing#a-state-that-is-stored-once), or a snapshot that is being sent. A witness
    /// keeps what those settings retain, and so may purge less.
    ///
    /// # Errors
    ///
    /// Nothing was purged. [`PurgeError`] gives the highest index allowed.
    #[doc(alias = "compact", alias = "log_compaction")]
    pub async fn purge_log(&self, upto: Index) -> Result<LogId, PurgeError> {
        match self.call_engine(Input::PurgeLog { request: UNASSIGNED_ID, upto }).await? {
            Reply::LogPurged { upto } => Ok(upto),
            Reply::PurgeFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Campaigns now, as if the election timeout had passed. With [`pre_vote`](crate::Tuning::pre_vote), this
    /// cannot depose a healthy leader. Does nothing on a leader or non-voter. A sole voter [skips its start
    /// wait](Self::skip_start_wait).
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn campaign(&self) -> Result<(), Fatal> {
        self.push(Event::input(Input::Campaign))
    }

    /// Starts an election even if that deposes a healthy leader. For emergencies and tests; prefer
    /// [`transfer_leadership`](Self::transfer_leadership). Does nothing on a leader or non-voter.
    ///
    /// With leases, it also does nothing for [`election_timeout_ms`](crate::Config::election_timeout_ms)
    /// after a heartbeat or, unless it is [the only voter](crate::guide::reads#lease-reads), a restart.
    /// [`campaigns_refused`](crate::monitoring::Counters::campaigns_refused) counts those calls.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn force_campaign(&self) -> Result<(), Fatal> {
        self.push(Event::input(Input::ForceCampaign))
    }

    /// Pauses or resumes this node's automatic campaigns, for example during maintenance. Not persisted;
    /// shown as [`elections_paused`](crate::RaftMetrics::elections_paused).
    ///
    /// The node still votes, follows and leads, and [`campaign`](Self::campaign) and leadership transfers
    /// still work. A leader that is merely [slow](crate::guide::health#a-slow-node) does not choose it. One
    /// that stops or is stuck prefers a voter that is healthy and current. An election in progress may still
    /// succeed, but a pre-vote is abandoned. After it has accepted a transfer, the node waits for late votes,
    /// but starts no second election.
    ///
    /// If other voters campaign for two maximum election timeouts and none wins, as when this node has the
    /// newest log, it campaigns too, and then transfers leadership. With all voters paused there is no
    /// failover.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn pause_elections(&self, paused: bool) -> Result<(), Fatal> {
        self.push(Event::input(Input::PauseElections { paused }))
    }

    /// Reports whether this node's disk is so full that the application rejects writes. Call it when that
    /// changes. Not persisted; shown as [`HealthFault::DiskFull`](crate::HealthFault::DiskFull).
    ///
    /// The node still replicates, votes and accepts writes. As leader it hands over to a healthy voter whose
    /// disk is not full.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn set_disk_full(&self, is_full: bool) -> Result<(), Fatal> {
        self.push(Event::input(Input::DiskFull { is_full }))
    }

    pub(crate) fn set_moved(&self, has_moved: bool) -> Result<(), Fatal> {
        self.push(Event::input(Input::Moved { has_moved }))
    }

    /// Pauses or resumes this node's periodic heartbeats, for tests or to end its leadership without a
    /// transfer. Not persisted; shown as [`heartbeats_paused`](crate::RaftMetrics::heartbeats_paused).
    ///
    /// Appends, commits and ReadIndex rounds continue, but lost appends are not resent until the next
    /// heartbeat. The followers of an idle leader elect another, and with
    /// [`check_quorum`](crate::Tuning::check_quorum) it steps down.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub fn pause_heartbeats(&self, paused: bool) -> Result<(), Fatal> {
        self.push(Event::input(Input::PauseHeartbeats { paused }))
    }

    /// Replaces this node's whole configuration at run time. Not persisted, so also update what you pass to
    /// [`start`](Self::start).
    ///
    /// Operations in flight keep their deadlines. [The
    /// guide](crate::guide::sizing#changing-settings-at-run-time) gives the order for changing timeouts
    /// across nodes.
    ///
    /// # Errors
    ///
    /// A value is invalid, or leases depend on it
    /// ([`ValidConfig::change`](crate::engine::ValidConfig::change)). Nothing changed.
    pub fn reconfigure(&self, config: Config) -> Result<(), ConfigError> {
        self.shared().reconfigure(config)
    }

    /// The current configuration.
    pub fn config(&self) -> Config {
        self.shared().config().clone().into()
    }

    /// Forgets the leader, so that this node may vote at once instead of after
    /// [`election_timeout_ms`](crate::Config::election_timeout_ms) (thesis 4.2.3; ForgetLeader in etcd/raft).
    /// Use it when you know that the leader is dead, then call [`campaign`](Self::campaign) on another voter.
    ///
    /// The term, vote, log and election timer are unchanged. The next message from a live leader undoes it.
    ///
    /// # Errors
    ///
    /// [`ForgetLeaderError::Leading`] on the leader, and [`ForgetLeaderError::Leases`] if leases are enabled.
    pub async fn forget_leader(&self) -> Result<(), ForgetLeaderError> {
        match self.call_engine(Input::ForgetLeader { request: UNASSIGNED_ID }).await? {
            Reply::LeaderForgotten => Ok(()),
            Reply::ForgetLeaderFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Sends a request to the engine and awaits its reply.
    pub(super) async fn call_engine(&self, input: Input<C>) -> Result<Reply<C>, Fatal> {
        let (name, awaited) = match input {
            Input::Initialize { ref nodes, .. } if nodes.len() == 1 => ("the bootstrap", Awaited::StartWait),
            Input::Initialize { .. } => ("the bootstrap", Awaited::Handshake),
            Input::BuildSnapshot { .. } => ("a snapshot", Awaited::Stores),
            Input::PurgeLog { .. } => ("a purge", Awaited::Stores),
            _ => ("a change of leader", Awaited::Cluster),
        };
        self.shared().explaining(name, awaited, self.call_engine_with(input, None)).await
    }

    pub(super) async fn call_engine_with(
        &self,
        input: Input<C>,
        data: Option<SnapshotStream>,
    ) -> Result<Reply<C>, Fatal> {
        let (reply, receiver) = oneshot::channel();
        self.push(Event::Request(Box::new(Request { input, data, reply })))?;
        receiver.await.map_err(|_| self.shared().reason())
    }
}

/// The engine gives this id to no transfer.
const NO_TRANSFER: SnapshotId = SnapshotId(u64::MAX);

/// A placeholder, which the worker replaces with the real request id.
pub(super) const UNASSIGNED_ID: RequestId = RequestId(0);

pub(super) fn unexpected<C: TypeConfig>(reply: &Reply<C>) -> ! {
    panic!("the engine's reply has the wrong type: {reply:?}")
}

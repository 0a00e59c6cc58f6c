//! Administration: beginning a cluster, its membership, leadership, snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyerror::AnyError;
use futures::channel::oneshot;

use crate::config::Config;
use crate::driver::{Item, Request};
use crate::engine::{Input, Reply, RequestId};
use crate::entry::{Index, LogId};
use crate::error::{
    ConfigError, Fatal, ForgetLeaderError, InitializeError, PurgeError, SnapshotError, TransferError,
    WaitError,
};
use crate::identity::ClusterId;
use crate::message::SnapshotMeta;
use crate::metrics::RaftMetrics;
use crate::runtime::SnapshotStream;
use crate::storage::Snapshot;
use crate::type_config::TypeConfig;

use super::Raft;

/// The nodes of a new cluster have answered already, so they are there.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(10);

impl<C: TypeConfig> Raft<C> {
    /// Begins a cluster with `nodes` as its voters, this node among them. To be called on one of them only. The others must run
    /// with empty stores: they are asked who they are, and refused if they belong to a cluster already.
    ///
    /// Returns when all of them vote. This node leads then, unless something has gone wrong meanwhile. Writes wait until then, so that
    /// none is on fewer disks than the number of nodes promises.
    ///
    /// Where all nodes are started in the same way, let the one with the lowest id call this at every start:
    /// [the guide](crate::guide::getting_started#a-process-for-each-node) shows how.
    ///
    /// # Errors
    ///
    /// * [`InitializeError::AlreadyInitialized`] when this node belongs to a cluster: nothing is to be done then.
    /// * [`InitializeError::Join`] when another node is not there, or cannot become a member. Nothing has been written: put that
    ///   right and call this again.
    /// * [`InitializeError::Incomplete`] when the cluster has begun, and some nodes do not vote after ten seconds.
    pub async fn initialize(&self, nodes: BTreeMap<C::NodeId, C::Node>) -> Result<(), InitializeError<C>> {
        self.shared().admission.admit_nodes(&nodes).map_err(InitializeError::Join)?;
        let voters: BTreeSet<_> = nodes.keys().copied().collect();
        let cluster = ClusterId::new(self.shared().clock.random_bits());
        match self.ask(Input::Initialize { request: UNNAMED, cluster, nodes }).await? {
            Reply::Initialized => {}
            Reply::InitializeFailed(error) => return Err(error),
            reply => unexpected(&reply),
        }
        let all_vote = |metrics: &RaftMetrics<C>| {
            let at = &metrics.membership;
            let is_settled = at.log_id.index <= metrics.committed && !at.membership.is_joint();
            is_settled && voters.is_subset(at.membership.voters())
        };
        match self.wait(INITIALIZE_TIMEOUT).until("all nodes of the new cluster to vote", all_vote).await {
            Ok(_) => Ok(()),
            Err(WaitError::TimedOut { .. }) => {
                let metrics = self.metrics().latest();
                let missing = voters.difference(metrics.membership.membership.voters()).copied().collect();
                Err(InitializeError::Incomplete { missing })
            }
            Err(WaitError::Fatal(fatal)) => Err(InitializeError::Fatal(fatal)),
        }
    }

    /// Hands leadership over to `target` and returns the new leader (Raft thesis, 3.10). Without a target the leader chooses
    /// the voter with most of the log among those that answer and need no snapshot.
    ///
    /// You may ask any node: one that does not lead asks its leader, waits for one if it knows none, and asks again when
    /// messages are lost. If `target` leads already, nothing happens.
    ///
    /// The leader refuses a target that could not take over soon. Otherwise writes wait in the queue while the leader
    /// brings the target up to date. Then it tells the target to take over, and repeats that with each heartbeat. With a
    /// target that has caught up, this takes about a round trip. If the target falls silent, or has not taken over within
    /// [`transfer_timeout_ms`](crate::Tuning::transfer_timeout_ms), the old leader goes on leading and takes the writes
    /// that have waited.
    ///
    /// Until the target has been told to take over, another call may name another target, or the leader itself to call
    /// the transfer off. [`transfer_to`](RaftMetrics::transfer_to) names the target of a transfer that is under way.
    ///
    /// # Errors
    ///
    /// [`TransferError`] says whether the leader leads on and why. Only [`TransferError::Failed`],
    /// [`TransferError::NotAnswered`] and [`Fatal`] leave open whether leadership has changed. An answer comes after
    /// `2 * (transfer_timeout_ms + election_timeout_ms_max)` at the latest.
    pub async fn transfer_leadership(
        &self,
        target: Option<C::NodeId>,
    ) -> Result<C::NodeId, TransferError<C>> {
        match self.ask(Input::TransferLeadership { request: UNNAMED, target }).await? {
            Reply::Transferred { leader } => Ok(leader),
            Reply::TransferFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Stops this node as [`shutdown`](Self::shutdown) does. If it leads, it hands over first and waits for its successor, so that
    /// the cluster need not wait for an election timeout. Returns the successor; `None` if this node did not lead, or is the
    /// only voter. The node stays a member and may be started again.
    ///
    /// # Errors
    ///
    /// Why nobody has taken over. The node has stopped all the same, and the others elect a leader. An answer comes as late as
    /// that of [`transfer_leadership`](Self::transfer_leadership); if that is too late for you, drop the call and shut down.
    pub async fn leave(&self) -> Result<Option<C::NodeId>, TransferError<C>> {
        let successor = match self.ask(Input::HandOver { request: UNNAMED }).await {
            Ok(Reply::Transferred { leader }) => Ok(Some(leader)),
            Ok(Reply::TransferFailed(TransferError::NotLeader { .. } | TransferError::NoTarget)) => Ok(None),
            Ok(Reply::TransferFailed(error)) => Err(error),
            Ok(reply) => unexpected(&reply),
            Err(fatal) => Err(fatal.into()),
        };
        self.shutdown().await;
        successor
    }

    /// Builds a snapshot now (Raft paper, section 7) and returns what it covers when it is durable. Works on every node,
    /// also on learners; each builds its own. If one is being built already, its result is returned; and if nothing has
    /// been applied since the last one that this node has built or installed since its start, that one is returned.
    ///
    /// # Errors
    ///
    /// [`SnapshotError`] says why there is no new one. [`SnapshotError::Failed`] leaves the one before in place.
    pub async fn snapshot(&self) -> Result<SnapshotMeta<C>, SnapshotError> {
        match self.ask(Input::BuildSnapshot { request: UNNAMED }).await? {
            Reply::SnapshotBuilt(meta) => Ok(meta),
            Reply::SnapshotFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Builds a snapshot as [`snapshot`](Self::snapshot) does, and opens it: for a backup, from which
    /// [`restore_cluster`](crate::restore_cluster) makes a new cluster. It has the state at one moment, and can be read at any pace:
    /// what this node builds or installs later does not change it.
    ///
    /// It has the entry at `upto` and all before it. Pass what [`read`](Self::read) returns: then it has every write that was
    /// acknowledged before that call. With 0 it has what this node has, which may be old: for a cluster without a majority.
    ///
    /// # Errors
    ///
    /// As for [`snapshot`](Self::snapshot). [`SnapshotError::Failed`] also when the snapshot cannot be read: retry, since another
    /// one is built then; and when this node has not applied the entry at `upto`.
    pub async fn open_snapshot(&self, upto: Index) -> Result<Snapshot<C>, SnapshotError> {
        let mut last = self.snapshot().await?.last;
        if last.index < upto {
            // It had been begun before. The next one has all that is applied by now.
            last = self.snapshot().await?.last;
        }
        if last.index < upto {
            let error = AnyError::error(format!("entry {upto} is wanted, and only {last} has been applied"));
            return Err(SnapshotError::Failed(error));
        }
        let (reader, opened) = oneshot::channel();
        self.push(Item::OpenSnapshot(reader))?;
        let opened = opened.await.map_err(|_stopped| self.shared().reason())?;
        opened.map_err(|error| SnapshotError::Failed(AnyError::new(&error)))
    }

    /// Purges the log of this node up to and including the entry at `upto`, and returns the last entry that is purged
    /// when that is durable: a later one than was asked for if more was purged already. Meant for a disk that is full;
    /// otherwise the log is purged by itself behind each snapshot.
    ///
    /// It goes beyond what [`log_keep_entries`](crate::Config::log_keep_entries),
    /// [`log_keep_bytes`](crate::Tuning::log_keep_bytes) and
    /// [`log_hold_entries_max`](crate::Tuning::log_hold_entries_max) keep for peers: one that still needs these entries
    /// gets a snapshot instead. It never goes beyond the latest snapshot, nor beyond one that is being sent.
    ///
    /// # Errors
    ///
    /// [`PurgeError`] says why nothing was purged, and how far the log can be.
    pub async fn purge_log(&self, upto: Index) -> Result<LogId, PurgeError> {
        match self.ask(Input::PurgeLog { request: UNNAMED, upto }).await? {
            Reply::LogPurged { upto } => Ok(upto),
            Reply::PurgeFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Does now what this node does at its next election timeout. With [`pre_vote`](crate::Tuning::pre_vote) it first
    /// asks the other voters whether it could win. They say no while they hear a leader, and then nothing happens. Does
    /// nothing on a leader and on a node that is not a voter.
    ///
    /// # Errors
    ///
    /// Only when the node has stopped.
    pub fn campaign(&self) -> Result<(), Fatal> {
        self.push(Item::input(Input::Campaign))
    }

    /// Starts an election now, even if that deposes a leader that is well. For emergencies and tests: otherwise use
    /// [`transfer_leadership`](Self::transfer_leadership). Does nothing on a leader and on a node that is not a voter.
    ///
    /// With leases, nothing happens while this node is bound by a promise to a leader: for
    /// [`election_timeout_ms`](crate::Config::election_timeout_ms) after the last heartbeat of that leader has arrived,
    /// and for as long after a restart. [`campaigns_refused`](crate::Counters::campaigns_refused) counts these cases. So
    /// a leader that is well can only be asked to hand over.
    ///
    /// # Errors
    ///
    /// Only when the node has stopped.
    pub fn force_campaign(&self) -> Result<(), Fatal> {
        self.push(Item::input(Input::ForceCampaign))
    }

    /// Lets this node start no elections on its own (`true`), or start them again (`false`). Not remembered over a
    /// restart; shown as [`elections_paused`](crate::RaftMetrics::elections_paused).
    ///
    /// Meanwhile it votes for others, follows and leads as before, and [`campaign`](Self::campaign) and a transfer of
    /// leadership to it still work. A campaign for votes that is under way may still be won; one that has only asked for
    /// pre-votes ends. Meant for maintenance of a node that should not become the leader. With all voters paused nobody
    /// takes over from a leader that fails: the cluster stands still until one is resumed.
    ///
    /// # Errors
    ///
    /// Only when the node has stopped.
    pub fn pause_elections(&self, paused: bool) -> Result<(), Fatal> {
        self.push(Item::input(Input::PauseElections { paused }))
    }

    /// Lets this node send no periodic heartbeats while it leads (`true`), or send them again (`false`). Not remembered
    /// over a restart; shown as [`heartbeats_paused`](crate::RaftMetrics::heartbeats_paused).
    ///
    /// Appends, commits and the rounds of heartbeats that reads need are still sent. A leader that has nothing to send
    /// is not heard any more: its followers elect another after their election timeouts, and with
    /// [`check_quorum`](crate::Tuning::check_quorum) it gives up its leadership by itself. Appends that are lost are not
    /// sent again until the next heartbeat. Meant for tests, and for a leader that is to be given up without a
    /// transfer.
    ///
    /// # Errors
    ///
    /// Only when the node has stopped.
    pub fn pause_heartbeats(&self, paused: bool) -> Result<(), Fatal> {
        self.push(Item::input(Input::PauseHeartbeats { paused }))
    }

    /// Changes the timeouts and limits of this node while it runs. `config` has all values, not only those that change. Not
    /// remembered over a restart: change what you give to [`start`](Self::start) too.
    ///
    /// What has begun keeps the deadline that it has. [The guide](crate::guide::limits) says in which order to change the
    /// timeouts of several nodes.
    ///
    /// # Errors
    ///
    /// A value is wrong, or cannot change while the node runs: with leases, those that leases rest on
    /// ([`ValidConfig::change`](crate::ValidConfig::change)). Nothing has changed then.
    pub fn reconfigure(&self, config: Config) -> Result<(), ConfigError> {
        self.shared().reconfigure(config)
    }

    /// The timeouts and limits of this node at this moment.
    pub fn config(&self) -> Config {
        self.shared().config().clone().into()
    }

    /// Lets this node forget who leads, so that it may vote for another at once: otherwise it refuses to, for
    /// [`election_timeout_ms`](crate::Config::election_timeout_ms) since it last heard of its leader (thesis
    /// 4.2.3). For operators who know better than timeouts that the leader is gone, followed by
    /// [`campaign`](Self::campaign) on one of the others. What etcd/raft calls ForgetLeader.
    ///
    /// Term, vote and log stay as they are, and so does the time of its own next election. A leader that lives is known
    /// again with its next message. On a node that knows of no leader nothing happens.
    ///
    /// # Errors
    ///
    /// [`ForgetLeaderError::Leading`] on the leader, and [`ForgetLeaderError::Leases`] where leases are configured.
    pub async fn forget_leader(&self) -> Result<(), ForgetLeaderError> {
        match self.ask(Input::ForgetLeader { request: UNNAMED }).await? {
            Reply::LeaderForgotten => Ok(()),
            Reply::ForgetLeaderFailed(error) => Err(error),
            reply => unexpected(&reply),
        }
    }

    /// Asks the engine for something and waits for its reply.
    pub(super) async fn ask(&self, input: Input<C>) -> Result<Reply<C>, Fatal> {
        self.ask_with(input, None).await
    }

    pub(super) async fn ask_with(
        &self,
        input: Input<C>,
        data: Option<SnapshotStream>,
    ) -> Result<Reply<C>, Fatal> {
        let (reply, answer) = oneshot::channel();
        self.push(Item::Request(Box::new(Request { input, data, reply })))?;
        answer.await.map_err(|_| self.shared().reason())
    }
}

/// A request that the core loop gives a name.
pub(super) const UNNAMED: RequestId = RequestId(0);

pub(super) fn unexpected<C: TypeConfig>(reply: &Reply<C>) -> ! {
    panic!("the engine has given an answer of another kind: {reply:?}")
}

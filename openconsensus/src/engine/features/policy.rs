//! The leadership policy: who should lead. It cannot affect Raft's safety.
//!
//! A leader that cannot serve blocks the cluster, because its heartbeats keep the followers from electing
//! another (thesis 6.2). For example, its state machine hangs: in plain Raft it stays leader, and its writes
//! get no response. So each node measures its [`health`], and a leader with [`troubles`] looks for a better
//! voter. A voter with a higher [`priority`] may also ask for leadership.
//!
//! [`Policy`] makes these decisions. It reads a [`NodeView`], which has only shared references, and returns
//! [`Action`]s, which the [protocol](crate::engine::protocol::boundary) executes. Each is safe at any time.

mod backoff;
mod commit_watch;
mod decision;
mod health;
mod interface;
mod priority;
mod steps;
mod trial_election;
mod troubles;

use std::collections::BTreeMap;
use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::protocol::log::Log;
use crate::engine::{fingerprint, millis};
use crate::monitoring::health::HealthFault;
use crate::types::TypeConfig;

use super::catch_up::CatchUp;

use backoff::{Backoff, Resignation};
use commit_watch::CommitWatch;
pub(in crate::engine) use decision::{immediate_successor, ranked};
pub(in crate::engine) use health::apply_delay::ApplyDelay;
pub(in crate::engine) use health::report::ReceivedReport;
use health::report::SentReport;
use health::speed::Speeds;
pub(crate) use health::speed::{Period, Store};
pub(in crate::engine) use interface::{Action, NodeView, PolicySignal};
use priority::Priorities;
pub(in crate::engine) use priority::priority_in;
use trial_election::TrialElection;

/// What a node has measured and remembers in order to decide who should lead.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Policy<C: TypeConfig> {
    /// Exists while this node leads.
    tenure: Option<Box<Tenure<C>>>,
    /// A copy from the tenure's commit watch. Each write reads it, and would otherwise miss the CPU cache.
    is_commit_blocked: bool,
    resignation: Option<Box<Resignation>>,
    /// On a witness: the voters that it has followed, the latest last.
    former_leaders: Vec<C::NodeId>,
    apply_delay: ApplyDelay,
    /// Set while its state machine works off entries that it has missed: after a start, a new leader or a
    /// snapshot.
    catch_up: Option<CatchUp>,
    expects_backlog_until: Instant,
    /// When the call of `current_snapshot` in flight began, if it is for a peer.
    opening_since: Option<Instant>,
    speeds: Speeds<C>,
    sent_report: SentReport,
    /// See [`Input::DiskFull`](crate::engine::Input::DiskFull).
    is_disk_full: bool,
    /// See [`Input::Moved`](crate::engine::Input::Moved).
    has_moved: bool,
    /// A stall of what all groups of its host share.
    pub(in crate::engine) host_fault: Option<HealthFault>,
    trial: Option<Box<TrialElection<C>>>,
    /// `None` in a group without election priorities.
    priorities: Option<Box<Priorities<C>>>,
}

fingerprint! { Policy<C> {
    value: is_disk_full, has_moved;
    part: apply_delay;
    parts: tenure, priorities, resignation, trial;
    // Only the driver times stores, and has a host. Any health report may be lost, so it does not matter when
    // the next one is due. Former leaders only choose among transfers that are all safe, and a catch-up only
    // delays a fault or a probation.
    nothing: is_commit_blocked, sent_report, former_leaders, speeds, opening_since, catch_up, expects_backlog_until,
        host_fault
} }

/// The policy's state for one term as leader.
#[derive(Clone, Debug)]
struct Tenure<C: TypeConfig> {
    /// The leader that transferred leadership to this one.
    predecessor: Option<C::NodeId>,
    /// It has campaigned despite its pause, so it hands over once another voter is fit.
    is_stand_in: bool,
    backoff: Backoff,
    commit_watch: CommitWatch,
    /// The earliest time for another transfer of the leader's own accord.
    transfer_not_before: Option<Instant>,
    invite_not_before: Option<Instant>,
    /// The voters that have declined or failed a transfer, and until when this leader passes them over.
    declined: BTreeMap<C::NodeId, Instant>,
    /// The latest tick at which it was building a snapshot for a peer.
    built_for_peer_at: Option<Instant>,
}

fingerprint! { Tenure<C> {
    value: is_stand_in;
    node: predecessor;
    deadline: transfer_not_before, invite_not_before;
    part: backoff, commit_watch;
    // These only delay a transfer.
    nothing: declined, built_for_peer_at
} }

impl<C: TypeConfig> Policy<C> {
    pub(in crate::engine) fn new(now: Instant, log: &Log<C>) -> Self {
        Self {
            tenure: None,
            is_commit_blocked: false,
            resignation: None,
            former_leaders: Vec::new(),
            apply_delay: ApplyDelay::default(),
            catch_up: Some(CatchUp::new(now, log.applied().index, log.last().index)),
            expects_backlog_until: now,
            opening_since: None,
            speeds: Speeds::default(),
            sent_report: SentReport::none(now),
            is_disk_full: false,
            has_moved: false,
            host_fault: None,
            trial: None,
            priorities: None,
        }
    }

    /// This node leads. `predecessor` has transferred leadership to it.
    pub(in crate::engine) fn on_elected(
        &mut self,
        now: Instant,
        predecessor: Option<C::NodeId>,
        is_stand_in: bool,
    ) {
        self.tenure = Some(Box::new(Tenure {
            predecessor,
            is_stand_in,
            backoff: Backoff::after(self.resignation.as_deref(), now),
            commit_watch: CommitWatch::default(),
            transfer_not_before: None,
            invite_not_before: None,
            declined: BTreeMap::new(),
            built_for_peer_at: None,
        }));
    }

    /// This node stops leading, campaigning or following its leader.
    pub(in crate::engine) fn on_role_ended(&mut self) {
        (self.tenure, self.is_commit_blocked) = (None, false);
        self.cancel_probation();
        self.trial = None;
    }

    /// Postpones the leader's own next transfer, so that the writes which the failed one has held can
    /// proceed.
    pub(in crate::engine) fn on_transfer_failed(&mut self, now: Instant, config: &ValidConfig) {
        if let Some(tenure) = &mut self.tenure {
            tenure.transfer_not_before = Some(now + millis(config.election_timeout_ms_max()));
        }
    }

    pub(in crate::engine) fn on_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    pub(in crate::engine) fn on_moved(&mut self, has_moved: bool) {
        self.has_moved = has_moved;
    }

    pub(in crate::engine) fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Whether the application has reported a reason why this node should not lead.
    #[inline]
    pub(in crate::engine) fn has_reported_trouble(&self) -> bool {
        self.is_disk_full || self.has_moved
    }

    #[inline]
    pub(in crate::engine) fn is_commit_blocked(&self) -> bool {
        self.is_commit_blocked
    }

    #[inline]
    pub(in crate::engine) fn apply_delay(&self) -> &ApplyDelay {
        &self.apply_delay
    }

    fn predecessor(&self) -> Option<C::NodeId> {
        self.tenure.as_ref()?.predecessor
    }

    /// Records that this node has begun to follow `leader`.
    #[cold]
    pub(in crate::engine) fn note_leader(&mut self, node: &NodeView<'_, C>, leader: C::NodeId) {
        // A state machine that is already late gets no more time from a change of leader.
        if self.apply_delay.current(node.now) < millis(node.config.election_timeout_ms) {
            self.expect_backlog(node);
        }
        if node.is_witness {
            let membership = node.log.membership();
            self.former_leaders.retain(|id| *id != leader && membership.is_voter(*id));
            self.former_leaders.push(leader);
        }
    }
}

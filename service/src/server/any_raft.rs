//! `AnyRaft`: a node's handle without the application's types.
//!
//! Generic code is compiled again in each application, after each edit. So is an `async fn` that generic code
//! awaits, unless a function that is not generic has boxed it. Code that handles no command therefore takes
//! this handle, and returns boxed futures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openconsensus::unstable::{Retype, change_membership_once, set_moved};
use openconsensus::{
    ChangeMembershipError, Config, ConfigError, Fatal, ForgetLeaderError, Freshness, Health, Index,
    InitializeError, LogId, MembershipChange, PurgeError, Raft, RaftMetrics, SessionId, Snapshot,
    SnapshotError, SnapshotMeta, WaitError,
};

use super::control;
use super::failures::IntoFailure;
use crate::NodeTypes;
use crate::proto::{CompareResponse, Failure};
use crate::store::Untyped;

/// It copies the metrics for each call, so it does not suit the paths of reads and writes.
pub(crate) type AnyRaft = Arc<dyn UntypedRaft>;

pub(crate) type Predicate<'a> = &'a (dyn Fn(&RaftMetrics<Untyped>) -> bool + Sync);

pub(crate) type Changed = Result<LogId, ChangeError>;

/// The methods of [`Raft`] and its [`MetricsWatch`](openconsensus::MetricsWatch) that administration needs.
pub(crate) trait UntypedRaft: Send + Sync {
    fn id(&self) -> u64;
    fn is_witness(&self) -> bool;
    fn latest_metrics(&self) -> RaftMetrics<Untyped>;
    fn health(&self) -> Health<Untyped>;
    fn has_diverged(&self) -> Option<bool>;
    fn clock_skew_ms(&self) -> Option<i64>;
    /// Resolves when the metrics satisfy `is_true`, which may be never.
    fn until<'a>(&'a self, is_true: Predicate<'a>) -> BoxFuture<'a, ()>;
    fn wait_until<'a>(
        &'a self,
        timeout: Duration,
        condition: &'a str,
        is_true: Predicate<'a>,
    ) -> BoxFuture<'a, Result<RaftMetrics<Untyped>, WaitError>>;
    fn new_session(&self) -> SessionId;
    fn read_with(&self, freshness: Freshness) -> BoxFuture<'_, Result<Index, Failure>>;
    fn catches_up(&self) -> BoxFuture<'_, bool>;
    /// Also succeeds if the node is initialized already.
    fn initialize(&self, nodes: BTreeMap<u64, String>) -> BoxFuture<'_, Result<(), String>>;
    fn change_membership(
        &self,
        change: MembershipChange<Untyped>,
        expected: Option<LogId>,
    ) -> BoxFuture<'_, Changed>;
    fn add_learner(&self, id: u64, address: String, wait: Option<Duration>) -> BoxFuture<'_, Changed>;
    fn replace(&self, old: u64, new: u64, address: String, wait: Duration) -> BoxFuture<'_, Changed>;
    fn transfer_leadership(&self, target: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>>;
    fn leave(&self) -> BoxFuture<'_, Result<Option<u64>, Failure>>;
    fn compare_replicas(&self, wait: Duration) -> BoxFuture<'_, Result<CompareResponse, Failure>>;
    fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotMeta<Untyped>, SnapshotError>>;
    fn open_snapshot(&self, upto: Index) -> BoxFuture<'_, Result<Snapshot<Untyped>, SnapshotError>>;
    fn purge_log(&self, upto: Index) -> BoxFuture<'_, Result<LogId, PurgeError>>;
    fn forget_leader(&self) -> BoxFuture<'_, Result<(), ForgetLeaderError>>;
    fn clear_divergence(&self) -> BoxFuture<'_, Result<(), Fatal>>;
    fn advance_log_time(&self) -> BoxFuture<'_, Result<(), Failure>>;
    fn force_campaign(&self) -> Result<(), Fatal>;
    fn pause_elections(&self, paused: bool) -> Result<(), Fatal>;
    fn pause_heartbeats(&self, paused: bool) -> Result<(), Fatal>;
    fn set_disk_full(&self, is_full: bool) -> Result<(), Fatal>;
    fn set_moved(&self, has_moved: bool) -> Result<(), Fatal>;
    fn config(&self) -> Config;
    fn reconfigure(&self, config: Config) -> Result<(), ConfigError>;
    fn stopped(&self) -> BoxFuture<'_, Fatal>;
    fn shutdown(&self) -> BoxFuture<'_, ()>;
}

impl<C: NodeTypes> UntypedRaft for Raft<C> {
    fn id(&self) -> u64 {
        self.id()
    }

    fn is_witness(&self) -> bool {
        self.is_witness()
    }

    fn latest_metrics(&self) -> RaftMetrics<Untyped> {
        self.metrics().latest().retype()
    }

    fn health(&self) -> Health<Untyped> {
        self.metrics().health().retype()
    }

    fn has_diverged(&self) -> Option<bool> {
        self.metrics().has_diverged()
    }

    fn clock_skew_ms(&self) -> Option<i64> {
        self.metrics().clock_skew_ms()
    }

    fn until<'a>(&'a self, is_true: Predicate<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut watch = self.metrics();
            let mut metrics = watch.latest();
            while !is_true(&metrics.retype()) {
                metrics = watch.changed().await;
            }
        })
    }

    fn wait_until<'a>(
        &'a self,
        timeout: Duration,
        condition: &'a str,
        is_true: Predicate<'a>,
    ) -> BoxFuture<'a, Result<RaftMetrics<Untyped>, WaitError>> {
        Box::pin(async move {
            Ok(self.wait(timeout).until(condition, |metrics| is_true(&metrics.retype())).await?.retype())
        })
    }

    fn new_session(&self) -> SessionId {
        self.new_session()
    }

    fn read_with(&self, freshness: Freshness) -> BoxFuture<'_, Result<Index, Failure>> {
        Box::pin(async move { self.read_with(freshness).await.map_err(IntoFailure::into_failure) })
    }

    fn catches_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.catch_up().await.is_ok() })
    }

    fn initialize(&self, nodes: BTreeMap<u64, String>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            match self.initialize(nodes).await {
                Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    fn change_membership(
        &self,
        change: MembershipChange<Untyped>,
        expected: Option<LogId>,
    ) -> BoxFuture<'_, Changed> {
        Box::pin(async move { Ok(change_membership_once(self, change.retype(), expected).await?) })
    }

    fn add_learner(&self, id: u64, address: String, wait: Option<Duration>) -> BoxFuture<'_, Changed> {
        Box::pin(async move {
            let was_voter = self.metrics().latest().membership.membership.is_voter(id);
            let added = self.add_learner(id, address, wait.filter(|_| !was_voter)).await?;
            // Clients report a success as a learner.
            if was_voter { Err(ChangeMembershipError::<C>::AlreadyMember { id }.into()) } else { Ok(added) }
        })
    }

    fn replace(&self, old: u64, new: u64, address: String, wait: Duration) -> BoxFuture<'_, Changed> {
        Box::pin(async move { Ok(self.replace(old, new, address, wait).await?) })
    }

    fn transfer_leadership(&self, target: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move { self.transfer_leadership(target).await.map_err(IntoFailure::into_failure) })
    }

    fn leave(&self) -> BoxFuture<'_, Result<Option<u64>, Failure>> {
        Box::pin(async { self.leave().await.map_err(IntoFailure::into_failure) })
    }

    fn compare_replicas(&self, wait: Duration) -> BoxFuture<'_, Result<CompareResponse, Failure>> {
        Box::pin(control::compare(self, wait))
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotMeta<Untyped>, SnapshotError>> {
        Box::pin(async { Ok(self.snapshot().await?.retype()) })
    }

    fn open_snapshot(&self, upto: Index) -> BoxFuture<'_, Result<Snapshot<Untyped>, SnapshotError>> {
        Box::pin(async move {
            let Snapshot { meta, data } = self.open_snapshot(upto).await?;
            Ok(Snapshot { meta: meta.retype(), data })
        })
    }

    fn purge_log(&self, upto: Index) -> BoxFuture<'_, Result<LogId, PurgeError>> {
        Box::pin(self.purge_log(upto))
    }

    fn forget_leader(&self) -> BoxFuture<'_, Result<(), ForgetLeaderError>> {
        Box::pin(self.forget_leader())
    }

    fn clear_divergence(&self) -> BoxFuture<'_, Result<(), Fatal>> {
        Box::pin(self.clear_divergence())
    }

    fn advance_log_time(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { self.advance_log_time().await.map_err(IntoFailure::into_failure) })
    }

    fn force_campaign(&self) -> Result<(), Fatal> {
        self.force_campaign()
    }

    fn pause_elections(&self, paused: bool) -> Result<(), Fatal> {
        self.pause_elections(paused)
    }

    fn pause_heartbeats(&self, paused: bool) -> Result<(), Fatal> {
        self.pause_heartbeats(paused)
    }

    fn set_disk_full(&self, is_full: bool) -> Result<(), Fatal> {
        self.set_disk_full(is_full)
    }

    fn set_moved(&self, has_moved: bool) -> Result<(), Fatal> {
        set_moved(self, has_moved)
    }

    fn config(&self) -> Config {
        self.config()
    }

    fn reconfigure(&self, config: Config) -> Result<(), ConfigError> {
        self.reconfigure(config)
    }

    fn stopped(&self) -> BoxFuture<'_, Fatal> {
        Box::pin(self.stopped())
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        // A graceful stop calls `leave` first. Any other must end the node's serving at once.
        Box::pin(openconsensus::unstable::abort(self))
    }
}

/// A [`ChangeMembershipError`], with the variants that callers treat specially.
pub(crate) struct ChangeError {
    pub(crate) kind: ChangeErrorKind,
    pub(crate) failure: Failure,
}

#[derive(PartialEq)]
pub(crate) enum ChangeErrorKind {
    Empty,
    Join,
    StillCatchingUp,
    Other,
}

impl<C: NodeTypes> From<ChangeMembershipError<C>> for ChangeError {
    fn from(error: ChangeMembershipError<C>) -> Self {
        let kind = match error {
            ChangeMembershipError::Empty => ChangeErrorKind::Empty,
            ChangeMembershipError::Join(_) => ChangeErrorKind::Join,
            ChangeMembershipError::StillCatchingUp { .. } => ChangeErrorKind::StillCatchingUp,
            _ => ChangeErrorKind::Other,
        };
        Self { kind, failure: error.into_failure() }
    }
}

//! The loop that makes a node a member. It rests while the node is one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus::{ClusterId, RaftMetrics, Standing};
use tokio::time::Instant;
use tonic::Code;

use super::calls::Caller;
use super::proto::{JoinRequest, Outcome, Report};
use super::rules::{self, Probes, Step};
use super::{Discovery, bootstrap, has_joined, is_settled, pinned};
use crate::Exit;
use crate::client::describe;
use crate::node::plan::Plan;
use crate::node::readiness::is_current;
use crate::node::retired::{self, Reason};
use crate::process::outcome::{Failure, Result};
use crate::store::Untyped;

const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// How often an unchanged reason to wait is logged.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// One run of a node that has expected addresses.
pub(in crate::node) struct Task {
    node: Arc<Discovery>,
    caller: Caller,
    /// Empty for none.
    zone: String,
    /// Whether a removal would have happened during this run. The node then does not return by itself.
    stays_removed: bool,
    must_restart: Arc<AtomicBool>,
    pace: Pace,
}

impl Task {
    /// The task sets `must_restart` before it stops the node for a restart with empty stores.
    pub(in crate::node) fn new(node: Arc<Discovery>, plan: &Plan, must_restart: Arc<AtomicBool>) -> Self {
        Self {
            caller: node.caller.fork(),
            stays_removed: node.is_new,
            node,
            zone: plan.zone.clone().unwrap_or_default(),
            must_restart,
            pace: Pace::new(),
        }
    }

    pub(in crate::node) async fn run(mut self) -> Result<()> {
        let Report { address, peers, .. } = &self.node.constant;
        if !peers.contains(address) {
            tracing::warn!(
                "this node's address {address} is not in --peers {}, so it joins only as a learner, unless it replaces a voter",
                peers.join(",")
            );
        }
        loop {
            self.become_member().await?;
            self.node.is_invited.send_replace(false);
            // The node itself has the sender.
            drop(self.node.is_invited.subscribe().wait_for(|is_invited| *is_invited).await);
        }
    }

    /// Fails once the node must restart.
    async fn become_member(&mut self) -> Result<()> {
        let mut would_abandon = false;
        while !self.is_settled().await {
            let (probes, metrics) = self.probe().await;
            let own = self.node.report(&metrics);
            let step = match &self.node.required_cluster {
                Some(required) => pinned::decide(&own, required, bootstrap(&metrics).as_ref(), &probes),
                None => rules::decide(&own, bootstrap(&metrics).as_ref(), &probes),
            };
            // In the first round, a member may have responded before the loss of another, and have taken a
            // write since.
            let is_confirmed = std::mem::replace(&mut would_abandon, step == Step::Abandon);
            match step {
                Step::Initialize(members) => self.initialize(members).await,
                Step::Join(leader) => {
                    if let Some(reason) = self.join(&leader, own, &probes).await {
                        return self.restart(reason).await;
                    }
                }
                Step::Abandon if is_confirmed => return self.restart(Reason::Abandoned).await,
                Step::Abandon => {}
                Step::Wait(text) => self.pace.info(&text),
                Step::Blocked(text) => self.pace.warn(&text),
            }
            self.node.waits_for().clone_from(&self.pace.latest);
            self.pace.wait().await;
        }
        self.node.waits_for().take();
        tracing::info!("node {} is a member, and has caught up", self.node.raft.id());
        Ok(())
    }

    /// The responses of the expected addresses, and this node's state after them. A member that follows a
    /// leader needs none.
    async fn probe(&self) -> (Probes, RaftMetrics<Untyped>) {
        let metrics = self.node.raft.latest_metrics();
        let own = self.node.report(&metrics);
        if own.leader.is_some() && !own.is_outsider && !own.is_bootstrapping {
            return (Probes::new(), metrics);
        }
        (self.caller.probe_all(&own.peers).await, self.node.raft.latest_metrics())
    }

    async fn is_settled(&mut self) -> bool {
        if !is_current(&self.node.raft).await {
            return false;
        }
        let metrics = self.node.raft.latest_metrics();
        self.stays_removed |= matches!(metrics.standing, Standing::Voter | Standing::Learner);
        is_settled(&metrics) && has_joined(&metrics)
    }

    async fn initialize(&mut self, members: BTreeMap<u64, String>) {
        self.pace.info(&format!("all expected nodes are empty: bootstrapping a cluster of {members:?}"));
        let raft = self.node.raft.clone();
        // `initialize` also waits for the promotions. If a member is lost meanwhile, this loop must notice.
        let has_begun = raft.until(&|metrics| metrics.last.index != 0);
        tokio::select! {
            biased;
            result = raft.initialize(members) => if let Err(error) = result {
                self.pace.warn(&format!("bootstrap failed, retrying: {error}"));
            },
            () = has_begun => {}
        }
    }

    /// Returns why this node must start again with empty stores, if it must.
    async fn join(&mut self, leader: &str, own: Report, probes: &Probes) -> Option<Reason> {
        // The leader may have joined after the eviction.
        let is_evicted = rules::responses(probes).any(|(_, report)| report.evicted.contains(&own.id));
        let is_unlisted = !own.peers.contains(&own.address);
        let Report { id, address, store_id, cluster_id, .. } = own;
        let (zone, is_witness) = (self.zone.clone(), self.node.raft.is_witness());
        let request = JoinRequest { id, address, store_id, cluster_id, zone, is_witness, is_unlisted };
        let response = self.caller.join(leader, request).await;
        if response.as_ref().is_ok_and(|response| response.replaces_member) {
            self.node.may_be_misplaced.store(false, Ordering::Relaxed);
        }
        match response.map(|response| response.outcome()) {
            Ok(Outcome::Member) => {
                self.stays_removed = true;
                self.node.is_invited.send_replace(false);
                self.pace.info(&format!("joined through the leader at {leader}; catching up"));
            }
            Ok(Outcome::Removed) => return self.leave(Reason::Removed, is_evicted),
            Ok(Outcome::Evicted) => return self.leave(Reason::Removed, true),
            Ok(Outcome::DataLost) => return self.leave(Reason::DataLost, true),
            Ok(Outcome::Unspecified) => self.pace.warn(&format!("{leader} responds with an unknown outcome")),
            Err(status) if status.code() == Code::Unavailable => {
                self.pace.info(&format!("waiting to join through {leader}: {}", describe(&status)));
            }
            Err(status) => self.pace.warn(&format!("cannot join through {leader}: {}", describe(&status))),
        }
        None
    }

    /// Returns `reason` if the node joins again now. Otherwise it says what the node waits for.
    fn leave(&mut self, reason: Reason, may_return: bool) -> Option<Reason> {
        let Report { id, address, .. } = &self.node.constant;
        let remedy = if self.node.raft.has_diverged() == Some(true) {
            "it keeps its data, which differs from that of other replicas. To rejoin, empty its directory, or run \
             `clear-divergence` and restart it"
                .into()
        } else if self.node.has_fixed_id {
            "to keep its id, remove it if it is still a member, and add it with an empty data directory. For a new id, \
             start it with an empty one and without --id"
                .into()
        } else if *self.node.is_invited.borrow() {
            return Some(reason);
        } else if !may_return {
            let remedy = format!(
                "it stays out until you run `member add {address}`, or start it with an empty data directory"
            );
            self.node.gate.exclude(&format!("node {id} {reason}: {remedy}"));
            remedy
        } else if reason == Reason::Removed && self.stays_removed {
            "if it is restarted, it joins under a new id".into()
        } else {
            return Some(reason);
        };
        self.pace.warn(&format!("node {id} {reason}: {remedy}"));
        None
    }

    /// Stops the node, and has its next start retire the data.
    async fn restart(&self, reason: Reason) -> Result<()> {
        let raft = &self.node.raft;
        self.must_restart.store(true, Ordering::SeqCst);
        raft.shutdown().await;
        let metrics = raft.latest_metrics();
        // A late message may have finished the bootstrap.
        if reason != Reason::Abandoned || bootstrap(&metrics).is_some() {
            // The log of a joining node may begin in an earlier cluster, whose retired copy it must not
            // replace.
            let is_joining = reason == Reason::Removed && metrics.standing == Standing::Outsider;
            let cluster = if is_joining { ClusterId::NONE } else { metrics.membership.membership.cluster() };
            let dir = self.node.data_dir.clone();
            let begun = tokio::task::spawn_blocking(move || retired::begin(&dir, cluster, reason)).await;
            if let Err(failure) = begun.unwrap_or_else(|error| Err(Failure::fatal(error))) {
                self.must_restart.store(false, Ordering::SeqCst);
                return Err(failure);
            }
        }
        Err(Failure {
            exit: Exit::Unavailable,
            text: format!("node {} {reason}, and must restart", raft.id()),
        })
    }
}

/// Slows the loop down, and keeps its log quiet, while nothing changes.
struct Pace {
    interval: Duration,
    logged: Option<(String, Instant)>,
    latest: Option<String>,
}

impl Pace {
    fn new() -> Self {
        Self { interval: INTERVAL_MIN, logged: None, latest: None }
    }

    fn info(&mut self, text: &str) {
        if self.is_due(text) {
            tracing::info!("{text}");
        }
    }

    fn warn(&mut self, text: &str) {
        if self.is_due(text) {
            tracing::warn!("{text}");
        }
    }

    fn is_due(&mut self, text: &str) -> bool {
        self.latest = Some(text.to_owned());
        // Errors can contain log indexes and the current time.
        let kind = text.replace(|c: char| c.is_ascii_digit(), "");
        match &self.logged {
            Some((last, at)) if *last == kind && at.elapsed() < LOG_INTERVAL => return false,
            Some((last, _)) if *last == kind => {}
            Some(_) | None => self.interval = INTERVAL_MIN,
        }
        self.logged = Some((kind, Instant::now()));
        true
    }

    async fn wait(&mut self) {
        tokio::time::sleep(self.interval).await;
        self.interval = (2 * self.interval).min(INTERVAL_MAX);
    }
}

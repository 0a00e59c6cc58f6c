//! `Running`: the running nodes, and waits that end at a timeout, a violation or the failure of a node.
//!
//! On a busy machine, any call may fail and leadership may move at any time. So callers retry, and expect no
//! particular leader.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, select};
use openconsensus::{Raft, RaftMetrics, RoleName, TypeConfig};

use super::history::History;
use crate::AnyRuntime;
use crate::conformance::verdict::{CheckError, fail};
use crate::conformance::watchdog::note_step;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Running<C: TypeConfig> {
    pub(super) runtime: AnyRuntime,
    pub(super) patience: Duration,
    pub(super) history: History<C>,
    pub(super) nodes: BTreeMap<C::NodeId, Raft<C>>,
}

impl<C: TypeConfig> Running<C> {
    pub(super) fn ids(&self) -> Vec<C::NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The node that has the role with the highest term.
    pub(super) fn with_role(&self, role: RoleName) -> Result<&Raft<C>, String> {
        let nodes = self.nodes.values().filter(|raft| raft.metrics().latest().role == role);
        nodes.max_by_key(|raft| raft.metrics().latest().term).ok_or_else(|| format!("there is no {role}"))
    }

    pub(super) async fn find(&self, role: RoleName) -> Result<C::NodeId, CheckError> {
        self.retry("an election", async || self.with_role(role).map(Raft::id)).await
    }

    /// Fails if the history has a violation, or a node has stopped by itself.
    pub(super) fn check(&self) -> Result<(), CheckError> {
        self.history.verdict()?;
        self.nodes.iter().try_for_each(|(id, raft)| match &raft.metrics().latest().fatal {
            Some(fatal) => fail(format!("node {id} has stopped: {fatal}"), "it keeps running"),
            None => Ok(()),
        })
    }

    pub(super) async fn wait<T>(&self, what: &str, call: impl Future<Output = T>) -> Result<T, CheckError> {
        self.within_patience(call).await?.map_or_else(|| self.timed_out(what, None), Ok)
    }

    /// Waits for a call that must not fail.
    pub(super) async fn succeed<T, E: Display>(
        &self,
        what: &str,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CheckError> {
        self.wait(what, call).await?.or_else(|error| fail(format!("{what}: {error}"), "success"))
    }

    /// Repeats a call until it succeeds.
    pub(super) async fn retry<T, E: Display>(
        &self,
        what: &str,
        call: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, CheckError> {
        let mut last_error = None;
        let retrying = async {
            let mut pause = POLL_INTERVAL;
            loop {
                match call().await {
                    Ok(value) => return value,
                    Err(error) => last_error = Some(error.to_string()),
                }
                self.runtime.let_pass(pause).await;
                pause = (2 * pause).min(10 * POLL_INTERVAL);
            }
        };
        let value = self.within_patience(retrying.boxed_local()).await?;
        value.map_or_else(|| self.timed_out(what, last_error), Ok)
    }

    /// Waits until a condition holds.
    pub(super) async fn until(&self, what: &str, is_true: &dyn Fn() -> bool) -> Result<(), CheckError> {
        let polling = async {
            while !is_true() {
                self.runtime.let_pass(POLL_INTERVAL).await;
            }
        };
        self.wait(what, polling).await
    }

    async fn within_patience<T>(&self, call: impl Future<Output = T>) -> Result<Option<T>, CheckError> {
        match select(pin!(call), pin!(self.watch())).await {
            Either::Left((value, _)) => self.check().map(|()| Some(value)),
            Either::Right((watched, _)) => watched.map(|()| None),
        }
    }

    /// Counts polls instead of reading the clock, so that a pause of the process does not use up the
    /// patience.
    async fn watch(&self) -> Result<(), CheckError> {
        for _ in 0..=self.patience.as_millis() / POLL_INTERVAL.as_millis() {
            self.runtime.let_pass(POLL_INTERVAL).await;
            note_step();
            self.check()?;
        }
        Ok(())
    }

    fn timed_out<T>(&self, what: &str, last_error: Option<String>) -> Result<T, CheckError> {
        let nodes = self.nodes.values().map(|raft| describe(&raft.metrics().latest()));
        let details: Vec<_> = last_error.into_iter().chain(nodes).collect();
        fail(format!("{what}: not within {:?}; {}", self.patience, details.join("; ")), "success")
    }
}

fn describe<C: TypeConfig>(metrics: &RaftMetrics<C>) -> String {
    let RaftMetrics { id, role, term, last, applied, membership, counters, .. } = metrics;
    format!(
        "node {id} is {role} in term {term}, last {last}, applied {applied}, {}, {} messages rejected",
        membership.membership, counters.messages_refused
    )
}

//! Shows the nodes of a fleet to the oracles of their groups, without any effect on the run.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;

use futures::FutureExt;
use openconsensus::{Config, GroupId, Host, MetricsWatch, Raft, RaftMetrics};

use super::App;
use crate::sim_runtime::SimRuntime;
use crate::sim_runtime::group::Observed;
use crate::sim_runtime::hosts::{Groups, lock};

/// The oracle of each group. Clones share them.
#[derive(Clone)]
pub(super) struct Oracles<W: App> {
    groups: Groups<W>,
    limits: Arc<Config>,
}

impl<W: App> Oracles<W> {
    pub(super) fn new(limits: Config) -> Self {
        Self { groups: Arc::default(), limits: Arc::new(limits) }
    }

    pub(super) fn of(&self, group: GroupId) -> Observed<W> {
        lock(&self.groups).entry(group).or_default().clone()
    }

    /// The first violation in each group. Later ones mostly follow from it.
    pub(super) fn violations(&self) -> Vec<String> {
        let first = |(group, observed): (&GroupId, &Observed<W>)| {
            Some(format!("the oracle of group {group}: {}", observed.oracle.violations().first()?))
        };
        lock(&self.groups).iter().filter_map(first).collect()
    }

    /// Follows a node's leadership events until it stops. Its metrics are only sampled, whenever the observer
    /// runs: waiting for them would cause visits to a hosted node, which could hide a lost wake-up.
    pub(super) fn watch<C: App>(&self, runtime: &SimRuntime, group: GroupId, raft: &Raft<C>) {
        let (oracle, limits, watch) = (self.of(group).oracle, self.limits.clone(), raft.metrics());
        let mut leadership = Box::pin(oracle.clone().watch_leadership(raft.id(), raft.leadership()));
        let mut before = published(&watch);
        runtime.observe(poll_fn(move |context| {
            let after = published(&watch);
            oracle.check_metrics(&before, &after, &limits);
            before = after;
            leadership.poll_unpin(context)
        }));
    }

    /// Watches every node that a host starts.
    pub(super) async fn watch_host<C: App>(self, runtime: SimRuntime, host: Host<C>) {
        let (mut changes, mut watched) = (host.changes(), BTreeMap::new());
        loop {
            for group in changes.next().await {
                let is_new = watched.get(&group).is_none_or(|watch| published(watch).fatal.is_some());
                if let Some(raft) = host.get(group).filter(|_| is_new) {
                    watched.insert(group, raft.metrics());
                    self.watch(&runtime, group, &raft);
                }
            }
        }
    }
}

/// Unlike [`MetricsWatch::latest`], it does not ask the node for newer metrics. `watch` must have seen none.
fn published<C: App>(watch: &MetricsWatch<C>) -> Arc<RaftMetrics<C>> {
    watch.clone().changed().now_or_never().expect("the first call returns at once")
}

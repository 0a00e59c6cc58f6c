//! Shows the nodes of a fleet to the oracles of their groups, without any effect on the run.

use std::collections::BTreeMap;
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

    pub(super) fn watch_standalone<C: App>(&self, runtime: &SimRuntime, group: GroupId, raft: &Raft<C>) {
        let oracle = self.of(group).oracle;
        runtime.observe(oracle.clone().watch(raft.metrics(), Config::clone(&self.limits)));
        runtime.observe(oracle.watch_leadership(raft.id(), raft.leadership()));
    }

    /// Waiting for the metrics of a hosted node would cause visits to it, which could hide a lost wake-up. So
    /// they are checked only when the host reports a change, and when the node stops.
    pub(super) fn watch_host<C: App>(&self, runtime: &SimRuntime, host: Host<C>) {
        let (this, process) = (self.clone(), runtime.clone());
        runtime.observe(async move {
            let (mut changes, mut nodes) = (host.changes(), BTreeMap::new());
            loop {
                for group in changes.next().await {
                    if let Some((watch, before)) = nodes.get_mut(&group) {
                        let (after, before): (_, &mut Arc<_>) = (published(watch), before);
                        this.of(group).oracle.check_metrics(before, &after, &this.limits);
                        *before = after;
                        if before.fatal.is_none() {
                            continue;
                        }
                        nodes.remove(&group);
                    }
                    let Some(raft) = host.get(group) else { continue };
                    nodes.insert(group, (raft.metrics(), published(&raft.metrics())));
                    this.watch_hosted(&process, group, &raft);
                }
            }
        });
    }

    fn watch_hosted<C: App>(&self, runtime: &SimRuntime, group: GroupId, raft: &Raft<C>) {
        let (oracle, limits, watch) = (self.of(group).oracle, self.limits.clone(), raft.metrics());
        let (first, leadership) =
            (published(&watch), oracle.clone().watch_leadership(raft.id(), raft.leadership()));
        runtime.observe(async move {
            leadership.await;
            oracle.check_metrics(&first, &published(&watch), &limits);
        });
    }
}

/// Unlike [`MetricsWatch::latest`], it does not ask the node for newer metrics. `watch` must have seen none.
fn published<C: App>(watch: &MetricsWatch<C>) -> Arc<RaftMetrics<C>> {
    watch.clone().changed().now_or_never().expect("the first call returns at once")
}

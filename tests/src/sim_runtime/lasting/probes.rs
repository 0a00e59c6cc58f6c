//! An open-loop load on one group, which checks each response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{Freshness, Index, MaybeSend, Payload};
use openconsensus_memstore::kv::Command;

use crate::client::put;
use crate::sim_runtime::campaign::{Group, LARGE_KEY, RankedKv, Site};
use crate::sim_runtime::hosts::lock;

/// Longer than any run, so that it hides no missing response.
const WRITE_TIMEOUT: Duration = Duration::from_mins(10);

/// All nodes apply one log, which the group's oracle checks. So the calls are linearizable if none takes
/// effect at a lower index than a call that had ended before it began.
pub(super) struct Probes {
    group: Group,
    site: Site,
    calls: u64,
    pub(super) seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
pub(super) struct Seen {
    /// The highest index that a response has revealed.
    pub(super) index: Index,
    pub(super) written_at: Option<Duration>,
    pub(super) writes: Vec<Write>,
    pub(super) read_at: Option<Duration>,
    /// When each node last served each kind of call.
    pub(super) served_at: BTreeMap<(u64, &'static str), Duration>,
    /// In how many zones an acknowledged write must be durable.
    pub(super) durable_zones: u32,
    /// The calls without a response, oldest first.
    pub(super) pending: BTreeMap<u64, Pending>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    pub(super) what: &'static str,
    pub(super) node: u64,
    pub(super) since: Duration,
}

pub(super) struct Write {
    pub(super) node: u64,
    pub(super) began: Duration,
    pub(super) is_ok: bool,
}

impl Probes {
    pub(super) fn new(group: &Group, site: &Site, durable_zones: u32) -> Self {
        let seen = Arc::new(Mutex::new(Seen { durable_zones, ..Seen::default() }));
        Self { group: group.clone(), site: site.clone(), calls: 0, seen }
    }

    pub(super) fn has_written(&self) -> bool {
        lock(&self.seen).written_at.is_some()
    }

    /// A unique command.
    pub(super) fn next_command(&mut self) -> Command {
        self.calls += 1;
        put(LARGE_KEY, self.calls.to_string())
    }

    pub(super) fn write(&mut self, node: u64) {
        let (group, site, seen) = (self.group.clone(), self.site.clone(), self.seen.clone());
        let (command, before) = (self.next_command(), lock(&seen).index);
        let shown = format!("{:?}", Payload::<RankedKv>::Command(command.clone()));
        let number = lock(&seen).writes.len();
        lock(&seen).writes.push(Write { node, began: group.world().elapsed(), is_ok: false });
        self.call("write", node, async move {
            let (outcome, oracle) =
                (group.write_at(node, command, WRITE_TIMEOUT).await, &group.observed.oracle);
            // The oracle reports an acknowledged write that was not applied.
            let Some(index) = outcome.ok().and_then(|_| oracle.index_of(&shown)) else { return };
            let (zones, seen) = (zones_with(&group, &site, index), &mut *lock(&seen));
            if index <= before {
                oracle.report(format!(
                    "a write on node {node} is at index {index}, but {before} was seen before"
                ));
            }
            if 1 < seen.durable_zones && zones.len() < seen.durable_zones as usize {
                oracle.report(format!(
                    "the write at index {index} is acknowledged, but durable only in {zones:?}"
                ));
            }
            seen.writes[number].is_ok = true;
            seen.served_at.insert((node, "write"), group.world().elapsed());
            (seen.index, seen.written_at) = (seen.index.max(index), Some(group.world().elapsed()));
        });
    }

    pub(super) fn read(&mut self, node: u64) {
        let Some(running) = self.group.running_node(node).filter(|node| !node.raft.is_witness()) else {
            return;
        };
        let (group, seen, before) = (self.group.clone(), self.seen.clone(), lock(&self.seen).index);
        let freshness = [Freshness::Latest, Freshness::LatestByLease][group.world().random() as usize % 2];
        self.call("read", node, async move {
            if running.raft.read_with(freshness).await.is_err() {
                return;
            }
            let (index, seen) = (running.stores.reader(group.id()).applied(), &mut *lock(&seen));
            if index < before {
                let violation =
                    format!("a read on node {node} is at index {index}, but {before} was seen before");
                group.observed.oracle.report(violation);
            }
            seen.served_at.insert((node, "read"), group.world().elapsed());
            (seen.index, seen.read_at) = (seen.index.max(index), Some(group.world().elapsed()));
        });
    }

    /// Runs a call on `node` in the background. It is pending until it ends.
    pub(super) fn call(
        &mut self,
        what: &'static str,
        node: u64,
        call: impl Future<Output = ()> + MaybeSend + 'static,
    ) {
        self.calls += 1;
        let (seen, number) = (self.seen.clone(), self.calls);
        lock(&seen).pending.insert(number, Pending { what, node, since: self.group.world().elapsed() });
        self.group.spawn_request(async move {
            call.await;
            lock(&seen).pending.remove(&number);
        });
    }
}

/// The zones in which a full node has stored the committed entry at `index`.
fn zones_with(group: &Group, site: &Site, index: Index) -> BTreeSet<&'static str> {
    let mut logs = site.logs(group.id());
    logs.retain(|id, log| {
        let state = log.state();
        let is_stored = || log.entries(index..index + 1).first() == group.observed.oracle.applied_at(index);
        !site.features.witnesses.contains(id)
            && (index <= state.purged.index || index <= state.last.index && is_stored())
    });
    logs.into_keys().filter_map(|id| site.features.zone(id)).collect()
}

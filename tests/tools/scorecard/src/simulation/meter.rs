//! Collects the figures of a run.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{GroupId, HealthFault, LogState, Term};

use super::machines::{all_groups, groups, node, nodes};
use super::stores::App;
use super::world::{machine, now, sleep, surroundings, world};
use crate::figures::{Figure, Outcome};
use crate::surroundings::{KIB, SECOND, Writers};

/// The time between two checks of the nodes' health.
const HEALTH_PERIOD: u64 = 200;
/// How long a leader's view of a peer may be out of date after that peer is back.
const RECONNECTION: u64 = 2 * SECOND;

#[derive(Default)]
pub(super) struct Meter {
    /// The calls that have succeeded since the measurement began.
    pub acknowledged: u64,
    /// Those of the warm-up.
    pub acknowledged_before: u64,
    /// The writes that a hot group has acknowledged since the measurement began.
    pub hot_writes: u64,
    pub are_clients_running: bool,
    began: u64,
    outcome: Outcome,
    throughput: Option<u64>,
    waits: Vec<u64>,
    faults: BTreeSet<HealthFault>,
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Default)]
struct Group {
    /// The latest term with an entry. Each leader appends one.
    term: Term,
    open_calls: u64,
    /// Since when it has had open calls, and acknowledged none.
    waiting_since: u64,
}

impl Meter {
    pub(super) fn count(&mut self, figure: Figure) {
        self.outcome.figures[figure] += 1;
    }

    pub(super) fn count_noted(&mut self, figure: Figure, note: &str) {
        self.outcome.notes.insert(note.to_owned());
        self.count(figure);
    }

    /// The entries of a log are far fewer than the KiB of a disk that fills, so they do not hide those.
    pub(super) fn on_disk_used(&mut self, bytes: u64) {
        self.raise(Figure::Log, bytes.div_ceil(KIB));
    }

    pub(super) fn on_append(&mut self, group: GroupId, log: &LogState<App>) {
        self.raise(Figure::Log, log.last.index - log.purged.index);
        let group = self.groups.entry(group).or_default();
        if group.term < log.last.term {
            group.term = log.last.term;
            self.count(Figure::Leaders);
        }
    }

    pub(super) fn on_call_begun(&mut self, group: GroupId) {
        let group = self.groups.entry(group).or_default();
        if group.open_calls == 0 {
            group.waiting_since = now();
        }
        group.open_calls += 1;
    }

    /// An error is the name of what went wrong.
    pub(super) fn on_call_ended(&mut self, group: GroupId, began: u64, result: Result<(), String>) {
        let group = self.groups.entry(group).or_default();
        let gap = now() - group.waiting_since;
        group.open_calls -= 1;
        match result {
            Ok(()) => {
                group.waiting_since = now();
                self.acknowledged += 1;
            }
            Err(name) => self.count_noted(Figure::Failed, &name),
        }
        self.raise(Figure::Gap, gap);
        self.waits.push(now() - began);
    }

    pub(super) fn has_open_calls(&self) -> bool {
        self.groups.values().any(|group| 0 < group.open_calls)
    }

    pub(super) fn raise(&mut self, figure: Figure, value: u64) {
        self.outcome.figures[figure] = self.outcome.figures[figure].max(value);
    }
}

/// Forgets what has been measured, begins to watch the nodes' health, and returns the time.
pub(super) fn begin() -> u64 {
    world(|world| {
        let Meter { groups, are_clients_running, acknowledged: acknowledged_before, .. } =
            std::mem::take(&mut world.meter);
        world.meter =
            Meter { began: now(), groups, are_clients_running, acknowledged_before, ..Meter::default() };
    });
    tokio::spawn(async {
        loop {
            check_health();
            if surroundings().measures_memory() {
                measure_memory();
            }
            sleep(HEALTH_PERIOD).await;
        }
    });
    now()
}

/// Fixes the throughput, unless an earlier call has.
pub(super) fn end_throughput() {
    world(|world| {
        let meter = &mut world.meter;
        let is_hot = world.surroundings.neighbours.writers == Writers::Hot;
        let calls = if is_hot { meter.hot_writes } else { meter.acknowledged };
        meter.throughput.get_or_insert(calls * SECOND / (now() - meter.began));
    });
}

/// An operation that has no duration gets `limit`, which is beyond its ideal.
pub(super) fn end(duration: anyhow::Result<u64>, limit: u64) -> Outcome {
    let Meter { mut outcome, throughput, mut waits, faults, .. } =
        world(|world| std::mem::take(&mut world.meter));
    waits.sort_unstable();
    outcome.figures[Figure::Wait] =
        waits.get(waits.len() * surroundings().wait_percentile / 100).copied().unwrap_or(0);
    outcome.figures[Figure::Throughput] = throughput.unwrap_or(0);
    outcome.figures[Figure::Faults] = faults.len() as u64;
    outcome.notes.extend(faults.iter().map(|fault| fault.name().to_owned()));
    outcome.is_unfinished = duration.is_err();
    outcome.notes.extend(outcome.is_unfinished.then(|| "unfinished".to_owned()));
    outcome.figures[Figure::Time] = duration.unwrap_or(limit);
    outcome
}

fn measure_memory() {
    let nodes = all_groups().filter_map(|group| node(1, group).ok());
    let bytes: u64 = nodes.map(|node| node.metrics().latest().tail_bytes).sum();
    world(|world| world.meter.raise(Figure::Log, bytes.div_ceil(KIB)));
}

fn check_health() {
    for node in groups().flat_map(nodes) {
        let health = node.metrics().health();
        let peers = health.peers().filter(|(id, _)| is_connected(*id));
        for (id, health) in peers.chain([(node.id(), health.own())]) {
            let Some(fault) = health.fault.filter(|fault| is_false(id, *fault)) else { continue };
            if world(|world| world.meter.faults.insert(fault)) {
                tracing::info!(
                    node = id,
                    reporter = node.id(),
                    fault = fault.name(),
                    "a healthy node has a fault"
                );
            }
        }
    }
}

fn is_connected(id: u64) -> bool {
    machine(id, |machine| machine.process.is_some() && machine.back_at + RECONNECTION <= now())
}

/// Whether `fault` blames a node for something that the surroundings have not done to it.
fn is_false(id: u64, fault: HealthFault) -> bool {
    let is_true = match fault {
        // The manual calls it normal while a node catches up.
        HealthFault::LogLagging => true,
        HealthFault::Unreachable => world(|world| world.has_failed_calls),
        _ => false,
    };
    !is_true && !surroundings().is_sick(id)
}

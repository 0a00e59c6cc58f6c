//! Runs cells in virtual time, each on a thread and a runtime of its own.

mod clients;
mod command;
mod host_steps;
mod machines;
mod meter;
mod neighbours;
mod setup;
mod steps;
mod stores;
mod transport;
mod volume;
mod world;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fmt, thread};

use anyhow::Context;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::cell::Cell;
use crate::figures::{Figure, Outcome};
use crate::ideal::ideal;
use crate::surroundings::{MINUTE, SECOND};
use world::{World, now, sleep, until, within, world};

const SETUP_MAX: u64 = 10 * MINUTE;
/// How long the measurement goes on after the operation.
const AFTERMATH: u64 = SECOND;
/// Varies when the operation begins, relative to the writes and heartbeats.
const JITTER: u64 = 100;
/// The longest wait for a preferred voter to lead again.
const RETURN_MAX: u64 = 90 * SECOND;

/// Returns the outcomes of each cell, in the order of the seeds. It uses all cores.
pub(crate) fn run_all(cells: &[Cell], seeds: &[u64]) -> Vec<Vec<Outcome>> {
    let mut runs = Vec::new();
    for cell in cells {
        runs.extend(seeds.iter().map(|seed| (cell, *seed, OnceLock::new())));
    }
    // The long runs begin first, so that all cores end together.
    let mut queue = Vec::from_iter(&runs);
    queue.sort_by_cached_key(|(cell, ..)| u64::MAX - ideal(cell)[Figure::Time] - cell.surroundings().watch);
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((cell, seed, outcome)) = queue.get(next.fetch_add(1, Ordering::Relaxed)) {
            outcome.get_or_init(|| run_on_new_thread(cell, *seed));
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let outcomes = Vec::from_iter(runs.into_iter().filter_map(|(.., outcome)| outcome.into_inner()));
    outcomes.chunks(seeds.len()).map(<[_]>::to_vec).collect()
}

/// Prints the events of all later runs, with their virtual time.
pub(crate) fn print_log(level: LevelFilter) {
    let clock: fn(&mut Writer<'_>) -> fmt::Result = |out| write!(out, "{}", now());
    tracing_subscriber::fmt().with_max_level(level).with_timer(clock).with_target(false).init();
}

/// A new thread has no state of an earlier run, and a panic names it.
fn run_on_new_thread(cell: &Cell, seed: u64) -> Outcome {
    let run = || {
        fastrand::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O starts");
        let outcome = runtime.block_on(measure(cell));
        drop(runtime);
        World::end();
        outcome
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().name(format!("{cell} --seed {seed}")).spawn_scoped(scope, run);
        thread.expect("a thread starts").join().expect("the cell does not panic")
    })
}

async fn measure(cell: &Cell) -> Outcome {
    let it = cell.surroundings();
    World::begin(it);
    // Far enough beyond the ideal to show by how much a cell misses it.
    let limit = 3 * ideal(cell)[Figure::Time] + 10 * SECOND;
    let setup = within(SETUP_MAX, setup::set_up(cell.operation)).await;
    if let Err(error) = setup.context("it has not ended").flatten() {
        eprintln!("the setup of {cell} has failed: {error}");
        return meter::end(Err(error), limit);
    }
    world(|world| world.costs = it.costs);
    if 0 < it.warm_up {
        clients::start();
        neighbours::start();
    }

    sleep(it.warm_up + fastrand::u64(..JITTER)).await;
    tracing::info!("the operation begins");
    let began = meter::begin();
    if let Some((sickness, nodes)) = it.sickness {
        nodes.iter().for_each(|id| world::machine(*id, |machine| machine.sickness = Some(sickness)));
    }
    if it.has_backups {
        tokio::spawn(steps::keep_backing_up());
    }
    let result = steps::perform_within(cell.operation, limit).await;
    tracing::info!(?result, "the operation ends");
    if it.sickness.is_none() && steps::ends_with_preferred_leader(cell.operation) {
        within(RETURN_MAX, until(machines::preferred_voter_leads)).await;
    }
    sleep(AFTERMATH.max((began + it.watch).saturating_sub(now()))).await;
    meter::end_throughput();
    clients::stop().await;
    meter::end(result, limit)
}

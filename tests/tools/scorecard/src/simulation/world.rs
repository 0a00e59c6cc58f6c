//! The state of one run, which belongs to its thread, and its clock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use openconsensus::{AsyncRuntime, BoxFuture, GroupId};
use tokio::time::Instant;

use super::machines::Process;
use super::meter::Meter;
use super::stores::Replica;
use super::volume::Volume;
use crate::figures::Figures;
use crate::surroundings::{Costs, Sickness, Surroundings};

/// The time between two checks of a condition.
pub(super) const POLL: u64 = 10;
pub(super) const US_PER_MS: u64 = 1000;

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
    static ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

#[derive(Default)]
pub(super) struct World {
    pub surroundings: Surroundings,
    /// The present costs. They are those of the surroundings once the cell is set up.
    pub costs: Costs,
    pub machines: BTreeMap<u64, Machine>,
    /// Until when the link from one machine to another is down.
    pub partitions: BTreeMap<(u64, u64), u64>,
    /// Whether a proxy has rejected a call.
    pub has_failed_calls: bool,
    pub is_second_address_silent: bool,
    /// The time that the operation has spent, or is spending, on waits that do not count for its duration.
    pub deliberate_waits: u64,
    pub meter: Meter,
}

/// One machine, whose id is also that of its nodes.
#[derive(Default)]
pub(super) struct Machine {
    pub process: Option<Process>,
    pub replicas: BTreeMap<GroupId, Replica>,
    pub sickness: Option<Sickness>,
    /// When its last downtime or partition ended, or will end.
    pub back_at: u64,
    pub uplink_free_at_us: u64,
    pub downlink_free_at: u64,
    pub database_free_at: u64,
    /// Each long build or install holds a clone until it ends or is dropped.
    pub long_calls: Figures<Arc<()>>,
    pub volume: Volume,
}

impl World {
    pub(super) fn begin(surroundings: Surroundings) {
        ORIGIN.set(Some(Instant::now()));
        WORLD.set(Self { surroundings, costs: Costs::negligible(), ..Self::default() });
    }

    /// Drops the nodes while the thread's locals still exist.
    pub(super) fn end() {
        drop(WORLD.take());
    }
}

pub(super) fn world<T>(access: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(access)
}

pub(super) fn machine<T>(id: u64, access: impl FnOnce(&mut Machine) -> T) -> T {
    world(|world| access(world.machines.entry(id).or_default()))
}

pub(super) fn surroundings() -> Surroundings {
    world(|world| world.surroundings)
}

pub(super) fn costs() -> Costs {
    world(|world| world.costs)
}

pub(super) fn now() -> u64 {
    ORIGIN.get().map_or(0, |origin| origin.elapsed().as_millis() as u64)
}

pub(super) async fn sleep(time: u64) {
    if 0 < time {
        tokio::time::sleep(Duration::from_millis(time)).await;
    }
}

pub(super) async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        sleep(POLL).await;
    }
}

pub(super) async fn within<T>(limit: u64, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(limit), work).await.ok()
}

/// Tokio's paused clock, with a wall clock and seeds that repeat.
#[derive(Clone, Copy)]
pub(super) struct Runtime;

impl AsyncRuntime for Runtime {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // One type of task compiles faster.
        let task: BoxFuture<'static, ()> = Box::pin(task);
        tokio::spawn(task);
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> impl Future<Output = ()> + Send + 'static {
        tokio::time::sleep_until(deadline.into())
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000) + Duration::from_millis(now())
    }

    fn seed(&self) -> u64 {
        fastrand::u64(..)
    }
}

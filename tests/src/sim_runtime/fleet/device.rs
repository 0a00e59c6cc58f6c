//! What the stores of one machine share: its space, its queue of fsyncs, and a call that never returns.

use std::mem::DropGuard;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use openconsensus::{AsyncRuntime, FreeSpace, GroupId};

use crate::AnyRuntime;
use crate::sim_runtime::hosts::lock;

/// A kind of call into a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCall {
    LogWrite,
    LogRead,
    Apply,
    /// `build_snapshot` or `make_durable`.
    Build,
    OpenSnapshot,
    Install,
}

impl StoreCall {
    pub const ALL: [Self; 6] =
        [Self::LogWrite, Self::LogRead, Self::Apply, Self::Build, Self::OpenSnapshot, Self::Install];
}

/// The next call of this kind never returns, on whichever of the devices that share it.
pub type Trap = Arc<Mutex<Option<StoreCall>>>;

/// By default it has no limit and takes no time. Clones share the state.
#[derive(Clone, Default)]
pub struct Device {
    state: Arc<Mutex<State>>,
    /// The group whose stores use this handle.
    group: GroupId,
}

#[derive(Default)]
struct State {
    queue: Option<Queue>,
    capacity_bytes: Option<u64>,
    used_bytes: u64,
    gauge: Option<FreeSpace>,
    trap: Trap,
    hung: Vec<(GroupId, StoreCall)>,
}

struct Queue {
    world: AnyRuntime,
    fsync_time: Duration,
    busy_until: Instant,
}

impl Device {
    /// Makes the log writes of all groups take turns, for `fsync_time` each.
    pub fn queue_fsyncs(&self, world: AnyRuntime, fsync_time: Duration) {
        self.lock().queue = Some(Queue { busy_until: world.now(), world, fsync_time });
    }

    /// Starts to count the bytes of the logs, which must be empty. Writes beyond the capacity succeed, so
    /// that the test can judge why they were made.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity_bytes = Some(bytes);
    }

    /// Makes the logs report what is left of the capacity.
    pub fn add_gauge(&self) {
        let mut state = self.lock();
        state.gauge = state.capacity_bytes.map(FreeSpace::new);
    }

    pub fn set_trap(&self, trap: Trap) {
        self.lock().trap = trap;
    }

    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes
    }

    /// The trapped call of a group, until its caller drops it.
    pub fn hung(&self, group: GroupId) -> Option<StoreCall> {
        self.lock().hung.iter().find(|hung| hung.0 == group).map(|hung| hung.1)
    }

    pub(super) fn for_group(&self, group: GroupId) -> Self {
        Self { state: self.state.clone(), group }
    }

    pub(super) fn gauge(&self) -> Option<FreeSpace> {
        self.lock().gauge.clone()
    }

    /// Never returns if the call is trapped.
    pub(super) async fn enter(&self, call: StoreCall) {
        let is_trapped = lock(&self.lock().trap).take_if(|trapped| *trapped == call).is_some();
        if is_trapped {
            self.lock().hung.push((self.group, call));
            let _hung =
                DropGuard::new((self.group, call), |ended| self.lock().hung.retain(|hung| *hung != ended));
            std::future::pending().await
        }
    }

    pub(super) async fn fsync(&self) {
        self.enter(StoreCall::LogWrite).await;
        let turn = self.lock().queue.as_mut().map(|queue| {
            let now = queue.world.now();
            queue.busy_until = queue.busy_until.max(now) + queue.fsync_time;
            (queue.world.clone(), queue.busy_until - now)
        });
        if let Some((world, time)) = turn {
            world.let_pass(time).await;
        }
    }

    /// Calls `change` with the used bytes, if the device counts them.
    pub(super) fn count(&self, change: impl FnOnce(u64) -> u64) {
        let state = &mut *self.lock();
        let Some(capacity) = state.capacity_bytes else { return };
        state.used_bytes = change(state.used_bytes);
        state.gauge.iter().for_each(|gauge| gauge.set(capacity.saturating_sub(state.used_bytes)));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

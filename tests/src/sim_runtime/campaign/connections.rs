//! The connections on which simulated calls travel, and their faults.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::features::{Pooling, Transport};
use super::links::Filtered;
use crate::sim_runtime::hosts::lock;
use crate::sim_runtime::runtime::SimRuntime;

/// On a rough link: the longest connect, and the longest delay of a request or response.
const CONNECT_MS_MAX: u64 = 1200;
const LATE_MS_MAX: u64 = 400;

/// A NAT never forgets a connection that was used this recently.
const IDLE_MIN: Duration = Duration::from_millis(250);

/// A NAT between all machines. Clones share it.
#[derive(Clone, Default)]
pub(in crate::sim_runtime) struct Nat(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// The connections that were last used before this time are dead.
    forgotten_before: Duration,
    /// When a call from or to each machine last took a dead connection.
    lost_at: BTreeMap<u64, Duration>,
}

impl Nat {
    /// No call on a connection that is idle `now` gets a response or an error. New connections work.
    pub(in crate::sim_runtime) fn forget_idle_connections(&self, world: &SimRuntime) {
        world.note(format_args!("idle connections die"));
        lock(&self.0).forgotten_before = world.elapsed().saturating_sub(IDLE_MIN);
    }

    pub(in crate::sim_runtime) fn repair(&self) {
        *lock(&self.0) = Table::default();
    }

    /// When a call from or to machine `id` last took a dead connection.
    pub(in crate::sim_runtime) fn lost_call_at(&self, id: u64) -> Option<Duration> {
        lock(&self.0).lost_at.get(&id).copied()
    }
}

/// The outbound connections of a process. A call that fails or is cancelled closes its own.
pub(super) struct Connections {
    pub(super) links: Arc<Filtered>,
    runtime: SimRuntime,
    transport: Transport,
    nat: Nat,
    /// By peer, and by whether the pool is only for bulk data.
    pools: Mutex<BTreeMap<(u64, bool), Arc<Pool>>>,
}

struct Pool {
    slots: Semaphore,
    /// When each idle connection was last used, oldest first.
    idle: Mutex<Vec<Duration>>,
}

impl Connections {
    pub(super) fn new(links: Arc<Filtered>, runtime: SimRuntime, transport: Transport, nat: Nat) -> Self {
        Self { links, runtime, transport, nat, pools: Mutex::default() }
    }

    /// Runs `call` on a connection to `peer`.
    pub(super) async fn run(
        &self,
        peer: u64,
        is_bulk: bool,
        call: impl Future<Output = io::Result<Vec<u8>>>,
    ) -> io::Result<Vec<u8>> {
        let pool = self.pool(peer, is_bulk);
        let _slot = pool.slots.acquire().await;
        let used_at = lock(&pool.idle).pop();
        if self.transport.refuses_when_cut && self.links.inner.is_cut(peer) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        if used_at.is_some_and(|at| at < lock(&self.nat.0).forgotten_before) {
            lock(&self.nat.0).lost_at.extend([self.links.host, peer].map(|id| (id, self.runtime.elapsed())));
            self.runtime.note(format_args!("{} calls {peer} on a dead connection", self.links.host));
            return pending().await;
        }
        if used_at.is_none() {
            self.runtime.let_pass(self.transport.connect).await;
            self.delay(peer, 2, CONNECT_MS_MAX).await;
        }
        self.delay(peer, 20, LATE_MS_MAX).await;
        let response = call.await?;
        self.delay(peer, 20, LATE_MS_MAX).await;
        lock(&pool.idle).push(self.runtime.elapsed());
        Ok(response)
    }

    fn pool(&self, peer: u64, is_bulk: bool) -> Arc<Pool> {
        let (slots, is_bulk) = match self.transport.pooling {
            Pooling::OnDemand => (Semaphore::MAX_PERMITS, false),
            Pooling::Bounded(slots) => (slots, false),
            Pooling::OneAtATime => (1, is_bulk),
        };
        let new = || Arc::new(Pool { slots: Semaphore::new(slots), idle: Mutex::default() });
        lock(&self.pools).entry((peer, is_bulk)).or_insert_with(new).clone()
    }

    /// On a rough link, one in `odds` of these takes up to `ms_max`.
    async fn delay(&self, peer: u64, odds: u64, ms_max: u64) {
        if self.links.inner.is_rough(peer) && self.runtime.random().is_multiple_of(odds) {
            let delay = Duration::from_millis(self.runtime.random() % ms_max);
            self.runtime
                .note(format_args!("a call from {} to {peer} is delayed by {delay:?}", self.links.host));
            self.runtime.let_pass(delay).await;
        }
    }
}

//! The state and background tasks that serve reads and writes.

use std::sync::{Arc, Mutex, OnceLock};

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use openconsensus::AsyncRuntime;
use openconsensus_store_common::reserve::Reserve;

use super::Server;
use super::gc::Retention;
use super::oracle::Waiter;
use super::writes::Proposal;
use crate::client::Client;
use crate::protocol::Transport;
use crate::replicas::Logs;
use crate::scheduler::Goals;

pub(super) struct DataPlane {
    pub(super) oracle_reads: UnboundedSender<Waiter>,
    pub(super) oracle_writes: UnboundedSender<Waiter>,
    /// Writes whose requests were cancelled.
    pub(super) orphans: UnboundedSender<Proposal>,
    pub(super) retention: Mutex<Retention>,
    /// Held for each GC command, so that one at a time competes with client writes for the database.
    pub(super) collecting: futures::lock::Mutex<()>,
    pub(super) reserve: OnceLock<Arc<Reserve>>,
}

/// The receiving ends of the queues in [`DataPlane`].
pub(super) struct Queues {
    oracle_reads: UnboundedReceiver<Waiter>,
    oracle_writes: UnboundedReceiver<Waiter>,
    orphans: UnboundedReceiver<Proposal>,
}

impl DataPlane {
    pub(super) fn new(goals: &Goals) -> (Self, Queues) {
        let (reads, writes, orphans) = (unbounded(), unbounded(), unbounded());
        let data = Self {
            oracle_reads: reads.0,
            oracle_writes: writes.0,
            orphans: orphans.0,
            retention: Mutex::new(Retention::new(goals.kept_for)),
            collecting: futures::lock::Mutex::default(),
            reserve: OnceLock::new(),
        };
        (data, Queues { oracle_reads: reads.1, oracle_writes: writes.1, orphans: orphans.1 })
    }
}

impl Queues {
    pub(super) fn serve<R: AsyncRuntime, L: Logs, T: Transport>(self, server: &Server<R, L, T>) {
        let runtime = &server.inner.runtime;
        runtime.spawn(server.clone().serve_oracle_reads(self.oracle_reads));
        runtime.spawn(server.clone().serve_oracle_writes(self.oracle_writes));
        runtime.spawn(self.orphans.for_each_concurrent(None, Proposal::finish));
    }
}

impl<R, L, T> Server<R, L, T> {
    /// The client that runs the calls of the typed API.
    pub(crate) fn gateway(&self) -> &Client<R, T> {
        &self.inner.client
    }
}

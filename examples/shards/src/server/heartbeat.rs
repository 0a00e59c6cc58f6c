//! Tells the directory that this host is alive, and which replicas are unhealthy.
//!
//! A report waits for the database and for the directory's log, so an overloaded host sends few. A heartbeat
//! waits for neither.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use openconsensus::AsyncRuntime;

use super::{Inner, Server, lock};
use crate::control::{Outcome, Query};
use crate::protocol::{Failure, Transport};
use crate::replicas::Logs;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(750);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) async fn send_heartbeats(self) {
        let Inner { control, host, runtime, .. } = &*self.inner;
        while !host.has_stopped() {
            let next = runtime.now() + HEARTBEAT_INTERVAL;
            if self.deployment().is_some() && self.send_heartbeat().await {
                lock(&control.contact).heartbeat = Some(runtime.now());
            }
            runtime.sleep_until(next).await;
        }
    }

    /// Tries each known host once, and returns whether the directory accepted the heartbeat. The next one
    /// follows soon, so the client's retries would only add load.
    async fn send_heartbeat(&self) -> bool {
        let client = &self.inner.client;
        let (mut addresses, mut tried) = (VecDeque::from(client.directory_hosts()), BTreeSet::new());
        while let Some(address) = addresses.pop_front() {
            if !tried.insert(address.clone()) {
                continue;
            }
            match client
                .transport()
                .control(&address, Query::Heartbeat(self.sender(), self.heartbeat()))
                .await
            {
                Ok(Ok(outcome)) => return matches!(outcome, Outcome::Accepted),
                Ok(Err(Failure::NotLeader(Some(leader)))) => addresses.push_front(leader),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        false
    }
}

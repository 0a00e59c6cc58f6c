//! Tracks the addresses of other hosts, also while the directory has no quorum.
//!
//! Only a host itself can confirm its address. An address from the directory or from a third host is a hint,
//! which a greeting verifies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openconsensus::{AsyncRuntime, MembershipChange, Raft, RaftMetrics};

use super::{Inner, Server, lock};
use crate::Shard;
use crate::control::{Outcome, Query};
use crate::directory::{DIRECTORY, HOSTS_MAX};
use crate::protocol::Transport;
use crate::replicas::Logs;

const GREETING_INTERVAL: Duration = Duration::from_millis(200);

/// A host that cannot report for this long greets every address that it knows.
const ISOLATED_AFTER: Duration = Duration::from_secs(1);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) async fn track_peers(self) {
        let Inner { control, host, info, replicas, runtime, .. } = &*self.inner;
        replicas.addresses().set(self.id(), info.address.clone());
        let (started, in_flight) = (runtime.now(), Arc::new(Mutex::new(BTreeSet::new())));
        while !host.has_stopped() {
            runtime.sleep_until(runtime.now() + GREETING_INTERVAL).await;
            if self.deployment().is_none() || lock(&control.contact).is_duplicate {
                continue;
            }
            let is_isolated =
                lock(&control.contact).reported.unwrap_or(started) + ISOLATED_AFTER < runtime.now();
            for address in self.to_greet(is_isolated) {
                if address != info.address && lock(&in_flight).insert(address.clone()) {
                    let (server, in_flight) = (self.clone(), in_flight.clone());
                    runtime.spawn(async move {
                        server.greet(&address, is_isolated).await;
                        lock(&in_flight).remove(&address);
                    });
                }
            }
        }
    }

    fn to_greet(&self, is_isolated: bool) -> BTreeSet<String> {
        let Inner { client, control, coordinator, host, info, replicas, runtime, .. } = &*self.inner;
        let confirmed = replicas.addresses().all();
        let hints = std::mem::take(&mut lock(&control.contact).hints).into_iter();
        let unconfirmed = hints.filter(|(host, address)| confirmed.get(host) != Some(address));
        let mut addresses: BTreeSet<String> = unconfirmed.map(|(_, address)| address).collect();
        // If one of them was wiped, the greeting keeps it from bootstrapping.
        addresses.extend(coordinator.overdue(runtime.now()));
        if is_isolated {
            if host.get(DIRECTORY).is_some() {
                client.learn_directory(vec![info.address.clone()]);
            }
            addresses.extend(client.directory_hosts().into_iter().chain(confirmed.into_values()));
            let directory = replicas.directory();
            let directory = directory.read().unwrap_or_else(PoisonError::into_inner);
            addresses.extend(directory.hosts.values().map(|info| info.address.clone()));
        }
        addresses
    }

    async fn greet(&self, address: &str, is_isolated: bool) {
        let Inner { client, control, .. } = &*self.inner;
        let response = client.transport().control(address, Query::Hello(Some(self.sender()))).await;
        let Ok(Ok(Outcome::Hello { deployment: Some(_), host, address, peers })) = response else { return };
        if is_isolated {
            client.learn_directory(vec![address.clone()]);
            lock(&control.contact).hints.extend(peers);
            self.consider_address(host, address).await;
        } else {
            // The directory lists this address.
            self.confirm_address(host, address);
        }
    }

    /// Stores the directory's hosts for the next start, when those in `--join` may be gone.
    pub(super) async fn remember_directory(&self, hosts: Vec<String>) {
        let store = self.inner.replicas.store();
        self.inner.client.learn_directory(hosts.clone());
        let stored = store.read().and_then(|view| view.hosts()).unwrap_or_default();
        if !hosts.iter().all(|host| stored.contains(host)) {
            let earlier = stored.into_iter().filter(|host| !hosts.contains(host));
            let all = hosts.iter().cloned().chain(earlier).collect();
            // The next report retries a failure.
            drop(store.write(true, move |tables| tables.put_hosts(&all)).await);
        }
    }

    /// Confirms an address that the directory has not checked, unless the host still runs at its previous
    /// one.
    pub(super) async fn consider_address(&self, host: u64, address: String) {
        if let Some(old) = self.inner.replicas.addresses().get(host).filter(|old| *old != address)
            && self.still_runs_at(&old, host, &address).await
        {
            tracing::warn!(host, old, new = address, "ignoring a second process with the id of a live host");
            return;
        }
        self.confirm_address(host, address);
    }

    fn confirm_address(&self, host: u64, address: String) {
        if host != self.id() {
            self.inner.replicas.addresses().set(host, address);
        }
    }

    /// Commits changed addresses to a group that this host leads, because redirects come from the membership.
    pub(super) fn update_addresses(&self, raft: &Raft<Shard>, metrics: &RaftMetrics<Shard>) {
        let book = self.inner.replicas.addresses();
        let nodes = metrics.membership.membership.nodes().iter();
        let moved: BTreeMap<u64, String> = nodes
            .filter_map(|(id, old)| Some((*id, book.get(id % HOSTS_MAX).filter(|new| new != old)?)))
            .collect();
        if moved.is_empty() {
            return;
        }
        let (raft, expected) = (raft.clone(), Some(metrics.membership.log_id));
        self.inner.runtime.spawn(async move {
            if let Err(error) = raft.change_membership(MembershipChange::UpdateNodes(moved), expected).await {
                tracing::info!(replica = raft.id(), %error, "addresses were not updated; retrying");
            }
        });
    }
}

//! What a host observes about its disk and its replicas.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openconsensus::{AsyncRuntime, GroupId, HealthFault, RoleName};

use super::{Inner, Server, lock};
use crate::control::{Disk, Evidence, Heartbeat, Process, Running};
use crate::directory::HOSTS_MAX;
use crate::faults::{Faults, affects_host, is_stall};
use crate::protocol::Transport;
use crate::replicas::Logs;
use crate::scheduler::down_after;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long a host counts as recovering after a fault of its log or database. Such a fault also ends when the
/// load does, and balancing would then undo the library's leadership transfers.
const RECOVERY_PERIOD: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Observed {
    disk: Option<Disk>,
    /// The faults of the local replicas, and of the followers of local leaders.
    faults: Faults,
    recovering_until: Option<Instant>,
    /// Local replicas that had failed at the last sample.
    stopped: BTreeSet<(GroupId, u64)>,
    /// Regions whose stored replica was not open at the last sample.
    unopened: BTreeSet<GroupId>,
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Sets the disk space that the host reports.
    pub fn set_disk(&self, disk: Disk) {
        lock(&self.inner.control.observed).disk = Some(disk);
    }

    pub(crate) fn disk(&self) -> Option<Disk> {
        lock(&self.inner.control.observed).disk
    }

    /// Why this host cannot serve. Empty if it can, even if it is slow.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.contact_problem());
        if self.disk().is_some_and(|disk| disk.is_full) {
            problems.push("the disk is almost full".into());
        }
        let serves_nothing = |fault: &HealthFault| is_stall(*fault) || *fault == HealthFault::Diverged;
        let faults: BTreeSet<_> = self.own_faults(&self.faults()).filter(serves_nothing).collect();
        problems.extend(faults.into_iter().map(|fault| format!("{fault}; {}", fault.remedy())));
        for (group, raft) in self.inner.host.nodes() {
            let metrics = raft.metrics().latest();
            problems.extend(metrics.fatal.iter().map(|fatal| format!("region {group}: {fatal}")));
        }
        problems
    }

    fn contact_problem(&self) -> Option<String> {
        let Inner { control, host, runtime, .. } = &*self.inner;
        let timeout = host.nodes().first().map_or(0, |(_, raft)| raft.config().election_timeout_ms);
        let is_recent = |at: Instant| runtime.now() < at + down_after(timeout);
        let contact = lock(&control.contact);
        // A slow report is no problem while heartbeats are accepted, but a failed one is.
        let is_reporting = contact.reported.is_some() && contact.error.is_none();
        if contact.reported.is_some_and(is_recent) || is_reporting && contact.heartbeat.is_some_and(is_recent)
        {
            return None;
        }
        let cause = contact.error.as_ref().or(contact.address_error.as_ref());
        Some(cause.map_or("no contact with the directory", String::as_str).to_owned())
    }

    /// Samples the library's health of all local replicas and their followers. This wakes no quiesced group.
    pub(super) async fn watch_health(self) {
        let Inner { control, has_changed, host, runtime, .. } = &*self.inner;
        while !host.has_stopped() {
            let mut found = Vec::new();
            for (group, raft) in host.nodes() {
                let health = raft.metrics().health();
                let replicas = health.peers().chain([(raft.id(), health.own())]);
                found.extend(replicas.filter_map(|(id, health)| Some(((group, id), health.fault?))));
            }
            let faults = Faults::from_iter(found);
            {
                let mut observed = lock(&control.observed);
                if self.own_faults(&faults).any(affects_host) {
                    observed.recovering_until = Some(runtime.now() + RECOVERY_PERIOD);
                }
                has_changed.fetch_or(observed.faults != faults, Ordering::Relaxed);
                observed.faults = faults;
            }
            runtime.sleep_until(runtime.now() + SAMPLE_INTERVAL).await;
        }
    }

    pub(super) fn faults(&self) -> Faults {
        lock(&self.inner.control.observed).faults.clone()
    }

    fn own_faults(&self, faults: &Faults) -> impl Iterator<Item = HealthFault> {
        faults.iter().filter(|((_, id), _)| id % HOSTS_MAX == self.id()).map(|(_, fault)| fault)
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        let observed = lock(&self.inner.control.observed);
        let is_recovering = observed.recovering_until.is_some_and(|until| self.inner.runtime.now() < until);
        Heartbeat { faults: observed.faults.clone(), is_recovering }
    }

    /// Finds the stored replicas that do not run, and updates the addresses in the groups that this host
    /// leads.
    pub(super) fn sample_replicas(&self) {
        let mut stopped = BTreeSet::new();
        for (group, raft) in self.inner.host.nodes() {
            let metrics = raft.metrics().latest();
            if metrics.fatal.is_some() {
                stopped.insert((group, raft.id()));
            } else if metrics.role == RoleName::Leader {
                self.update_addresses(&raft, &metrics);
            }
        }
        let stored = self.inner.replicas.store().read().and_then(|view| view.replicas()).unwrap_or_default();
        let unopened = stored.into_keys().filter(|group| self.inner.host.get(*group).is_none()).collect();
        let observed = &mut *lock(&self.inner.control.observed);
        (observed.stopped, observed.unopened) = (stopped, unopened);
    }

    pub(super) fn process(&self) -> Process {
        let observed = lock(&self.inner.control.observed);
        let stopped =
            observed.stopped.iter().map(|(group, _)| group).chain(&observed.unopened).copied().collect();
        Process { incarnation: self.inner.host.identity().incarnation, stopped }
    }

    pub(super) fn evidence(&self, lists_replicas: bool) -> Evidence {
        let replicas = lists_replicas.then(|| {
            let stopped = lock(&self.inner.control.observed).stopped.clone();
            let faults = self.faults();
            let nodes = self.inner.host.nodes().into_iter().map(|(group, raft)| (group, raft.id()));
            let running = nodes.filter(|replica| !stopped.contains(replica));
            running
                .map(|(group, id)| (group, Running { id, is_stalled: faults.is_stuck(group, id) }))
                .collect()
        });
        Evidence { disk: self.disk(), replicas }
    }
}

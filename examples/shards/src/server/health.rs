//! What a host observes about its disk and its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openconsensus::{AsyncRuntime, GroupId, Index, ProgressName, RoleName};

use super::{Inner, Server, lock};
use crate::control::{Disk, Evidence, Process, Running};
use crate::protocol::Transport;
use crate::replicas::Logs;

#[derive(Default)]
pub(super) struct Observed {
    disk: Option<Disk>,
    /// The position of each replica that lagged at the last sample: the applied index of a local one, the match index of a follower.
    lagging: BTreeMap<(GroupId, u64), Index>,
    /// Replicas that lagged at the same position in the last two samples.
    stalled: BTreeSet<(GroupId, u64)>,
    /// Local replicas that had failed at the last sample.
    stopped: BTreeSet<(GroupId, u64)>,
    /// Regions whose stored replica was not open at the last sample.
    unopened: BTreeSet<GroupId>,
}

/// A host's view of itself.
pub(crate) struct Vitals {
    pub(crate) disk: Option<Disk>,
    /// The time since the directory accepted a report.
    pub(crate) report_age: Option<Duration>,
    pub(crate) report_error: Option<String>,
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Sets the disk space that the host reports.
    pub fn set_disk(&self, disk: Disk) {
        lock(&self.inner.control.observed).disk = Some(disk);
    }

    pub(crate) fn vitals(&self) -> Vitals {
        let Inner { control, runtime, .. } = &*self.inner;
        let disk = lock(&control.observed).disk;
        let contact = lock(&control.contact);
        let report_age = contact.reported.map(|at| runtime.now().saturating_duration_since(at));
        Vitals { disk, report_age, report_error: contact.error.clone() }
    }

    /// Samples the progress of all local replicas and their followers.
    pub(super) fn sample_progress(&self) {
        let (mut lagging, mut stopped) = (BTreeMap::new(), BTreeSet::new());
        for (group, raft) in self.inner.host.nodes() {
            let metrics = raft.metrics().latest();
            if metrics.fatal.is_some() {
                stopped.insert((group, raft.id()));
                continue;
            }
            if metrics.applied.index < metrics.committed && !metrics.is_installing_snapshot {
                lagging.insert((group, raft.id()), metrics.applied.index);
            }
            for (id, peer) in &metrics.peers {
                if peer.matched < metrics.committed && peer.progress != ProgressName::Snapshot {
                    lagging.insert((group, *id), peer.matched);
                }
            }
            if metrics.role == RoleName::Leader {
                self.update_addresses(&raft, &metrics);
            }
        }
        let stored = self.inner.replicas.store().read().and_then(|view| view.replicas()).unwrap_or_default();
        let unopened = stored.into_keys().filter(|group| self.inner.host.get(*group).is_none()).collect();
        let observed = &mut *lock(&self.inner.control.observed);
        observed.unopened = unopened;
        let stalled = lagging.iter().filter(|(replica, index)| observed.lagging.get(replica) == Some(index));
        observed.stalled = stalled.map(|(replica, _)| *replica).collect();
        (observed.lagging, observed.stopped) = (lagging, stopped);
    }

    pub(super) fn is_stalled(&self, group: GroupId, id: u64) -> bool {
        lock(&self.inner.control.observed).stalled.contains(&(group, id))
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
            let nodes = self.inner.host.nodes().into_iter().map(|(group, raft)| (group, raft.id()));
            let running = nodes.filter(|replica| !stopped.contains(replica));
            running
                .map(|(group, id)| (group, Running { id, is_stalled: self.is_stalled(group, id) }))
                .collect()
        });
        Evidence { disk: lock(&self.inner.control.observed).disk, replicas }
    }
}

//! Collects what the oracles of all groups and hosts have found.

use std::sync::atomic::Ordering;

use openconsensus::{Fatal, MaybeSend, MaybeSync, TypeConfig};

use super::{SimHosts, lock};

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Insists that nothing has happened that must not.
    ///
    /// # Panics
    ///
    /// With everything that was seen: two leaders of one term, a commit index that has fallen, nodes that have applied
    /// different entries or got different responses, a node that has panicked or stopped for a reason that nobody has
    /// given it.
    pub fn check(&self) {
        let mut violations = lock(&self.shared.violations).clone();
        let groups = lock(&self.shared.groups).clone();
        for (id, seen) in &groups {
            let found = seen.oracle.violations();
            violations.extend(found.into_iter().map(|violation| format!("group {id}: {violation}")));
        }
        for (id, slot) in &*self.slots() {
            let Some(host) = &slot.running else { continue };
            for (group, raft) in host.process.nodes() {
                let metrics = raft.metrics().latest();
                // A part of the trace: the same seed must show the same, down to the last histogram.
                self.shared.world.note(format_args!("n{id} shows {metrics:?}"));
                let is_operated =
                    groups.get(&group).is_some_and(|seen| seen.is_operated.load(Ordering::SeqCst));
                let fatal = metrics.fatal.clone().filter(|fatal| !(is_operated && *fatal == Fatal::Stopped));
                if let Some(fatal) = fatal.filter(|_| slot.disks.failed() == host.failed_before) {
                    violations.push(format!("the node of group {group} on host {id} has stopped: {fatal}"));
                }
            }
        }
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

//! Collects what the oracles of all groups and hosts have found.

use std::sync::atomic::Ordering;

use openconsensus::{Fatal, MaybeSend, MaybeSync, TypeConfig};

use super::{SimHosts, lock};

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimHosts<C, S> {
    /// Asserts that no oracle has found a violation.
    ///
    /// # Panics
    ///
    /// With all violations, such as two leaders in one term, a commit index that regressed, nodes that applied
    /// different entries or computed different responses, or a node that panicked or stopped without an injected fault.
    pub fn check(&self) {
        let mut violations = lock(&self.shared.violations).clone();
        let groups = lock(&self.shared.groups).clone();
        for (id, observed) in &groups {
            let found = observed.oracle.violations();
            violations.extend(found.into_iter().map(|violation| format!("group {id}: {violation}")));
        }
        for (id, slot) in &*self.slots() {
            let Some(host) = &slot.running else { continue };
            for (group, raft) in host.process.nodes() {
                let metrics = raft.metrics().latest();
                // This feeds the trace hash, so that nondeterminism in any metric is detected.
                self.shared.world.note(format_args!("n{id} shows {metrics:?}"));
                let is_operated =
                    groups.get(&group).is_some_and(|observed| observed.is_operated.load(Ordering::SeqCst));
                let fatal = metrics.fatal.clone().filter(|fatal| !(is_operated && *fatal == Fatal::Stopped));
                if let Some(fatal) = fatal.filter(|_| slot.disks.failed() == host.failed_before) {
                    violations.push(format!("the node of group {group} on host {id} has stopped: {fatal}"));
                }
            }
        }
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

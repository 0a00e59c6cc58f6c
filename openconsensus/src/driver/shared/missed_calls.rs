//! Remembers the groups for which a host has dropped messages of a leader or candidate, because it ran no
//! such node.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use crate::sync::lock;
use crate::types::GroupId;

/// With more groups, all are forgotten. The leaders that still exist call again.
const GROUPS_MAX: usize = 1 << 17;

/// The time of the latest such message for each group.
#[derive(Default)]
pub(crate) struct MissedCalls(Mutex<BTreeMap<GroupId, Instant>>);

impl MissedCalls {
    #[cold]
    pub(crate) fn record(&self, group: GroupId, now: Instant) {
        let mut calls = lock(&self.0);
        if GROUPS_MAX <= calls.len() {
            calls.clear();
        }
        calls.insert(group, now);
    }

    pub(crate) fn take(&self, group: GroupId) -> Option<Instant> {
        lock(&self.0).remove(&group)
    }
}

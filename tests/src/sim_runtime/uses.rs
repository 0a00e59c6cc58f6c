//! Tracks which stores are in use, so that nothing opens or deletes them meanwhile.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use super::hosts::lock;

/// Stores are in use until every clone of this is dropped.
pub(super) type InUse = Arc<()>;

/// The uses of one group's stores, by host. Clones share the data.
#[derive(Clone, Default)]
pub(super) struct Uses(Arc<Mutex<BTreeMap<u64, Weak<()>>>>);

impl Uses {
    pub(super) fn is_in_use(&self, host: u64) -> bool {
        lock(&self.0).get(&host).is_some_and(|used| 0 < used.strong_count())
    }

    /// Begins a use, or joins the current one.
    pub(super) fn begin(&self, host: u64) -> InUse {
        let mut uses = lock(&self.0);
        let in_use = uses.get(&host).and_then(Weak::upgrade).unwrap_or_default();
        uses.insert(host, Arc::downgrade(&in_use));
        in_use
    }
}

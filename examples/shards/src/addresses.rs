//! The current addresses of hosts, which override those in Raft memberships.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// Addresses by host id. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses(Arc<RwLock<BTreeMap<u64, String>>>);

impl Addresses {
    pub(crate) fn get(&self, host: u64) -> Option<String> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&host).cloned()
    }

    pub(crate) fn all(&self) -> BTreeMap<u64, String> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, host: u64, address: String) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(host, address);
    }
}

//! The settings of a host as a whole.

use crate::types::{DeploymentId, StoreId};

/// Options for [`Host::start_with`](crate::Host::start_with).
///
/// The application generates both ids and stores them with the host's data. See [the
/// guide](crate::guide::groups#host-identity).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HostOptions {
    pub(super) deployment: DeploymentId,
    pub(super) store: StoreId,
    pub(super) workers: Option<usize>,
}

impl HostOptions {
    /// Sets how many tasks drive the groups; 0 means 1. The default is half of the runtime's
    /// [threads](crate::AsyncRuntime::threads), at most 16.
    #[must_use]
    pub fn workers(mut self, workers: usize) -> Self {
        self.workers = Some(workers);
        self
    }

    /// Sets the id that all hosts of a deployment share. Hosts with different ids reject each other. A host
    /// without one, the default, is compatible with every deployment.
    #[must_use]
    pub fn deployment(mut self, deployment: DeploymentId) -> Self {
        self.deployment = deployment;
        self
    }

    /// Sets the id of this host's data directory. If it changes, peers report the host as
    /// [wiped](crate::PeerHost::lost_store). The default is none.
    #[must_use]
    pub fn store(mut self, store: StoreId) -> Self {
        self.store = store;
        self
    }
}

//! `AdminService`: the parts of the administration service that an application's own protocol shares.

use std::fmt;
use std::sync::Arc;

use openconsensus::Raft;

use super::{AdminCalls, ConcurrencyLimit, NodeInfo, Outcomes};
use crate::{NodeTypes, proto};

/// Serves the administration protocol. Every [`Node`](crate::Node) has one.
pub struct AdminService<C: NodeTypes> {
    pub(crate) raft: Raft<C>,
    pub(crate) calls: Arc<AdminCalls>,
}

impl<C: NodeTypes> AdminService<C> {
    /// The node.
    pub fn raft(&self) -> &Raft<C> {
        &self.raft
    }

    /// Its names and files.
    pub fn info(&self) -> &NodeInfo {
        &self.calls.info
    }

    /// The request counters of all its services.
    pub fn outcomes(&self) -> &Outcomes {
        &self.calls.outcomes
    }

    /// The limit on concurrent scans and backups.
    pub fn scan_limit(&self) -> &ConcurrencyLimit {
        &self.calls.scan_limit
    }

    /// Serves `BeginSession`.
    pub fn begin_session(&self) -> proto::Session {
        self.calls.begin_session()
    }
}

impl<C: NodeTypes> fmt::Debug for AdminService<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdminService").field("info", self.info()).finish_non_exhaustive()
    }
}

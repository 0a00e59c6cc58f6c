//! What a replica shares with its host: routing, failure detection and change notifications.

pub(super) mod detector;
pub(super) mod host_context;
pub(crate) mod monitor;
pub(super) mod presence;
pub(crate) mod watchers;

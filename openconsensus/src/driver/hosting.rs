//! What a replica shares with its host: routing, failure detection and change notifications.

pub(crate) mod monitor;
pub(super) mod place;
pub(super) mod presence;
pub(crate) mod watchers;

//! What a replica shares with its host: routing, failure detection, budgets and change notifications.

pub(super) mod detector;
pub(super) mod host_context;
pub(crate) mod log_budget;
pub(crate) mod monitor;
pub(super) mod presence;
pub(crate) mod stalls;
pub(super) mod turns;
pub(crate) mod watchers;
pub(super) mod window;

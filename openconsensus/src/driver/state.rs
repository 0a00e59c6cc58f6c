//! What a node's handles and tasks share with its worker.

pub(super) mod backlog;
pub(super) mod event;
pub(super) mod incoming;
pub(super) mod integrity;
pub(super) mod leadership;
pub(super) mod log_hold;
pub(super) mod missed_calls;
pub(super) mod panic_streak;
pub(super) mod published;
pub(super) mod shared;
pub(super) mod task;
pub(super) mod throttle;
mod waiting;

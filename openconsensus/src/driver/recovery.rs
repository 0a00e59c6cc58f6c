//! Start-up recovery and disaster recovery, which work on the stores of a node that is not running.

mod import;
pub(super) mod log_sizes;
pub(super) mod recover;
pub(crate) mod repair;
mod replay;

//! Work on the stores of a node that is not running.

pub(crate) mod first_term;
pub(super) mod log_sizes;
pub(super) mod recover;
pub(crate) mod repair;

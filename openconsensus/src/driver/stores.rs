//! Calls the stores of a running node. Each store moves into the future of its call, so calls cannot overlap.

pub(super) mod applier;
pub(super) mod catch_up;
pub(super) mod digest;
mod fifo;
pub(super) mod log;
pub(super) mod log_check;
pub(super) mod machine;
pub(super) mod offload;

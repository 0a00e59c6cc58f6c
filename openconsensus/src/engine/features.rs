//! The optional features. They can delay or choose among the steps of the protocol, but cannot write its
//! state.

pub(super) mod awaited_transfer;
pub(super) mod catch_up;
pub(super) mod clock;
pub(super) mod compaction;
pub(super) mod condition;
pub(super) mod pace;
pub(super) mod policy;
pub(super) mod quiesce;
pub(super) mod schemas;
pub(super) mod stall_timeout;

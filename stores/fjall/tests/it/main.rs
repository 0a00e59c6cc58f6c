//! The tests of the fjall state machine.

mod conformance;
mod corruption;
mod disk_space;
mod failures;
mod golden;
mod helpers;
mod kill;
mod model;
mod opening;
mod reads;
mod snapshots;

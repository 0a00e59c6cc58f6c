//! Executes the engine's effects. The driver owns queues, timers and tasks, but implements no Raft rule.
//!
//! A node is a passive replica that a worker visits. The worker polls the log storage directly. Snapshots,
//! reads for lagging peers, and an `apply` that may block run in tasks on demand. A store error or a panic
//! stops only its node.
//!
//! Each module imports only from earlier ones: `write`, `shared`, `snapshot`, `stores`, `recovery`,
//! `hosting`, `round`, `replica`, `worker`, `start`.

#[cfg(test)]
pub(crate) mod fakes;
mod hosting;
mod recovery;
mod replica;
mod round;
mod shared;
mod snapshot;
mod start;
mod stores;
mod worker;
mod write;

pub use hosting::detector::Detector;
pub(crate) use hosting::host_context::{HostContext, HostState, is_other_creation};
pub(crate) use hosting::{log_budget, monitor, stalls, watchers};
pub(crate) use recovery::repair;
pub(crate) use shared::Shared;
pub(crate) use shared::event::{
    Awaited, CompareCall, Event, FromHost, OpenFor, Reader, Recall, Request, SchemaQuery, Schemas, Successors,
};
pub(crate) use shared::leadership::{Current, Leadership};
pub(crate) use shared::panic_streak::PanicStreak;
pub(crate) use shared::published::Published;
pub(crate) use start::{Workers, start_standalone};
pub(crate) use write::load_control;
pub(crate) use write::queue::{EnqueueError, EnqueueMode, write_bytes};
pub(crate) use write::responders::{BatchResponse, ResponseHandle};

#[cfg(test)]
mod tests;

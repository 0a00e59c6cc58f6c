//! The path of a client's write outside the engine: admission, the queue, and the response.

pub(super) mod admission;
pub(super) mod applying;
mod call_cost;
mod load;
pub(crate) mod load_control;
pub(super) mod queue;
pub(super) mod responders;
pub(super) mod window;

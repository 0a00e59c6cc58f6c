//! The two rules of load control, which a node and the client of a service share.
//!
//! [`Rate`] decides how much work to admit, and [`Overload`] when to reject the work that has to wait.

mod overload;
mod rate;

use std::time::Duration;

pub use overload::{Calls, Overload, Usage};
pub use rate::Rate;

/// How much work may wait for a stage, apart from its fixed latency. Every other time derives from this.
pub const HORIZON: Duration = Duration::from_millis(500);

/// Shorter times say nothing about a rate. This bounds how much one fast batch can raise it.
pub const RESOLUTION: Duration = HORIZON.checked_div(16).unwrap();

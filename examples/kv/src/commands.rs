//! The client commands.

mod data;
mod scan;
mod watch;

pub use data::{CasArgs, DeleteArgs, GetArgs, PutArgs, cas, delete, get, put};
pub use scan::{RangeArgs, ScanArgs, scan};
pub use watch::{WatchArgs, watch};

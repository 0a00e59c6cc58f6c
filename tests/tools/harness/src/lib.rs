//! Runs programs as child processes, for tests, demos and benchmarks.
//!
//! Each type builds on the one before it. None of them knows a program's arguments or protocol.
//!
//! - [`Child`] is one run of a command. It is killed on drop, and can be signalled and driven through its
//!   pipes.
//! - [`Process`] is a program with a log file, which can be restarted.
//! - [`Cluster`] is a set of numbered processes, each with an address and a data directory.
//!
//! [`free_ports`] allocates ports, [`SmallDisk`] mounts a file system that a test can fill, and [`poll`]
//! waits for a condition. [`Proxy`] injects faults into TCP connections.

#![forbid(unsafe_code)]

// `openconsensus-tests` is published and cannot depend on this crate, and is too large for `kv` to depend on.
// So they share two files.
#[path = "../../../src/ports.rs"]
mod allocator;
mod child;
mod cluster;
mod disk;
#[path = "../../../src/eventually.rs"]
mod eventually;
mod ports;
mod process;
mod proxy;

pub use child::{Child, Signal, send_signal};
pub use cluster::{Cluster, Node};
pub use disk::SmallDisk;
pub use eventually::{eventually, eventually_blocking, eventually_within, poll, poll_blocking};
pub use ports::{free_addresses, free_ports};
pub use process::{Process, tail};
pub use proxy::{Proxy, ProxyOptions, ProxyState, Shape};

#[cfg(test)]
mod tests;

//! Tests of the write-ahead log through its public interface, most of them on a simulated disk.

mod conformance;
mod crash;
mod corruption;
mod disk;
mod explore;
mod faults;
mod groups;
mod helpers;
mod housekeeping;
mod layout;
mod model;
mod opening;
mod process;
mod real_files;
mod stale;
mod unsupported;
mod workload;

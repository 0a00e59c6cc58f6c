//! Tests of the write-ahead log through its public API, mostly on a simulated disk.

mod conformance;
mod corruption;
mod crash;
mod disk;
mod explore;
mod faults;
mod groups;
mod helpers;
mod housekeeping;
mod layout;
mod lost_files;
mod model;
mod opening;
mod process;
mod real_files;
mod small_disks;
mod stale;
mod unsupported;
mod wal_groups;
mod workload;

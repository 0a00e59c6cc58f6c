//! A small file system for tests of a full disk, re-exported from the process harness.

pub use openconsensus_harness::SmallDisk;

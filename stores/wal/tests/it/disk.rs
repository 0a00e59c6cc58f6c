//! An in-memory disk that simulates crashes, I/O errors and a full file system.
//!
//! The crash model is per sector. A file keeps the durable version of each sector and every version written
//! since. A crash picks any of them, independently of other sectors. Likewise, a crash keeps or undoes each
//! creation, rename and removal since the last fsync of the directory.

mod content;
mod crash;
mod faults;
mod files;
mod tests;

pub(crate) use crash::{CrashPoint, Survival};
pub(crate) use faults::Fault;
pub(crate) use files::{Operation, SimDisk, SimFile};

/// The smallest sector size of real disks.
pub(crate) const SECTOR: usize = 512;

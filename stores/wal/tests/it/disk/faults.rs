//! Fault injection for the simulated disk.

use std::collections::BTreeMap;
use std::io;

use super::content::Time;
use super::files::Operation;

/// A fault of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The operation fails. A write has no effect; an fsync may have persisted any part.
    Fails,
    /// A write fails halfway. Other operations simply fail.
    Partial,
    /// An fsync reports success without making anything durable.
    Lies,
}

/// The planned faults and the capacity limit.
#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    /// Keyed by operation number.
    planned: BTreeMap<Time, Fault>,
    /// `(kind, n)`: the `n`-th upcoming operation of this kind fails.
    of_kind: Option<(Operation, usize)>,
    /// All operations from this one on fail.
    broken_from: Option<Time>,
    /// All fsyncs from this operation on lie.
    lies_from: Option<Time>,
    /// The capacity of the disk in bytes.
    pub(super) space: Option<u64>,
    /// The size that the disk reports, which includes the files of other programs.
    pub(super) size: Option<u64>,
    /// If set, randomly shortens reads.
    pub(super) short_reads: Option<fastrand::Rng>,
    /// The number of reads that succeed before all fail.
    pub(super) reads: Option<u64>,
}

impl Faults {
    pub(super) fn plan(&mut self, operation: Time, fault: Fault) {
        self.planned.insert(operation, fault);
    }

    pub(super) fn break_from(&mut self, operation: Time) {
        self.broken_from = Some(operation);
    }

    pub(super) fn lie_from(&mut self, operation: Time) {
        self.lies_from = Some(operation);
    }

    pub(super) fn plan_kind(&mut self, kind: Operation, number: usize) {
        self.of_kind = Some((kind, number));
    }

    /// The fault to inject into this operation, if any.
    pub(super) fn of(&mut self, operation: Time, kind: Operation) -> Option<Fault> {
        if let Some((planned, left)) = &mut self.of_kind
            && *planned == kind
        {
            *left -= 1;
            if *left == 0 {
                self.of_kind = None;
                return Some(Fault::Fails);
            }
        }
        if self.broken_from.is_some_and(|from| from <= operation) {
            return Some(Fault::Fails);
        }
        if self.lies_from.is_some_and(|from| from <= operation) {
            return Some(Fault::Lies);
        }
        self.planned.get(&operation).copied()
    }

    /// The number of bytes that a read of `wanted` bytes returns.
    pub(super) fn read_len(&mut self, wanted: usize) -> io::Result<usize> {
        if let Some(reads) = &mut self.reads {
            *reads = reads.checked_sub(1).ok_or_else(broken)?;
        }
        match &mut self.short_reads {
            // Half of the reads are complete.
            Some(random) => Ok(random.usize(1..=2 * wanted.max(1)).min(wanted)),
            None => Ok(wanted),
        }
    }
}

pub(super) fn broken() -> io::Error {
    io::Error::other("injected I/O error")
}

pub(super) fn full() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "no space left on device")
}

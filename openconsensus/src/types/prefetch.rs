//! Prefetches memory into the CPU cache. Nothing here affects anything but speed.
//!
//! A visit to one of thousands of replicas would miss the cache dozens of times, and wait for each miss in
//! turn. A worker knows its next visits, so it prefetches their memory during the current one.

use std::collections::VecDeque;
use std::sync::Arc;

const LINE_BYTES: usize = 64;

/// The reference counts of an [`Arc`] precede its value.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();

/// The smallest capacity of a [`VecDeque`] that has been used.
const SMALL_QUEUE: usize = 4;

/// How many pointers lie between a replica and the memory to prefetch. Following them is fast once the lower
/// depths are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    One,
    Two,
    Three,
}

/// Prefetches all of `value`.
#[inline(always)]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    bytes(address(value), size_of_val(value));
}

/// Prefetches the value and its reference counts.
#[inline(always)]
pub(crate) fn prefetch_shared<T>(value: &Arc<T>) {
    bytes(Arc::as_ptr(value).addr() - COUNTS_BYTES, COUNTS_BYTES + size_of::<T>());
}

/// Prefetches what the next push or pop touches.
#[inline(always)]
pub(crate) fn prefetch_ends<T>(queue: &VecDeque<T>) {
    if let Some((front, back)) = queue.front().zip(queue.back()) {
        prefetch(front);
        bytes(address(back), 2 * size_of::<T>());
    } else if SMALL_QUEUE <= queue.capacity() {
        // An empty queue does not reveal its position in the buffer.
        bytes(queue.as_slices().0.as_ptr().addr(), SMALL_QUEUE * size_of::<T>());
    }
}

/// Prefetches a large value in steps. A CPU tracks about ten misses at a time, and a prefetch beyond that
/// stalls like a load.
#[derive(Default)]
pub(crate) struct Gradual {
    next: usize,
    end: usize,
}

impl Gradual {
    const LINES_PER_STEP: usize = 7;

    /// Completes the previous value, and continues with `value`.
    #[inline]
    pub(crate) fn begin<T>(&mut self, value: &T) {
        while self.next < self.end {
            self.step();
        }
        *self = Self { next: address(value) & !(LINE_BYTES - 1), end: address(value) + size_of::<T>() };
    }

    #[inline(always)]
    pub(crate) fn step(&mut self) {
        if self.next < self.end {
            (0..Self::LINES_PER_STEP).for_each(|number| line(self.next + number * LINE_BYTES));
            self.next += Self::LINES_PER_STEP * LINE_BYTES;
        }
    }
}

#[inline(always)]
fn address<T: ?Sized>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}

/// The number of iterations does not depend on `start`, so the compiler unrolls the loop for a constant
/// `length`.
#[inline(always)]
fn bytes(start: usize, length: usize) {
    (0..length.div_ceil(LINE_BYTES)).for_each(|number| line(start + number * LINE_BYTES));
    line(start + length.saturating_sub(1));
}

/// A prefetch accepts any address, and never faults.
#[inline(always)]
fn line(address: usize) {
    branches::prefetch_read_data::<u8, 0>(std::ptr::without_provenance(address));
}

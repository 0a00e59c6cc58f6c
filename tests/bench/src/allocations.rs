//! Counts heap allocations.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// The system allocator, with counters that are active during an [`Allocations::count`].
///
/// ```
/// #[global_allocator]
/// static ALLOCATOR: openconsensus_bench::CountingAllocator = openconsensus_bench::CountingAllocator;
/// ```
///
/// Outside a count it costs one load and a branch, so it does not penalise a contender that allocates more.
#[derive(Clone, Copy, Debug, Default)]
pub struct CountingAllocator;

/// The allocations of all threads during an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allocations {
    /// The number of allocations, including reallocations.
    pub count: u64,
    /// Bytes allocated. A reallocation counts with its full new size.
    pub bytes: u64,
    /// Bytes freed. A reallocation counts with its full old size.
    pub freed_bytes: u64,
}

impl Allocations {
    /// The net growth of the heap in bytes, or 0 if it shrank.
    pub fn kept_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.freed_bytes)
    }

    /// Counts the allocations of all threads until [`Counting::stop`].
    ///
    /// # Panics
    ///
    /// If another count is active in this process.
    pub fn count() -> Counting {
        assert!(!IS_COUNTING.swap(true, Ordering::SeqCst), "another allocation count is active");
        Counting { before: total() }
    }
}

/// An active allocation count.
#[derive(Debug)]
pub struct Counting {
    before: Allocations,
}

impl Counting {
    /// Stops counting and returns the totals.
    pub fn stop(self) -> Allocations {
        self.so_far()
    }

    /// Returns the totals since the count started.
    pub fn so_far(&self) -> Allocations {
        let after = total();
        Allocations {
            count: after.count - self.before.count,
            bytes: after.bytes - self.before.bytes,
            freed_bytes: after.freed_bytes - self.before.freed_bytes,
        }
    }
}

impl Drop for Counting {
    fn drop(&mut self) {
        IS_COUNTING.store(false, Ordering::SeqCst);
    }
}

static IS_COUNTING: AtomicBool = AtomicBool::new(false);

/// The counters of a subset of the threads, aligned to a cache line to avoid false sharing.
#[repr(align(128))]
struct Shard {
    count: AtomicU64,
    bytes: AtomicU64,
    freed_bytes: AtomicU64,
}

const SHARDS: usize = 16;
static COUNTED: [Shard; SHARDS] =
    [const { Shard { count: AtomicU64::new(0), bytes: AtomicU64::new(0), freed_bytes: AtomicU64::new(0) } };
        SHARDS];
static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    // Const-initialised and without a destructor, so access never allocates, even during thread start or
    // exit.
    static SHARD: Cell<usize> = const { Cell::new(usize::MAX) };
}

fn total() -> Allocations {
    let sum =
        |of: fn(&Shard) -> &AtomicU64| COUNTED.iter().map(|shard| of(shard).load(Ordering::SeqCst)).sum();
    Allocations {
        count: sum(|shard| &shard.count),
        bytes: sum(|shard| &shard.bytes),
        freed_bytes: sum(|shard| &shard.freed_bytes),
    }
}

fn record_alloc(bytes: usize) {
    if IS_COUNTING.load(Ordering::Relaxed) {
        let shard = thread_shard();
        shard.count.fetch_add(1, Ordering::Relaxed);
        shard.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

fn record_free(bytes: usize) {
    if IS_COUNTING.load(Ordering::Relaxed) {
        thread_shard().freed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

fn thread_shard() -> &'static Shard {
    let shard = SHARD.with(|shard| {
        if shard.get() == usize::MAX {
            shard.set(NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        shard.get()
    });
    &COUNTED[shard]
}

// SAFETY: every method forwards its arguments to the same method of `System` and returns its result. The
// caller's guarantees are those that `System` requires, and `System` upholds the `GlobalAlloc` contract. The
// counting touches only atomics and a thread-local without a destructor, so it neither allocates nor panics.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_alloc(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_alloc(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        record_alloc(new_size);
        record_free(layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, new_size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        record_free(layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator;

    #[test]
    fn counts_allocations_of_all_threads() {
        let uncounted = std::hint::black_box(vec![1_u8; 1 << 20]);
        let counting = Allocations::count();
        let thread = std::thread::spawn(|| std::hint::black_box(vec![0_u8; 300 << 20]).len());
        let mut grown = Vec::with_capacity(1);
        for n in 0..100 {
            grown.push(std::hint::black_box(n));
        }
        let other = thread.join().unwrap();
        let counted = counting.stop();
        assert_eq!((uncounted.len(), grown.len(), other), (1 << 20, 100, 300 << 20));
        // Concurrent tests are counted too, but allocate less. The 300 MiB are never touched, so they are not
        // resident.
        assert!(7 < counted.count, "{counted:?}");
        assert!(300 << 20 <= counted.bytes && counted.bytes < 500 << 20, "{counted:?}");
        // The thread's buffer has been freed.
        assert!(counted.kept_bytes() < 100 << 20, "{counted:?}");
    }
}

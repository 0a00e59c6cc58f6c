//! `Budget`: the encoded responses that the streams of one history have yet to send.
//!
//! No stream waits for memory, or a crowd of paused ones would delay the others. Instead equal responses are
//! stored once, pages shrink when half of the budget is used, and beyond the budget the response that was
//! read least recently is dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::PAGE_BYTES;

/// What a stream may always hand to HTTP/2 at a time. That cannot be taken back. Outside the budget, a paused
/// stream holds it, and at most one response of this size.
pub(super) const PIECE_BYTES: usize = 8 << 10;

/// The total size of the larger pieces in flight. Each piece costs a system call and several wake-ups on both
/// sides.
const LARGE_PIECES_BYTES: usize = 16 << 20;

/// A piece takes at most this fraction of what is left of that, so that paused streams use it up slowly.
const LARGE_PIECE_DIVISOR: usize = 32;

/// A response's checksum, and a number that is never reused.
type Key = (u32, u64);

pub(super) struct Budget {
    bytes_max: usize,
    held: Mutex<Held>,
    large_pieces: Arc<Semaphore>,
}

#[derive(Default)]
struct Held {
    responses: BTreeMap<Key, Response>,
    bytes: usize,
    /// Counts the calls that add or read a response.
    clock: u64,
}

struct Response {
    data: Box<[u8]>,
    readers: usize,
    read_at: u64,
}

/// A stream's position in a response of the budget.
pub(super) struct Reader<'a> {
    budget: &'a Budget,
    key: Key,
    offset: usize,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, held: Mutex::default(), large_pieces: Arc::new(Semaphore::new(LARGE_PIECES_BYTES)) }
    }

    /// The size limit of the next page with several entries.
    pub(super) fn page_bytes(&self) -> usize {
        // Half a piece leaves room for the framing of the entries.
        if self.lock().bytes < self.bytes_max / 2 { PAGE_BYTES } else { PIECE_BYTES / 2 }
    }

    /// Holds `data` until its readers are dropped. One that exceeds the whole budget replaces all others.
    pub(super) fn hold(&self, data: Vec<u8>) -> Reader<'_> {
        let (checksum, bytes) = (crc32fast::hash(&data), data.len());
        let held = &mut *self.lock();
        held.clock += 1;
        let mut similar = held.responses.range_mut((checksum, 0)..=(checksum, u64::MAX));
        if let Some((key, equal)) = similar.find(|(_, response)| *response.data == *data) {
            (equal.readers, equal.read_at) = (equal.readers + 1, held.clock);
            return Reader { budget: self, key: *key, offset: 0, bytes };
        }
        while self.bytes_max < held.bytes + bytes
            && let Some((&stalest, _)) = held.responses.iter().min_by_key(|(_, response)| response.read_at)
        {
            held.remove(stalest);
        }
        let key = (checksum, held.clock);
        held.responses.insert(key, Response { data: data.into(), readers: 1, read_at: held.clock });
        held.bytes += bytes;
        Reader { budget: self, key, offset: 0, bytes }
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    fn remove(&mut self, key: Key) {
        self.bytes -= self.responses.remove(&key).map_or(0, |response| response.data.len());
    }
}

impl Reader<'_> {
    /// A copy of the next piece, with its permit if it is large. `None` if the response was dropped to make
    /// room.
    pub(super) fn next_piece(&mut self) -> Option<(Vec<u8>, Option<OwnedSemaphorePermit>)> {
        let pool = &self.budget.large_pieces;
        let wanted = (self.bytes - self.offset).min(pool.available_permits() / LARGE_PIECE_DIVISOR);
        let permit = pool.clone().try_acquire_many_owned(wanted as u32).ok().filter(|_| PIECE_BYTES < wanted);
        let held = &mut *self.budget.lock();
        let response = held.responses.get_mut(&self.key)?;
        held.clock += 1;
        response.read_at = held.clock;
        let start = self.offset;
        self.offset = self.bytes.min(start + if permit.is_some() { wanted } else { PIECE_BYTES });
        Some((response.data[start..self.offset].to_vec(), permit))
    }

    pub(super) fn has_begun(&self) -> bool {
        0 < self.offset
    }

    pub(super) fn is_done(&self) -> bool {
        self.offset == self.bytes
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        let mut held = self.budget.lock();
        let Some(response) = held.responses.get_mut(&self.key) else { return };
        response.readers -= 1;
        if response.readers == 0 {
            held.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_large_until_paused_streams_hold_the_pool() {
        let budget = Budget::new(64 << 20);
        let first_piece = || budget.hold(vec![7; PAGE_BYTES]).next_piece().unwrap();
        assert_eq!(first_piece().0.len(), PAGE_BYTES);
        let paused = Vec::from_iter((0..1000).map(|_| first_piece()));
        let held: usize = paused.iter().map(|(data, _)| data.len()).sum();
        assert!(held <= LARGE_PIECES_BYTES + paused.len() * PIECE_BYTES, "{held}");
        assert_eq!(first_piece().0.len(), PIECE_BYTES);
        drop(paused);
        assert_eq!(first_piece().0.len(), PAGE_BYTES);
    }
}

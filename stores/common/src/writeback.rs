//! Fsyncs a large file in parts while it is written.

use std::io;
use std::thread::{self, JoinHandle};

/// One fsync of a whole large file would delay those of the log.
const PART_BYTES: u64 = 8 << 20;

/// Fsyncs each part of a file on another thread, while the caller writes the next.
///
/// The operating system reports a failed write to one fsync only. So the caller must [`wait`](Self::wait)
/// before it relies on an fsync of its own.
#[derive(Debug, Default)]
pub struct Writeback {
    unsynced_bytes: u64,
    fsync: Option<JoinHandle<io::Result<()>>>,
}

impl Writeback {
    /// Counts written `bytes`. If they complete a part, waits for the previous fsync and starts the one that
    /// `prepare` returns.
    pub fn add<F>(&mut self, bytes: u64, prepare: impl FnOnce() -> F) -> io::Result<()>
    where
        F: FnOnce() -> io::Result<()> + Send + 'static,
    {
        self.unsynced_bytes += bytes;
        if self.unsynced_bytes < PART_BYTES {
            return Ok(());
        }
        self.wait()?;
        // If the thread cannot start, a later fsync covers this part.
        self.fsync = thread::Builder::new().name("writeback".into()).spawn(prepare()).ok();
        Ok(())
    }

    /// Returns the result of the fsync in flight, and begins a new part.
    pub fn wait(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        let Some(fsync) = self.fsync.take() else { return Ok(()) };
        fsync.join().unwrap_or_else(|_| Err(io::Error::other("an fsync panicked")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex, mpsc};

    use super::*;

    #[test]
    fn writer_runs_one_part_ahead_and_learns_of_a_failed_fsync() {
        let (results, fsyncs) = mpsc::channel::<io::Result<()>>();
        let (mut writeback, fsyncs) = (Writeback::default(), Arc::new(Mutex::new(fsyncs)));
        let fsync = move || fsyncs.lock().unwrap().recv().unwrap();
        for bytes in [PART_BYTES, PART_BYTES - 1] {
            writeback.add(bytes, || fsync.clone()).unwrap();
        }
        results.send(Ok(())).unwrap();
        writeback.add(1, || fsync.clone()).unwrap();
        results.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        assert_eq!(writeback.wait().unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}

//! The writer thread, and the housekeeping thread that runs the segment pool.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::frame::Kind;
use crate::options::WalOptions;
use crate::queue::{Failure, Queue, Spinner, Taken, lock};
use crate::segment_pool::SegmentPool;
use crate::shared::{Request, Shared};
use crate::writer::Writer;

/// After this long without a write, the writer appends a mark to prove that the last write was fsynced, and
/// checks its files.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts both threads. The writer thread releases `disk_lock` only after the housekeeping thread has exited.
pub(crate) fn start(
    queue: Arc<Queue<Request>>,
    writer: Writer,
    pool: Arc<SegmentPool>,
    shared: Arc<Shared>,
    options: &WalOptions,
    disk_lock: impl Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let housekeeping = Housekeeping::start(pool, options.housekeeping_aside)?;
    let spinner = Spinner::new(options.spin_us_max);
    let thread = WriterThread { queue, writer, shared, housekeeping, spinner };
    std::thread::Builder::new().name("wal writer".into()).spawn(move || {
        thread.run();
        drop(disk_lock);
    })
}

struct WriterThread {
    queue: Arc<Queue<Request>>,
    writer: Writer,
    shared: Arc<Shared>,
    housekeeping: Housekeeping,
    spinner: Spinner,
}

impl WriterThread {
    fn run(mut self) {
        self.queue.set_consumer();
        // Fails the waiting callers on every exit path, including a panic.
        let failure_guard = FailureGuard(self.shared.clone());
        let result = self.write();
        // A failed segment allocation leaves earlier writes intact, so the log can still be closed cleanly.
        if self.writer.is_healthy()
            && let Err(error) = self.writer.mark(Kind::Closed)
        {
            tracing::warn!(name: "wal.close.failed", %error, "cannot mark the log as closed");
        }
        if let Err(error) = &result {
            tracing::error!(name: "wal.failed", %error, "the log failed and accepts no more writes");
            failure_guard.fail_all(error.kind(), &error.to_string());
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let mut requests = Vec::new();
        loop {
            // Inline housekeeping must be deterministic, so it uses no timer.
            let idle_after = self.housekeeping.is_background().then_some(IDLE_TIMEOUT);
            match self.queue.take(&mut requests, &mut self.spinner, idle_after) {
                Taken::Requests => {
                    self.writer.execute(&mut requests)?;
                    self.reclaim_space()?;
                }
                // One mark per idle period.
                Taken::Idle if self.writer.is_marked() => self.writer.check_files()?,
                Taken::Idle => self.writer.mark(Kind::Idle)?,
                Taken::End => return Ok(()),
            }
        }
    }

    /// Releases and relocates old segments. Runs after the callers have been woken, to keep it off their
    /// latency.
    fn reclaim_space(&mut self) -> io::Result<()> {
        self.writer.release_segments();
        self.run_inline_housekeeping();
        if self.writer.relocate_step()? {
            self.writer.release_segments();
            self.run_inline_housekeeping();
        }
        Ok(())
    }

    /// Without a housekeeping thread, runs the segment pool until a request arrives.
    fn run_inline_housekeeping(&self) {
        while !self.housekeeping.is_background()
            && !self.queue.has_work()
            && self.housekeeping.pool.run_once()
        {}
    }
}

/// Runs the segment pool, on a background thread if so configured.
///
/// Dropping it stops and joins the thread. So even if the writer panics, no file changes after the directory
/// is unlocked.
struct Housekeeping {
    pool: Arc<SegmentPool>,
    thread: Option<JoinHandle<()>>,
}

impl Housekeeping {
    fn start(pool: Arc<SegmentPool>, is_background: bool) -> io::Result<Self> {
        let thread = is_background.then(|| {
            let pool = pool.clone();
            std::thread::Builder::new().name("wal segments".into()).spawn(move || pool.run())
        });
        let thread = thread.transpose()?;
        if thread.is_none() {
            while pool.run_once() {}
        }
        Ok(Self { pool, thread })
    }

    fn is_background(&self) -> bool {
        self.thread.is_some()
    }
}

impl Drop for Housekeeping {
    fn drop(&mut self) {
        self.pool.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Fails all pending and future calls when the writer thread exits.
struct FailureGuard(Arc<Shared>);

impl FailureGuard {
    fn fail_all(&self, kind: io::ErrorKind, reason: &str) {
        // Set the failure first. A group that is opened later sees it, and the loop covers those that are
        // open already.
        let failure = self.0.failure.get_or_init(|| Failure::new(kind, format!("{}: {reason}", self.0.name)));
        for group in lock(&self.0.groups).values() {
            if let Some(progress) = &*lock(&group.handle) {
                progress.fail(failure.clone());
            }
        }
    }
}

impl Drop for FailureGuard {
    fn drop(&mut self) {
        self.fail_all(io::ErrorKind::Other, "the log is closed, or its thread panicked");
    }
}

//! Standard error that never blocks its caller: a bounded queue, and a thread that writes it.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::outcome::inert;

/// Once this much is queued, further log lines are dropped and counted.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// How long a server waits for the reader of its log.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> = Mutex::new(Queue { bytes: Vec::new(), dropped: 0, is_writing: false });
static CHANGED: Condvar = Condvar::new();
static HAS_THREAD: LazyLock<bool> =
    LazyLock::new(|| std::thread::Builder::new().name("stderr".into()).spawn(write_queue).is_ok());

struct Queue {
    bytes: Vec<u8>,
    dropped: u64,
    is_writing: bool,
}

/// Queues a message, even if the queue is full. [`program::run`](super::program::run) flushes it before the
/// process exits. Control characters other than tabs and newlines are escaped.
pub fn line(text: impl Display) {
    push(format!("{}\n", inert(text)).as_bytes(), usize::MAX);
}

/// Queues each write as one log line.
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        push(line, QUEUE_BYTES_MAX);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until the queue is written, or `timeout` has passed.
pub(crate) fn flush(timeout: Duration) {
    drop(CHANGED.wait_timeout_while(lock(), timeout, |queue| queue.is_writing || !queue.bytes.is_empty()));
}

fn push(line: &[u8], queue_bytes_max: usize) {
    if !*HAS_THREAD {
        return write(line);
    }
    let mut queue = lock();
    if queue.bytes.len() < queue_bytes_max {
        queue.bytes.extend_from_slice(line);
        CHANGED.notify_all();
    } else {
        queue.dropped += 1;
    }
}

fn write_queue() {
    loop {
        let queue = CHANGED.wait_while(lock(), |queue| queue.bytes.is_empty());
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        let Queue { bytes, dropped, .. } =
            std::mem::replace(&mut *queue, Queue { bytes: Vec::new(), dropped: 0, is_writing: true });
        drop(queue);
        // Line by line, so that processes that share a pipe do not interleave within a line.
        bytes.split_inclusive(|byte| *byte == b'\n').for_each(write);
        if 0 < dropped {
            write(format!("WARN dropped {dropped} log lines: standard error was blocked\n").as_bytes());
        }
        lock().is_writing = false;
        CHANGED.notify_all();
    }
}

fn write(bytes: &[u8]) {
    // There is nowhere to report this error.
    let _ = io::stderr().write_all(bytes);
}

fn lock() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

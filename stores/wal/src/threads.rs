//! The threads of a log: one writes, one makes segments ready and removes old ones.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::frame::Kind;
use crate::options::WalOptions;
use crate::queue::{Failure, Patience, Queue, Taken, lock};
use crate::shared::{Request, Shared};
use crate::segment_pool::Stock;
use crate::writer::Writer;

/// When nothing was written for so long, the log writes a mark which proves that everything before it was synced.
const IDLE: Duration = Duration::from_secs(1);

/// Starts the threads. The one that writes keeps `disk_lock` until all have ended.
pub(crate) fn start(
    queue: Arc<Queue<Request>>,
    writer: Writer,
    stock: Arc<Stock>,
    shared: Arc<Shared>,
    options: &WalOptions,
    disk_lock: impl Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let housekeeping = Housekeeping::start(stock, options.housekeeping_aside)?;
    let patience = Patience::new(options.spin_us_max);
    let thread = WriterThread { queue, writer, shared, housekeeping, patience };
    std::thread::Builder::new().name("wal writer".into()).spawn(move || {
        thread.run();
        drop(disk_lock);
    })
}

/// The thread that writes.
struct WriterThread {
    queue: Arc<Queue<Request>>,
    writer: Writer,
    shared: Arc<Shared>,
    housekeeping: Housekeeping,
    patience: Patience,
}

impl WriterThread {
    fn run(mut self) {
        self.queue.set_taker();
        // However it ends, nobody waits for it forever.
        let last_words = LastWords(self.shared.clone());
        let result = self.write();
        // Also when no room could be had for a write: what was written before it is whole.
        if self.writer.is_sound()
            && let Err(error) = self.writer.mark(Kind::Closed)
        {
            tracing::warn!(name: "wal.close.failed", %error, "the log could not be marked as closed");
        }
        if let Err(error) = &result {
            tracing::error!(name: "wal.failed", %error, "the log cannot be written any more");
            last_words.say(error.kind(), &error.to_string());
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let mut requests = Vec::new();
        loop {
            // One mark for each time that it is idle. Nothing happens by the clock where runs are to be the same.
            let wants_mark = self.housekeeping.is_aside() && !self.writer.is_marked();
            match self.queue.take(&mut requests, &mut self.patience, wants_mark.then_some(IDLE)) {
                Taken::Requests => {
                    self.writer.carry_out(&mut requests)?;
                    self.tidy()?;
                }
                Taken::Idle => self.writer.mark(Kind::Idle)?,
                Taken::End => return Ok(()),
            }
        }
    }

    /// What can wait until those who write have been answered: old segments go.
    fn tidy(&mut self) -> io::Result<()> {
        self.writer.drop_segments();
        self.keep_house();
        if self.writer.move_entries()? {
            self.writer.drop_segments();
            self.keep_house();
        }
        Ok(())
    }

    /// Where no other thread does it, segments are made ready and removed as long as nobody waits.
    fn keep_house(&self) {
        while !self.housekeeping.is_aside() && !self.queue.is_due() && self.housekeeping.stock.work_once() {}
    }
}

/// Makes segments ready and removes old ones, on a thread of its own if it has one.
///
/// Dropping it ends the thread and waits for that. Whoever owns it, and panics, gives the folder back afterwards.
struct Housekeeping {
    stock: Arc<Stock>,
    thread: Option<JoinHandle<()>>,
}

impl Housekeeping {
    fn start(stock: Arc<Stock>, is_aside: bool) -> io::Result<Self> {
        let thread = is_aside.then(|| {
            let stock = stock.clone();
            std::thread::Builder::new().name("wal segments".into()).spawn(move || stock.work())
        });
        let thread = thread.transpose()?;
        if thread.is_none() {
            while stock.work_once() {}
        }
        Ok(Self { stock, thread })
    }

    fn is_aside(&self) -> bool {
        self.thread.is_some()
    }
}

impl Drop for Housekeeping {
    fn drop(&mut self) {
        self.stock.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Tells everybody who waits that the log is not written any more.
struct LastWords(Arc<Shared>);

impl LastWords {
    fn say(&self, kind: io::ErrorKind, why: &str) {
        // Whoever opens a group from now on sees that; all others are told.
        let failure = self.0.end.get_or_init(|| Failure::new(kind, format!("{}: {why}", self.0.name)));
        for group in lock(&self.0.groups).values() {
            if let Some(progress) = &*lock(&group.view) {
                progress.fail(failure.clone());
            }
        }
    }
}

impl Drop for LastWords {
    fn drop(&mut self) {
        self.say(io::ErrorKind::Other, "the log is closed, or its thread panicked");
    }
}

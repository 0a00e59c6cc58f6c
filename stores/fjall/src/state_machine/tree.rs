//! Moves rows from the write buffers to the database, and compacts it, in the background.

use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use openconsensus::Index;
use openconsensus_store_common::worker::{Work, Worker};

use crate::buffer::Change;
use crate::database::Database;
use crate::health::Health;
use crate::rows::Direction;
use crate::tables::Layers;

/// A flush waits while compaction is backlogged. `apply` waits in turn once the next buffer is full.
const BACKPRESSURE_POLL: Duration = Duration::from_millis(5);

/// The layers of one database, and their threads.
///
/// Invariant: `layers.frozen` is set while `flush` is, and `layers.stored` has all entries up to `durable`.
pub(super) struct Tree {
    layers: Arc<Layers>,
    durable: Index,
    /// The flush in progress, and the last entry in it.
    flush: Option<(JoinHandle<io::Result<()>>, Index)>,
    compactor: Worker<Compactor>,
}

impl Tree {
    pub(super) fn start(layers: Layers, durable: Index) -> io::Result<Self> {
        let compactor = Compactor {
            database: layers.stored.database.clone(),
            health: layers.health.clone(),
            is_due: true,
            state_bytes: None,
        };
        let compactor = Worker::spawn("fjall compaction", "compaction", compactor)?;
        Ok(Self { layers: Arc::new(layers), durable, flush: None, compactor })
    }

    pub(super) fn layers(&self) -> &Arc<Layers> {
        &self.layers
    }

    /// The last entry that survives a crash.
    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    /// `None` without a flush; otherwise whether [`finish_flush`](Self::finish_flush) would return at once.
    pub(super) fn is_flush_done(&self) -> Option<bool> {
        self.flush.as_ref().map(|(thread, _)| thread.is_finished())
    }

    /// Waits for the previous flush, and begins to flush the active buffer. `applied` is the row of its last
    /// entry, `index`.
    pub(super) fn begin_flush(&mut self, applied: Change, index: Index) -> io::Result<()> {
        self.finish_flush()?;
        if index <= self.durable {
            return Ok(());
        }
        let Layers { active: buffer, stored, health, .. } = Layers::clone(&self.layers);
        let (database, compactor) = (stored.database, self.compactor.handle().clone());
        buffer.put(applied, index);
        self.layers = Arc::new(Layers {
            active: Arc::default(),
            frozen: Some(buffer.clone()),
            ..Layers::clone(&self.layers)
        });
        let thread = thread::Builder::new().name("fjall flush".into()).spawn(move || {
            while database.is_backlogged() {
                health.check()?;
                thread::sleep(BACKPRESSURE_POLL);
            }
            let changes = buffer.scan((Bound::Unbounded, Bound::Unbounded), index, Direction::Forward);
            database.ingest(changes.map(Ok)).map_err(|error| database.explain(error))?;
            drop(compactor.call(|compactor| {
                compactor.is_due = true;
                Ok(())
            }));
            Ok(())
        })?;
        self.flush = Some((thread, index));
        Ok(())
    }

    /// Frees the space of deleted rows, if the database far exceeds `state_bytes`: the size of a snapshot of
    /// its rows. No cheaper measure sees how large the deleted or overwritten rows were.
    pub(super) fn shrink_to(&self, state_bytes: u64) {
        self.shrinker()(state_bytes);
    }

    /// [`shrink_to`](Self::shrink_to), for another thread.
    pub(super) fn shrinker(&self) -> impl FnOnce(u64) + Send + use<> {
        let compactor = self.compactor.handle().clone();
        move |state_bytes| {
            drop(compactor.call(move |compactor| {
                (compactor.is_due, compactor.state_bytes) = (true, Some(state_bytes));
                Ok(())
            }));
        }
    }

    /// Waits for the flush in progress, if any.
    pub(super) fn finish_flush(&mut self) -> io::Result<()> {
        let Some((thread, index)) = self.flush.take() else { return Ok(()) };
        thread.join().map_err(|_| io::Error::other("the flush panicked"))??;
        let stored = self.layers.stored.database.stored();
        self.layers = Arc::new(Layers { frozen: None, stored, ..Layers::clone(&self.layers) });
        self.durable = index;
        Ok(())
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        // The thread holds the lock of the directory. If it fails, the log still has its entries.
        let _ = self.finish_flush();
    }
}

struct Compactor {
    database: Arc<Database>,
    health: Health,
    is_due: bool,
    /// The size of a snapshot that no compaction has considered yet.
    state_bytes: Option<u64>,
}

impl Work for Compactor {
    fn idle_after(&self) -> Option<Duration> {
        self.is_due.then_some(Duration::ZERO)
    }

    fn idle(&mut self) -> io::Result<()> {
        let compacted =
            self.database.compact(self.state_bytes.take()).map_err(|error| self.database.explain(error));
        self.is_due = compacted.inspect_err(|error| self.health.fail(error))?;
        Ok(())
    }
}

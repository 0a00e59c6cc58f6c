//! Reads the state beside the state machine that changes it.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use openconsensus::{AppliedState, LogId};
use openconsensus_store_common::worker::Call;
use openconsensus_store_state::{Codec, SendConfig};
use redb::{Database, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase, TableDefinition, Value};

use crate::error::io_error;
use crate::state_machine::get_applied;
use crate::verified::Integrity;

/// Reads the state of a [`RedbStateMachine`](crate::RedbStateMachine) concurrently with `apply`. Cheap to clone.
///
/// A view is linearizable if it is taken after [`Raft::read`](openconsensus::Raft::read) has returned on the same node. The calling
/// thread reads uncached pages from disk, and [verifies](crate#corruption) them.
///
/// A reader does not keep the state machine alive: reads fail once the node has stopped.
pub struct StateReader<C: SendConfig> {
    database: Weak<Database>,
    /// Whether something was applied that is not committed.
    unseen: Arc<AtomicBool>,
    show: Arc<Show>,
    integrity: Integrity,
    codec: &'static Codec<C>,
}

/// Lets the state machine commit what it has applied.
pub(crate) type Show = dyn Fn() -> Call<()> + Send + Sync;

impl<C: SendConfig> StateReader<C> {
    pub(crate) fn new(
        database: Weak<Database>,
        unseen: Arc<AtomicBool>,
        show: Arc<Show>,
        integrity: Integrity,
        codec: &'static Codec<C>,
    ) -> Self {
        Self { database, unseen, show, integrity, codec }
    }

    /// Returns a consistent view of the current state. Drop it soon: it prevents the reuse of its pages.
    ///
    /// If applied batches are still in an open transaction, it blocks until the state machine has committed that.
    pub fn view(&self) -> io::Result<StateView<C>> {
        if self.unseen.load(Ordering::Acquire) {
            wait((self.show)())?;
        }
        self.shown()
    }

    /// As [`view`](Self::view), without blocking the thread.
    pub async fn fresh_view(&self) -> io::Result<StateView<C>> {
        if self.unseen.load(Ordering::Acquire) {
            (self.show)().await?;
        }
        self.shown()
    }

    fn shown(&self) -> io::Result<StateView<C>> {
        self.integrity.check()?;
        let database = self.database.upgrade();
        let database = database.ok_or_else(|| io::Error::other("the state machine is closed"))?;
        let transaction = database.begin_read().map_err(io_error)?;
        Ok(StateView { transaction, codec: self.codec })
    }
}

/// Blocks the thread until the future is there. It may be within an executor, whatever that is.
fn wait<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

impl<C: SendConfig> Clone for StateReader<C> {
    fn clone(&self) -> Self {
        Self {
            database: self.database.clone(),
            unseen: self.unseen.clone(),
            show: self.show.clone(),
            integrity: self.integrity.clone(),
            codec: self.codec,
        }
    }
}

impl<C: SendConfig> std::fmt::Debug for StateReader<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateReader").finish_non_exhaustive()
    }
}

/// The state at one moment.
#[doc(alias = "read transaction")]
pub struct StateView<C: SendConfig> {
    transaction: ReadTransaction,
    codec: &'static Codec<C>,
}

impl<C: SendConfig> StateView<C> {
    /// Opens a table of the application.
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> io::Result<ReadOnlyTable<K, V>> {
        self.transaction.open_table(table).map_err(io_error)
    }

    /// The last entry whose effect is in this state, and the membership at it.
    pub fn applied_state(&self) -> io::Result<AppliedState<C>> {
        get_applied(&self.transaction, self.codec)
    }

    /// The last entry whose effect is in this state.
    pub fn last_applied(&self) -> io::Result<LogId> {
        Ok(self.applied_state()?.last_applied)
    }
}

impl<C: SendConfig> std::fmt::Debug for StateView<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateView").finish_non_exhaustive()
    }
}

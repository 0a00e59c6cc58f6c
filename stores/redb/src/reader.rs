//! Reads the state concurrently with `apply`.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use openconsensus::{AppliedState, GroupId, LogId};
use openconsensus_store_common::worker::Call;
use openconsensus_store_state::{Codec, SendConfig};
use pollster::block_on;
use redb::{
    Database, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase, TableDefinition, TableHandle, Value,
};

use crate::error::io_error;
use crate::scope::Scope;
use crate::state_machine::records::get_applied;
use crate::verified::Integrity;

/// Reads the state of a [`RedbStateMachine`](crate::RedbStateMachine), or of a group in
/// [`RedbGroups`](crate::RedbGroups), concurrently with `apply`. Cheap to clone.
///
/// A view is linearizable if it is taken after [`Raft::read`](openconsensus::Raft::read) has returned on the
/// same node. The calling thread reads uncached pages from disk, and [verifies](crate#corruption) them.
///
/// A reader does not keep its store alive: reads fail once the store is closed, or the group is removed.
pub struct StateReader<C: SendConfig> {
    database: Weak<Database>,
    source: Source,
    integrity: Integrity,
    codec: &'static Codec<C>,
}

/// The state that a reader reads.
#[derive(Clone)]
pub(crate) enum Source {
    Whole {
        /// Whether an applied batch is uncommitted.
        has_uncommitted: Arc<AtomicBool>,
        commit_pending: Arc<CommitPending>,
    },
    /// A group commits each batch before it responds.
    Group { group: GroupId, is_removed: Arc<AtomicBool> },
}

/// Asks the state machine to commit its pending batches.
pub(crate) type CommitPending = dyn Fn() -> Call<()> + Send + Sync;

impl<C: SendConfig> StateReader<C> {
    pub(crate) fn new(
        database: Weak<Database>,
        source: Source,
        integrity: Integrity,
        codec: &'static Codec<C>,
    ) -> Self {
        Self { database, source, integrity, codec }
    }

    /// Returns a consistent view of the current state. Drop it soon: it prevents the reuse of its pages.
    ///
    /// If applied batches are still in an open transaction, it blocks until the state machine has committed
    /// that.
    pub fn view(&self) -> io::Result<StateView<C>> {
        if let Some(committed) = self.commit_pending() {
            block_on(committed)?;
        }
        self.committed_view()
    }

    /// As [`view`](Self::view), without blocking the thread.
    pub async fn fresh_view(&self) -> io::Result<StateView<C>> {
        if let Some(committed) = self.commit_pending() {
            committed.await?;
        }
        self.committed_view()
    }

    fn commit_pending(&self) -> Option<Call<()>> {
        match &self.source {
            Source::Whole { has_uncommitted, commit_pending } => {
                has_uncommitted.load(Ordering::Acquire).then(|| commit_pending())
            }
            Source::Group { .. } => None,
        }
    }

    fn committed_view(&self) -> io::Result<StateView<C>> {
        self.integrity.check()?;
        let database = self.database.upgrade();
        let database = database.ok_or_else(|| io::Error::other("the state machine is closed"))?;
        let transaction = database.begin_read().map_err(io_error)?;
        let scope = match &self.source {
            Source::Whole { .. } => Scope::Whole,
            // Checked after the transaction began, so that it cannot see the group's next node.
            Source::Group { group, is_removed } if is_removed.load(Ordering::SeqCst) => {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("the node of group {group} was removed"),
                ));
            }
            Source::Group { group, .. } => Scope::Group(*group),
        };
        Ok(StateView { transaction, scope, codec: self.codec })
    }
}

impl<C: SendConfig> Clone for StateReader<C> {
    fn clone(&self) -> Self {
        Self {
            database: self.database.clone(),
            source: self.source.clone(),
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

/// A consistent view of the state at one moment.
#[doc(alias = "read transaction")]
pub struct StateView<C: SendConfig> {
    transaction: ReadTransaction,
    scope: Scope,
    codec: &'static Codec<C>,
}

impl<C: SendConfig> StateView<C> {
    /// Opens a table of the application.
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> io::Result<ReadOnlyTable<K, V>> {
        self.transaction.open_table(TableDefinition::new(&self.scope.name(table.name()))).map_err(io_error)
    }

    /// The last applied entry in this view, and the membership at that entry.
    pub fn applied_state(&self) -> io::Result<AppliedState<C>> {
        get_applied(&self.transaction, self.scope, self.codec)
    }

    /// The last applied entry in this view.
    pub fn last_applied(&self) -> io::Result<LogId> {
        Ok(self.applied_state()?.last_applied)
    }
}

impl<C: SendConfig> std::fmt::Debug for StateView<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateView").finish_non_exhaustive()
    }
}

//! The snapshot backend of a group. Everything here blocks.

use std::io::{self, Read};
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use openconsensus::{AppliedState, SessionRow, SnapshotMeta};
use openconsensus_store_common::files;
use openconsensus_store_state::protocol::{self, Backend, Failure, SnapshotDir};
use openconsensus_store_state::snapshot::{Built, Current, Unfinished};
use openconsensus_store_state::{BoxError, SendConfig};
use pollster::block_on;
use redb::ReadTransaction;

use super::backend::Replica;
use super::lock;
use super::states::States;
use crate::application::Transaction;
use crate::error::{io_error, io_error_from_box};
use crate::scope::Scope;
use crate::state_machine::content;
use crate::state_machine::records::{get_applied, get_current, put_applied, put_current};
use crate::state_machine::tables::{read_sessions, store_sessions};
use crate::state_machine::unsynced::tables_bytes_max;

/// One snapshot operation on a group.
pub(super) struct Snapshots<'a, C: SendConfig> {
    states: &'a States<C>,
    replica: &'a Replica,
    scope: Scope,
    dir: SnapshotDir<C>,
    is_wanted: &'a dyn Fn() -> bool,
}

impl<'a, C: SendConfig> Snapshots<'a, C> {
    pub(super) fn new(states: &'a States<C>, replica: &'a Replica, is_wanted: &'a dyn Fn() -> bool) -> Self {
        let (folder, kept) = (states.folder(replica.group), states.options.snapshots_kept);
        let dir = SnapshotDir::new(folder, states.cluster.clone(), states.codec, kept);
        Self { states, replica, scope: Scope::Group(replica.group), dir, is_wanted }
    }

    /// Writes the state that `view` sees, and makes it the current snapshot unless there is a later one.
    pub(super) fn build(&mut self, view: ReadTransaction) -> io::Result<SnapshotMeta<C>> {
        let built = self.write(&view, self.scope, get_applied(&view, self.scope, self.states.codec)?)?;
        drop(view);
        Ok(protocol::publish(self, built, None)?)
    }

    /// Replaces the state with the rows that `fill` writes, and publishes a snapshot of them.
    pub(super) fn import(
        &mut self,
        applied: AppliedState<C>,
        sessions: Vec<SessionRow>,
        fill: impl Fn(&Transaction<'_>) -> Result<(), BoxError> + Send + 'static,
    ) -> io::Result<()> {
        let staged = Staged::create(self.states)?;
        let (group, scope, tables) = (self.replica.group, staged.scope, self.states.tables.clone());
        block_on(self.states.write(0, move |transaction| {
            fill(&Transaction::new(transaction, &tables).of_group(group, scope))
                .map_err(io_error_from_box)?;
            store_sessions(transaction, scope, sessions.iter().map(|row| (row.key, row.value.clone())))
        }))?;
        let view = self.states.read()?;
        read_sessions(&view, scope, self.states.codec)?;
        let built = self.write(&view, scope, applied)?;
        protocol::publish(self, built, Some(staged))?;
        Ok(())
    }

    fn write(&self, view: &ReadTransaction, scope: Scope, applied: AppliedState<C>) -> io::Result<Built<C>> {
        self.dir.write(self.create_file()?.beginning_in_reserve()?, applied, |output| {
            content::dump(&self.states.tables, view, scope, output, self.is_wanted)
        })
    }

    /// Opening and removing the group wait for this lock, so a cancelled operation cannot affect its next
    /// state machine.
    fn lock(&self) -> io::Result<MutexGuard<'a, ()>> {
        let locked = lock(&self.replica.snapshots);
        self.check_wanted().map(|()| locked)
    }

    fn check_wanted(&self) -> io::Result<()> {
        match (self.is_wanted)() && !self.replica.is_removed.load(Ordering::SeqCst) {
            true => Ok(()),
            false => Err(io::Error::other("the snapshot was cancelled")),
        }
    }
}

impl<'a, C: SendConfig> Backend<C> for Snapshots<'a, C> {
    type Staged = Staged<'a, C>;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.dir
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        get_current(&self.states.read()?, self.scope, self.states.codec)
    }

    fn install_bytes(&self, size_bytes: u64) -> u64 {
        tables_bytes_max(size_bytes)
    }

    fn stage(&mut self, _: &AppliedState<C>, content: impl Read) -> Result<Self::Staged, Failure> {
        let staged = Staged::create(self.states)?;
        let scope = staged.scope;
        content::read_batches(&self.states.tables, content, |table, pairs, bytes| {
            self.check_wanted()?;
            // Other groups use up free space meanwhile.
            self.dir.folder().check_room(tables_bytes_max(bytes))?;
            let tables = self.states.tables.clone();
            block_on(self.states.write(bytes, move |transaction| {
                let mut pairs = pairs.iter().cloned();
                tables[table].load(transaction, scope, &mut || Ok(pairs.next()))
            }))
        })?;
        read_sessions(&self.states.read()?, scope, self.states.codec)?;
        Ok(staged)
    }

    /// A failed write has no effect unless it sets the fault, which `check_health` reports.
    fn commit(&mut self, current: Current<C>, staged: Option<Self::Staged>) -> Result<(), Failure> {
        let (scope, tables, codec) = (self.scope, self.states.tables.clone(), self.states.codec);
        let from = staged.as_ref().map(|staged| staged.scope);
        block_on(self.states.write_durably(move |transaction| {
            if let Some(from) = from {
                tables
                    .iter()
                    .try_for_each(|table| table.replace(transaction, from, scope))
                    .map_err(io_error)?;
                put_applied(transaction, scope, codec, &current.applied)?;
            }
            put_current(transaction, scope, codec, &current)
        }))?;
        // The staged tables were renamed, so there is nothing to delete.
        std::mem::forget(staged);
        Ok(())
    }

    fn check_health(&self) -> io::Result<()> {
        self.states.fault.check()
    }

    fn create_file(&self) -> io::Result<Unfinished> {
        let _locked = self.lock()?;
        files::create_subdir(&self.states.snapshot_dir(self.replica.group))?;
        self.dir.folder().unfinished()
    }

    fn exclusively<R>(&mut self, step: impl FnOnce(&mut Self) -> Result<R, Failure>) -> Result<R, Failure> {
        let _locked = self.lock()?;
        step(self)
    }
}

/// Tables that no group uses yet. Dropping it deletes them; after a crash, opening does.
pub(super) struct Staged<'a, C: SendConfig> {
    states: &'a States<C>,
    scope: Scope,
}

impl<'a, C: SendConfig> Staged<'a, C> {
    fn create(states: &'a States<C>) -> io::Result<Self> {
        let (scope, tables) =
            (Scope::Staged(states.staged.fetch_add(1, Ordering::Relaxed)), states.tables.clone());
        block_on(states.write(0, move |transaction| {
            tables.iter().try_for_each(|table| table.create(transaction, scope)).map_err(io_error)
        }))?;
        Ok(Self { states, scope })
    }
}

impl<C: SendConfig> Drop for Staged<'_, C> {
    fn drop(&mut self) {
        let (scope, tables) = (self.scope, self.states.tables.clone());
        drop(self.states.write(0, move |transaction| {
            tables.iter().try_for_each(|table| table.delete(transaction, scope)).map_err(io_error)
        }));
    }
}

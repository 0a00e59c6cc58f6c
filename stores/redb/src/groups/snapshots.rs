//! Builds, installs and opens the snapshots of a group. Everything here blocks.

use std::io::{self, Read};
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use openconsensus::{AppliedState, SessionRow, SnapshotMeta};
use openconsensus_store_common::files;
use openconsensus_store_state::snapshot::content::TableReader;
use openconsensus_store_state::snapshot::{
    Built, Current, Folder, Header, Received, SnapshotFrames, Unfinished,
};
use openconsensus_store_state::{BoxError, SendConfig};
use redb::ReadTransaction;

use super::lock;
use super::registry::Replica;
use super::states::States;
use crate::application::Transaction;
use crate::error::{io_error, io_error_from_box};
use crate::reader::wait;
use crate::scope::Scope;
use crate::state_machine::content;
use crate::state_machine::records::{get_applied, get_current, put_applied, put_current};
use crate::state_machine::tables::{read_sessions, store_sessions};
use crate::state_machine::unsynced::tables_bytes_max;

/// An install writes about this much in one transaction, so that the batches of other groups run in between.
const PIECE_BYTES: u64 = 1 << 20;
/// What a pair takes in memory beside its bytes.
const PAIR_BYTES: u64 = 64;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// One snapshot operation on a group.
pub(super) struct Snapshots<'a, C: SendConfig> {
    states: &'a States<C>,
    replica: &'a Replica<C>,
    scope: Scope,
    folder: Folder,
    is_wanted: &'a dyn Fn() -> bool,
}

impl<'a, C: SendConfig> Snapshots<'a, C> {
    pub(super) fn new(
        states: &'a States<C>,
        replica: &'a Replica<C>,
        is_wanted: &'a dyn Fn() -> bool,
    ) -> Self {
        let (scope, folder) = (Scope::Group(replica.group), states.folder(replica.group));
        Self { states, replica, scope, folder, is_wanted }
    }

    pub(super) fn open_current(&self) -> io::Result<Option<(SnapshotMeta<C>, SnapshotFrames)>> {
        let _locked = self.lock()?;
        self.current()?.map(|current| current.open_to_send(&self.folder, self.states.codec)).transpose()
    }

    /// Writes the state that `view` sees, and makes it the current snapshot unless there is a later one.
    pub(super) fn build(&self, view: ReadTransaction) -> io::Result<SnapshotMeta<C>> {
        let built = self.write(&view, self.scope, get_applied(&view, self.scope, self.states.codec)?)?;
        drop(view);
        let meta = built.meta();
        self.publish(built, None).map(|()| meta)
    }

    /// Begins to receive a snapshot, if there is room for its file and its tables.
    pub(super) fn begin_receiving(&self, size_bytes: u64) -> io::Result<Received> {
        let unfinished = self.unfinished()?;
        self.folder.check_room(size_bytes.saturating_add(tables_bytes_max(size_bytes)))?;
        Ok(Received { unfinished })
    }

    /// Replaces the state by a received snapshot.
    pub(super) fn install(&self, mut received: Received, meta: &SnapshotMeta<C>) -> io::Result<()> {
        let size_bytes = received.unfinished.file().metadata()?.len();
        self.folder.check_room(tables_bytes_max(size_bytes))?;
        received.unfinished.file().sync_all()?;
        let (header, content) = received.open(self.states.codec, &self.states.cluster, meta)?;
        let staged = Staged::create(self.states)?;
        self.load(staged.scope, TableReader::new(content)?)?;
        read_sessions(&self.states.read()?, staged.scope, self.states.codec)?;
        self.publish(Built { unfinished: received.unfinished, header, size_bytes }, Some(staged))
    }

    /// Replaces the state by what `fill` writes, with a snapshot of it.
    pub(super) fn import(
        &self,
        applied: AppliedState<C>,
        sessions: Vec<SessionRow>,
        fill: impl Fn(&Transaction<'_>) -> Result<(), BoxError> + Send + 'static,
    ) -> io::Result<()> {
        let staged = Staged::create(self.states)?;
        let (group, scope, tables) = (self.replica.group, staged.scope, self.states.tables.clone());
        wait(self.states.write(0, move |transaction| {
            fill(&Transaction::new(transaction, &tables).of_group(group, scope))
                .map_err(io_error_from_box)?;
            store_sessions(transaction, scope, sessions.iter().map(|row| (row.key, row.value.clone())))
        }))?;
        let view = self.states.read()?;
        read_sessions(&view, scope, self.states.codec)?;
        let built = self.write(&view, scope, applied)?;
        self.publish(built, Some(staged))
    }

    fn write(&self, view: &ReadTransaction, scope: Scope, applied: AppliedState<C>) -> io::Result<Built<C>> {
        let States { cluster, codec, tables, .. } = self.states;
        Built::write(self.unfinished()?, Header { cluster: cluster.clone(), applied }, codec, |output| {
            content::dump(tables, view, scope, output, self.is_wanted)
        })
    }

    fn load(&self, scope: Scope, mut content: TableReader<impl Read>) -> io::Result<()> {
        while let Some(head) = content.next_table()? {
            let table = content::position(&self.states.tables, &head)?;
            while let Some((pairs, bytes)) = next_piece(&mut content)? {
                self.check_wanted()?;
                self.folder.check_room(tables_bytes_max(bytes))?;
                let tables = self.states.tables.clone();
                wait(self.states.write(bytes, move |transaction| {
                    let mut pairs = pairs.iter().cloned();
                    tables[table].load(transaction, scope, &mut || Ok(pairs.next()))
                }))?;
            }
        }
        Ok(())
    }

    /// Names the file, and then durably commits its record. The same commit swaps in the `staged` tables.
    fn publish(&self, built: Built<C>, staged: Option<Staged<'_, C>>) -> io::Result<()> {
        let _locked = self.lock()?;
        let previous = self.current()?;
        let current = Current::after(previous.as_ref(), &built);
        if previous.as_ref().is_some_and(|previous| current.last().index < previous.last().index) {
            return Ok(());
        }
        let (before, number) = (previous.map(|previous| previous.number), current.number);
        let kept = self.states.options.snapshots_kept;
        // A failed attempt may have left a file with the same number.
        self.folder.remove_old(before, kept)?;
        built.unfinished.finish(&current.name)?;
        let (scope, tables, codec) = (self.scope, self.states.tables.clone(), self.states.codec);
        let from = staged.as_ref().map(|staged| staged.scope);
        let committed = wait(self.states.write_durably(move |transaction| {
            if let Some(from) = from {
                tables
                    .iter()
                    .try_for_each(|table| table.replace(transaction, from, scope))
                    .map_err(io_error)?;
                put_applied(transaction, scope, codec, &current.applied)?;
            }
            put_current(transaction, scope, codec, &current)
        }));
        let current = match &committed {
            Ok(()) => {
                std::mem::forget(staged);
                Some(number)
            }
            // After a fault, either record may be the durable one.
            Err(_) => self.states.fault.check().map(|()| before)?,
        };
        if let Err(error) = self.folder.remove_old(current, kept) {
            tracing::warn!(group = self.replica.group, %error, "old snapshots could not be removed");
        }
        committed
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        get_current(&self.states.read()?, self.scope, self.states.codec)
    }

    fn unfinished(&self) -> io::Result<Unfinished> {
        let _locked = self.lock()?;
        files::create_subdir(&self.states.snapshot_dir(self.replica.group))?;
        self.folder.unfinished()
    }

    /// Opening and removing the group wait for this lock, so a cancelled operation cannot affect its next state machine.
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

/// The next pairs of the current table and their size, or `None` at its end.
fn next_piece(content: &mut TableReader<impl Read>) -> io::Result<Option<(Pairs, u64)>> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while bytes < PIECE_BYTES
        && let Some((key, value)) = content.next_pair()?
    {
        bytes += PAIR_BYTES + (key.len() + value.len()) as u64;
        pairs.push((key, value));
    }
    Ok((!pairs.is_empty()).then_some((pairs, bytes)))
}

/// Tables that no group uses yet. Dropping it deletes them; after a crash, opening does.
struct Staged<'a, C: SendConfig> {
    states: &'a States<C>,
    scope: Scope,
}

impl<'a, C: SendConfig> Staged<'a, C> {
    fn create(states: &'a States<C>) -> io::Result<Self> {
        let (scope, tables) =
            (Scope::Staged(states.staged.fetch_add(1, Ordering::Relaxed)), states.tables.clone());
        wait(states.write(0, move |transaction| {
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

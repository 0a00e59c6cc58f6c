//! `Store`: the state and its snapshot files, as the store's thread changes them.

use std::io;

use openconsensus::{AppliedState, ApplyBatch, Index, SessionRow, Sessions, SnapshotMeta};
use openconsensus_store_common::invalid_data;
use openconsensus_store_common::worker::Work;
use openconsensus_store_state::snapshot::{Built, Current, Folder, Header, Received, SnapshotFrames};
use openconsensus_store_state::{Codec, SendConfig, misuse};

use crate::contents::{Contents, SessionRows, load_sessions};
use crate::deep::Deep;
use crate::encoding::{catch_panic, does_not_survive};
use crate::format_file::FormatFile;
use crate::reader::{Applied, StateReader};
use crate::state::State;

/// What opening found in the snapshot directory.
pub(crate) struct Recovered<S, C: SendConfig> {
    pub(crate) contents: Contents<S>,
    pub(crate) applied: AppliedState<C>,
    /// The number of the latest snapshot file, even of a corrupt one, or 0.
    pub(crate) number: u64,
    /// That snapshot, if its header is intact.
    pub(crate) current: Option<Current<C>>,
}

pub(crate) struct Store<S, C: SendConfig> {
    pub(crate) reader: StateReader<S>,
    pub(crate) applied: AppliedState<C>,
    sessions: SessionRows,
    number: u64,
    current: Option<Current<C>>,
    /// The last entry of the latest snapshot that was intact. The log may be purged up to it.
    covered: Index,
    folder: Folder,
    cluster: String,
    codec: &'static Codec<C>,
    _lock: FormatFile,
}

impl<S: State, C: SendConfig> Work for Store<S, C> {}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> Store<S, C> {
    pub(crate) fn new(
        recovered: Recovered<S, C>,
        folder: Folder,
        cluster: String,
        codec: &'static Codec<C>,
        lock: FormatFile,
    ) -> Self {
        let Recovered { contents: Contents { state, sessions }, applied, number, current } = recovered;
        let (reader, covered) = (StateReader::new(state, applied.last_applied), applied.last_applied.index);
        Self { reader, applied, sessions, number, current, covered, folder, cluster, codec, _lock: lock }
    }

    pub(crate) fn sessions(&self) -> io::Result<Sessions<C>> {
        load_sessions(&self.sessions, self.codec)
    }

    pub(crate) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<S::Response>> {
        let mut entry = self.applied.last_applied;
        if let Some(first) = batch.entries().first().filter(|first| first.index != entry.index + 1) {
            return Err(misuse(format!("entry {first} cannot be applied after entry {entry}")));
        }
        // The guard is inside, so that a panic poisons the lock.
        let applied = catch_panic(|| -> io::Result<Vec<S::Response>> {
            let mut applied = self.reader.lock()?;
            let responses = batch.commands().map(|(stamp, command)| {
                entry = stamp.log_id;
                applied.state.apply(command, stamp)
            });
            let responses = responses.collect();
            applied.last = batch.applied_state().last_applied;
            Ok(responses)
        });
        let responses =
            applied.map_err(|panic| io::Error::other(format!("cannot apply entry {entry}: {panic}")))??;
        for SessionRow { key, value } in (self.codec.session_rows)(batch, &responses)? {
            match value {
                Some(value) => self.sessions.insert(key, value.into()),
                None => self.sessions.remove(&key),
            };
        }
        self.applied.clone_from(batch.applied_state());
        Ok(responses)
    }

    pub(crate) fn clone_state(&self) -> io::Result<Deep<S>> {
        let entries = self.applied.last_applied.index.saturating_sub(self.covered);
        catch_panic(|| self.reader.read(|state| Deep::clone_of(state, entries)))
            .map_err(|panic| io::Error::other(format!("cannot clone the state: {panic}")))??
            .map_err(|cause| does_not_survive::<S>(&cause))
    }

    /// Clones the state, and returns the work of writing it out, for another thread.
    pub(crate) fn capture(
        &self,
    ) -> io::Result<impl FnOnce(&dyn Fn() -> bool) -> io::Result<Built<C>> + Send + use<S, C>> {
        let (file, codec) = (self.folder.unfinished()?, self.codec);
        let contents = Contents { state: self.clone_state()?, sessions: self.sessions.clone() };
        let header = Header { cluster: self.cluster.clone(), applied: self.applied.clone() };
        Ok(move |is_wanted: &dyn Fn() -> bool| {
            Built::write(file, header, codec, |output| contents.write::<C>(output, is_wanted))
        })
    }

    /// Makes `built` the current snapshot, unless a later one was installed meanwhile.
    pub(crate) fn publish(&mut self, built: Built<C>) -> io::Result<SnapshotMeta<C>> {
        let meta = built.meta();
        if meta.last.index < self.covered {
            return Ok(meta);
        }
        let number = self.number + 1;
        let name = Folder::name(number, meta.last.index);
        built.unfinished.finish(&name)?;
        self.current =
            Some(Current { number, name, applied: built.header.applied, size_bytes: built.size_bytes });
        (self.number, self.covered) = (number, meta.last.index);
        if let Err(error) = self.folder.remove_old(Some(number), 1) {
            tracing::warn!(%error, "cannot remove an old snapshot");
        }
        Ok(meta)
    }

    pub(crate) fn open_snapshot(&self) -> io::Result<Option<(SnapshotMeta<C>, SnapshotFrames)>> {
        self.current.as_ref().map(|current| current.open_to_send(&self.folder, self.codec)).transpose()
    }

    pub(crate) fn begin_receiving(&self, size_bytes: Option<u64>) -> io::Result<Received> {
        self.folder.check_room(size_bytes.unwrap_or(0))?;
        Received::begin(&self.folder)
    }

    /// Verifies, decodes and fsyncs a received snapshot. Changes nothing.
    pub(crate) fn verify(
        &self,
        mut received: Received,
        meta: &SnapshotMeta<C>,
    ) -> io::Result<(Built<C>, Contents<S>)> {
        let (last, applied) = (meta.last, self.applied.last_applied);
        if last.index < applied.index {
            return Err(invalid_data(format!(
                "the snapshot ends with entry {last}, before the state at {applied}"
            )));
        }
        let (header, input) = received.open(self.codec, &self.cluster, meta)?;
        let contents = Contents::read(input, self.codec)?;
        let file = received.unfinished.file();
        file.sync_all()?;
        let size_bytes = file.metadata()?.len();
        Ok((Built { unfinished: received.unfinished, header, size_bytes }, contents))
    }

    pub(crate) fn install(&mut self, built: Built<C>, contents: Contents<S>) -> io::Result<()> {
        self.applied = self.publish(built)?.applied_state();
        self.sessions = contents.sessions;
        let installed = Applied { state: contents.state, last: self.applied.last_applied };
        let replaced = std::mem::replace(&mut *self.reader.lock()?, installed);
        // Freeing a large state takes long, so it happens outside the lock.
        drop(replaced);
        Ok(())
    }
}

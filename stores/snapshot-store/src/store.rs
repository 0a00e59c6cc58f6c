//! `Store`: the state and its snapshot files, as the store's thread changes them.

use std::cell::Cell;
use std::io::{self, Read};
use std::time::{Duration, Instant};

use openconsensus::{AppliedState, ApplyBatch, Index, SessionRow, Sessions};
use openconsensus_store_common::worker::Work;
use openconsensus_store_common::{files, watch};
use openconsensus_store_state::protocol::{self, Backend, Failure, SnapshotDir};
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::thread::{ThreadBackend, WriteContent};
use openconsensus_store_state::{Codec, SendConfig, catch_panic, misuse};

use crate::contents::{Contents, SessionRows, load_sessions};
use crate::deep::Deep;
use crate::encoding::does_not_survive;
use crate::format_file::FormatFile;
use crate::reader::StateReader;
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
    applied: AppliedState<C>,
    sessions: SessionRows,
    number: u64,
    current: Option<Current<C>>,
    /// The last entry of the latest snapshot that was intact. The log may be purged up to it.
    covered: Index,
    snapshots: SnapshotDir<C>,
    codec: &'static Codec<C>,
    format: FormatFile,
    /// How long the last clone of the state took.
    clone_time: Cell<Duration>,
}

impl<S: State, C: SendConfig> Work for Store<S, C> {}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> Store<S, C> {
    pub(crate) fn new(
        recovered: Recovered<S, C>,
        snapshots: SnapshotDir<C>,
        codec: &'static Codec<C>,
        format: FormatFile,
    ) -> Self {
        let Recovered { contents: Contents { state, sessions }, applied, number, current } = recovered;
        let (reader, covered) = (StateReader::new(state, applied.last_applied), applied.last_applied.index);
        Self {
            reader,
            applied,
            sessions,
            number,
            current,
            covered,
            snapshots,
            codec,
            format,
            clone_time: Cell::default(),
        }
    }

    pub(crate) fn sessions(&self) -> io::Result<Sessions<C>> {
        load_sessions(&self.sessions, self.codec)
    }

    /// Fails unless a restart would find the format file and the latest snapshot.
    pub(crate) fn check_files(&mut self) -> io::Result<()> {
        self.format.check()?;
        let Some(current) = self.current.as_ref().filter(|_| 0 < self.covered) else { return Ok(()) };
        watch::check_exists(&self.snapshots.folder().path(&current.name))
            .map_err(|lost| self.save_after(&lost))
    }

    /// Writes a snapshot before the node stops on a `lost` file, because the state in memory may be the last copy. Returns the error to
    /// stop with.
    pub(crate) fn save_after(&mut self, lost: &io::Error) -> io::Error {
        let mut save = || -> io::Result<()> {
            self.format.check()?;
            files::create_dir(&self.snapshots.folder().path(""))?;
            let (file, content) = (self.create_file()?, self.capture()?);
            let built =
                self.snapshots.write(file, self.applied.clone(), |output| content(output, &|| true))?;
            protocol::publish(self, built, None)?;
            Ok(())
        };
        let outcome = match save() {
            Ok(()) => "The state is saved in a new snapshot".into(),
            Err(error) => format!("The state could not be saved in a new snapshot ({})", error.kind()),
        };
        io::Error::new(lost.kind(), format!("{lost}. {outcome}"))
    }

    pub(crate) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<S::Response>> {
        self.check_files()?;
        let mut entry = self.applied.last_applied;
        if let Some(first) = batch.entries().first().filter(|first| first.index != entry.index + 1) {
            return Err(misuse(format!("entry {first} cannot be applied after entry {entry}")));
        }
        // The guard is inside, so that a panic poisons the lock.
        let applied = catch_panic(|| -> io::Result<Vec<S::Response>> {
            let mut applied = self.reader.lock(self.clone_time.get(), || self.clone_state().ok())?;
            let state = applied.state_mut();
            let responses = batch.commands().map(|(stamp, command)| {
                entry = stamp.log_id;
                state.apply(command, stamp)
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
        let began = Instant::now();
        let cloned = catch_panic(|| self.reader.read(|state| Deep::clone_of(state, entries)));
        self.clone_time.set(began.elapsed());
        cloned
            .map_err(|panic| io::Error::other(format!("cannot clone the state: {panic}")))??
            .map_err(|cause| does_not_survive::<S>(&cause))
    }
}

impl<S: State, C: SendConfig> Backend<C> for Store<S, C> {
    type Staged = Contents<S>;

    const RENAME_COMMITS: bool = true;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.snapshots
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        Ok(self.current.clone())
    }

    /// A corrupt latest file keeps its number but covers no entries, so the next snapshot may end at a lower index.
    fn latest(&self) -> io::Result<(u64, Index)> {
        Ok((self.number, self.covered))
    }

    fn install_bytes(&self, _: u64) -> u64 {
        0
    }

    fn stage(&mut self, _: &AppliedState<C>, content: impl Read) -> Result<Contents<S>, Failure> {
        Ok(Contents::read(content, self.codec)?)
    }

    fn commit(&mut self, current: Current<C>, staged: Option<Contents<S>>) -> Result<(), Failure> {
        (self.number, self.covered) = (current.number, current.last().index);
        if let Some(Contents { state, sessions }) = staged {
            (self.applied, self.sessions) = (current.applied.clone(), sessions);
            self.reader.replace(state, current.last()).map_err(Failure::Fatal)?;
        }
        self.current = Some(current);
        Ok(())
    }
}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> ThreadBackend<C> for Store<S, C> {
    fn applied(&self) -> &AppliedState<C> {
        &self.applied
    }

    fn capture(&mut self) -> Result<WriteContent, Failure> {
        let contents = Contents { state: self.clone_state()?, sessions: self.sessions.clone() };
        Ok(Box::new(move |output, is_wanted| contents.write::<C>(output, is_wanted)))
    }
}

//! `Store`: the state and its snapshot files, as the store's thread changes them.

use std::cell::Cell;
use std::io::{self, Read};
use std::time::Duration;

use openconsensus::unstable::{SessionsCopy, SharedSessions};
use openconsensus::{AppliedState, ApplyBatch, Index, SessionRow, Sessions};
use openconsensus_store_common::worker::Work;
use openconsensus_store_common::{files, watch};
use openconsensus_store_state::protocol::{self, Backend, Failure, SnapshotDir};
use openconsensus_store_state::snapshot::{Current, SnapshotFrames};
use openconsensus_store_state::thread::{ThreadBackend, WriteContent};
use openconsensus_store_state::{Codec, SendConfig, catch_panic, misuse};

use crate::contents::{Contents, SessionRows, load_sessions};
use crate::deep::{Deep, on_large_stack};
use crate::encoding::does_not_survive;
use crate::format_file::FormatFile;
use crate::reader::StateReader;
use crate::standby::{CLONE_TIME_MIN, MakeCopy, STATE_BYTES_MIN, Standby};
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
    /// Unused while the node shares its table.
    sessions: SessionRows,
    pub(crate) shared_sessions: SharedSessions<C>,
    /// Returns the session rows of the build that is queued next.
    rows_of_build: Option<Box<dyn FnOnce() -> SessionRows + Send>>,
    /// The responses to a batch that was applied before its call, because the table was ahead of the state.
    early_responses: Option<Vec<C::Response>>,
    standby: Option<Standby<S, C>>,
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

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> Work for Store<S, C> {
    /// A graceful stop may have saved the standby. The next start must find the state that was served.
    fn stop(&mut self) {
        let is_saved = self.covered == self.applied.last_applied.index;
        let Some(Ok(saved)) =
            self.standby.take().filter(|_| is_saved).and_then(Standby::into_copy).map(|it| it())
        else {
            return;
        };
        let reader = &self.reader;
        let differs = on_large_stack(|_| {
            let differs = catch_panic(|| reader.read(|state| *state != *saved));
            saved.drop_here();
            differs
        });
        if let Ok(Ok(true)) = differs {
            let error = self.save().err().map(tracing::field::display);
            tracing::warn!(
                error,
                "saving the state again, because it differs from its second copy; unless it has a NaN, `apply` is not \
                 deterministic"
            );
        }
    }
}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> Store<S, C> {
    pub(crate) fn new(
        recovered: Recovered<S, C>,
        snapshots: SnapshotDir<C>,
        codec: &'static Codec<C>,
        format: FormatFile,
        shared_sessions: SharedSessions<C>,
    ) -> Self {
        let Recovered { contents: Contents { state, sessions }, applied, number, current } = recovered;
        let (reader, covered) = (StateReader::new(state, applied.last_applied), applied.last_applied.index);
        let mut store = Self {
            reader,
            applied,
            sessions,
            shared_sessions,
            rows_of_build: None,
            early_responses: None,
            standby: None,
            number,
            current,
            covered,
            snapshots,
            codec,
            format,
            clone_time: Cell::default(),
        };
        store.standby = store.standby_of_file();
        store
    }

    /// For a state that was just loaded from the current snapshot.
    fn standby_of_file(&self) -> Option<Standby<S, C>> {
        let current = self.current.as_ref().filter(|current| STATE_BYTES_MIN <= current.size_bytes)?;
        let (path, codec) = (self.snapshots.folder().path(&current.name), self.codec);
        let last = self.applied.last_applied;
        Some(Standby::of_file(Box::new(move || {
            let (header, frames) = SnapshotFrames::open(&path, codec)?;
            if header.applied.last_applied != last {
                return Err(io::Error::other(format!("{} is no snapshot of entry {last}", path.display())));
            }
            Ok(Contents::read(frames.into_content(), codec)?.state)
        })))
    }

    pub(crate) fn sessions(&mut self) -> io::Result<Sessions<C>> {
        let rows = self.copy_sessions()?.map(|copy| copy.rows());
        Ok(self.shared_sessions.offer(load_sessions(rows.as_ref().unwrap_or(&self.sessions), self.codec)?))
    }

    /// Must precede each build, because it may apply a batch, and a build reads the applied state before its
    /// [`capture`](ThreadBackend::capture). `table` is a copy of the shared table for that state, if the
    /// caller has one.
    pub(crate) fn prepare_build(&mut self, table: Option<SessionsCopy<C>>) -> io::Result<()> {
        let table = if table.is_some() { table } else { self.copy_sessions()? };
        let rows = self.sessions.clone();
        self.rows_of_build = Some(Box::new(move || table.map_or(rows, |table| table.rows())));
        Ok(())
    }

    /// A copy of the table for the applied state, if the node shares it.
    fn copy_sessions(&mut self) -> io::Result<Option<SessionsCopy<C>>> {
        loop {
            match self.shared_sessions.copy_at(&self.applied) {
                Ok(copy) => return Ok(copy),
                Err(batch) => self.early_responses = Some(self.apply_once(&batch)?),
            }
        }
    }

    /// Fails unless a restart would find the format file and the latest snapshot.
    pub(crate) fn check_files(&mut self) -> io::Result<()> {
        self.format.check()?;
        let Some(current) = self.current.as_ref().filter(|_| 0 < self.covered) else { return Ok(()) };
        watch::check_exists(&self.snapshots.folder().path(&current.name))
            .map_err(|lost| self.save_after(&lost))
    }

    /// Writes a snapshot before the node stops on a `lost` file, because the state in memory may be the last
    /// copy. Returns the error to stop with.
    pub(crate) fn save_after(&mut self, lost: &io::Error) -> io::Error {
        let outcome = match self.save() {
            Ok(()) => "The state is saved in a new snapshot".into(),
            Err(error) => format!("The state could not be saved in a new snapshot ({})", error.kind()),
        };
        io::Error::new(lost.kind(), format!("{lost}. {outcome}"))
    }

    /// Writes a snapshot of the state itself, on this thread.
    fn save(&mut self) -> io::Result<()> {
        self.format.check()?;
        // Nothing would retry a build that fails with the standby.
        self.standby = None;
        self.prepare_build(None)?;
        files::create_dir(&self.snapshots.folder().path(""))?;
        let (file, content) = (self.create_file()?, self.capture()?);
        let built = self.snapshots.write(file, self.applied.clone(), |output| content(output, &|| true))?;
        protocol::publish(self, built, None)?;
        Ok(())
    }

    pub(crate) fn apply(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<S::Response>> {
        self.check_files()?;
        let is_applied = batch.applied_state().last_applied == self.applied.last_applied;
        let Some(responses) = self.early_responses.take().filter(|_| is_applied) else {
            return self.apply_once(batch);
        };
        self.shared_sessions.record(batch, &responses);
        Ok(responses)
    }

    fn apply_once(&mut self, batch: &ApplyBatch<C>) -> io::Result<Vec<S::Response>> {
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
        if self.shared_sessions.record(batch, &responses) {
            self.sessions.clear();
        } else {
            for SessionRow { key, value } in (self.codec.session_rows)(batch, &responses)? {
                match value {
                    Some(value) => self.sessions.insert(key, value.into()),
                    None => self.sessions.remove(&key),
                };
            }
        }
        self.applied.clone_from(batch.applied_state());
        let snapshot_bytes = self.current.as_ref().map_or(0, |current| current.size_bytes);
        self.standby = self.standby.take().and_then(|standby| standby.follow(batch, snapshot_bytes));
        Ok(responses)
    }

    pub(crate) fn clone_state(&self) -> io::Result<Deep<S>> {
        let entries = self.applied.last_applied.index.saturating_sub(self.covered);
        let (clone, time) = catch_panic(|| self.reader.read(|state| Deep::clone_of(state, entries)))
            .map_err(|panic| io::Error::other(format!("cannot clone the state: {panic}")))??
            .map_err(|cause| does_not_survive::<S>(&cause))?;
        self.clone_time.set(time);
        Ok(clone)
    }
}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> Backend<C> for Store<S, C> {
    type Staged = Contents<S>;

    const RENAME_COMMITS: bool = true;

    fn dir(&self) -> &SnapshotDir<C> {
        &self.snapshots
    }

    fn current(&self) -> io::Result<Option<Current<C>>> {
        Ok(self.current.clone())
    }

    /// A corrupt latest file keeps its number but covers no entries, so the next snapshot may end at a lower
    /// index.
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
        let current = self.current.insert(current);
        if let Some(Contents { state, sessions }) = staged {
            (self.applied, self.sessions) = (current.applied.clone(), sessions);
            self.shared_sessions.clear();
            self.reader.replace(state, current.last()).map_err(Failure::Fatal)?;
            self.standby = self.standby_of_file();
        }
        Ok(())
    }
}

impl<S: State, C: SendConfig<Command = S::Command, Response = S::Response>> ThreadBackend<C> for Store<S, C> {
    fn applied(&self) -> &AppliedState<C> {
        &self.applied
    }

    fn capture(&mut self) -> Result<WriteContent, Failure> {
        let rows = self.rows_of_build.take().expect("the build is prepared");
        let (state, is_slow): (MakeCopy<S>, _) = match self.standby.take().and_then(Standby::into_copy) {
            Some(copy) => (copy, true),
            None => {
                let clone = self.clone_state()?;
                (Box::new(|| Ok(clone)), CLONE_TIME_MIN <= self.clone_time.get())
            }
        };
        let (standby, sender) = is_slow.then(Standby::of_build).unzip();
        self.standby = standby;
        Ok(Box::new(move |output, is_wanted| {
            Contents { state: state()?, sessions: rows() }.write::<C>(output, is_wanted, sender)
        }))
    }
}

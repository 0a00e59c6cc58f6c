//! `Subject`: a log storage under test, and its model.

use std::ops::Range;

use openconsensus::{
    Entries, HardState, Index, LogId, LogState, RaftLogReader, RaftLogStorage, Term, TypeConfig,
};

use super::LogStorageFactory;
use super::model::{Model, Write};
use super::reading::check_memberships;
use crate::conformance::samples::mixed;
use crate::conformance::verdict::{CheckError, ensure_entries_eq, ensure_ok, fail};
use crate::conformance::watchdog::note_step;

/// A log storage on its own disk, and the model of its expected contents.
pub(super) struct Subject<'a, C: TypeConfig, F: LogStorageFactory<C>> {
    pub(super) factory: &'a F,
    /// `None` only during reopening. Declared before `disk`, so that it is dropped first.
    log: Option<F::Log>,
    pub(super) disk: F::Disk,
    pub(super) model: Model<C>,
}

impl<'a, C, F> Subject<'a, C, F>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    /// Opens and loads a new log.
    pub(super) async fn new(factory: &'a F) -> Result<Self, CheckError> {
        let disk = factory.disk();
        let mut log = ensure_ok("opening a new log", factory.open(&disk).await)?;
        let state = ensure_ok("loading a new log", log.load().await)?;
        let model = Model::default();
        model.check_state("loading a new log, which must keep all its data on the given disk", &state)?;
        Ok(Self { factory, disk, log: Some(log), model })
    }

    /// A log with the entries `1..end`, of every kind, in terms 1 and 2.
    pub(super) async fn with_entries(factory: &'a F, end: Index) -> Result<Self, CheckError> {
        let mut subject = Self::new(factory).await?;
        let middle = end / 2 + 1;
        for (term, range) in [(1, 1..middle), (2, middle..end)] {
            if !range.is_empty() {
                subject.append(mixed(factory, term, range), 0).await?;
            }
        }
        Ok(subject)
    }

    /// Opens the log on a crash image, and fails unless it matches one of the `allowed` states.
    pub(super) async fn recover(
        factory: &'a F,
        disk: F::Disk,
        allowed: &[Model<C>],
        what: &str,
    ) -> Result<Self, CheckError> {
        let (log, state) = open(factory, &disk, what).await?;
        // The states differ in what `load` returns. Report a mismatch with the first, the complete write.
        let matches =
            |model: &&Model<C>| model.last() == state.last && model.check_state(what, &state).is_ok();
        let model = allowed.iter().find(matches).unwrap_or(&allowed[0]).clone();
        check_loaded(&log, &state, &model, what).await?;
        check_entries(&mut log.reader(), &model, what).await?;
        check_memberships(&mut log.reader(), &model, 0..state.last.index + 30, what).await?;
        Ok(Self { factory, log: Some(log), disk, model })
    }

    /// Recovers from a crash at this instant, if the factory can stage one, and fails unless that log matches
    /// the model.
    pub(super) async fn crash(&self, what: &str) -> Result<Option<Self>, CheckError> {
        let Some(disk) = self.factory.crashed(&self.disk) else { return Ok(None) };
        Self::recover(self.factory, disk, std::slice::from_ref(&self.model), what).await.map(Some)
    }

    pub(super) fn log(&mut self) -> &mut F::Log {
        self.log.as_mut().expect("a subject is open between calls")
    }

    pub(super) fn reader(&self) -> <F::Log as RaftLogStorage<C>>::Reader {
        self.log.as_ref().expect("a subject is open between calls").reader()
    }

    pub(super) async fn save(
        &mut self,
        term: Term,
        vote: Option<u64>,
        commit: Index,
    ) -> Result<(), CheckError> {
        let voted_for = vote.map(|number| self.factory.node_id(number));
        self.write(Write::HardState(HardState { term, voted_for, commit, ..HardState::default() })).await
    }

    pub(super) async fn append(&mut self, entries: Entries<C>, commit: Index) -> Result<(), CheckError> {
        self.write(Write::Append(entries, commit)).await
    }

    /// Appends `count` entries of `term`, of every kind.
    pub(super) async fn append_next(&mut self, term: Term, count: u64) -> Result<(), CheckError> {
        let first = self.model.last().index + 1;
        self.append(mixed(self.factory, term, first..first + count), 0).await
    }

    pub(super) async fn truncate(&mut self, from: Index) -> Result<(), CheckError> {
        self.write(Write::Truncate(from)).await
    }

    pub(super) async fn purge(&mut self, upto: LogId) -> Result<(), CheckError> {
        self.write(Write::Purge(upto)).await
    }

    /// Purges up to a stored entry.
    pub(super) async fn purge_to(&mut self, index: Index) -> Result<(), CheckError> {
        let upto = self.model.log_id(index).expect("the model has the entry");
        self.purge(upto).await
    }

    /// Applies a write to the log, where it must succeed, and to the model.
    pub(super) async fn write(&mut self, write: Write<C>) -> Result<(), CheckError> {
        let result = self.try_write(&write).await;
        ensure_ok(&write, result)?;
        self.model.apply(&write);
        Ok(())
    }

    /// Applies a write to the log only.
    pub(super) async fn try_write(&mut self, write: &Write<C>) -> std::io::Result<()> {
        note_step();
        let log = self.log();
        match write.clone() {
            Write::HardState(state) => log.save_hard_state(state).await,
            Write::Append(entries, commit) => log.append(entries, commit).await,
            Write::Truncate(from) => log.truncate(from).await,
            Write::Purge(upto) => log.purge(upto).await,
        }
    }

    /// Fails unless a reader returns exactly the model's entries, and none before or after them.
    pub(super) async fn check(&mut self, what: &str) -> Result<(), CheckError> {
        let mut reader = self.reader();
        check_entries(&mut reader, &self.model, what).await
    }

    /// Closes and reopens the log, and fails unless it matches the model.
    pub(super) async fn reopen(&mut self, what: &str) -> Result<(), CheckError> {
        self.close();
        let what = format!("{what}, reopened");
        let (log, state) = open(self.factory, &self.disk, &what).await?;
        check_loaded(self.log.insert(log), &state, &self.model, &what).await?;
        // A store may drop the hint, but a dropped hint must not reappear.
        self.model.hint = state.hard_state.commit;
        self.check(&what).await
    }

    /// [`check`](Self::check) and [`reopen`](Self::reopen).
    pub(super) async fn check_and_reopen(&mut self, what: &str) -> Result<(), CheckError> {
        self.check(what).await?;
        self.reopen(what).await
    }

    pub(super) fn close(&mut self) {
        drop(self.log.take());
    }

    pub(super) async fn read(
        &mut self,
        range: Range<Index>,
        bytes_max: u64,
    ) -> Result<Entries<C>, CheckError> {
        let what = format!("reading {range:?} with at most {bytes_max} bytes");
        ensure_ok(what, self.reader().read(range, bytes_max).await)
    }
}

/// Opens and loads the log on `disk`.
pub(super) async fn open<C: TypeConfig, F: LogStorageFactory<C>>(
    factory: &F,
    disk: &F::Disk,
    what: &str,
) -> Result<(F::Log, LogState<C>), CheckError> {
    note_step();
    let mut log = ensure_ok(format!("{what}, opening"), factory.open(disk).await)?;
    let state = ensure_ok(format!("{what}, loading"), log.load().await)?;
    Ok((log, state))
}

/// Fails unless `state`, which `log` has loaded, matches the model. If it ends early, a read tells whether
/// the entries are lost.
fn check_loaded<C: TypeConfig>(
    log: &impl RaftLogStorage<C>,
    state: &LogState<C>,
    model: &Model<C>,
    what: &str,
) -> impl Future<Output = Result<(), CheckError>> {
    let (found, last, checked) = (state.last.index, model.last(), model.check_state(what, state));
    let reader =
        (checked.is_err() && model.entries.at(found).is_some() && found < last.index).then(|| log.reader());
    async move {
        let Some(mut reader) = reader else { return checked };
        let read = reader.read(last.index..last.index + 1, u64::MAX).await;
        if read.is_ok_and(|entries| entries.last() == Some(last)) {
            return fail(
                format!("{what}: `last.index` is {found}, but a reader returns entry {last}"),
                format!(
                    "{}; otherwise a restarted node forgets acknowledged entries{}",
                    last.index,
                    order_hint(found, last.index)
                ),
            );
        }
        checked
    }
}

fn order_hint(found: Index, last: Index) -> &'static str {
    let sorts_later = last.to_string() < found.to_string() || last.to_le_bytes() < found.to_le_bytes();
    if sorts_later {
        ". `load` would find that entry if the index keys sort as text or little-endian bytes; they must sort as numbers"
    } else {
        ""
    }
}

/// Fails unless the log on `disk` matches one of the `allowed` states.
pub(super) async fn check_recovered<C, F>(
    factory: &F,
    disk: F::Disk,
    allowed: &[Model<C>],
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    Subject::recover(factory, disk, allowed, what).await.map(drop)
}

pub(super) async fn check_entries<C: TypeConfig>(
    reader: &mut impl RaftLogReader<C>,
    model: &Model<C>,
    what: &str,
) -> Result<(), CheckError> {
    let (first, last) = (model.purged.index + 1, model.last().index);
    for (start, which) in [
        (first, "ends after the last entry"),
        (first - 1, "starts at the purged index"),
        (last + 1, "starts after the last entry"),
    ] {
        let range = start..last + 10;
        let what =
            format!("{what}, reading {range:?}, which {which}, of a log that holds {:?}", first..last + 1);
        let found = ensure_ok(&what, reader.read(range.clone(), u64::MAX).await)?;
        ensure_entries_eq(&what, &found, &model.read(range, u64::MAX))?;
    }
    Ok(())
}

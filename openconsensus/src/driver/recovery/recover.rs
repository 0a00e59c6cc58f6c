//! Reads a node's stores at its start, and makes the repairs that the engine's
//! [`Recovery`](crate::engine::driving::Recovery) decides.

use std::io;
use std::ops::Range;

use anyerror::AnyError;

use crate::driver::stores::catch_up::{self, is_corruption};
use crate::engine::Recovered;
use crate::engine::driving::foreign_snapshot;
use crate::engine::driving::recovery::{
    check_kind, check_last, index_to_compare, is_ahead_of_state, log_repair, missing, unreadable,
};
pub(crate) use crate::engine::driving::recovery::{corruption, incompatible};
use crate::entries::Entries;
use crate::error::StartError;
use crate::runtime::AsyncRuntime;
use crate::storage::{AppliedState, LogState, RaftLogReader, RaftLogStorage, RaftStateMachine};
use crate::sync::clock::Clock;
use crate::types::{Index, LogId, LogTime, MembershipAt, Payload, TypeConfig};

/// Loads and validates the log's state. Must be the first call of the log storage.
pub(crate) async fn load<C: TypeConfig>(log: &mut impl RaftLogStorage<C>) -> Result<LogState<C>, StartError> {
    let state = log.load().await.map_err(log_error("loading the log"))?;
    state.contradiction().map_or(Ok(state), |contradiction| Err(corruption(contradiction)))
}

/// Reconciles the log with the state machine, and reads what the engine needs to start. `read_bytes_max`
/// limits each read of the log. Also returns the size of the snapshot, and a log reader.
pub(crate) async fn recover<C, R, L, S>(
    id: C::NodeId,
    runtime: &R,
    read_bytes_max: u64,
    mut state: LogState<C>,
    log: &mut L,
    state_machine: &mut S,
) -> Result<(Recovered<C>, Option<u64>, CachingReader<C, L::Reader>), StartError>
where
    C: TypeConfig,
    R: AsyncRuntime,
    L: RaftLogStorage<C>,
    S: RaftStateMachine<C>,
{
    let is_witness = state_machine.is_witness();
    check_kind(&state, is_witness)?;
    let mut reader = CachingReader::new(log.reader(), &state).await?;
    let (applied, snapshot, snapshot_bytes) =
        recover_state_machine(state_machine, &mut reader, &state).await?;
    let in_log = match index_to_compare(&state, &applied) {
        Some(index) => Some(entry_at(&mut reader, index).await?),
        None => None,
    };
    let draw = || runtime.random_bits();
    if let Some(write) = log_repair(id, &mut state, &applied, snapshot, in_log, is_witness, draw)? {
        if let Some(hard_state) = write.hard_state {
            log.save_hard_state(hard_state).await.map_err(log_error("saving the store id"))?;
        }
        if let Some(from) = write.truncate {
            log.truncate(from).await.map_err(log_error("purging the log up to a snapshot"))?;
        }
        if let Some(upto) = write.purge {
            log.purge(upto).await.map_err(log_error("purging the log up to a snapshot"))?;
        }
        reader.entries = Entries::empty();
    }
    let LogState { hard_state, purged, last } = state;
    let time = if purged.index == last.index { applied.time } else { time_of(&mut reader, last).await? };
    let term_starts = term_starts(&mut reader, purged, last).await?;
    let unapplied = applied.last_applied.index + 1..last.index + 1;
    let memberships = memberships_in(&mut reader, unapplied, read_bytes_max).await?;
    foreign_snapshot::check_next(&applied.membership.membership, memberships.first())?;
    let recovered = Recovered {
        id,
        seed: runtime.seed(),
        hard_state,
        purged,
        last,
        time,
        term_starts,
        memberships,
        applied,
        snapshot,
        is_on_host: false,
    };
    Ok((recovered, snapshot_bytes, reader))
}

/// How much of the start of the log recovery caches.
const CACHED_BYTES: u64 = 64 << 10;

/// A log reader that caches the first entries, so that recovery reads a short log only once. A host may
/// recover thousands of logs.
pub(crate) struct CachingReader<C: TypeConfig, D> {
    pub(crate) log: D,
    entries: Entries<C>,
}

impl<C: TypeConfig, D: RaftLogReader<C>> CachingReader<C, D> {
    async fn new(mut log: D, state: &LogState<C>) -> Result<Self, StartError> {
        let range = state.purged.index + 1..state.last.index + 1;
        let entries =
            if range.is_empty() { Entries::empty() } else { read(&mut log, range, CACHED_BYTES).await? };
        Ok(Self { log, entries })
    }

    /// Whether all of `range` is cached.
    fn is_cached(&self, range: &Range<Index>) -> bool {
        let known = self.entries.range();
        !range.is_empty() && known.start <= range.start && range.end <= known.end
    }
}

#[deny(clippy::missing_trait_methods)]
impl<C: TypeConfig, D: RaftLogReader<C>> RaftLogReader<C> for CachingReader<C, D> {
    async fn read(&mut self, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>> {
        if self.is_cached(&range) {
            return Ok(self.entries.slice(range).limit_bytes(bytes_max));
        }
        self.log.read(range, bytes_max).await
    }

    async fn memberships(&mut self, range: Range<Index>) -> io::Result<Option<Vec<MembershipAt<C>>>> {
        // `None` makes the caller scan the entries, which the cache serves.
        if self.is_cached(&range) { Ok(None) } else { self.log.memberships(range).await }
    }
}

impl<C: TypeConfig, D: Clone> Clone for CachingReader<C, D> {
    fn clone(&self) -> Self {
        Self { log: self.log.clone(), entries: self.entries.clone() }
    }
}

/// Returns the applied state, and the last log id and size of the current snapshot. If the state is older
/// than its own snapshot, as in a volatile state machine after a restart, the snapshot is installed.
///
/// An unreadable snapshot is ignored, and rebuilt later, only if that certainly loses no data.
pub(crate) async fn recover_state_machine<C, D, S>(
    state_machine: &mut S,
    reader: &mut D,
    log: &LogState<C>,
) -> Result<(AppliedState<C>, LogId, Option<u64>), StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
    S: RaftStateMachine<C>,
{
    let applied =
        state_machine.applied_state().await.map_err(state_machine_error("reading the applied state"))?;
    let snapshot = match state_machine.current_snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => {
            // The snapshot's index is unknown. A non-empty state has survived the restart, so it is
            // persistent and includes everything that the snapshot covers.
            let is_needed =
                applied.last_applied == LogId::ZERO || applied.last_applied.index < log.purged.index;
            let lost = is_needed.then_some("its entries exist nowhere else");
            return without_snapshot(applied, lost, "opening the current snapshot", &error);
        }
    };
    let Some(snapshot) = snapshot else {
        return Ok((applied, LogId::ZERO, None));
    };
    let meta = snapshot.meta.clone();
    if !is_ahead_of_state(&meta, &applied, log)? {
        // A snapshot from before the start of the log is never sent.
        let is_in_log = (log.purged.index..log.last.index).contains(&meta.last.index);
        if is_in_log && meta.membership.membership.cluster() != applied.membership.membership.cluster() {
            let later = memberships_in(reader, meta.last.index + 1..log.last.index + 1, CACHED_BYTES).await?;
            foreign_snapshot::check_next(&meta.membership.membership, later.first())?;
        }
        return Ok((applied, meta.last, meta.size_bytes));
    }
    tracing::info!(
        name: "raft.snapshot.restore", applied = %applied.last_applied, snapshot = %meta.last,
        "restoring the state machine from its own snapshot"
    );
    if let Err(error) = state_machine.install_snapshot(snapshot).await {
        let is_in_log = log.purged.index <= applied.last_applied.index
            && meta.last.index <= log.last.index
            && entry_at(reader, meta.last.index).await? == meta.last;
        let lost = (!is_in_log).then_some("the log lacks entries that it covers");
        return without_snapshot(applied, lost, "restoring the state from the current snapshot", &error);
    }
    Ok((meta.applied_state(), meta.last, meta.size_bytes))
}

/// Handles an unreadable snapshot. The node starts without it, unless `lost` names data that only the
/// snapshot had.
fn without_snapshot<C: TypeConfig>(
    applied: AppliedState<C>,
    lost: Option<&str>,
    what: &'static str,
    error: &io::Error,
) -> Result<(AppliedState<C>, LogId, Option<u64>), StartError> {
    if let Some(incompatible) = incompatible(what, error) {
        return Err(incompatible);
    }
    let Some(lost) = lost else {
        tracing::error!(
            name: "raft.snapshot.damaged", applied = %applied.last_applied, %error,
            "the current snapshot is unreadable; a new one will be built when it is needed"
        );
        return Ok((applied, LogId::ZERO, None));
    };
    Err(if is_corruption(error) {
        corruption(format!("{what} failed: {error}; {lost}"))
    } else {
        StartError::StateMachine(AnyError::new(error).add_context(|| what))
    })
}

/// Returns the log time of the last entry, and checks that its log id is `last`.
async fn time_of<C, D>(reader: &mut D, last: LogId) -> Result<LogTime, StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let entries = read(reader, last.index..last.index + 1, 0).await?;
    entries.first().map_or(Ok(()), |found| check_last(last, found))?;
    Ok(entries.time())
}

/// Finds the first entry of each term after `purged` by bisection. Terms never decrease, so a range whose
/// ends have the same term contains no boundary.
async fn term_starts<C, D>(reader: &mut D, purged: LogId, last: LogId) -> Result<Vec<LogId>, StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    if purged.index == last.index {
        return Ok(Vec::new());
    }
    let first = entry_at(reader, purged.index + 1).await?;
    let mut starts = vec![first];
    // The ranges still to search, with the earliest on top.
    let mut ranges = vec![(first, last)];
    while let Some((before, after)) = ranges.pop() {
        if before.term == after.term {
            continue;
        }
        if before.index + 1 == after.index {
            starts.push(after);
            continue;
        }
        let middle = entry_at(reader, before.index + (after.index - before.index) / 2).await?;
        ranges.extend([(middle, after), (before, middle)]);
    }
    Ok(starts)
}

/// The memberships in the entries of `range`.
pub(super) async fn memberships_in<C, D>(
    reader: &mut D,
    range: Range<Index>,
    read_bytes_max: u64,
) -> Result<Vec<MembershipAt<C>>, StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    // A storage that indexes memberships saves decoding every entry.
    let known = reader.memberships(range.clone()).await;
    if let Some(known) = known.map_err(log_error("reading the memberships"))? {
        let found: Vec<Index> = known.iter().map(|membership| membership.log_id.index).collect();
        if !found.is_sorted_by(|before, after| before < after) || !found.iter().all(|at| range.contains(at)) {
            return Err(corruption(format!(
                "asked for memberships among entries {range:?}, the log reader named entries {found:?}"
            )));
        }
        return Ok(known);
    }
    let mut memberships = Vec::new();
    let mut next = range.start;
    while next < range.end {
        let entries = read(reader, next..range.end, read_bytes_max).await?;
        memberships.extend(entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Membership(membership) => {
                Some(MembershipAt { log_id: entry.log_id, membership: membership.clone() })
            }
            Payload::Blank | Payload::Command(_) | Payload::InSession(_) => None,
        }));
        next = entries.range().end;
    }
    Ok(memberships)
}

/// The log id of the entry at `index`, which must exist.
pub(super) async fn entry_at<C, D>(reader: &mut D, index: Index) -> Result<LogId, StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let entries = read(reader, index..index + 1, 0).await?;
    entries.first().ok_or_else(|| missing(index))
}

/// Reads a non-empty prefix of `range`, whose first entry must exist.
pub(super) async fn read<C, D>(
    reader: &mut D,
    range: Range<Index>,
    bytes_max: u64,
) -> Result<Entries<C>, StartError>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let start = range.start;
    let entries = catch_up::read(reader, range, bytes_max).await.map_err(|error| unreadable(&error))?;
    if entries.is_empty() { Err(missing(start)) } else { Ok(entries) }
}

pub(crate) fn log_error(what: &'static str) -> impl Fn(io::Error) -> StartError {
    move |error| {
        incompatible(what, &error)
            .unwrap_or_else(|| StartError::LogStorage(AnyError::new(&error).add_context(|| what)))
    }
}

pub(crate) fn state_machine_error(what: &'static str) -> impl Fn(io::Error) -> StartError {
    move |error| {
        incompatible(what, &error)
            .unwrap_or_else(|| StartError::StateMachine(AnyError::new(&error).add_context(|| what)))
    }
}

#[cfg(test)]
mod tests;

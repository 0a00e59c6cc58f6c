//! Decides how to repair a node's stores at its start, and rejects stores that contradict each other.
//!
//! The log and the state machine are not written atomically, so either may be ahead after a crash. Recovery
//! repairs the states that a crash can produce. Any other mismatch means that data was lost, and a node that
//! has lost data must not vote. The supplied driver calls the same functions as [`Recovery`], between its
//! asynchronous reads.

use std::io;
use std::ops::Range;
use std::time::Instant;

use anyerror::AnyError;

use crate::engine::{Engine, LogWrite, Recovered, ValidConfig, WriteId};
use crate::entries::Entries;
use crate::error::StartError;
use crate::message::SnapshotMeta;
use crate::storage::owner::{self, Owner};
use crate::storage::{AppliedState, LogState};
use crate::types::{Index, LogId, StoreId, TypeConfig};

use super::{foreign_snapshot, lost_ids};

/// What a node finds in its stores. For a node that has never run, it is the default.
#[derive(Clone, Debug)]
pub struct Stored<C: TypeConfig> {
    /// The hard state and the ends of the log. A corrupt or partly missing log must never appear empty.
    pub log: LogState<C>,
    /// The position of the state machine. The default for a volatile one.
    pub applied: AppliedState<C>,
    /// The current snapshot, if there is one.
    pub snapshot: Option<SnapshotMeta<C>>,
}

impl<C: TypeConfig> Default for Stored<C> {
    fn default() -> Self {
        Self { log: LogState::default(), applied: AppliedState::default(), snapshot: None }
    }
}

/// The repairs that must precede the start of an engine. Make them in the order of the methods.
///
/// A crash during the repairs is harmless: the next plan has the rest of them.
#[derive(Debug)]
#[must_use = "make the repairs, and then call `start`"]
pub struct Recovery<C: TypeConfig> {
    restores_snapshot: bool,
    write: Option<LogWrite<C>>,
    recovered: Recovered<C>,
    /// The last index and the bytes of each part of the log.
    sizes: Vec<(Index, u64)>,
}

impl<C: TypeConfig> Recovery<C> {
    /// Compares the stores of node `id`, and decides on their repair.
    ///
    /// `read` returns a non-empty prefix of the given range of the log. The plan reads the whole log, and
    /// keeps no entries. `random` must return 128 bits of the operating system's randomness, for the [store
    /// id and the seed](super#store-id-and-seed).
    ///
    /// # Errors
    ///
    /// `read` has failed, or no crash explains what the stores hold: they have lost data, or belong to
    /// another node or cluster.
    pub fn plan(
        id: C::NodeId,
        stored: Stored<C>,
        mut read: impl FnMut(Range<Index>) -> io::Result<Entries<C>>,
        mut random: impl FnMut() -> u128,
    ) -> Result<Self, StartError> {
        let Stored { mut log, mut applied, snapshot: meta } = stored;
        log.contradiction().map_or(Ok(()), |contradiction| Err(corruption(contradiction)))?;
        check_kind(&log, false)?;
        let mut read = |range: Range<Index>| {
            let entries = read(range.clone()).map_err(|error| unreadable(&error))?.slice(range.clone());
            let first = entries.first().filter(|first| first.index == range.start);
            first.map(|first| (first, entries)).ok_or_else(|| missing(range.start))
        };
        let snapshot = meta.as_ref().map_or(LogId::ZERO, |meta| meta.last);
        let mut restores_snapshot = false;
        if let Some(meta) = meta
            && is_ahead_of_state(&meta, &applied, &log)?
        {
            (applied, restores_snapshot) = (meta.applied_state(), true);
        }
        let in_log = index_to_compare(&log, &applied).map(|index| read(index..index + 1)).transpose()?;
        let in_log = in_log.map(|(first, _)| first);
        let write = log_repair(id, &mut log, &applied, snapshot, in_log, false, &mut random)?;
        let LogState { hard_state, purged, last } = log;
        let mut recovered =
            Recovered { hard_state, applied, snapshot, ..Recovered::empty(id, random() as u64) }
                .with_log(purged, &Entries::empty());
        let mut sizes = Vec::new();
        while recovered.last.index < last.index {
            let (_, entries) = read(recovered.last.index + 1..last.index + 1)?;
            recovered = recovered.with_log(purged, &entries);
            sizes.push((recovered.last.index, entries.size_bytes()));
        }
        check_last(last, recovered.last)?;
        foreign_snapshot::check_next(
            &recovered.applied.membership.membership,
            recovered.memberships.first(),
        )?;
        check_ids(&recovered, None)?;
        Ok(Self { restores_snapshot, write, recovered, sizes })
    }

    /// Whether to replace the state with the current snapshot.
    pub fn restores_snapshot(&self) -> bool {
        self.restores_snapshot
    }

    /// What to write to the log storage and fsync. Do not report it with
    /// [`Persisted`](crate::engine::Input::Persisted).
    pub fn write(&self) -> Option<&LogWrite<C>> {
        self.write.as_ref()
    }

    /// Starts the engine, once the repairs are durable.
    ///
    /// # Errors
    ///
    /// The log is inconsistent, or the node is [fenced](crate::HardState::superseded_by).
    pub fn start(self, config: ValidConfig, now: Instant) -> Result<Engine<C>, StartError> {
        start_engine(config, self.recovered, &self.sizes, now)
    }
}

/// A node stays a witness or a full replica for as long as its store exists.
pub(crate) fn check_kind<C: TypeConfig>(log: &LogState<C>, is_witness: bool) -> Result<(), StartError> {
    let (kind, store) =
        (|is_witness| if is_witness { "a witness" } else { "a full replica" }, log.hard_state.store);
    if *log == LogState::default() || store.is_witness() == is_witness {
        return Ok(());
    }
    Err(StartError::Incompatible(format!(
        "the log belongs to {}, but the node is started as {}; to change its kind, replace it with a new node",
        kind(store.is_witness()),
        kind(is_witness)
    )))
}

/// Whether the state must be restored from its own snapshot, as in a volatile state machine after a restart.
pub(crate) fn is_ahead_of_state<C: TypeConfig>(
    meta: &SnapshotMeta<C>,
    applied: &AppliedState<C>,
    log: &LogState<C>,
) -> Result<bool, StartError> {
    foreign_snapshot::check(meta, applied, log.hard_state.store)?;
    if meta.last.index == applied.last_applied.index && meta.last != applied.last_applied {
        return Err(corruption(format!(
            "the state machine has applied entries up to {}, but its snapshot ends with {}: one of them is of another \
             cluster or not committed",
            applied.last_applied, meta.last
        )));
    }
    Ok(applied.last_applied.index < meta.last.index)
}

/// The index of the last applied entry, if the log stores an entry there.
pub(crate) fn index_to_compare<C: TypeConfig>(log: &LogState<C>, applied: &AppliedState<C>) -> Option<Index> {
    Some(applied.last_applied.index).filter(|index| log.purged.index < *index && *index <= log.last.index)
}

/// The write after which the log continues from the restored state, and has a store id. Updates `log`
/// accordingly. `in_log` is the entry at [`index_to_compare`].
pub(crate) fn log_repair<C: TypeConfig>(
    id: C::NodeId,
    log: &mut LogState<C>,
    applied: &AppliedState<C>,
    snapshot: LogId,
    in_log: Option<LogId>,
    is_witness: bool,
    random_bits: impl FnOnce() -> u128,
) -> Result<Option<LogWrite<C>>, StartError> {
    let (is_new, last_applied) = (*log == LogState::default(), applied.last_applied);
    if last_applied.index < log.purged.index {
        return Err(corruption(format!(
            "the state machine has applied entries up to {last_applied} and the log begins after {}: the entries between are lost, \
             and the latest snapshot ends with {snapshot}",
            log.purged
        )));
    }
    if applied.first_hard_state(id, log).is_none()
        && let Some(contradiction) = log.stale_hard_state(last_applied)
    {
        // The report of a replica leaves only a store id.
        if log.hard_state.term == 0 && log.last == LogId::ZERO && applied.membership.membership.is_empty() {
            return Err(StartError::NotImported { applied: last_applied });
        }
        return Err(corruption(contradiction));
    }
    let in_log = in_log.or((last_applied.index == log.purged.index).then_some(log.purged));
    let (mut hard_state, mut truncate, mut purge) = (None, None, None);
    if applied.membership.membership.is_empty() {
        check_import(log, last_applied, snapshot)?;
    }
    if must_reset(log, last_applied, snapshot, in_log)? {
        (truncate, purge) = (in_log.map(|entry| entry.index), Some(last_applied));
        (log.purged, log.last) = (last_applied, last_applied);
    }
    if is_new || log.hard_state.store.is_none() && log.last == LogId::ZERO {
        // The store id must be durable before any peer learns it, so that it survives a crash.
        let new_id = if is_witness { StoreId::of_witness } else { StoreId::new };
        log.hard_state.store = new_id(random_bits());
        hard_state = Some(log.hard_state);
    }
    let write = LogWrite { id: WriteId(0), hard_state, truncate, purge, append: Entries::empty(), commit: 0 };
    Ok((hard_state.is_some() || purge.is_some()).then_some(write))
}

/// Checks a state without a membership, as an import leaves it until the first entry is applied.
fn check_import<C: TypeConfig>(log: &LogState<C>, applied: LogId, snapshot: LogId) -> Result<(), StartError> {
    if log.last == LogId::ZERO && applied != snapshot && !log.hard_state.cluster.is_none() {
        return Err(StartError::NotImported { applied });
    }
    // The old system's next entry has the id of the imported membership, which the node would then never
    // apply.
    let LogId { term, index } = log.purged;
    if 0 < index && !log.hard_state.cluster.is_none() && applied == LogId::new(term + 1, index + 1) {
        return Err(StartError::Incompatible(format!(
            "the state was imported at entry {}, and the old system has since applied entry {applied} to it. If no node of the new \
             cluster has led, repeat the move with new logs. Otherwise keep this data, and replace the node with an empty one",
            log.purged
        )));
    }
    Ok(())
}

/// Whether the log must be reset to start after the applied state.
///
/// A crash between installing a snapshot and clearing the log leaves a log that ends before the snapshot, or
/// that has a conflicting, uncommitted entry at its index. The snapshot then wins. Without a snapshot at
/// exactly the applied entry, the mismatch means that the log has lost entries.
fn must_reset<C: TypeConfig>(
    log: &LogState<C>,
    applied: LogId,
    snapshot: LogId,
    in_log: Option<LogId>,
) -> Result<bool, StartError> {
    if in_log == Some(applied) {
        return Ok(false);
    }
    let can_reset = applied == snapshot && log.purged.index < applied.index;
    if can_reset {
        return Ok(true);
    }
    Err(corruption(match in_log {
        Some(entry) => format!(
            "the state machine has applied entry {applied}, but the log has {entry} in its place and no snapshot \
             ends there (the latest ends with {snapshot})"
        ),
        None => format!(
            "the state machine has applied entries up to {applied}, but the log ends with {} and no snapshot ends \
             with {applied} (the latest ends with {snapshot}): acknowledged entries are lost from the log",
            log.last
        ),
    }))
}

/// Compares the last entry that the log reports with the one that its reader has `found`.
pub(crate) fn check_last(last: LogId, found: LogId) -> Result<(), StartError> {
    if found == last {
        return Ok(());
    }
    Err(corruption(format!("the log reports {last} as its last entry, but its reader returns {found}")))
}

/// Checks the recovered membership against the ids of the node, its store and its network.
pub(crate) fn check_ids<C: TypeConfig>(
    recovered: &Recovered<C>,
    network: Option<&Owner>,
) -> Result<(), StartError> {
    let membership = &recovered.memberships.last().unwrap_or(&recovered.applied.membership).membership;
    owner::check_store(recovered.id, recovered.hard_state.store, membership)?;
    owner::check_network(recovered.id, network, membership)?;
    lost_ids::check(recovered)
}

/// `sizes` are those of [`Engine::restore_log_sizes`].
pub(crate) fn start_engine<C: TypeConfig>(
    config: ValidConfig,
    recovered: Recovered<C>,
    sizes: &[(Index, u64)],
    now: Instant,
) -> Result<Engine<C>, StartError> {
    let refusal =
        if recovered.hard_state.superseded_by.is_none() { corruption } else { StartError::HistoryConflict };
    let mut engine = Engine::new(config, recovered, now).map_err(refusal)?;
    engine.restore_log_sizes(sizes);
    Ok(engine)
}

/// The error for a failed read of the log.
pub(crate) fn unreadable(error: &io::Error) -> StartError {
    incompatible("the log", error).unwrap_or_else(|| match error.kind() {
        // The data is corrupt, or the reader returned the wrong entries. A store without checksums also says
        // so of a decoder's bug.
        io::ErrorKind::InvalidData => StartError::Damaged(format!(
            "{error}. If other nodes fail at the same entry, keep all data and correct the codec. Otherwise do not start this \
             node on these stores again. {REPLACE}"
        )),
        _ => StartError::LogStorage(AnyError::new(error)),
    })
}

/// The remedy for corrupt stores, which may still hold the only copy of some entries.
const REPLACE: &str = "Keep them. Only while the other nodes have a quorum, move them aside and replace the node, under a new id and \
                       with empty stores, or remove it and add it again with empty stores";

pub(crate) fn missing(index: Index) -> StartError {
    corruption(format!(
        "entry {index} is missing from the log, although entries before and after it are stored"
    ))
}

/// [`StartError::Damaged`], with the remedy appended.
pub(crate) fn corruption(what: String) -> StartError {
    StartError::Damaged(format!("{what}. Do not start this node on these stores again. {REPLACE}"))
}

/// Returns `Incompatible` if the error says that a newer or different program wrote the data. An operating
/// system error of the same kind does not count: it means that the file system lacks a call.
pub(crate) fn incompatible(what: &str, error: &io::Error) -> Option<StartError> {
    let is_about_data = error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none();
    is_about_data.then(|| StartError::Incompatible(format!("{what}: {error}")))
}

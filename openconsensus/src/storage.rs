//! The log storage and state machine traits, and their contracts.

mod batch;
pub(crate) mod first_term;
mod free_space;
pub(crate) mod observed;
pub(crate) mod owner;
mod position;
pub(crate) mod split;
pub(crate) mod witness;

use std::fmt;
use std::future::Future;
use std::io;
use std::ops::Range;

use crate::codec::CommandGuard;
use crate::entries::Entries;
use crate::message::SnapshotMeta;
use crate::runtime::{BoxFuture, MaybeSend, SnapshotStream};
use crate::session::Sessions;
use crate::types::compare::StateDigest;
use crate::types::{HardState, Index, LogId, LogTime, MembershipAt, TypeConfig};

pub use batch::ApplyBatch;
pub use free_space::FreeSpace;

/// The state of a log storage when it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogState<C: TypeConfig> {
    /// The last hard state saved, its `commit` raised to the latest hint given to
    /// [`append`](RaftLogStorage::append). The default if none was saved.
    pub hard_state: HardState<C>,
    /// The last purged entry, or [`LogId::ZERO`].
    pub purged: LogId,
    /// The last entry, or `purged` if the log is empty.
    pub last: LogId,
}

impl<C: TypeConfig> Default for LogState<C> {
    fn default() -> Self {
        Self { hard_state: HardState::default(), purged: LogId::ZERO, last: LogId::ZERO }
    }
}

impl<C: TypeConfig> LogState<C> {
    /// Describes an inconsistency in this state, if it has one. Such a store has lost data.
    pub(crate) fn contradiction(&self) -> Option<String> {
        let (purged, last) = (self.purged, self.last);
        if last.index < purged.index {
            return Some(format!("the log ends at {last}, but is purged up to {purged}"));
        }
        if last.index == purged.index && last != purged {
            return Some(format!(
                "the log is empty after {purged}, but its last entry is reported as {last}"
            ));
        }
        if last.term < purged.term {
            return Some(format!("the last entry {last} has a lower term than the purged entry {purged}"));
        }
        // A split-off log has no hard state until its first start. Only the state machine can tell whether
        // this is such a log.
        if self.is_untouched_split() { None } else { self.stale_hard_state(last) }
    }

    /// Whether the log was [initialized for a split](crate::begin_split_off) and not written since.
    pub(crate) fn is_untouched_split(&self) -> bool {
        self.hard_state == HardState::default() && self.purged == self.last && self.last != LogId::ZERO
    }

    /// Describes the inconsistency if the hard state's term is below that of `entry`. A node that started
    /// from it could vote a second time in a term.
    pub(crate) fn stale_hard_state(&self, entry: LogId) -> Option<String> {
        let seen = self.hard_state.term;
        (seen < entry.term).then(|| {
            format!("the hard state is of term {seen}, but there is an entry {entry}: the hard state is lost or old")
        })
    }
}

/// Durable storage for one node's log and hard state.
///
/// Writes arrive one at a time, in order, and are never cancelled, so you need no writer lock. Each must be
/// durable when its future resolves, because the node acknowledges it at once. Readers run concurrently.
/// Never block the polling thread, which also runs elections and heartbeats: use a thread of your own, or a
/// blocking pool.
///
/// After a crash, every completed call must be visible, and the call in flight may or may not be. The node
/// calls `save_hard_state`, `truncate`, `purge` and `append` in that order and awaits each, so they need no
/// common transaction. Nor do the log and the state machine: [`Raft::start`](crate::Raft::start) reconciles
/// them if a crash has left them at different entries, and rejects a mismatched pair.
///
/// Any error stops the node without a retry, because the disk's contents are unknown after a failed write or
/// fsync. Do not retry either: a repeated fsync can succeed although the kernel has dropped the pages. Return
/// [`Unsupported`](io::ErrorKind::Unsupported), and change no file, for intact data that this program cannot
/// decode. The node does not report that as corruption.
///
/// See [the guide](crate::guide::custom_parts#the-log).
pub trait RaftLogStorage<C: TypeConfig>: MaybeSend + 'static {
    /// Reads entries concurrently with writes.
    type Reader: RaftLogReader<C>;

    /// Returns a reader that sees every completed write, including later ones. Called at start.
    fn reader(&self) -> Self::Reader;

    /// The cluster name and id that this log was opened with, which are [checked](crate::Owner) once, at
    /// start. The default, `None`, skips the check. A wrapper must forward it.
    fn owner(&self) -> Option<crate::Owner> {
        None
    }

    /// Loads the stored state. Called once, before any other I/O. A corrupt store must return an error that
    /// locates the corruption, also if a file is missing. It must never appear empty, or the node could vote
    /// twice in a term.
    ///
    /// The node acknowledges what it finds. So what this returns must be durable: fsync what a killed process
    /// has left. After a failed fsync, that is [not
    /// enough](crate::guide::failures#a-restart-after-a-failed-fsync).
    fn load(&mut self) -> impl Future<Output = io::Result<LogState<C>>> + MaybeSend;

    /// Atomically replaces the hard state: a crash leaves the old or the new one. A term without its vote
    /// could elect two leaders.
    ///
    /// Store every field, as its [`ByteForm`](crate::ByteForm) and serde do, or a restarted node forgets its
    /// cluster or its lease promise.
    fn save_hard_state(&mut self, state: HardState<C>) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Appends entries, starting at `last.index + 1`. A crash may leave a prefix of them, but never a gap.
    ///
    /// `commit` is a hint of the commit index that speeds up a restart. The store may drop it, but must not
    /// raise it: the node would apply uncommitted entries.
    ///
    /// Add no batching delay, because the entries that arrive during one call form the next. `entries` is
    /// cheap to clone, and can move to your I/O thread. A write that exceeds
    /// [`write_stall_timeout_ms`](crate::Tuning::write_stall_timeout_ms) makes a leader step down.
    fn append(
        &mut self,
        entries: Entries<C>,
        commit: Index,
    ) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Removes the entries at and after `from`, which is above the purged index. They must never reappear,
    /// even if a later append crashes.
    fn truncate(&mut self, from: Index) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Removes the entries up to and including `upto`, and records it as the last purged entry. If `upto` is
    /// at or beyond the last entry, the log becomes empty and the next entry is `upto.index + 1`. That
    /// happens after a snapshot install.
    ///
    /// Record `upto` durably before you delete, because the node needs its term to check the next append. The
    /// entries must be invisible when this resolves, but you may reclaim their space later.
    fn purge(&mut self, upto: LogId) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// How this store encodes commands, so that the node rejects those that it could not read back. Called
    /// once, at start.
    ///
    /// Return `Some(CommandGuard::of::<K>())` for the codec `K`, or `CommandGuard::of_serde_format`. Return
    /// `None` only if the store keeps commands without encoding them.
    fn command_guard(&self) -> Option<CommandGuard<C>>;

    /// A gauge of the free space on this store's disk, from which the node derives the log's
    /// [share](crate::guide::sizing#disk) and the default of
    /// [`log_hold_bytes_max`](crate::Tuning::log_hold_bytes_max). Called once, at start; update the gauge as
    /// the log grows and shrinks. With the default, `None`, the limit follows from the configuration, and the
    /// node retains at most [`log_keep_bytes`](crate::Tuning::log_keep_bytes) for an absent member. A wrapper
    /// should forward it.
    fn free_space(&self) -> Option<FreeSpace> {
        None
    }
}

/// Reads a log concurrently with its writer: for peers that lag, and after a restart.
///
/// It needs no cache, because the node keeps [`tail_bytes_max`](crate::Tuning::tail_bytes_max) of recent
/// entries in memory.
///
/// A leader reuses its clones of the reader, so each may keep a connection or a cursor. It makes another
/// clone only while all are busy, as when it repeats a read that hangs, and it drops a clone whose read
/// fails. Reads on different clones may overlap.
pub trait RaftLogReader<C: TypeConfig>: Clone + MaybeSend + 'static {
    /// Returns the longest stored prefix of `range` that fits in `bytes_max` (by
    /// [`Entry::size_bytes`](crate::Entry::size_bytes)), but at least one entry if `range.start` is stored.
    /// The result is empty if `range` is empty or `range.start` is purged or absent. That is no error,
    /// because a purge or truncation can overtake a read.
    ///
    /// May be called at any time, and may or may not see an append in flight. The result must be consistent:
    /// it never mixes entries from before and after a truncation.
    fn read(
        &mut self,
        range: Range<Index>,
        bytes_max: u64,
    ) -> impl Future<Output = io::Result<Entries<C>>> + MaybeSend;

    /// Returns all stored memberships in `range`, in order, or `None` (the default) if that needs a scan.
    /// With `None`, a starting node reads every unapplied entry, which dominates start-up time for a long
    /// log.
    fn memberships(
        &mut self,
        _range: Range<Index>,
    ) -> impl Future<Output = io::Result<Option<Vec<MembershipAt<C>>>>> + MaybeSend {
        std::future::ready(Ok(None))
    }
}

/// A state machine's position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(
    feature = "serde",
    serde(bound(
        serialize = "C::NodeId: serde::Serialize, C::Node: serde::Serialize",
        deserialize = "C::NodeId: serde::Deserialize<'de>, C::Node: serde::Deserialize<'de>"
    ))
)]
pub struct AppliedState<C: TypeConfig> {
    /// The last applied entry of any kind, or [`LogId::ZERO`].
    pub last_applied: LogId,
    /// The time of that entry.
    pub time: LogTime,
    /// The latest membership at or before `last_applied`.
    pub membership: MembershipAt<C>,
}

impl<C: TypeConfig> Default for AppliedState<C> {
    fn default() -> Self {
        Self { last_applied: LogId::ZERO, time: LogTime::ZERO, membership: MembershipAt::default() }
    }
}

impl<C: TypeConfig> SnapshotMeta<C> {
    /// Describes a snapshot taken at `applied`. Pass the size of its stream if known.
    pub fn of(applied: &AppliedState<C>, size_bytes: Option<u64>) -> Self {
        let AppliedState { last_applied: last, time, membership } = applied.clone();
        Self { last, time, membership, size_bytes }
    }

    /// The applied state after installing this snapshot.
    pub fn applied_state(&self) -> AppliedState<C> {
        AppliedState { last_applied: self.last, time: self.time, membership: self.membership.clone() }
    }
}

/// A snapshot's metadata and bytes.
pub struct Snapshot<C: TypeConfig> {
    /// The entries that the snapshot covers.
    pub meta: SnapshotMeta<C>,
    /// The snapshot's bytes.
    pub data: SnapshotStream,
}

impl<C: TypeConfig> fmt::Debug for Snapshot<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// The application's replicated state machine.
///
/// Calls arrive one at a time, in order, and are never cancelled. To read the state, keep your own handle to
/// it and call [`Raft::read`](crate::Raft::read) first.
///
/// A *persistent* state machine stores the applied state atomically with the effects. A *volatile* one
/// restarts empty, installs its snapshot and replays the log. Its
/// [`current_snapshot`](Self::current_snapshot) must be as durable as the log, which is purged up to the
/// snapshot.
///
/// An error stops the node without a retry, except for those that leave the state unchanged: a declined
/// flush, a failed build or removal of a snapshot, an unreadable current one, and a received one that is
/// corrupt or does not fit. Return [`Unsupported`](io::ErrorKind::Unsupported), and change no file, for
/// intact data that this program cannot decode. The node does not report that as corruption.
///
/// Only the current snapshot is needed. Remove a superseded one after its readers finish, and partial ones at
/// the next start.
///
/// See [the guide](crate::guide::state_machine).
pub trait RaftStateMachine<C: TypeConfig>: MaybeSend + 'static {
    /// Returns the last applied entry and its membership. Called once, before any other method.
    fn applied_state(&mut self) -> impl Future<Output = io::Result<AppliedState<C>>> + MaybeSend;

    /// Loads the stored [session rows](ApplyBatch::session_rows) with [`Sessions::load`]. Called after
    /// [`applied_state`](Self::applied_state) and after each snapshot install, so snapshots must contain all
    /// rows.
    ///
    /// `None` disables session writes. With `Some`, the node stops if [`apply`](Self::apply) does not take
    /// the rows.
    fn sessions(&mut self) -> impl Future<Output = io::Result<Option<Sessions<C>>>> + MaybeSend;

    /// The cluster name and id that this state was opened with, which are [checked](crate::Owner) once, at
    /// start. The default, `None`, skips the check. A wrapper must forward it.
    fn owner(&self) -> Option<crate::Owner> {
        None
    }

    /// Returns a future that resolves if background work, such as an fsync, fails. The node then stops
    /// without further calls, instead of leading with an unreadable state. The default never resolves.
    ///
    /// Called once, after [`applied_state`](Self::applied_state). The future is polled between other calls.
    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        Box::pin(std::future::pending())
    }

    /// Applies all commands of a batch or, on error, none. It must be deterministic: no clock, randomness or
    /// hash map order.
    ///
    /// Returns one response for each of [`ApplyBatch::commands`], in order, and stores
    /// [`ApplyBatch::applied_state`]. The effects need not be durable on return: entries lost in a crash are
    /// applied again.
    fn apply(
        &mut self,
        batch: ApplyBatch<C>,
    ) -> impl Future<Output = io::Result<Vec<C::Response>>> + MaybeSend;

    /// Whether polling [`apply`](Self::apply) may hold its thread for long: by blocking I/O, a contended lock
    /// or heavy computation.
    ///
    /// With the default, `true`, it runs in a task of the node's own. That task still holds a runtime thread,
    /// and as many blocked calls as there are threads stall every node of the process. Move long work to
    /// `spawn_blocking` or a thread of your own.
    ///
    /// Return `false` if `apply` only makes short changes in memory, or awaits another thread. The worker
    /// then polls it directly, which is faster.
    fn apply_may_block(&self) -> bool {
        true
    }

    /// Whether this is a [`Witness`](crate::Witness). The default is `false`. A witness whose wrapper does
    /// not forward this fails to start.
    fn is_witness(&self) -> bool {
        false
    }

    /// Whether the node should keep another build of the program from applying entries again, which would
    /// change the results that clients have got. It then builds a snapshot for each empty node that joins,
    /// and saves all committed entries in a [`shutdown`](crate::Raft::shutdown). That takes a snapshot too,
    /// except with a supplied store on disk. See [the guide](crate::guide::upgrades#changing-apply).
    ///
    /// The supplied stores return `true`; do so at least if a restart replays the log from the latest
    /// snapshot. Called once, at start. The default is `false`. A wrapper must forward it.
    fn avoids_replay(&self) -> bool {
        false
    }

    /// Returns a future that writes out a consistent view of the state, concurrently with `apply`. The call
    /// itself must be cheap.
    ///
    /// The view may be of any applied entry: take it in this call or in the future, or use the last flush.
    /// The metadata, the data and the session rows must all come from that view. It must not replace a later
    /// snapshot.
    ///
    /// Once the future succeeds, [`current_snapshot`](Self::current_snapshot) must return this snapshot or a
    /// later one, even after a restart, and the log may be purged up to it. A repeated call must write the
    /// snapshot again even if nothing was applied: that is how the node replaces a corrupt one.
    ///
    /// A dropped or failed future must leave the previous snapshot and the state intact. The node retries
    /// later, unless [`failed`](Self::failed) reports that the state is not intact, as after a failed fsync
    /// of its own files.
    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<C>>>;

    /// Returns a future that resolves once all entries that were applied before this call survive a power
    /// loss without a snapshot. That includes what a killed process left in the page cache, so fsync even if
    /// nothing was applied since the start. It runs concurrently with `apply`, and the call itself must be
    /// cheap.
    ///
    /// Implement it and [`remove_snapshot`](Self::remove_snapshot) if the state is on disk, so that it is
    /// [stored once](crate::guide::sizing#a-state-that-is-stored-once).
    /// The node then calls it in place of each automatic snapshot, and purges the log up to those entries. It
    /// builds a snapshot only for a peer or on request, and that must cover them too.
    ///
    /// Return `Some` always or never: the node tests that at start, and polls that future in the background
    /// while it makes other calls. Two flushes never overlap. A dropped future must leave the state intact.
    /// The default is `None`. A wrapper should forward it.
    ///
    /// # Errors
    ///
    /// An error stops the node, because a repeated fsync can succeed without the data of the failed one. To
    /// decline before you have begun, as for lack of space, return [`WouldBlock`](io::ErrorKind::WouldBlock).
    /// The node then keeps its log, and retries later.
    #[doc(alias("flush", "sync", "checkpoint"))]
    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        None
    }

    /// Removes the current snapshot, if there is one. Open streams must stay readable. `apply` waits for it.
    ///
    /// The node calls it only after [`make_durable`](Self::make_durable) has covered the snapshot, and never
    /// during a build. A crash or an error may leave the snapshot in place, and an error does not stop the
    /// node.
    ///
    /// The default keeps the snapshot. A wrapper should forward it.
    fn remove_snapshot(&mut self) -> impl Future<Output = io::Result<()>> + MaybeSend {
        std::future::ready(Ok(()))
    }

    /// Captures a consistent view of the state, which must be cheap, and returns a future that computes its
    /// digest concurrently with `apply`. Called for
    /// [`Raft::compare_replicas`](crate::Raft::compare_replicas).
    ///
    /// Equal states must have equal digests, however they came about. Omit the session rows, and anything
    /// that is local to the node. Set [`compare_interval_ms`](crate::Config::compare_interval_ms) to have
    /// them compared periodically. The future may be dropped, and its error does not stop the node.
    ///
    /// The default returns [`Unsupported`](io::ErrorKind::Unsupported). A wrapper must forward it.
    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
    }

    /// Opens the latest built or installed snapshot, unless it was removed. Called at start and whenever a
    /// peer needs one. The stream must stay readable after a newer snapshot replaces it.
    ///
    /// Verify checksums while reading. A corrupt or missing snapshot must fail this call or the stream, with
    /// an error that names the file, and leave the state unchanged. The node then builds another. It fails to
    /// start only if its state is older than the snapshot and the log lacks the entries in between.
    ///
    /// If a non-empty state can be older than its snapshot, return the metadata even of a corrupt snapshot,
    /// with a stream that fails.
    fn current_snapshot(&mut self) -> impl Future<Output = io::Result<Option<Snapshot<C>>>> + MaybeSend;

    /// Replaces the whole state with a snapshot and makes that the current snapshot, atomically even across a
    /// crash. It must be durable when the future resolves, because the node then purges its log. The snapshot
    /// is never older than the state. If the log is in the same database, [leave it
    /// untouched](crate::guide::custom_parts#sharing-a-database-with-the-state).
    ///
    /// # Errors
    ///
    /// In these cases, leave the state unchanged. The node keeps running, and the leader retries with
    /// backoff:
    ///
    /// * The stream fails: return any error.
    /// * The snapshot is corrupt: return [`InvalidData`](io::ErrorKind::InvalidData).
    /// * There is not enough free space: return [`StorageFull`](io::ErrorKind::StorageFull).
    ///
    /// Any other error stops the node. Return [`Unsupported`](io::ErrorKind::Unsupported), with the state
    /// unchanged, for an intact snapshot that this program cannot decode. Once the state has begun to change,
    /// use none of these three kinds.
    fn install_snapshot(&mut self, snapshot: Snapshot<C>)
    -> impl Future<Output = io::Result<()>> + MaybeSend;
}

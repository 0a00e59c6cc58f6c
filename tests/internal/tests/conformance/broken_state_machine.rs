//! State machines that each violate one sentence of the contract. The intended check must catch each of them.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use bytes::{Buf, BufMut, Bytes};
use futures::executor::block_on;
use futures::{StreamExt, future, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, LogTime, PostcardCodec, RaftStateMachine, SessionRow, Sessions,
    Snapshot, SnapshotMeta, StateDigest, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv, KvMap, Response, apply_command};
use openconsensus_tests::conformance::{
    KvSamples, Report, Samples, StateMachineFactory, by_codec, check_state_machine, check_state_machine_only,
};

use crate::planted::{self, carry};
use crate::yield_now;

/// The bug of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// No bug: `apply` returns an error if a batch does not follow the previous one.
    RejectsGaps,
    /// No bug: it has a slot for each index, and its factory says so.
    Dense,
    /// `apply` returns an error for an index beyond 32 bits.
    RejectsHighIndexes,
    /// An install keeps the application's keys that the snapshot lacks, and all sample commands write one
    /// key.
    MergedWithOneKey,
    /// Of two writes to a key in one batch the first wins, and each sample number has a key of its own.
    FirstWriteWinsWithUniqueKeys,
    /// The factory's dump of the state is always empty.
    ContentsEmpty,
    /// The responses to a batch are in reverse order.
    ResponsesReversed,
    /// A batch without a command does not advance the applied state.
    BlanksNotApplied,
    /// `apply` is not deterministic across instances.
    InstancesDiffer,
    /// The applied state is written before the effects.
    AppliedBeforeEffects,
    /// A batch is written in two parts, and a failure can leave only the first.
    HalfABatch,
    /// `apply` counts its commands in an `i16`.
    RejectsLongBatch,
    /// `failed` resolves after the first snapshot is built.
    SpuriousFailure,
    /// No bug: a snapshot reads the state when its future runs, instead of at the call.
    ViewTakenLate,
    /// No bug: a snapshot is of the last flush.
    ViewOfLastFlush,
    /// A snapshot reads its applied state at the call, and its data when its future runs.
    DataTakenLate,
    /// A snapshot has the current applied state, and the data of the last flush.
    DataOfLastFlush,
    /// A snapshot records the membership at the end of the build.
    LaterMembership,
    /// A snapshot is lost on restart.
    SnapshotNotDurable,
    /// A snapshot becomes current before its build has finished.
    CurrentTooEarly,
    /// A build that finishes late replaces a newer snapshot.
    LateSnapshotWins,
    /// An open stream switches to the bytes of a newer snapshot.
    StreamFollows,
    /// An install clears the state before the data has arrived.
    ClearedBeforeItArrives,
    /// An install keeps keys that the snapshot does not have.
    Merged,
    /// An installed snapshot does not become the current one.
    NotMadeCurrent,
    /// An install loses the timestamp of the last entry.
    TimeForgotten,
    /// A stream error is treated as the end of the stream.
    ErrorTakenForEnd,
    /// Session rows are not stored.
    SessionsForgotten,
    /// Session rows are never deleted.
    SessionsGrow,
    /// `sessions` loads only the first 1,000 rows.
    SessionsPaged,
    /// The session rows of a batch without commands are not written.
    RowsOnlyWithCommands,
    /// A session row that exists is not replaced.
    RowsNotReplaced,
    /// The checksum of a snapshot is not verified.
    ChecksumIgnored,
    /// A corrupt incoming snapshot fails with another kind than `InvalidData`.
    WrongErrorKind,
    /// The stored snapshot is not verified when it is read.
    CorruptionUndetected,
    /// A rebuild at the same entry does not replace a corrupt snapshot.
    CorruptSnapshotKept,
    /// A digest reads the state when its future is first polled.
    DigestTakenLate,
    /// A digest omits all pairs.
    DigestOfNothing,
    /// A digest omits the values.
    DigestOfKeys,
    /// No bug: a crash loses the entries after the last `make_durable` or snapshot.
    StoredOnce,
    /// The same, but `make_durable` does nothing.
    NotMadeDurable,
    /// The same, but `remove_snapshot` does nothing.
    SnapshotNotRemoved,
    /// The same, but a snapshot is of an earlier flush.
    SnapshotBeforeDurable,
    /// `make_durable` returns `None` until an entry is applied.
    NotDurableAtStart,
}

impl Fault {
    fn is_stored_once(self) -> bool {
        [Self::StoredOnce, Self::NotMadeDurable, Self::SnapshotNotRemoved, Self::SnapshotBeforeDurable]
            .contains(&self)
    }
}

/// The key-value pairs.
type Values = BTreeMap<String, Vec<u8>>;

/// The contents of a disk.
#[derive(Clone, Debug, Default)]
struct Stored {
    pairs: Values,
    applied: AppliedState<Kv>,
    snapshot: Option<(SnapshotMeta<Kv>, Bytes)>,
    /// The state at the last `make_durable`.
    durable: (Values, AppliedState<Kv>),
}

#[derive(Default)]
struct DiskState {
    stored: Stored,
    crashes: Vec<Stored>,
    operations: Option<u64>,
}

/// A simulated disk on which every write is durable at once. Clones share their contents.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<DiskState>>);

impl Disk {
    fn of(stored: Stored) -> Self {
        Self(Arc::new(Mutex::new(DiskState { stored, ..DiskState::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    /// Performs one atomic write, and records crash images before and after it.
    fn write(&self, change: impl FnOnce(&mut Stored)) -> io::Result<()> {
        let mut state = self.lock();
        let now = state.stored.clone();
        state.crashes.push(now);
        match &mut state.operations {
            Some(0) => return Err(io::Error::other("injected disk failure")),
            Some(operations) => *operations -= 1,
            None => {}
        }
        change(&mut state.stored);
        let now = state.stored.clone();
        state.crashes.push(now);
        Ok(())
    }
}

/// Creates state machines with a fault.
struct Machines {
    fault: Fault,
    instances: AtomicU64,
}

impl Samples<Kv> for Machines {
    fn command(&self, number: u64, bytes: usize) -> Command {
        let put = |key: u64| Command::Put { key: key.to_string(), value: format!("{number:0bytes$}").into() };
        match self.fault {
            Fault::MergedWithOneKey => put(0),
            Fault::FirstWriteWinsWithUniqueKeys => put(number),
            _ => KvSamples.command(number, bytes),
        }
    }

    fn node_id(&self, number: u64) -> u64 {
        KvSamples.node_id(number)
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl StateMachineFactory<Kv> for Machines {
    type Disk = Disk;
    type Machine = Broken;

    fn may_skip_indexes(&self) -> bool {
        self.fault != Fault::Dense
    }

    fn disk(&self) -> Disk {
        planted::new_part();
        Disk::default()
    }

    async fn open(&self, disk: &Disk) -> io::Result<Broken> {
        if self.fault == Fault::SnapshotNotDurable {
            disk.lock().stored.snapshot = None;
        }
        if self.fault.is_stored_once() {
            let stored = &mut disk.lock().stored;
            (stored.pairs, stored.applied) = stored.durable.clone();
        }
        let instance = self.instances.fetch_add(1, Ordering::Relaxed);
        Ok(Broken { fault: self.fault, disk: disk.clone(), instance, flushed: Disk::default() })
    }

    async fn flush(&self, machine: &mut Broken) -> io::Result<()> {
        if matches!(
            self.fault,
            Fault::ViewOfLastFlush | Fault::DataOfLastFlush | Fault::SnapshotBeforeDurable
        ) {
            machine.flushed = Disk::of(machine.disk.lock().stored.clone());
        }
        Ok(())
    }

    async fn contents(&self, machine: &mut Broken) -> io::Result<Vec<u8>> {
        if self.fault == Fault::ContentsEmpty {
            return Ok(Vec::new());
        }
        Ok(encode(&machine.disk.lock().stored.pairs))
    }

    fn damage_snapshot(&self, disk: &Disk) -> bool {
        if let Some((_, bytes)) = &mut disk.lock().stored.snapshot {
            let mut corrupt = bytes.to_vec();
            corrupt[0] ^= 1;
            *bytes = corrupt.into();
        }
        true
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(Disk::of(disk.lock().stored.clone()))
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.lock().crashes.drain(..).map(Disk::of).collect()
    }

    fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
        disk.lock().operations = Some(operations);
        true
    }
}

/// Encodes length-prefixed keys and values, followed by a checksum.
fn encode(pairs: &Values) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (key, value) in pairs {
        bytes.put_u32(key.len() as u32);
        bytes.put_slice(key.as_bytes());
        bytes.put_u32(value.len() as u32);
        bytes.put_slice(value);
    }
    let checksum = checksum(&bytes);
    bytes.put_u64(checksum);
    bytes
}

fn checksum(bytes: &[u8]) -> u64 {
    crc32fast::hash(bytes).into()
}

/// Hashes checksums, because serde passes a value byte by byte.
fn digest(pairs: &Values) -> io::Result<StateDigest> {
    StateDigest::of(&pairs.iter().map(|(key, value)| (key, checksum(value))).collect::<Vec<_>>())
}

/// Decodes as much as possible of the output of [`encode`]. The second value says whether it was intact.
fn decode(bytes: &[u8]) -> (Values, bool) {
    let (mut body, mut end) = bytes.split_at(bytes.len().saturating_sub(8));
    let mut is_intact = end.len() == 8 && end.get_u64() == checksum(body);
    let mut pairs = BTreeMap::new();
    let mut piece = || {
        let length = body.try_get_u32().ok()? as usize;
        let piece = body.get(..length)?.to_vec();
        body.advance(length);
        Some(piece)
    };
    while let Some(key) = piece() {
        let Some(value) = piece() else { break };
        pairs.insert(String::from_utf8_lossy(&key).into_owned(), value);
    }
    is_intact &= body.is_empty();
    (pairs, is_intact)
}

/// A persistent key-value state machine with a fault.
struct Broken {
    fault: Fault,
    disk: Disk,
    instance: u64,
    flushed: Disk,
}

struct Pairs<'a>(&'a mut Values);

impl KvMap for Pairs<'_> {
    fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(key).cloned())
    }

    fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.insert(key.into(), value.into()))
    }

    fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.remove(key))
    }
}

impl Broken {
    fn effects(&self, batch: &ApplyBatch<Kv>) -> io::Result<(Values, Vec<Response>)> {
        let mut pairs = self.disk.lock().stored.pairs.clone();
        let mut responses = Vec::new();
        for (at, command) in batch.commands() {
            responses.push(apply_command(&mut Pairs(&mut pairs), command)?);
            if self.fault == Fault::InstancesDiffer && at.log_id.index == 30 {
                pairs.insert("who".into(), vec![self.instance as u8]);
            }
        }
        if self.fault == Fault::FirstWriteWinsWithUniqueKeys {
            for (_, command) in batch.commands().collect::<Vec<_>>().into_iter().rev() {
                apply_command(&mut Pairs(&mut pairs), command)?;
            }
        }
        for SessionRow { key, value } in batch.session_rows::<PostcardCodec>(&responses)? {
            let [after, random, block] = [0, 8, 16].map(|at| (&key[at..]).get_u64());
            let RowKey { after, random, block } =
                carry("stored_session_key", RowKey { after, random, block })?;
            let key = format!("{SESSION}{after:016x}{random:016x}{block:016x}");
            match value {
                _ if self.fault == Fault::RowsOnlyWithCommands && responses.is_empty() => {}
                Some(_) if self.fault == Fault::RowsNotReplaced && pairs.contains_key(&key) => {}
                Some(_) if self.fault == Fault::SessionsForgotten => {}
                Some(value) => drop(pairs.insert(key, value)),
                None if self.fault == Fault::SessionsGrow => {}
                None => drop(pairs.remove(&key)),
            }
        }
        Ok((pairs, responses))
    }
}

/// The parts of a session row's key.
#[derive(serde::Serialize, serde::Deserialize)]
struct RowKey {
    after: u64,
    random: u64,
    block: u64,
}

/// The key prefix of session rows. The row's key follows in hexadecimal.
const SESSION: &str = "a session: ";

impl RaftStateMachine<Kv> for Broken {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(self.disk.lock().stored.applied.clone())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        let pairs = self.disk.lock().stored.pairs.clone();
        let rows = pairs.into_iter().filter_map(|(key, value)| {
            let digits = key.strip_prefix(SESSION)?.as_bytes();
            let byte = |at: usize| u8::from_str_radix(str::from_utf8(&digits[2 * at..][..2]).ok()?, 16).ok();
            Some(Ok((std::array::from_fn(|at| byte(at).expect("two digits")), value.into())))
        });
        let limit = if self.fault == Fault::SessionsPaged { 1000 } else { usize::MAX };
        Sessions::load::<PostcardCodec>(rows.take(limit)).map(Some)
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let (fault, disk) = (self.fault, self.disk.clone());
        Box::pin(future::poll_fn(move |_| {
            let is_spurious = fault == Fault::SpuriousFailure && disk.lock().stored.snapshot.is_some();
            if is_spurious { Poll::Ready(io::Error::other("no reason")) } else { Poll::Pending }
        }))
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let (pairs, mut responses) = self.effects(&batch)?;
        let applied = carry("stored_applied_state", batch.applied_state().clone())?;
        let (first, next) =
            (batch.entries().range().start, self.disk.lock().stored.applied.last_applied.index + 1);
        match self.fault {
            Fault::RejectsGaps if first != next => return Err(io::Error::other("a gap")),
            Fault::RejectsHighIndexes | Fault::Dense if u32::try_from(first).is_err() => {
                return Err(io::Error::other("out of range"));
            }
            Fault::RejectsLongBatch if i16::try_from(responses.len()).is_err() => {
                return Err(io::Error::other("too many variables"));
            }
            Fault::AppliedBeforeEffects => {
                self.disk.write(|stored| stored.applied = applied)?;
                self.disk.write(|stored| stored.pairs = pairs)?;
            }
            Fault::HalfABatch => {
                let half = batch.entries().slice(first..first + 2);
                let before = self.disk.lock().stored.applied.clone();
                let (half, _) = self.effects(&ApplyBatch::new(&before, half))?;
                self.disk.write(|stored| stored.pairs = half)?;
                self.disk.write(|stored| (stored.pairs, stored.applied) = (pairs, applied))?;
            }
            Fault::BlanksNotApplied if responses.is_empty() => {}
            _ => self.disk.write(|stored| (stored.pairs, stored.applied) = (pairs, applied))?,
        }
        if self.fault == Fault::ResponsesReversed {
            responses.reverse();
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        let (fault, disk, flushed) = (self.fault, self.disk.clone(), self.flushed.clone());
        let take = |disk: &Disk| {
            let Stored { pairs, applied, .. } = disk.lock().stored.clone();
            let bytes = Bytes::from(encode(&pairs));
            (SnapshotMeta::of(&applied, Some(bytes.len() as u64)), bytes)
        };
        let mut view = take(&disk);
        if fault == Fault::CurrentTooEarly {
            disk.lock().stored.snapshot = Some(view.clone());
        }
        Box::pin(async move {
            for _ in 0..4 {
                yield_now().await;
            }
            match fault {
                Fault::ViewTakenLate => view = take(&disk),
                Fault::ViewOfLastFlush | Fault::SnapshotBeforeDurable => view = take(&flushed),
                Fault::DataTakenLate => (view.0.size_bytes, view.1) = (None, take(&disk).1),
                Fault::DataOfLastFlush => (view.0.size_bytes, view.1) = (None, take(&flushed).1),
                Fault::LaterMembership => view.0.membership = disk.lock().stored.applied.membership.clone(),
                _ => {}
            }
            let meta = view.0.clone();
            view.0 = carry("stored_built_meta", view.0)?;
            disk.write(|stored| {
                let current = stored.snapshot.as_ref().map_or(0, |(current, _)| current.last.index);
                let is_same = current == meta.last.index;
                if current <= meta.last.index && !(is_same && fault == Fault::CorruptSnapshotKept)
                    || fault == Fault::LateSnapshotWins
                {
                    stored.snapshot = Some(view);
                }
            })?;
            Ok(meta)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let (fault, disk) = (self.fault, self.disk.clone());
        let has_applied = 0 < disk.lock().stored.applied.last_applied.index;
        (fault.is_stored_once() || fault == Fault::NotDurableAtStart && has_applied).then_some(Box::pin(
            async move {
                disk.write(|stored| {
                    if fault != Fault::NotMadeDurable {
                        stored.durable = (stored.pairs.clone(), stored.applied.clone());
                    }
                })
            },
        ))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.disk.write(|stored| drop(stored.snapshot.take_if(|_| self.fault != Fault::SnapshotNotRemoved)))
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let (fault, disk) = (self.fault, self.disk.clone());
        let view = disk.lock().stored.pairs.clone();
        Box::pin(async move {
            match fault {
                Fault::DigestTakenLate => digest(&disk.lock().stored.pairs),
                Fault::DigestOfKeys => StateDigest::of(&view.keys().collect::<Vec<_>>()),
                Fault::DigestOfNothing => Ok(StateDigest::default()),
                _ => digest(&view),
            }
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        let (fault, disk) = (self.fault, self.disk.clone());
        let Some((meta, bytes)) = self.disk.lock().stored.snapshot.clone() else { return Ok(None) };
        if !decode(&bytes).1 && ![Fault::ChecksumIgnored, Fault::CorruptionUndetected].contains(&fault) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is corrupt"));
        }
        let chunks = (0..bytes.len().div_ceil(1000)).map(move |number| {
            let current = disk.lock().stored.snapshot.as_ref().map(|(_, bytes)| bytes.clone());
            let bytes = current.filter(|_| fault == Fault::StreamFollows).unwrap_or_else(|| bytes.clone());
            let end = bytes.len().min(1000 * (number + 1));
            Ok(bytes.slice(end.min(1000 * number)..end))
        });
        Ok(Some(Snapshot { meta, data: snapshot_stream(stream::iter(chunks)) }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        let Snapshot { meta, mut data } = snapshot;
        if self.fault == Fault::ClearedBeforeItArrives {
            self.disk.write(|stored| stored.pairs.clear())?;
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = data.next().await {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(_) if self.fault == Fault::ErrorTakenForEnd => break,
                Err(error) => return Err(error),
            }
        }
        let (mut pairs, is_intact) = decode(&bytes);
        if !is_intact && ![Fault::ChecksumIgnored, Fault::ErrorTakenForEnd].contains(&self.fault) {
            let kind = match self.fault {
                Fault::WrongErrorKind => io::ErrorKind::Other,
                _ => io::ErrorKind::InvalidData,
            };
            return Err(io::Error::new(kind, "the checksum of the snapshot is wrong"));
        }
        let applied = carry("stored_installed_state", meta.applied_state())?;
        let meta = carry("stored_installed_meta", meta)?;
        self.disk.write(|stored| {
            if [Fault::Merged, Fault::MergedWithOneKey].contains(&self.fault) {
                let kept = stored.pairs.clone().into_iter().filter(|(key, _)| !pairs.contains_key(key));
                let kept: Vec<_> = kept.filter(|(key, _)| !key.starts_with(SESSION)).collect();
                pairs.extend(kept);
            }
            stored.pairs = pairs;
            stored.applied = applied;
            if self.fault == Fault::TimeForgotten {
                stored.applied.time = LogTime::ZERO;
            }
            if self.fault != Fault::NotMadeCurrent {
                stored.snapshot = Some((meta, bytes.into()));
            }
        })
    }
}

pub(crate) async fn run_suite() -> Report {
    check_state_machine(&Machines { fault: Fault::None, instances: AtomicU64::new(0) }).await
}

fn assert_caught(fault: Fault, check: &str) -> String {
    openconsensus_tests::conformance::hide_check_names();
    let report = block_on(check_state_machine(&Machines { fault, instances: AtomicU64::new(0) }));
    crate::assert_report_blames(&report, fault, check)
}

#[test]
fn the_codec_can_compare_responses() {
    let machines = Machines { fault: Fault::ResponsesReversed, instances: AtomicU64::new(0) };
    let report = block_on(by_codec::check_state_machine::<Kv, PostcardCodec>(&machines));
    assert!(!report.failed().is_empty(), "{report}");
    assert_eq!(report.failed(), block_on(check_state_machine(&machines)).failed());
}

#[test]
fn catches_a_limit_on_batches() {
    let machines = Machines { fault: Fault::RejectsLongBatch, instances: AtomicU64::new(0) };
    let report = block_on(check_state_machine_only(&machines, "a_long_batch"));
    assert_eq!(report.failed().len(), 1, "{report}");
}

#[test]
fn correct_state_machine_passes_every_check() {
    for fault in [Fault::None, Fault::RejectsGaps, Fault::Dense] {
        let machines = Machines { fault, instances: AtomicU64::new(0) };
        block_on(check_state_machine(&machines)).assert_passed_except(&[]);
    }
}

#[test]
#[ignore = "needs a long run"]
fn consistent_snapshot_of_any_applied_entry_passes() {
    for fault in [Fault::ViewTakenLate, Fault::ViewOfLastFlush] {
        let machines = Machines { fault, instances: AtomicU64::new(0) };
        block_on(check_state_machine(&machines)).assert_passed_except(&[]);
    }
    assert_caught(Fault::DataOfLastFlush, "a_snapshot_is_of_the_moment_when_it_was_asked_for");
}

#[test]
fn catches_bugs_despite_unlucky_samples() {
    assert_caught(Fault::MergedWithOneKey, "a_snapshot_replaces_everything");
    assert_caught(Fault::FirstWriteWinsWithUniqueKeys, "every_field_survives_restarts_and_snapshots");
    assert_caught(Fault::ContentsEmpty, "each_command_has_its_response_in_order");
}

#[test]
fn catches_wrong_apply() {
    assert_caught(Fault::ResponsesReversed, "each_command_has_its_response_in_order");
    assert_caught(Fault::RejectsHighIndexes, "every_field_survives_restarts_and_snapshots");
    assert_caught(Fault::BlanksNotApplied, "entries_without_a_command_are_applied_too");
    assert_caught(Fault::SessionsForgotten, "what_it_stores_of_sessions_is_part_of_its_state");
    assert_caught(Fault::SessionsGrow, "what_it_stores_of_sessions_is_part_of_its_state");
    assert_caught(Fault::InstancesDiffer, "two_instances_do_the_same");
    assert_caught(Fault::DigestTakenLate, "two_instances_do_the_same");
    assert_caught(Fault::DigestOfNothing, "two_instances_do_the_same");
    assert_caught(Fault::DigestOfKeys, "two_instances_do_the_same");
    assert_caught(Fault::SpuriousFailure, "who_works_does_not_say_that_it_has_failed");
}

#[test]
fn catches_sessions_that_load_one_page() {
    assert_caught(Fault::SessionsPaged, "what_it_stores_of_sessions_is_part_of_its_state");
}

#[test]
fn catches_rows_skipped_in_a_batch_without_commands() {
    let text = assert_caught(Fault::RowsOnlyWithCommands, "what_it_stores_of_sessions_is_part_of_its_state");
    assert!(text.contains("a batch without commands"), "{text}");
}

#[test]
fn failure_names_the_session_write_that_differs() {
    let text = assert_caught(Fault::RowsNotReplaced, "what_it_stores_of_sessions_is_part_of_its_state");
    assert!(text.contains("has no record of write ") && !text.contains("Sessions {"), "{text}");
}

#[test]
fn catches_non_atomic_apply() {
    assert_caught(Fault::AppliedBeforeEffects, "a_crash_at_any_point_leaves_the_state_of_one_moment");
    assert_caught(Fault::HalfABatch, "a_call_that_fails_leaves_nothing_half_done");
}

#[test]
fn catches_wrong_snapshot_builds() {
    assert_caught(Fault::DataTakenLate, "a_snapshot_is_of_the_moment_when_it_was_asked_for");
    assert_caught(Fault::LaterMembership, "a_snapshot_is_of_the_moment_when_it_was_asked_for");
    assert_caught(Fault::SnapshotNotDurable, "a_snapshot_that_was_built_is_current");
    assert_caught(Fault::CurrentTooEarly, "a_build_that_is_dropped_leaves_the_snapshot_before_it");
    assert_caught(Fault::LateSnapshotWins, "a_build_that_ends_late_does_not_replace_a_later_snapshot");
    assert_caught(Fault::StreamFollows, "a_stream_outlives_its_snapshot");
    assert_caught(Fault::CorruptionUndetected, "a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next");
    assert_caught(Fault::CorruptSnapshotKept, "a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next");
}

#[test]
fn catches_wrong_snapshot_installs() {
    assert_caught(Fault::ClearedBeforeItArrives, "a_stream_that_breaks_leaves_all_as_before");
    assert_caught(Fault::ClearedBeforeItArrives, "a_crash_while_a_snapshot_arrives_leaves_all_as_before");
    assert_caught(Fault::Merged, "a_snapshot_replaces_everything");
    assert_caught(Fault::NotMadeCurrent, "a_snapshot_replaces_everything");
    assert_caught(Fault::TimeForgotten, "a_snapshot_replaces_everything");
    assert_caught(Fault::ErrorTakenForEnd, "a_stream_that_breaks_leaves_all_as_before");
    assert_caught(Fault::WrongErrorKind, "wrong_bytes_are_refused_as_a_whole");
    assert_caught(Fault::ChecksumIgnored, "wrong_bytes_are_refused_as_a_whole");
}

#[test]
#[ignore = "needs a long run"]
fn state_that_is_stored_once_must_be_durable() {
    let machines = Machines { fault: Fault::StoredOnce, instances: AtomicU64::new(0) };
    block_on(check_state_machine(&machines)).assert_passed_except(&[]);
    for fault in [Fault::NotDurableAtStart, Fault::SnapshotNotRemoved, Fault::SnapshotBeforeDurable] {
        assert_caught(fault, "a_durable_state_needs_no_snapshot");
    }
}

#[test]
fn catches_state_that_is_not_made_durable() {
    assert_caught(Fault::NotMadeDurable, "a_durable_state_needs_no_snapshot");
}

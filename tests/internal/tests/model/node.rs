//! One node of the model: the real engine, and a disk whose writes complete when the checker chooses.

use std::collections::{BTreeMap, VecDeque};
use std::hash::Hasher;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use openconsensus::engine::{Engine, LogWrite, Recovered, RequestId, SnapshotId, ValidConfig, WriteId};
use openconsensus::unstable::Fingerprint;
use openconsensus::{AppliedState, ApplyBatch, Entries, HardState, InstallSnapshot, LogId, SnapshotMeta};
use openconsensus_internal_tests::engines::{Disk, Image, Test};

/// Longer than any timeout of a model.
pub(crate) const HORIZON: Duration = Duration::from_secs(100_000);

/// The initial time of all clocks.
pub(crate) fn start() -> Instant {
    static START: OnceLock<Instant> = OnceLock::new();
    *START.get_or_init(Instant::now)
}

/// A fast hasher for many small integers. It mixes each in with a folded 128-bit multiplication.
#[derive(Default)]
pub(crate) struct Folded(u64);

impl Hasher for Folded {
    fn finish(&self) -> u64 {
        fold(self.0 ^ 0xA076_1D64_78BD_642F, 0xE703_7ED1_A0B4_28DB)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
        self.write_u64(bytes.len() as u64);
    }

    fn write_u8(&mut self, number: u8) {
        self.write_u64(u64::from(number));
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn write_isize(&mut self, number: isize) {
        self.write_u64(number as u64);
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = fold(self.0 ^ number ^ 0x2D35_8DCC_AA6C_78A5, 0x8BB8_4B93_962E_ACC9).rotate_left(23);
    }
}

fn fold(one: u64, other: u64) -> u64 {
    let product = u128::from(one) * u128::from(other);
    (product as u64) ^ (product >> 64) as u64
}

/// A permutation of the nodes, indexed by node id.
pub(crate) type Permutation = [u64; 6];

/// A received snapshot that has not been installed or rejected yet.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    pub from: u64,
    /// The sender's id for the transfer.
    pub id: SnapshotId,
    pub image: Arc<Image>,
}

/// A snapshot that the state machine has been told to install.
#[derive(Clone, Debug)]
pub(crate) struct Installation {
    pub id: SnapshotId,
    pub request: RequestId,
    pub announced: InstallSnapshot<Test>,
}

/// A node. It is never marked as down, because that is equivalent to taking no steps.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// Its number in the model. That is the id of its engine, unless it has taken the id of a former member.
    pub id: u64,
    pub engine: Engine<Test>,
    /// The node's clock.
    pub now: Instant,
    /// The durable state.
    pub disk: Arc<Disk>,
    /// `disk` with all of `writes` applied: the log as the engine sees it.
    pub view: Arc<Disk>,
    /// The writes in flight.
    pub writes: VecDeque<LogWrite<Test>>,
    /// The disk before the last completed write, for fault injection.
    pub disk_before: Option<Arc<Disk>>,
    /// The hard state before its last change, for fault injection.
    pub hard_state_before: Option<HardState<Test>>,
    pub machine: Arc<Image>,
    pub snapshot: Option<Arc<Image>>,
    pub installing: Option<Installation>,
    pub arrivals: BTreeMap<RequestId, Arrival>,
    pub starts: u64,
    /// The node's fingerprint under each permutation.
    pub fingerprints: Vec<u64>,
}

/// Recovers the state from which an engine starts.
pub(crate) fn recover(
    id: u64,
    starts: u64,
    disk: &mut Disk,
    machine: &Image,
    snapshot: Option<&Image>,
) -> Recovered<Test> {
    let applied = machine.applied.clone();
    if !disk.covers(applied.last_applied) {
        // The node crashed between installing a snapshot and purging the log up to it.
        disk.purge(applied.last_applied);
    }
    let snapshot = snapshot.map_or(LogId::ZERO, |image| image.applied.last_applied);
    // The seed does not depend on the node id, so that nodes stay interchangeable.
    disk.recover(id, starts, applied, snapshot)
}

impl Node {
    pub(crate) fn new(
        id: u64,
        config: &ValidConfig,
        may_quiesce: bool,
        mut disk: Disk,
        machine: Image,
    ) -> Self {
        let machine = Arc::new(machine);
        let recovered = Recovered { is_on_host: may_quiesce, ..recover(id, 0, &mut disk, &machine, None) };
        let mut engine =
            Engine::new(openconsensus_internal_tests::engines::without_store_ids(config), recovered, start())
                .expect("the initial disks are valid");
        // The wait only delays, so the model has more behaviours without it.
        engine.set_start_wait(start(), Duration::ZERO);
        let disk = Arc::new(disk);
        Self {
            id,
            engine,
            now: start(),
            view: disk.clone(),
            disk,
            writes: VecDeque::new(),
            disk_before: None,
            hard_state_before: None,
            machine,
            snapshot: None,
            installing: None,
            arrivals: BTreeMap::new(),
            starts: 0,
            fingerprints: Vec::new(),
        }
    }

    /// Completes the oldest write.
    pub(crate) fn persist(&mut self, keeps_old_content: bool) -> WriteId {
        let write = self.writes.pop_front().expect("a write is in flight");
        if keeps_old_content {
            self.disk_before = Some(self.disk.clone());
            if write.hard_state.is_some() {
                self.hard_state_before = Some(self.disk.hard_state);
            }
        }
        Arc::make_mut(&mut self.disk).carry_out(&write);
        write.id
    }

    /// Applies entries, reading those that are no longer in memory from the disk.
    pub(crate) fn apply(&mut self, apply: openconsensus::engine::Apply<Test>) -> LogId {
        let in_memory = apply.entries.range();
        let from_disk_to = if in_memory.is_empty() { apply.range.end } else { in_memory.start };
        let old = self.disk.read(apply.range.start..from_disk_to, u64::MAX);
        let entries = Entries::concat([old, apply.entries]);
        assert_eq!(entries.range(), apply.range, "entries to apply are in memory or on disk");
        let batch = ApplyBatch::new(&self.machine.applied, entries);
        let machine = Arc::make_mut(&mut self.machine);
        if !self.engine.is_witness() {
            machine.commands.extend(batch.commands().map(|(at, command)| (at.log_id, *command)));
        }
        machine.applied = batch.applied_state().clone();
        self.machine.applied.last_applied
    }

    /// Whether an entry would survive a crash, in the log or in the snapshot.
    pub(crate) fn has_durably(&self, id: LogId) -> bool {
        let in_snapshot = |image: &Arc<Image>| id.index <= image.applied.last_applied.index;
        self.snapshot.as_ref().is_some_and(in_snapshot) || self.disk.covers(id)
    }

    /// An unused request id for an incoming snapshot.
    pub(crate) fn next_request(&self) -> RequestId {
        let is_free = |number: &u64| !self.arrivals.contains_key(&RequestId(*number));
        RequestId((1_000_000..).find(is_free).expect("the range is unbounded"))
    }

    /// Recomputes the fingerprints after a change.
    pub(crate) fn update_fingerprints(&mut self, permutations: &[Permutation]) {
        self.fingerprints = permutations.iter().map(|names| self.fingerprint_as(names)).collect();
    }

    fn fingerprint_as(&self, names: &Permutation) -> u64 {
        let name = |id: u64| names[id as usize];
        let mut hasher = Folded::default();
        let mut to = Fingerprint::new(self.now, HORIZON, &name, &mut hasher);
        to.engine(&self.engine);
        to.value(self.starts);
        hash_disk(&self.disk, &mut to);
        to.value(self.writes.len());
        for write in &self.writes {
            hash_write(write, &mut to);
        }
        to.value((self.disk_before.is_some(), self.hard_state_before.is_some()));
        if let Some(disk) = &self.disk_before {
            hash_disk(disk, &mut to);
        }
        if let Some(hard_state) = &self.hard_state_before {
            hash_hard_state(hard_state, &mut to);
        }
        hash_image(&self.machine, &mut to);
        to.value(self.snapshot.is_some());
        if let Some(snapshot) = &self.snapshot {
            hash_image(snapshot, &mut to);
        }
        if let Some(Installation { id, request, announced }) = &self.installing {
            to.value((id, request));
            to.part(announced);
        }
        to.value(self.arrivals.len());
        for (request, Arrival { from, id, image }) in &self.arrivals {
            to.value((request, id));
            to.node(from);
            hash_image(image, &mut to);
        }
        hasher.finish()
    }
}

fn hash_hard_state(hard_state: &HardState<Test>, to: &mut Fingerprint<'_, Test>) {
    let HardState {
        term,
        voted_for,
        commit,
        store,
        cluster,
        promise_ms,
        contradicted_at,
        diverged_at,
        clock_offset_ms,
        clock_epoch,
        superseded_by,
        disputed_at,
    } = hard_state;
    to.value((cluster, promise_ms, contradicted_at, diverged_at));
    to.value((clock_offset_ms, clock_epoch, superseded_by, disputed_at));
    to.value((term, commit, store));
    to.node(voted_for);
}

fn hash_disk(disk: &Disk, to: &mut Fingerprint<'_, Test>) {
    hash_hard_state(&disk.hard_state, to);
    to.value(disk.purged);
    to.parts(disk.entries());
}

/// Omits the write id, which the engine's fingerprint covers.
fn hash_write(write: &LogWrite<Test>, to: &mut Fingerprint<'_, Test>) {
    let LogWrite { id: _, hard_state, truncate, purge, append, commit } = write;
    to.value((hard_state.is_some(), truncate, purge, commit));
    hard_state.iter().for_each(|hard_state| hash_hard_state(hard_state, to));
    to.part(append);
}

pub(crate) fn hash_image(image: &Image, to: &mut Fingerprint<'_, Test>) {
    let Image { applied: AppliedState { last_applied, membership, .. }, commands } = image;
    to.value((last_applied, commands));
    to.part(membership);
}

/// The metadata of a snapshot of this state.
pub(crate) fn meta_of(image: &Image) -> SnapshotMeta<Test> {
    image.meta()
}

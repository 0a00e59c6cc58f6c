//! The conformance suite for `WitnessStorage`.

use std::io;

use futures::stream;
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Entry, LogId, Payload, RaftStateMachine, Snapshot, SnapshotMeta,
    TypeConfig, Witness, snapshot_stream,
};

use super::fields::ensure_same;
use super::report::{Report, checks};
use super::samples::{Samples, membership, snapshot_metas, time};
use super::verdict::{CheckError, ensure_ok, fail, skip};

/// Creates witnesses on a [`WitnessStorage`](openconsensus::WitnessStorage) for [`check_witness_storage`].
pub trait WitnessStorageFactory<C: TypeConfig>: Samples<C> {
    /// The storage of one record, such as a directory.
    type Disk;

    /// Creates an empty disk.
    fn disk(&self) -> Self::Disk;

    /// Opens the storage on `disk`, and passes it to [`Witness::new`]. Any previous instance has been
    /// dropped.
    fn open(&self, disk: &Self::Disk) -> impl Future<Output = io::Result<Witness<C>>>;

    /// Returns a copy of `disk` as after a power failure. The default, `None`, skips that check.
    fn crashed(&self, _disk: &Self::Disk) -> Option<Self::Disk> {
        None
    }

    /// Whether [`crashed`](Self::crashed) drops what was not fsynced, which a copy of real files does not.
    /// With the default, `false`, the report says that a missing fsync can pass.
    fn loses_unsynced_data(&self) -> bool {
        false
    }

    /// Returns crash images of `disk` since the previous call. The first call starts the recording, and its
    /// result is ignored. The default, empty, skips that check.
    fn crashes(&self, _disk: &Self::Disk) -> Vec<Self::Disk> {
        Vec::new()
    }
}

/// Checks the storage of a witness against its contract, on any executor. See [`Report::assert_passed`].
pub async fn check_witness_storage<C: TypeConfig, F: WitnessStorageFactory<C>>(factory: &F) -> Report {
    let mut report = Report::of_store("witness storage", factory.loses_unsynced_data());
    run_checks(&mut report, factory).await;
    report.finish()
}

checks! {
    run_checks where [C: TypeConfig, F: WitnessStorageFactory<C>];
    self::every_field_of_the_latest_record_is_kept: [
        "`load` returns the latest saved record, if any.",
    ];
    self::calls_take_effect_in_order: [
        "Calls take effect in the order in which they are made, even if their futures are dropped or polled in another order.",
    ];
    self::a_crash_loses_no_saved_record: [
        "The record is durable when the future of `save` resolves.",
    ];
    self::a_crash_leaves_the_old_record_or_the_new: [
        "`save` replaces the record atomically.",
    ];
}

async fn every_field_of_the_latest_record_is_kept<C: TypeConfig>(
    factory: &impl WitnessStorageFactory<C>,
) -> Result<(), CheckError> {
    let disk = factory.disk();
    let mut witness = open(factory, &disk).await?;
    if let Some(Snapshot { meta, .. }) = ensure_ok("`load` on new storage", witness.current_snapshot().await)?
    {
        return fail(format!("the record of new storage: {meta:?}"), "none");
    }
    for meta in snapshot_metas(factory) {
        let saved = meta.applied_state();
        let snapshot = Snapshot { meta, data: snapshot_stream(stream::empty()) };
        ensure_ok("`save`", witness.install_snapshot(snapshot).await)?;
        ensure_same("the record after `save`", &load(&mut witness).await?, &saved)?;
        drop(witness);
        witness = open(factory, &disk).await?;
        ensure_same("the record after a restart", &load(&mut witness).await?, &saved)?;
    }
    Ok(())
}

async fn calls_take_effect_in_order<C: TypeConfig>(
    factory: &impl WitnessStorageFactory<C>,
) -> Result<(), CheckError> {
    let (disk, mut applied) = (factory.disk(), AppliedState::default());
    let mut witness = open(factory, &disk).await?;
    let mut saves = Vec::new();
    for _ in 0..8 {
        saves.push(begin_save(factory, &mut witness, &mut applied).await?);
    }
    for save in saves.into_iter().rev() {
        ensure_ok("`save`", save.await)?;
    }
    ensure_same("the record after saves that were awaited in reverse", &load(&mut witness).await?, &applied)?;
    drop(begin_save(factory, &mut witness, &mut applied).await?);
    ensure_same("the record after a `save` whose future was dropped", &load(&mut witness).await?, &applied)
}

async fn a_crash_loses_no_saved_record<C: TypeConfig>(
    factory: &impl WitnessStorageFactory<C>,
) -> Result<(), CheckError> {
    let (disk, mut applied) = (factory.disk(), AppliedState::default());
    let mut witness = open(factory, &disk).await?;
    for _ in 0..3 {
        ensure_ok("`save`", begin_save(factory, &mut witness, &mut applied).await?.await)?;
        let Some(crashed) = factory.crashed(&disk) else { return skip("crash image") };
        ensure_same("the record after a crash", &load(&mut open(factory, &crashed).await?).await?, &applied)?;
    }
    Ok(())
}

async fn a_crash_leaves_the_old_record_or_the_new<C: TypeConfig>(
    factory: &impl WitnessStorageFactory<C>,
) -> Result<(), CheckError> {
    let (disk, mut applied) = (factory.disk(), AppliedState::default());
    let mut witness = open(factory, &disk).await?;
    factory.crashes(&disk);
    for _ in 0..3 {
        let old = applied.clone();
        ensure_ok("`save`", begin_save(factory, &mut witness, &mut applied).await?.await)?;
        let disks = factory.crashes(&disk);
        if disks.is_empty() {
            return skip("crash images during a call");
        }
        for crashed in disks {
            let found = load(&mut open(factory, &crashed).await?).await?;
            if found != old {
                ensure_same("the record after a crash during `save`", &found, &applied)?;
            }
        }
    }
    Ok(())
}

async fn open<C: TypeConfig, F: WitnessStorageFactory<C>>(
    factory: &F,
    disk: &F::Disk,
) -> Result<Witness<C>, CheckError> {
    ensure_ok("opening the storage", factory.open(disk).await)
}

/// The stored record without its size, which a witness ignores.
async fn load<C: TypeConfig>(witness: &mut Witness<C>) -> Result<AppliedState<C>, CheckError> {
    ensure_ok("`load`", witness.applied_state().await)
}

/// Advances `applied` by one entry, and calls `save` without polling its future.
async fn begin_save<C: TypeConfig>(
    samples: &impl Samples<C>,
    witness: &mut Witness<C>,
    applied: &mut AppliedState<C>,
) -> Result<BoxFuture<'static, io::Result<SnapshotMeta<C>>>, CheckError> {
    let index = applied.last_applied.index + 1;
    let payload = Payload::Membership(membership(samples, index));
    let batch = ApplyBatch::new(
        applied,
        vec![Entry { log_id: LogId::new(1, index), time: time(index), payload }].into(),
    );
    *applied = batch.applied_state().clone();
    ensure_ok("applying an entry", witness.apply(batch).await)?;
    Ok(witness.build_snapshot())
}

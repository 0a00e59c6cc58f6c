//! Writes as large as those of a busy node, and reads that fail.

use fastrand::Rng;
use openconsensus::{LogId, RaftLogReader, RaftLogStorage, TypeConfig};

use super::LogStorageFactory;
use super::model::{Model, Write};
use super::subject::{Subject, check_entries, open};
use crate::conformance::faults::{LONG_BATCH, OPEN_FAILURES, OPERATIONS_MAX, try_open};
use crate::conformance::samples::{commands, commands_of};
use crate::conformance::verdict::{CheckError, ensure_entries_eq, ensure_ok, outcome};
use crate::disk::{Failure, Faults};

/// The crash images that are checked for each long write.
const IMAGES: usize = 8;

pub(super) async fn long_writes_are_complete_and_leave_no_gap<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.save(2, Some(1), 0).await?;
    let mut writes = vec![Write::Append(commands(factory, 1, 1..LONG_BATCH + 1), 0), Write::Truncate(4)];
    // Another factory may copy its whole disk for each entry.
    let is_recording = factory.supplied_disk(&subject.disk).is_some();
    if is_recording {
        drop(factory.crashes(&subject.disk));
        writes.extend([
            // This fills a database's own log, which it then recycles.
            Write::Append(commands_of(factory, 2, 4..12_000, 500), 0),
            Write::Purge(LogId::new(2, 11_990)),
        ]);
    }
    for write in writes {
        let before = subject.model.clone();
        subject.write(write.clone()).await?;
        if subject.crash(&format!("{write}, then a crash")).await?.is_none() {
            subject.check(&write.to_string()).await?;
        }
        let images = if is_recording { factory.crashes(&subject.disk) } else { Vec::new() };
        for disk in Rng::with_seed(0).choose_multiple(images, IMAGES) {
            check_between(factory, &disk, &before, &subject.model, &format!("a crash while {write}")).await?;
        }
    }
    subject.append_next(2, 2).await?;
    subject.crash("an append after long writes, then a crash").await?;
    subject.check_and_reopen("an append after long writes").await
}

/// A store may split a long write, as long as each part leaves consecutive entries.
async fn check_between<C, F>(
    factory: &F,
    disk: &F::Disk,
    before: &Model<C>,
    after: &Model<C>,
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let (log, state) = open(factory, disk, what).await?;
    let mut model = if before.entries.len() < after.entries.len() { after } else { before }.clone();
    model.apply(&Write::Truncate(state.last.index.max(before.last().index.min(after.last().index)) + 1));
    if let Some(purged) = model.log_id(state.purged.index.min(after.purged.index)) {
        model.apply(&Write::Purge(purged));
    }
    model.check_state(what, &state)?;
    check_entries(&mut log.reader(), &model, what).await
}

pub(super) async fn a_failed_open_loses_nothing<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::with_entries(factory, 8).await?;
    subject.save(3, Some(2), 0).await?;
    subject.purge_to(2).await?;
    for (failure, fault) in OPEN_FAILURES {
        for operations in 0..OPERATIONS_MAX {
            let Some(image) = factory.crashed(&subject.disk) else { break };
            let Some(disk) = factory.supplied_disk(&image) else { break };
            disk.faults(|faults| faults.fail(failure, operations));
            let mut opened = try_open(factory.open(&image)).await;
            if disk.faults(Faults::repair) != Some(true) {
                break;
            }
            let what = format!("{fault} {operations} of `open`");
            if let Some(log) = &mut opened
                && let Ok(state) = log.load().await
            {
                subject.model.check_state(&format!("{what}, which succeeds"), &state)?;
            }
            let Some(killed) = factory.wrap_supplied_disk(&disk.killed()) else { break };
            let allowed = std::slice::from_ref(&subject.model);
            Subject::recover(factory, killed, allowed, &format!("{what}, then a restart")).await?;
        }
    }
    Ok(())
}

/// Fails a write in the middle of a batch that exceeds a database's cache, and each read after a start.
pub(super) async fn an_io_error_never_shortens_the_log<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for failure in [Failure::Write, Failure::FullOnce] {
        let mut subject = Subject::with_entries(factory, 4).await?;
        let Some(disk) = factory.supplied_disk(&subject.disk) else { return Ok(()) };
        let write = Write::Append(commands_of(factory, 2, 4..24, 200_000), 0);
        let states = subject.model.crash_states(&write);
        disk.faults(|faults| faults.fail(failure, 0));
        let result = subject.try_write(&write).await;
        let what = format!("a failed write while {write}, which returns {}, then a crash", outcome(&result));
        let Some(image) = factory.crashed(&subject.disk) else { return Ok(()) };
        Subject::recover(factory, image, if result.is_ok() { &states[..1] } else { &states }, &what).await?;
    }
    let mut subject = Subject::new(factory).await?;
    subject.save(3, Some(2), 0).await?;
    subject.append(commands_of(factory, 1, 1..30, 1500), 0).await?;
    subject.purge_to(4).await?;
    for reads in 0..OPERATIONS_MAX {
        let Some(image) = factory.crashed(&subject.disk) else { break };
        let Some(disk) = factory.supplied_disk(&image) else { break };
        let mut log = ensure_ok("opening a crash image", factory.open(&image).await)?;
        disk.faults(|faults| faults.fail(Failure::Read, reads));
        let what = format!("read {reads} of the disk after a start fails, but no call returns an error");
        if let Ok(state) = log.load().await {
            subject.model.check_state(&what, &state)?;
            if let Ok(found) = log.reader().read(5..30, u64::MAX).await {
                ensure_entries_eq(&what, &found, &subject.model.entries)?;
            }
        }
        if disk.faults(Faults::repair) != Some(true) {
            break;
        }
    }
    Ok(())
}

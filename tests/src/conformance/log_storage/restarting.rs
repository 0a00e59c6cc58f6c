//! Restarts on what an I/O error has left in the page cache, and on what reordered writes have left on the
//! disk.

use std::slice::from_ref;

use openconsensus::{RaftLogReader, RaftLogStorage, TypeConfig};

use super::LogStorageFactory;
use super::durability::Kind::{Append, Campaign, Commands, Purge, Truncate};
use super::durability::write_and_crash;
use super::model::Model;
use super::subject::{Subject, check_recovered};
use crate::conformance::each_call::{Attempts, report_refusals};
use crate::conformance::faults::try_open;
use crate::conformance::samples::commands_of;
use crate::conformance::verdict::{CheckError, outcome, seeded, seeds};
use crate::disk::Disk;

/// More than a page, so that the next write does not happen to repeat all that a failed fsync has lost.
const COMMAND_BYTES: usize = 5000;
const ON_DISK: &str = "only `OnDisk` gets this check";

pub(super) async fn a_restart_after_an_io_error_finds_only_what_is_durable<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut has_refused = false;
    // The second append may need a new file.
    for kind in [Campaign, Commands(3, COMMAND_BYTES), Commands(2, 40_000), Truncate(2), Purge(2), Purge(9)] {
        let mut attempts = Attempts::at_every_call();
        while !attempts.is_done() {
            let (mut subject, disk) = used(factory).await?;
            let write = kind.write(factory, &subject.model);
            let states = subject.model.crash_states(&write);
            let (Some(fault), result) = attempts.run(&disk, subject.try_write(&write)).await else {
                continue;
            };
            let what = format!("{write}, {fault}, which returns {}", outcome(&result));
            let allowed = if result.is_ok() { &states[..1] } else { &states };
            if result.is_ok() {
                check_recovered(
                    factory,
                    wrap(factory, &disk.crashed()),
                    allowed,
                    &format!("{what}, then a crash"),
                )
                .await?;
            }
            if result.is_err() || fault.is_fsync() {
                for (disk, how) in fault.restarts(&disk, || subject.close()) {
                    has_refused |= !restart(factory, &disk, allowed, &format!("{what}, {how}")).await?;
                }
            }
        }
    }
    let (subject, running) = used(factory).await?;
    let mut attempts = Attempts::at_fsyncs_of_files();
    while !attempts.is_done() {
        let disk = running.killed();
        let (Some(fault), log) = attempts.run(&disk, try_start(factory, &disk)).await else { continue };
        for (disk, how) in fault.restarts(&disk, || drop(log)) {
            has_refused |=
                !restart(factory, &disk, from_ref(&subject.model), &format!("a start, {fault}, {how}"))
                    .await?;
        }
    }
    report_refusals(has_refused)
}

/// A log may take such an image for a corrupt one, as some databases do. It must not return what it was never
/// given.
pub(super) async fn reordered_writes_never_become_entries<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let (mut subject, disk) = used(factory).await?;
    let mut has_refused = false;
    drop(disk.crashes());
    for kind in [Commands(3, COMMAND_BYTES), Campaign, Truncate(4), Commands(40, 300), Purge(2)] {
        let write = kind.write(factory, &subject.model);
        let allowed = subject.model.crash_states(&write);
        subject.write(write.clone()).await?;
        for (number, killed) in disk.crashes().iter().enumerate() {
            for seed in seeds(0..8) {
                let Some(image) = killed.reordered(seed) else { break };
                let what = seeded(&format!("a crash at point {number} of {write}"), seed);
                match Subject::recover(factory, wrap(factory, &image), &allowed, &what).await {
                    // An entry of the same size ends where an intact one of the interrupted append begins.
                    Ok(mut found) => {
                        drop(write_and_crash(&mut found, Commands(1, COMMAND_BYTES), &what).await?)
                    }
                    Err(_) if try_start(factory, &image.unused()).await.is_none() => has_refused = true,
                    Err(error) => return Err(error),
                }
            }
        }
    }
    let untested =
        "some recoveries from reordered writes: the log takes a hole in its last write for corruption";
    if has_refused { Err(CheckError::Incomplete { untested }) } else { Ok(()) }
}

async fn used<C, F>(factory: &F) -> Result<(Subject<'_, C, F>, Disk), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.save(1, Some(1), 0).await?;
    subject.append(commands_of(factory, 1, 1..6, COMMAND_BYTES / 2), 0).await?;
    let disk = factory.supplied_disk(&subject.disk).expect(ON_DISK);
    Ok((subject, disk))
}

/// Starts the log, and cuts the power at once and after an append. Returns `false` if it starts only after a
/// reboot.
async fn restart<C, F>(factory: &F, disk: &Disk, allowed: &[Model<C>], what: &str) -> Result<bool, CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    match Subject::recover(factory, wrap(factory, disk), allowed, what).await {
        Ok(mut found) => {
            found.crash(&format!("{what}, then a crash after `load`")).await?;
            write_and_crash(&mut found, Append(1), what).await.map(|_| true)
        }
        Err(_) if try_start(factory, &disk.unused()).await.is_none() => {
            let what = format!("{what}, which fails, then a reboot");
            check_recovered(factory, wrap(factory, &disk.crashed()), allowed, &what).await.map(|()| false)
        }
        Err(error) => Err(error),
    }
}

/// Opens, loads and reads the log. Returns `None` if it reports an error.
async fn try_start<C: TypeConfig, F: LogStorageFactory<C>>(factory: &F, disk: &Disk) -> Option<F::Log> {
    let mut log = try_open(factory.open(&wrap(factory, disk))).await?;
    let state = log.load().await.ok()?;
    log.reader().read(state.purged.index + 1..state.last.index + 1, u64::MAX).await.ok()?;
    Some(log)
}

fn wrap<C: TypeConfig, F: LogStorageFactory<C>>(factory: &F, disk: &Disk) -> F::Disk {
    factory.wrap_supplied_disk(disk).expect(ON_DISK)
}

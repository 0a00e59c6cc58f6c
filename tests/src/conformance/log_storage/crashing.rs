//! Reopening after every write, a crash at any point, a failed write, and corruption.

use openconsensus::{HardState, RaftLogReader, RaftLogStorage, TypeConfig};

use super::LogStorageFactory;
use super::durability::{
    crash_after_each_kind, crash_inside_each_kind, fail_inside_each_kind, kill_then_crash,
};
use super::model::{Model, Write};
use super::random::Workload;
use super::subject::{Subject, check_recovered};
use crate::conformance::faults::Outage;
use crate::conformance::samples::{commands, commands_of, mixed};
use crate::conformance::verdict::{CheckError, ensure, ensure_entries_eq, seeded, seeds, skip};

/// The maximum number of disk operations that succeed before the injected failure.
const OPERATIONS_MAX: u64 = 60;
/// The number of different corruptions to try.
const CORRUPTIONS: u64 = 24;

pub(super) async fn everything_is_found_after_every_write<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    let mut workload = Workload::new(1);
    for step in 0..60 {
        let write = workload.next(factory, &subject.model);
        let what = format!("write {step}: {write}");
        subject.write(write).await?;
        subject.reopen(&what).await?;
    }
    Ok(())
}

pub(super) async fn a_crash_loses_nothing_that_was_acknowledged<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for seed in seeds(0..2) {
        let mut subject = Subject::new(factory).await?;
        let mut workload = Workload::new(seed);
        for step in 0..35 {
            let write = workload.next(factory, &subject.model);
            let what = seeded(&format!("a crash after write {step}, {write}"), seed);
            subject.write(write).await?;
            let Some(disk) = factory.crashed(&subject.disk) else {
                return skip("`crashed`: a crash image");
            };
            check_recovered(factory, disk, std::slice::from_ref(&subject.model), &what).await?;
        }
    }
    crash_after_each_kind(factory).await?;
    kill_then_crash(factory).await
}

pub(super) async fn a_crash_in_the_middle_leaves_the_old_or_the_new<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut points = 0;
    for seed in seeds(0..2) {
        let mut subject = Subject::new(factory).await?;
        // Start recording crash images.
        drop(factory.crashes(&subject.disk));
        let mut workload = Workload::new(seed);
        for step in 0..30 {
            let write = workload.next(factory, &subject.model);
            let allowed = subject.model.crash_states(&write);
            let what = format!("a crash in write {step}, {write}");
            subject.write(write).await?;
            for (number, disk) in factory.crashes(&subject.disk).into_iter().enumerate() {
                points += 1;
                let what = seeded(&format!("{what}, at point {number}"), seed);
                check_recovered(factory, disk, &allowed, &what).await?;
            }
        }
    }
    if points == 0 {
        skip("`crashes`: crash images from within writes")
    } else {
        crash_inside_each_kind(factory).await
    }
}

pub(super) async fn a_write_that_fails_is_reported<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut failures = 0;
    for operations in 0..OPERATIONS_MAX {
        let mut subject = Subject::new(factory).await?;
        subject.save(1, Some(1), 0).await?;
        subject.append(mixed(factory, 1, 1..6), 0).await?;
        if !factory.fail_after(&subject.disk, operations) {
            return skip("`fail_after`: writes that fail");
        }
        let mut workload = Workload::new(operations);
        for step in 0..60 {
            let write = workload.next(factory, &subject.model);
            if let Err(error) = subject.try_write(&write).await {
                failures += 1;
                let allowed = subject.model.crash_states(&write);
                let what = format!("write {step}, {write}, which partly failed ({error})");
                check_after_failure(&mut subject, allowed, &what).await?;
                break;
            }
            subject.model.apply(&write);
        }
    }
    ensure(
        failures > OPERATIONS_MAX / 2,
        format!("{failures} of {OPERATIONS_MAX} failing disks caused a write error"),
        "an error from every write that the disk fails",
    )?;
    fail_inside_each_kind(factory, Outage::Lasting).await?;
    fail_inside_each_kind(factory, Outage::Once).await
}

/// Checks that a failed write loses no acknowledged write, whether that was acknowledged before or after the
/// failure.
async fn check_after_failure<C, F>(
    subject: &mut Subject<'_, C, F>,
    mut allowed: Vec<Model<C>>,
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    // A node never writes after a failure. If the store acknowledges such a write anyway, it must be durable.
    let term = subject.model.hard_state.term + 1;
    let later =
        HardState { term, voted_for: Some(subject.factory.node_id(3)), commit: 0, ..HardState::default() };
    if subject.try_write(&Write::HardState(later)).await.is_ok() {
        allowed.iter_mut().for_each(|model| model.hard_state = later);
    }
    let Some(disk) = subject.factory.crashed(&subject.disk) else {
        return skip("`crashed`: a crash image after failed writes");
    };
    check_recovered(subject.factory, disk, &allowed, what).await
}

pub(super) async fn damage_is_an_error_and_never_an_empty_log<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.save(3, Some(2), 0).await?;
    subject.append(commands(factory, 1, 1..200), 0).await?;
    subject.append(commands_of(factory, 2, 200..220, 5000), 7).await?;
    subject.truncate(215).await?;
    subject.purge_to(9).await?;
    subject.close();
    let copies: Option<Vec<_>> =
        (0..CORRUPTIONS).map(|number| factory.damaged(&subject.disk, number)).collect();
    let Some(copies) = copies else {
        return skip("`damaged`: a corrupt store. With `OnDisk`, implement `OpenLog::damage`");
    };
    // An error shows that the store has detected a corruption only if the same calls succeed without one.
    subject.reopen("the intact store").await?;
    subject.close();
    let range = subject.model.purged.index + 1..subject.model.last().index + 10;
    for (number, disk) in copies.into_iter().enumerate() {
        // A supervisor restarts a node that has failed, so the first attempt must not discard the corrupt
        // data.
        for attempt in ["first", "second"] {
            let what = format!("corruption {number}, at the {attempt} start");
            // An error at any step is correct. So is success with the right data, if the corruption hit
            // unused bytes.
            let Ok(mut log) = factory.open(&disk).await else { continue };
            let Ok(state) = log.load().await else { continue };
            subject.model.check_state(&what, &state)?;
            let Ok(found) = log.reader().read(range.clone(), u64::MAX).await else { continue };
            ensure_entries_eq(
                format!("{what}, reading {range:?} without an error"),
                &found,
                &subject.model.entries,
            )?;
            break;
        }
    }
    Ok(())
}

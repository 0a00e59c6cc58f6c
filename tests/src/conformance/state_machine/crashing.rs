//! Crashes at any point, and calls that fail.

use fastrand::Rng;
use futures::channel::mpsc;
use futures::{FutureExt, StreamExt};
use openconsensus::{Index, RaftStateMachine, Snapshot, TypeConfig, snapshot_stream};

use super::StateMachineFactory;
use super::durability::{crash_after_each, crash_inside_a_large_batch, crash_inside_each, crash_repeatedly};
use super::failing::{fail_between_flushes, fail_inside_each};
use super::scenario::{LENGTH, Scenario};
use super::script::{BUILD, Step, apply, install};
use super::subject::Subject;
use crate::conformance::faults::Outage;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, seeded, seeds, skip, yield_now};

/// The maximum number of disk operations that succeed before the injected failure.
const OPERATIONS_MAX: u64 = 24;

pub(super) async fn a_crash_loses_no_snapshot<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let later = Subject::at(factory, &scenario, 60).await?.build().await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    for (upto, what) in [(5, "built"), (40, "built"), (60, "installed"), (75, "built")] {
        if what == "installed" {
            subject.install(&later, 4096).await?;
        } else {
            subject.apply_to(upto).await?;
            subject.build().await?;
        }
        let what = format!("a crash after a snapshot of entry {upto} was {what}");
        let Some(disk) = factory.crashed(&subject.disk) else {
            return skip("`crashed`: a crash image");
        };
        let mut found = Subject::recover_from(factory, &scenario, disk, upto, &what).await?;
        let current = found.current(&what).await?;
        ensure_eq(format!("{what}, the current snapshot"), current.meta.last, scenario.log_id(upto))?;
        ensure_eq(format!("{what}, the last entry after the start"), found.at, upto)?;
        found.apply_to(LENGTH).await?;
        found.check(&format!("{what}, and the entries after it")).await?;
    }
    let steps: [&[Step]; 4] = [
        &[install(3), apply(6), BUILD, BUILD],
        // An install of the entry that is applied already, but not yet durable.
        &[apply(9), install(9)],
        &[apply(12), Step::Restart, BUILD, Step::Restart, install(15), Step::Restart],
        &[Step::BreakInstall(60), apply(17), BUILD, Step::BreakInstall(60), install(19)],
    ];
    crash_after_each(factory, &scenario, &steps.concat()).await?;
    crash_repeatedly(factory, &scenario).await
}

pub(super) async fn a_crash_at_any_point_leaves_the_state_of_one_moment<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut points = 0;
    for seed in seeds(0..2) {
        let mut random = Rng::with_seed(seed);
        let mut subject = Subject::new(factory, &scenario).await?;
        drop(factory.crashes(&subject.disk));
        let mut latest = 0;
        for step in 0..10 {
            let before = latest;
            let mut call = "`apply`";
            match random.u8(0..5) {
                0 if 0 < subject.at => {
                    subject.build().await?;
                    call = "`build_snapshot`";
                    latest = subject.at;
                }
                1 if subject.at < LENGTH => {
                    latest = random.u64(subject.at.max(1)..=LENGTH.min(subject.at + 20));
                    let image = Subject::at(factory, &scenario, latest).await?.build().await?;
                    subject.install(&image, 4096).await?;
                    call = "`install_snapshot`";
                }
                _ => subject.apply_to(LENGTH.min(subject.at + random.u64(1..9))).await?,
            }
            for (number, disk) in factory.crashes(&subject.disk).into_iter().enumerate() {
                points += 1;
                let what = seeded(&format!("a crash in step {step}, {call}, at point {number}"), seed);
                check_crash(factory, &scenario, disk, subject.at, [before, latest], &what).await?;
            }
        }
    }
    if points == 0 {
        skip("`crashes`: crash images from within calls")
    } else {
        match crash_inside_a_large_batch(factory).await {
            result @ (Ok(()) | Err(CheckError::Incomplete { .. })) => {
                crash_inside_each(factory, &scenario).await.and(result)
            }
            failure => failure,
        }
    }
}

/// Recovers from a crash image. The current snapshot must be one of `snapshots`, and `upto` is the last entry
/// that the state machine was given.
async fn check_crash<C, F>(
    factory: &F,
    scenario: &Scenario<C>,
    disk: F::Disk,
    upto: Index,
    snapshots: [Index; 2],
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let mut found = Subject::recover_from(factory, scenario, disk, upto, what).await?;
    let current = found.find_current(what).await?.map_or(0, |snapshot| snapshot.meta.last.index);
    ensure(
        snapshots.contains(&current),
        format!("{what}: the current snapshot is of entry {current}"),
        format!("of entry {} or {}", snapshots[0], snapshots[1]),
    )?;
    found.apply_to(LENGTH).await?;
    found.check(&format!("{what}, and all entries applied")).await
}

pub(super) async fn a_crash_while_a_snapshot_arrives_leaves_all_as_before<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (scenario, other) = (Scenario::record(factory, 1).await?, Scenario::record(factory, 2).await?);
    let image = Subject::at(factory, &scenario, 60).await?.build().await?;
    for part in [1, 5, 9] {
        let mut subject = Subject::at(factory, &other, 30).await?;
        let own = subject.build().await?;
        let disk = {
            let (source, data) = mpsc::unbounded();
            let Snapshot { meta, data: start } = image.snapshot(1000);
            let start = start.take(image.bytes.len() / 1000 * part / 10);
            let data = snapshot_stream(start.chain(data));
            let (machine, disk) = subject.machine_and_disk();
            let mut installing = Box::pin(machine.install_snapshot(Snapshot { meta, data }));
            // Let it consume the data that has arrived, and block on the remainder.
            for _ in 0..2000 {
                let ended = (&mut installing).now_or_never();
                let seen = format!("a snapshot that had not arrived yet: {ended:?}");
                ensure(ended.is_none(), seen, "it waits for the end of the stream")?;
                yield_now().await;
            }
            let crashed = factory.crashed(disk);
            drop((installing, source));
            crashed
        };
        let Some(disk) = disk else {
            return skip("`crashed`: a crash image");
        };
        let what = format!("a crash when {part} of 10 parts of a snapshot had arrived");
        let mut found = Subject::recover_from(factory, &other, disk, 30, &what).await?;
        let current = found.current(&what).await?;
        ensure_eq(format!("{what}, the current snapshot"), current.meta, own.meta)?;
        found.scenario = &scenario;
        found.install(&image, 4096).await?;
        found.check(&format!("{what}, then a complete install")).await?;
    }
    Ok(())
}

pub(super) async fn a_call_that_fails_leaves_nothing_half_done<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let image = Subject::at(factory, &scenario, 60).await?.build().await?;
    let mut failures = 0;
    for operations in 0..OPERATIONS_MAX {
        let mut subject = Subject::at(factory, &scenario, 10).await?;
        subject.build().await?;
        if !factory.fail_after(&subject.disk, operations) {
            return skip("`fail_after`: writes that fail");
        }
        let (mut upto, mut snapshots) = (10, [10, 10]);
        let error = loop {
            let result = if upto < 30 {
                let before = upto;
                upto += 4;
                subject.machine().apply(scenario.batch(before, upto).0).await.map(drop)
            } else if upto < 60 && snapshots[1] == 10 {
                snapshots[1] = upto;
                match factory.flush(subject.machine()).await {
                    Ok(()) => subject.machine().build_snapshot().await.map(drop),
                    Err(error) => Err(error),
                }
            } else if upto < 60 {
                (snapshots, upto) = ([snapshots[1], 60], 60);
                subject.machine().install_snapshot(image.snapshot(4096)).await
            } else {
                break None;
            };
            if let Err(error) = result {
                break Some(error);
            }
            snapshots[0] = snapshots[1];
        };
        failures += u64::from(error.is_some());
        let what = match error {
            Some(error) => format!("a call whose writes partly failed ({error})"),
            None => "calls of which none failed".to_string(),
        };
        let Some(disk) = factory.crashed(&subject.disk) else {
            return skip("`crashed`: a crash image after failed calls");
        };
        check_crash(factory, &scenario, disk, upto, snapshots, &what).await?;
    }
    ensure(
        0 < failures,
        format!("none of {OPERATIONS_MAX} failing disks made a call fail"),
        "an error from a call whose writes fail",
    )?;
    fail_inside_each(factory, &scenario, Outage::Lasting).await?;
    fail_inside_each(factory, &scenario, Outage::Once).await?;
    fail_between_flushes(factory, &scenario).await
}

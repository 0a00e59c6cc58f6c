//! Runs a script of calls with crashes after and inside them, and with a second crash after each recovery.

use fastrand::Rng;
use openconsensus::{Payload, TypeConfig};

use super::StateMachineFactory;
use super::promises::Peers;
use super::scenario::{LENGTH, Scenario};
use super::script::{BUILD, Change, FLUSH, Run, Step, apply, install};
use super::sessions::{MANY, accepts_long_log, entry};
use super::subject::Subject;
use crate::conformance::faults::{before_open, ensure_recovery_recorded};
use crate::conformance::verdict::CheckError;

/// Takes `steps` on a new state machine. Checks it after each, and a crash image too if the factory has one.
pub(super) async fn crash_after_each<C, F>(
    factory: &F,
    scenario: &Scenario<C>,
    steps: &[Step],
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let peers = &mut Peers::new(factory, scenario);
    let mut run = Run::new(peers).await?;
    for &step in steps {
        run.step(peers, step).await?;
        // These steps guarantee nothing new, and may leave background work that a copy of real files would
        // race with.
        let is_busy = matches!(
            step,
            Step::Change(Change::Apply(_)) | Step::DropFlush(_) | Step::BreakInstall(_) | Step::Restart
        );
        // The crash comes first, so that an fsync which the call has not awaited gets no time to finish.
        if !is_busy || factory.loses_unsynced_data() {
            run.crash(peers).await?;
        }
        run.check(peers).await?;
    }
    Ok(())
}

/// Continues on the crash image after each call that guarantees durability.
pub(super) async fn crash_repeatedly<C, F>(factory: &F, scenario: &Scenario<C>) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let peers = &mut Peers::new(factory, scenario);
    if !images_can_crash(peers).await? {
        return Err(CheckError::Incomplete {
            untested: "a second crash: the factory's `crashed` does not copy a disk that it has returned itself",
        });
    }
    let mut run = Run::new(peers).await?;
    let lives: [&[Step]; 8] = [
        &[apply(5), BUILD],
        &[apply(9), FLUSH],
        &[install(20)],
        &[FLUSH, Step::Remove],
        &[apply(25), FLUSH],
        &[BUILD],
        // The recovered state may come from this snapshot alone.
        &[apply(29), BUILD],
        &[FLUSH, Step::Remove],
    ];
    for steps in lives {
        for &step in steps {
            run.step(peers, step).await?;
        }
        run = run.crash(peers).await?.unwrap_or(run);
    }
    Ok(())
}

/// Crashes inside each kind of call, and again during and after each recovery.
pub(super) async fn crash_inside_each<C, F>(factory: &F, scenario: &Scenario<C>) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (peers, mut random) = (&mut Peers::new(factory, scenario), Rng::with_seed(0));
    let mut has_recorded = false;
    let can_crash_again = images_can_crash(peers).await?;
    let mut run = Run::new(peers).await?;
    drop(factory.crashes(&run.subject.disk));
    let steps = [
        [apply(3), FLUSH, BUILD, apply(8), FLUSH, BUILD, BUILD],
        [apply(9), Step::Restart, install(17), FLUSH, Step::Remove, install(19), apply(LENGTH - 2)],
    ];
    for step in steps.concat() {
        run.step(peers, step).await?;
        run.crash(peers).await?;
        for (number, disk) in factory.crashes(&run.subject.disk).into_iter().enumerate() {
            let what = format!("{} with a crash at point {number}", run.history());
            if !can_crash_again {
                Run::recover(peers, disk, run.during, what).await?;
                continue;
            }
            let is_recording = before_open(|| factory.crashes(&disk)).is_some();
            has_recorded |= is_recording;
            let mut found = Run::recover(peers, disk, run.during, what.clone()).await?;
            let images = if is_recording { factory.crashes(&found.subject.disk) } else { Vec::new() };
            // Most recoveries take the same steps, so a sample of each covers them.
            for disk in random.choose_multiple(images, 3) {
                Run::recover(peers, disk, run.during, format!("{what}, and another during the recovery"))
                    .await?;
            }
            found.step(peers, FLUSH).await?;
            found.crash(peers).await?;
            // The remains of the interrupted call must not spoil the next of its kind.
            let more = apply(found.subject.at + 2);
            let next = match step {
                Step::Change(Change::Install(_)) if random.bool() => [install(LENGTH), FLUSH],
                Step::Change(Change::Apply(_)) => [more, FLUSH],
                _ => [more, BUILD],
            };
            for step in next {
                found.step(peers, step).await?;
            }
            found.crash(peers).await?;
        }
    }
    ensure_recovery_recorded(has_recorded)
}

/// Crashes inside a batch so large that a store may be tempted to commit it in parts.
pub(super) async fn crash_inside_a_large_batch<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    const COMMANDS: u64 = 1100;
    if !accepts_long_log(factory, MANY + 2).await {
        let untested = "a crash inside a large batch: the factory fails to apply and reopen so many entries";
        return Err(CheckError::Incomplete { untested });
    }
    let batch = (1..=COMMANDS).map(|index| entry(index, Payload::Command(factory.command(index, 0))));
    let scenario = Scenario::of_batches(factory, |_| vec![batch.collect()]).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    drop(factory.crashes(&subject.disk));
    subject.apply_to(1).await?;
    let what = format!("a crash inside a batch of {COMMANDS} commands");
    for disk in Rng::with_seed(0).choose_multiple(factory.crashes(&subject.disk), 16) {
        Subject::recover_from(factory, &scenario, disk, 1, &what).await?;
    }
    Ok(())
}

/// Whether `crashed` also works on a crash image. No state machine opens the first image, so only the factory
/// can spoil the second.
async fn images_can_crash<C, F>(peers: &mut Peers<'_, C, F>) -> Result<bool, CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (factory, mut run) = (peers.factory, Run::new(peers).await?);
    run.step(peers, apply(3)).await?;
    run.step(peers, BUILD).await?;
    let Some(disk) =
        factory.crashed(&run.subject.disk).and_then(|image| before_open(|| factory.crashed(&image))?)
    else {
        return Ok(false);
    };
    Ok(Run::recover(peers, disk, run.promises, String::new()).await.is_ok())
}

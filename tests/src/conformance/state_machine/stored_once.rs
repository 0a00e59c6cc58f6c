//! A state that is durable without a snapshot. These checks pass if `make_durable` always returns `None`.

use std::io::ErrorKind;

use futures::future::join;
use openconsensus::{Index, RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::durability::crash_after_each;
use super::image::Image;
use super::promises::ensure_covers;
use super::scenario::{LENGTH, Scenario};
use super::script::{BUILD, Change, FLUSH, Job, Step, apply, install};
use super::subject::Subject;
use crate::conformance::faults::TO_THE_END;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, ensure_ok, fail};

pub(super) async fn a_durable_state_needs_no_snapshot<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    // A dropped future must leave the state intact.
    if subject.machine().make_durable().is_none() {
        subject.apply_to(10).await?;
        ensure(
            subject.machine().make_durable().is_none(),
            "`make_durable` returns `None` at start, and `Some` after an `apply`",
            "`Some` always or never; the node asks only at start, so the state is stored twice",
        )?;
        let is_persistent = 0 < subject.restart_from("without a snapshot").await?;
        let untested = "`make_durable`: it returns `None` although the state survives a restart, so that state is stored twice. \
                        If this is a wrapper, forward every method that has a default";
        return if is_persistent { Err(CheckError::Incomplete { untested }) } else { Ok(()) };
    }
    subject.has_dropped_job = true;
    ensure_ok("removing a snapshot where there is none", subject.machine().remove_snapshot().await)?;
    subject.apply_to(10).await?;
    drop(factory.crashes(&subject.disk));
    make_durable(&mut subject, 15).await?;
    for disk in factory.crashes(&subject.disk) {
        check_recovery(&subject, disk, 0, "a crash during `make_durable`").await?;
    }
    check_losses(&mut subject, 10, "`make_durable` at entry 10").await?;

    // Without the factory's `flush`: a snapshot must cover what is durable.
    make_durable(&mut subject, 15).await?;
    let built = ensure_ok("a build after `make_durable`", subject.machine().build_snapshot().await)?;
    ensure_eq("a snapshot after `make_durable`, its last entry", built.last, scenario.log_id(15))?;
    remove_snapshot(&mut subject, "built").await?;

    let later = Subject::at(factory, &scenario, 40).await?.build().await?;
    subject.install(&later, 4096).await?;
    remove_snapshot(&mut subject, "installed").await?;

    subject.apply_to(50).await?;
    let image = subject.build().await?;
    let mut peer = Subject::new(factory, &scenario).await?;
    peer.install(&image, 4096).await?;
    peer.check("a snapshot that was built after `remove_snapshot`, installed on a peer").await?;
    crash_after_each(factory, &scenario, &flushes()).await?;
    crash_after_each(factory, &scenario, &builds_on_demand()).await
}

/// Flushes that a state machine may wrongly take for unnecessary.
fn flushes() -> Vec<Step> {
    // Entry 1 is blank, entry 4 is a membership, and entry 8 is a retry if there are sessions.
    let mut steps = [1, 3, 4, 7, 8].map(|upto| [apply(upto), FLUSH]).concat();
    steps.extend([apply(11), Step::Restart, FLUSH]);
    for (upto, polls) in [(12, 0), (14, 1), (15, 2)] {
        steps.extend([apply(upto), Step::DropFlush(polls), FLUSH]);
    }
    // A batch that overlaps one flush needs the next.
    let turns = (0..=4).map(|lead| (lead, TO_THE_END)).chain([(0, 1), (0, 2)]);
    for (at, (lead, pause)) in (17..).step_by(6).zip(turns) {
        steps.extend([
            apply(at),
            Step::Overlap { job: Job::Flush, lead, change: Change::Apply(at + 4), pause },
            FLUSH,
        ]);
    }
    // A flush of the old state must not undo an install.
    for (at, lead) in [(60, 0), (65, 1), (70, 2)] {
        let change = Change::Install(at + 3);
        steps.extend([
            apply(at),
            Step::Overlap { job: Job::Flush, lead, change, pause: TO_THE_END },
            FLUSH,
            Step::Remove,
        ]);
    }
    // An install may replace the file that a flush must fsync.
    steps.extend([apply(75), FLUSH]);
    // An fsync that is already in flight does not cover a later batch.
    for (at, polls) in [(77, 0), (81, 1), (86, 2)] {
        steps.extend([apply(at), Step::DropFlush(polls), apply(at + 2), FLUSH]);
    }
    steps
}

/// A node first builds when a peer needs it, which may be in any of these states.
fn builds_on_demand() -> Vec<Step> {
    let states: [&[Step]; 6] = [
        &[apply(8), FLUSH, Step::Restart],
        &[],
        &[apply(12), FLUSH, apply(17)],
        &[install(25), FLUSH, Step::Remove],
        // Sessions expire, so rows of the earlier snapshots are gone.
        &[apply(55), FLUSH],
        &[install(60), apply(62), FLUSH, Step::Remove, Step::Restart],
    ];
    states.map(|steps| [steps, &[BUILD, FLUSH, Step::Remove]].concat()).concat()
}

/// Makes the applied entries durable, and meanwhile applies those up to `upto`.
async fn make_durable<C, F>(subject: &mut Subject<'_, C, F>, upto: Index) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let Some(flushing) = subject.machine().make_durable() else {
        return fail("`make_durable` returns `None` after `Some`", "`Some` always or never");
    };
    // The future may hold a lock that `apply` needs, so both must be polled.
    let (flushed, applied) = join(flushing, subject.apply_to(upto)).await;
    applied?;
    match flushed {
        Err(error) if error.kind() == ErrorKind::WouldBlock => subject.make_durable().await.map(drop),
        flushed => ensure_ok("`make_durable`", flushed),
    }
}

/// Removes the snapshot of the last applied entry, as a node does.
async fn remove_snapshot<C, F>(subject: &mut Subject<'_, C, F>, origin: &str) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (at, what) = (subject.at, format!("`remove_snapshot` of a snapshot that was {origin}"));
    let (image, open) = (subject.current(&what).await?, subject.find_current(&what).await?);
    make_durable(subject, at).await?;
    drop(subject.factory.crashes(&subject.disk));
    ensure_ok(&what, subject.machine().remove_snapshot().await)?;
    subject.check(&what).await?;
    if let Some(open) = open {
        let read = Image::of(&format!("{what}, a stream that was open"), open).await?;
        ensure(read.bytes == image.bytes, format!("{what}: an open stream has other bytes"), "the same")?;
    }
    let current = subject.find_current(&what).await?.map(|snapshot| snapshot.meta.last);
    ensure(
        current.is_none(),
        format!("{what}: `current_snapshot` still returns one"),
        "`None`; implement or forward `remove_snapshot`, or the state is stored twice",
    )?;
    for disk in subject.factory.crashes(&subject.disk) {
        check_recovery(subject, disk, at, &format!("a crash during {what}")).await?;
    }
    check_losses(subject, at, &what).await
}

/// Fails unless the entries up to `durable` survive a crash, if the factory can stage one, and a restart.
async fn check_losses<C, F>(
    subject: &mut Subject<'_, C, F>,
    durable: Index,
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    if let Some(disk) = subject.factory.crashed(&subject.disk) {
        check_recovery(subject, disk, durable, &format!("a crash after {what}")).await?;
    }
    let recovered = subject.restart_from(what).await?;
    ensure_covers(&format!("a restart after {what}"), recovered, durable)
}

async fn check_recovery<C, F>(
    subject: &Subject<'_, C, F>,
    disk: F::Disk,
    durable: Index,
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let mut found = Subject::recover_from(subject.factory, subject.scenario, disk, subject.at, what).await?;
    ensure_covers(what, found.at, durable)?;
    found.apply_to(LENGTH).await?;
    found.check(&format!("{what}, and all entries applied")).await
}

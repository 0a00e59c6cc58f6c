//! Building snapshots concurrently with other calls.

use bytes::Bytes;
use futures::future::join;
use futures::{FutureExt, StreamExt, TryStreamExt};
use openconsensus::{RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::durability::crash_after_each;
use super::image::Image;
use super::promises::Peers;
use super::scenario::{LENGTH, Scenario};
use super::script::{Change, Job, Run, Step, apply};
use super::subject::Subject;
use crate::conformance::faults::TO_THE_END;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, ensure_ok, fail, skip, yield_now};

/// The moment may also be an earlier or a later one. Reports expose the name, so it stays.
pub(super) async fn a_snapshot_is_of_the_moment_when_it_was_asked_for<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    // Entries are applied before the build is first polled, and concurrently with it.
    for (before, concurrently) in [(31, 31), (31, LENGTH), (40, 50), (50, 51)] {
        let mut subject = Subject::at(factory, &scenario, 20).await?;
        subject.flush().await?;
        subject.apply_to(30).await?;
        let building = subject.machine().build_snapshot();
        subject.apply_to(before).await?;
        let applying = async {
            for upto in before + 1..=concurrently {
                subject.apply_to(upto).await?;
                yield_now().await;
            }
            Ok(())
        };
        let (meta, applied) = join(building, applying).await;
        applied?;
        let what = format!(
            "a snapshot requested at entry 30, with entries up to {concurrently} applied concurrently"
        );
        let meta = ensure_ok(&what, meta)?;
        let covered = meta.applied_state();
        let Some(at) = scenario.position(meta.last).filter(|at| (20..=concurrently).contains(at)) else {
            return fail(format!("{what}: it ends with {}", meta.last), "an entry that was applied by then");
        };
        ensure_eq(format!("{what}, its applied state"), covered, scenario.applied[at as usize].clone())?;
        subject.check(&format!("{what}, the state machine itself")).await?;
        let image = subject.current(&what).await?;
        ensure_eq(format!("{what}, the current snapshot"), &image.meta, &meta)?;
        let mut other = Subject::new(factory, &scenario).await?;
        other.install(&image, 10_000).await?;
        other.check(&format!("{what}, installed elsewhere")).await?;
    }
    // The build runs while a batch is half applied, and a batch is applied while the build is half done.
    let short = [(0, 1), (0, 2), (0, 3), (0, 5), (1, 1), (1, 2), (2, 2)];
    let short: Vec<_> = short.into_iter().chain((1..=4).map(|lead| (lead, TO_THE_END))).collect();
    let peers = &mut Peers::new(factory, &scenario);
    for (entries, turns) in [(8, &short[..]), (44, &[(0, 1), (0, 2)])] {
        let mut run = Run::new(peers).await?;
        run.step(peers, apply(2)).await?;
        for &(lead, pause) in turns {
            let change = Change::Apply(run.subject.at + entries);
            run.step(peers, Step::Overlap { job: Job::Build, lead, change, pause }).await?;
            run.check(peers).await?;
        }
    }
    Ok(())
}

pub(super) async fn a_snapshot_that_was_built_is_current<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    for upto in [1, 5, 40, LENGTH] {
        subject.apply_to(upto).await?;
        let image = subject.build().await?;
        let what = format!("a snapshot of entry {upto}");
        // A second build at the same entry must work too.
        subject.build().await?;
        subject.restart(&what).await?;
        let again = subject.current(&format!("{what}, after a restart")).await?;
        ensure_eq(format!("{what}, after a restart"), &again.meta.last, &image.meta.last)?;
        let mut other = Subject::new(factory, &scenario).await?;
        other.install(&again, 777).await?;
        other.check(&format!("{what}, installed elsewhere")).await?;
    }
    Ok(())
}

pub(super) async fn a_build_that_is_dropped_leaves_the_snapshot_before_it<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    for (before, polls) in [(0, 0), (0, 1), (20, 0), (20, 1), (20, 2), (20, 3), (20, 50)] {
        let mut subject = Subject::at(factory, &scenario, before).await?;
        if 0 < before {
            subject.build().await?;
        }
        subject.apply_to(LENGTH).await?;
        subject.flush().await?;
        let mut building = subject.machine().build_snapshot();
        let mut is_built = false;
        for _ in 0..polls {
            is_built = is_built || (&mut building).now_or_never().is_some();
            if is_built {
                break;
            }
            yield_now().await;
        }
        drop(building);
        subject.has_dropped_job = true;
        let what = format!("a build of entry {LENGTH} that was polled {polls} times and dropped");
        let first = subject.find_current(&what).await?.map_or(0, |snapshot| snapshot.meta.last.index);
        // A build that was polled may have finished in the background just before it was dropped.
        let is_allowed = first == if is_built { LENGTH } else { before } || (0 < polls && first == LENGTH);
        let seen = format!("{what}: the current snapshot is of entry {first}");
        ensure(is_allowed, seen, format!("of entry {before}, if the build did not finish"))?;
        subject.restart(&what).await?;
        let again = subject.find_current(&what).await?.map_or(0, |snapshot| snapshot.meta.last.index);
        ensure_eq(format!("{what}, the last entry of the current snapshot after a restart"), again, first)?;
        if 0 < first {
            let image = subject.current(&what).await?;
            let mut other = Subject::new(factory, &scenario).await?;
            other.install(&image, 4096).await?;
            other.check(&format!("{what}, the current snapshot installed elsewhere")).await?;
        }
        // The dropped build does not affect the next one.
        subject.build().await?;
    }
    Ok(())
}

pub(super) async fn a_build_that_ends_late_does_not_replace_a_later_snapshot<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let later = Subject::at(factory, &scenario, 60).await?.build().await?;
    let mut subject = Subject::at(factory, &scenario, 30).await?;
    let building = subject.machine().build_snapshot();
    subject.install(&later, 4096).await?;
    let what = "a build of entry 30 that ends after a snapshot of entry 60 was installed";
    ensure_ok(what, building.await)?;
    let current = subject.current(what).await?;
    ensure_eq(format!("{what}, the current snapshot"), current.meta.last, later.meta.last)?;
    subject.check(what).await?;
    subject.restart(what).await?;
    let current = subject.current(what).await?;
    ensure_eq(format!("{what}, the current snapshot after a restart"), current.meta.last, later.meta.last)?;
    // The install also arrives at each stage of a build, and the reverse.
    let turns = (0..=4).map(|lead| (lead, TO_THE_END)).chain([(0, 1), (0, 2)]);
    let steps = (1..).zip(turns).flat_map(|(round, (lead, pause))| {
        [
            apply(4 * round),
            Step::Overlap { job: Job::Build, lead, change: Change::Install(4 * round + 3), pause },
        ]
    });
    let steps: Vec<_> = steps.chain([Step::Restart]).collect();
    crash_after_each(factory, &scenario, &steps).await
}

pub(super) async fn a_stream_outlives_its_snapshot<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::at(factory, &scenario, 45).await?;
    let image = subject.build().await?;
    let what = "the stream of a snapshot that another one has replaced";
    let mut streams = Vec::new();
    // One stream is partly read, and the other not at all.
    for is_started in [true, false] {
        let mut data = subject.find_current(what).await?.map(|snapshot| snapshot.data).into_iter();
        let mut data = data.next().expect("the snapshot was just built");
        let first = if is_started { data.next().await } else { None };
        streams.push((first, data));
    }
    subject.apply_to(60).await?;
    let built = subject.build().await?;
    for (first, data) in streams {
        let mut bytes = ensure_ok(what, first.transpose())?.unwrap_or_default().to_vec();
        let remaining: Vec<Bytes> = ensure_ok(what, data.try_collect().await)?;
        bytes.extend(remaining.concat());
        let seen = format!("{what}: {} bytes", bytes.len());
        ensure(bytes == image.bytes, seen, format!("the {} bytes that it had", image.bytes.len()))?;
        let mut other = Subject::new(factory, &scenario).await?;
        let image = Image { meta: image.meta.clone(), bytes: bytes.into() };
        other.install(&image, 4096).await?;
        other.check(&format!("{what}, installed elsewhere")).await?;
    }
    let what = "the stream of a snapshot that an install has replaced";
    let open = subject.find_current(what).await?.expect("the snapshot was just built");
    let later = Subject::at(factory, &scenario, LENGTH).await?.build().await?;
    subject.install(&later, 4096).await?;
    ensure(Image::of(what, open).await?.bytes == built.bytes, format!("{what}: other bytes"), "the same")
}

pub(super) async fn a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let what = "the corrupted snapshot of entry 30";
    // Replace it with a snapshot of the same state, and with one of a later state.
    for upto in [30, 35] {
        let mut subject = Subject::at(factory, &scenario, 30).await?;
        subject.build().await?;
        if !factory.damage_snapshot(&subject.disk) {
            return skip(
                "`damage_snapshot`: a way to corrupt the stored snapshot. With `OnDisk`, no file is in `OpenStateMachine::snapshots`",
            );
        }
        expect_read_error(subject.machine(), what).await?;
        subject.check(&format!("after an attempt to read {what}")).await?;
        subject.apply_to(upto).await?;
        let image = subject.build().await?;
        subject.restart(&format!("a snapshot that replaces {what}")).await?;
        let mut other = Subject::new(factory, &scenario).await?;
        other.install(&image, 4096).await?;
        other.check(&format!("a snapshot that replaces {what}, installed elsewhere")).await?;
    }
    let mut subject = Subject::at(factory, &scenario, 30).await?;
    subject.build().await?;
    factory.damage_snapshot(&subject.disk);
    subject.close();
    let mut machine = ensure_ok(format!("{what}, opening"), factory.open(&subject.disk).await)?;
    let applied = ensure_ok(format!("{what}, the applied state"), machine.applied_state().await)?;
    let applied = applied.last_applied.index;
    if 0 < applied && applied < 30 {
        let found = ensure_ok(
            format!("{what}, with the state at entry {applied}"),
            machine.current_snapshot().await,
        )?;
        let covers = found.map_or(0, |snapshot| snapshot.meta.last.index);
        ensure_eq(format!("{what}, the last entry in its metadata"), covers, 30)?;
    }
    expect_read_error(&mut machine, &format!("{what}, after a restart")).await
}

/// Fails unless reading the current snapshot returns an error.
async fn expect_read_error<C: TypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
    what: &str,
) -> Result<(), CheckError> {
    let seen = match machine.current_snapshot().await {
        Err(_) => return Ok(()),
        Ok(None) => "no snapshot".to_string(),
        Ok(Some(snapshot)) => match snapshot.data.try_collect::<Vec<Bytes>>().await {
            Err(_) => return Ok(()),
            Ok(chunks) => format!("{} bytes", chunks.concat().len()),
        },
    };
    fail(format!("{what}: {seen}"), "an error")
}

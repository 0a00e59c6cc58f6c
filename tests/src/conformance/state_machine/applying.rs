//! Batches, responses, the applied state, restarts.

use fastrand::Rng;
use futures::FutureExt;
use openconsensus::{AppliedState, RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::digests::check_digests;
use super::scenario::{LENGTH, Scenario};
use super::subject::Subject;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, ensure_ok, seeded, seeds};

pub(super) async fn a_new_state_machine_has_applied_nothing<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let disk = factory.disk();
    for round in ["a new state machine", "a reopened one"] {
        let mut machine = ensure_ok(format!("opening {round}"), factory.open(&disk).await)?;
        let applied = ensure_ok(format!("the applied state of {round}"), machine.applied_state().await)?;
        ensure_eq(format!("the applied state of {round}"), applied, AppliedState::default())?;
        let current = ensure_ok("the current snapshot", machine.current_snapshot().await)?;
        ensure(current.is_none(), format!("{round} has the snapshot {current:?}"), "none")?;
    }
    Ok(())
}

pub(super) async fn each_command_has_its_response_in_order<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    // The scenario was recorded one entry at a time. Batching must not change the results.
    let scenario = Scenario::record(factory, 1).await?;
    ensure(
        scenario.contents.iter().any(|contents| *contents != scenario.contents[0]),
        "no sample command changes the factory's `contents`",
        "contents that reveal the commands; otherwise the suite cannot see a lost write",
    )?;
    for batch in [1, 2, 7, 30, LENGTH] {
        let mut subject = Subject::new(factory, &scenario).await?;
        while subject.at < LENGTH {
            subject.apply_to((subject.at + batch).min(LENGTH)).await?;
            subject.check(&format!("in batches of {batch}, at entry {}", subject.at)).await?;
        }
    }
    Ok(())
}

pub(super) async fn entries_without_a_command_are_applied_too<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    // Entry 1 is blank, entry 4 is a membership, and so on. The snapshot's metadata shows what was applied.
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    for upto in [1, 3, 4, 9, 10, 13, 19, 20, 22] {
        subject.apply_to(upto).await?;
        subject.check(&format!("at entry {upto}")).await?;
        subject.build().await?;
        subject.restart(&format!("at entry {upto}")).await?;
    }
    Ok(())
}

pub(super) async fn two_instances_do_the_same<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 2).await?;
    let (mut one, mut other) =
        (Subject::new(factory, &scenario).await?, Subject::new(factory, &scenario).await?);
    one.apply_to(40).await?;
    for upto in 1..=25 {
        other.apply_to(upto).await?;
    }
    // One instance reaches entry 40 by applying, and the other by installing its snapshot. Then both apply
    // the same entries.
    let image = one.build().await?;
    other.install(&image, 5000).await?;
    other.check("an instance that installed the snapshot of another").await?;
    for upto in [41, 50, 51, 70, LENGTH] {
        one.apply_to(upto).await?;
        other.apply_to(upto).await?;
        one.check("the instance that applied everything").await?;
        other.check("the instance that installed a snapshot").await?;
    }
    // A snapshot of the second instance gives a third one the same state.
    let image = other.build().await?;
    let mut third = Subject::new(factory, &scenario).await?;
    third.install(&image, 5000).await?;
    third.check("an instance that installed the snapshot of one that had installed a snapshot").await?;
    check_digests(factory, &scenario).await
}

pub(super) async fn a_restart_finds_state_and_applied_state_of_one_moment<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    for upto in 1..=20 {
        subject.apply_to(upto).await?;
        subject.restart(&format!("at entry {upto}")).await?;
    }
    let image = subject.build().await?;
    subject.apply_to(35).await?;
    for round in ["with entries after a snapshot", "a second restart"] {
        subject.restart(round).await?;
        let found = subject.current(round).await?;
        ensure_eq(format!("{round}, the current snapshot"), &found.meta, &image.meta)?;
    }
    subject.apply_to(LENGTH).await?;
    subject.restart("at the end").await
}

pub(super) async fn who_works_does_not_say_that_it_has_failed<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let image = Subject::at(factory, &scenario, 60).await?.build().await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    let mut failed = subject.machine().failed();
    for step in ["opened", "applied entries", "built a snapshot", "installed a snapshot"] {
        match step {
            "applied entries" => subject.apply_to(30).await?,
            "built a snapshot" => drop(subject.build().await?),
            "installed a snapshot" => subject.install(&image, 4096).await?,
            _ => {}
        }
        let seen = (&mut failed).now_or_never();
        ensure(seen.is_none(), format!("after it {step}, `failed` returned {seen:?}"), "it stays pending")?;
    }
    Ok(())
}

pub(super) async fn a_random_workload_does_as_the_story<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    for seed in seeds(0..3) {
        let mut random = Rng::with_seed(seed);
        let mut subject = Subject::new(factory, &scenario).await?;
        let mut latest = 0;
        for step in 0..30 {
            let what = seeded(&format!("step {step}, at entry {}", subject.at), seed);
            match random.u8(0..8) {
                0 if 0 < subject.at => {
                    subject.build().await?;
                    latest = subject.at;
                }
                1 => subject.restart(&what).await?,
                2 if subject.at < LENGTH => {
                    let other = random.u64(subject.at.max(1)..=LENGTH.min(subject.at + 20));
                    let image = Subject::at(factory, &scenario, other).await?.build().await?;
                    subject.install(&image, random.usize(100..9000)).await?;
                    latest = other;
                }
                _ => subject.apply_to(LENGTH.min(subject.at + random.u64(1..6))).await?,
            }
            subject.check(&what).await?;
            let current = subject.find_current(&what).await?.map_or(0, |snapshot| snapshot.meta.last.index);
            ensure_eq(format!("{what}, the last entry of the current snapshot"), current, latest)?;
        }
    }
    Ok(())
}

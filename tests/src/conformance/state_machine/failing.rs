//! Fails each disk operation of each kind of call, and continues wherever a node would.

use std::io::ErrorKind;
use std::panic::AssertUnwindSafe;

use futures::{FutureExt, TryStreamExt};
use openconsensus::{Index, RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::promises::Peers;
use super::scenario::{LENGTH, Scenario};
use super::script::{BUILD, Change, FLUSH, Job, Run, Step, apply, install};
use crate::conformance::faults::{Outage, Sweep};
use crate::conformance::verdict::{CheckError, ensure, outcome};

/// More disk operations than any check makes.
const NEVER: u64 = 1 << 30;

pub(super) async fn fail_inside_each<C, F>(
    factory: &F,
    scenario: &Scenario<C>,
    outage: Outage,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let peers = &mut Peers::new(factory, scenario);
    for step in [apply(9), FLUSH, BUILD, install(9), Step::Remove] {
        let mut sweep = Sweep::default();
        while let Some(operations) = sweep.operations() {
            let mut run = Run::new(peers).await?;
            let mut failed = run.subject.machine().failed();
            let flush = matches!(step, Step::Remove).then_some(FLUSH);
            for step in [apply(2), BUILD, apply(4)].into_iter().chain(flush) {
                run.step(peers, step).await?;
            }
            let is_injected = match outage {
                Outage::Lasting => factory.fail_after(&run.subject.disk, operations),
                Outage::Once => factory.fail_once(&run.subject.disk, operations),
            };
            if !is_injected {
                return Err(outage.untested());
            }
            run.events.push(outage.describe(operations));
            let result = run.try_step(peers, step).await?;
            sweep.record(result.is_ok(), factory.supplied_disk(&run.subject.disk));
            run.events.push(format!("which returns {}", outcome(&result)));
            run.crash(peers).await?;
            let before = run.subject.at;
            if let (Step::Change(Change::Apply(upto)), Err(_)) = (step, &result) {
                check_contents(&mut run, &[before, upto]).await?;
            }
            if result.as_ref().is_err_and(|error| stops_node(step, error.kind()))
                || (&mut failed).now_or_never().is_some()
            {
                continue;
            }
            if outage == Outage::Lasting {
                factory.fail_after(&run.subject.disk, NEVER);
            }
            let is_readable = check_contents(&mut run, &[before]).await?;
            // The suite cannot tell whether it has ended a lasting outage, so a read may still fail after
            // one.
            if is_readable && outage == Outage::Once || can_read_snapshot(&mut run).await {
                let what = run.history();
                let checked = peers.check(&mut run.subject, run.promises, &what).await;
                // Work in the background may have met the fault, and report it only now. The node then stops.
                if checked.is_err()
                    && !can_read_snapshot(&mut run).await
                    && (&mut failed).now_or_never().is_some()
                {
                    continue;
                }
                checked?;
            }
            // Later calls may fail too, but one that succeeds must keep its contract.
            for step in [FLUSH].into_iter().chain(result.is_err().then_some(step)) {
                if run.try_step(peers, step).await?.is_err() || (&mut failed).now_or_never().is_some() {
                    break;
                }
                run.crash(peers).await.map_err(|error| error.after("`failed` has not resolved"))?;
            }
        }
    }
    Ok(())
}

/// Fails one operation of many batches, which reaches a periodic fsync. If the node would continue, a flush
/// must cover them all.
pub(super) async fn fail_between_flushes<C, F>(factory: &F, scenario: &Scenario<C>) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let peers = &mut Peers::new(factory, scenario);
    // Some runs end soon after the failure, before a compaction can rewrite what it has lost.
    let short = (0..LENGTH / 5).map(|operations| (operations, 5 * (operations + 1)));
    'attempts: for (operations, end) in (0..40).map(|operations| (operations, LENGTH)).chain(short) {
        let mut run = Run::new(peers).await?;
        let mut failed = run.subject.machine().failed();
        factory.fail_once(&run.subject.disk, operations);
        for step in (5..=end).step_by(5).map(apply).chain([FLUSH]) {
            if run.try_step(peers, step).await?.is_err() || (&mut failed).now_or_never().is_some() {
                continue 'attempts;
            }
        }
        let what =
            format!("{}, which neither a call nor `failed` reports", Outage::Once.describe(operations));
        run.crash(peers).await.map_err(|error| error.after(&what))?;
    }
    Ok(())
}

/// Whether `current_snapshot` and its stream return no error.
async fn can_read_snapshot<C, F>(run: &mut Run<'_, C, F>) -> bool
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    match run.subject.machine().current_snapshot().await {
        Ok(Some(snapshot)) => snapshot.data.try_collect::<Vec<_>>().await.is_ok(),
        Ok(None) => true,
        Err(_) => false,
    }
}

pub(super) fn stops_node(step: Step, error: ErrorKind) -> bool {
    match step {
        Step::Job(Job::Build) | Step::Remove => false,
        Step::Job(Job::Flush) => error != ErrorKind::WouldBlock,
        Step::Change(Change::Install(_)) => !matches!(error, ErrorKind::StorageFull | ErrorKind::InvalidData),
        _ => true,
    }
}

/// Returns whether the contents are readable. If so, they must be those of one of the `allowed` entries.
async fn check_contents<C, F>(run: &mut Run<'_, C, F>, allowed: &[Index]) -> Result<bool, CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (factory, scenario) = (run.subject.factory, run.subject.scenario);
    // A factory may unwrap the error of a store that has failed.
    let reading = AssertUnwindSafe(async { factory.contents(run.subject.machine()).await });
    let Ok(Ok(contents)) = reading.catch_unwind().await else { return Ok(false) };
    ensure(
        allowed.iter().any(|at| scenario.contents[*at as usize] == contents),
        format!("{}: the contents have changed", run.history()),
        format!("those of entry {}; otherwise the node serves a wrong state", allowed[0]),
    )?;
    Ok(true)
}

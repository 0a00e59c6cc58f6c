//! Restarts on what an I/O error has left in the page cache.

use std::io;

use futures::FutureExt;
use openconsensus::{RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::failing::stops_node;
use super::promises::{Peers, Promises};
use super::scenario::Scenario;
use super::script::{BUILD, FLUSH, Job, Run, Step, apply, install};
use crate::conformance::each_call::{Attempts, report_refusals};
use crate::conformance::faults::{Backoff, try_open};
use crate::conformance::verdict::{CheckError, outcome};
use crate::disk::Disk;

const DECLINES_MAX: u32 = 8;
const ON_DISK: &str = "only `OnDisk` gets this check";

pub(super) async fn a_restart_after_an_io_error_finds_only_what_is_durable<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let peers = &mut Peers::new(factory, &scenario);
    let mut has_refused = false;
    // Entry 20 takes several pages, so that the next write does not happen to repeat all that a failed fsync
    // has lost.
    for (applied, step) in [(4, apply(21)), (21, FLUSH), (21, BUILD), (4, install(21)), (4, Step::Remove)] {
        let mut attempts = Attempts::at_every_call();
        while !attempts.is_done() {
            let (mut run, disk) = used(peers, applied).await?;
            if matches!(step, Step::Remove) {
                run.step(peers, FLUSH).await?;
            }
            let mut failed = run.subject.machine().failed();
            let (fault, result) = attempts.run(&disk, attempt(&mut run, peers, step)).await;
            let (Some(fault), result) = (fault, result?) else { continue };
            run.events.push(format!("{fault}, which returns {}", outcome(&result)));
            let stops = result.as_ref().is_err_and(|error| stops_node(step, error.kind()))
                || (&mut failed).now_or_never().is_some();
            if !stops {
                // The node goes on, and purges its log if the next flush succeeds.
                let before = run.promises;
                if attempt(&mut run, peers, FLUSH).await?.is_err() || (&mut failed).now_or_never().is_some() {
                    run.promises = before;
                }
                run.crash(peers).await?;
            }
            drop(failed);
            if stops || fault.is_fsync() {
                for (disk, how) in fault.restarts(&disk, || run.subject.close()) {
                    has_refused |=
                        !restart(peers, &disk, run.promises, format!("{}, {how}", run.history())).await?;
                }
            }
        }
    }
    let (run, running) = used(peers, 21).await?;
    let mut attempts = Attempts::at_fsyncs_of_files();
    while !attempts.is_done() {
        let disk = running.killed();
        let (Some(fault), machine) = attempts.run(&disk, try_start(factory, &disk)).await else { continue };
        for (disk, how) in fault.restarts(&disk, || drop(machine)) {
            has_refused |= !restart(peers, &disk, run.promises, format!("a start, {fault}, {how}")).await?;
        }
    }
    report_refusals(has_refused)
}

/// Takes a step. Like a node, it repeats a flush that is declined, though only a few times.
async fn attempt<'a, C, F>(
    run: &mut Run<'a, C, F>,
    peers: &mut Peers<'a, C, F>,
    step: Step,
) -> Result<io::Result<()>, CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let mut backoff = Backoff::default();
    for _ in 0..DECLINES_MAX {
        match run.try_step(peers, step).await? {
            Err(error) if matches!(step, Step::Job(Job::Flush)) && !stops_node(step, error.kind()) => {
                backoff.wait().await
            }
            result => return Ok(result),
        };
    }
    Ok(Err(io::ErrorKind::WouldBlock.into()))
}

async fn used<'a, C, F>(
    peers: &mut Peers<'a, C, F>,
    applied: u64,
) -> Result<(Run<'a, C, F>, Disk), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let mut run = Run::new(peers).await?;
    for step in [apply(2), BUILD, apply(applied)] {
        run.step(peers, step).await?;
    }
    let disk = peers.factory.supplied_disk(&run.subject.disk).expect(ON_DISK);
    Ok((run, disk))
}

/// Starts the state machine, and cuts the power after each of two flushes. Returns `false` if it starts only
/// after a reboot.
async fn restart<C, F>(
    peers: &mut Peers<'_, C, F>,
    disk: &Disk,
    promises: Promises,
    what: String,
) -> Result<bool, CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let factory = peers.factory;
    let wrap = |disk: &Disk| factory.wrap_supplied_disk(disk).expect(ON_DISK);
    let mut found = match Run::recover(peers, wrap(disk), promises, what.clone()).await {
        Err(_) if try_start(factory, &disk.unused()).await.is_none() => {
            let what = format!("{what}, which fails, then a reboot");
            return Run::recover(peers, wrap(&disk.crashed()), promises, what).await.map(|_| false);
        }
        found => found?,
    };
    found.step(peers, FLUSH).await?;
    found.crash(peers).await?;
    found.step(peers, apply(found.subject.at + 2)).await?;
    found.step(peers, FLUSH).await?;
    found.crash(peers).await.map(|_| true)
}

async fn try_start<C: TypeConfig, F: StateMachineFactory<C>>(factory: &F, disk: &Disk) -> Option<F::Machine> {
    let mut machine = try_open(factory.open(&factory.wrap_supplied_disk(disk)?)).await?;
    machine.applied_state().await.ok().map(|_| machine)
}

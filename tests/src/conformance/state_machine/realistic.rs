//! Batches and states as large as those of a busy node, writes inside a build, and I/O errors inside a
//! command.

use std::time::Duration;

use fastrand::Rng;
use futures::future::join;
use openconsensus::{Index, Payload, RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::image::Image;
use super::promises::ensure_covers;
use super::scenario::{LENGTH, Scenario};
use super::sessions::{accepts_long_log, entry};
use super::subject::Subject;
use crate::conformance::equality::{Response, same_sessions};
use crate::conformance::faults::{LONG_BATCH, OPEN_FAILURES, OPERATIONS_MAX, try_open};
use crate::conformance::fields::ensure_same;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, ensure_ok, fail, outcome};
use crate::disk::{Disk, Failure, Faults};

/// The commands of a batch that exceeds a database's cache and fills its own log, and their size.
const HEAVY: (u64, usize) = (20, 500_000);
const LIGHT: (u64, usize) = (2, 0);
/// The crash images that are checked for each large call.
const IMAGES: usize = 16;
/// A build is no longer paused once it has held up this many batches.
const BLOCKED_MAX: u32 = 10;

pub(super) async fn a_long_batch_is_applied_whole<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    if !accepts_long_log(factory, LONG_BATCH).await {
        let untested = "a long batch: the factory fails to apply and reopen so many entries";
        return Err(CheckError::Incomplete { untested });
    }
    // The reference gets short batches, so it does not share a mistake that only a long one causes.
    const PARTS: u64 = 40;
    let scenario = record(factory, &[(LONG_BATCH / PARTS, 0); PARTS as usize]).await?;
    let mut subject = Subject::new(factory, &scenario).await?;
    // Another factory may copy its whole disk for each command.
    let is_recording = factory.supplied_disk(&subject.disk).inspect(|disk| drop(disk.crashes())).is_some();
    subject.apply_to(PARTS).await?;
    let what = format!("a batch of {LONG_BATCH} commands");
    subject.check(&what).await?;
    if is_recording {
        subject.check_crashes(0, &what).await?;
    }
    subject.flush_and_crash(&what).await
}

pub(super) async fn writes_during_a_build_do_not_spoil_it<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::at(factory, &scenario, 12).await?;
    let image = subject.build_during_writes(LENGTH - 2, 0, Duration::from_millis(200)).await?;
    let what = "a build with `apply` and `make_durable` between its reads and writes";
    let mut peer = Subject::new(factory, &scenario).await?;
    peer.install(&image, 4096).await.map_err(|error| error.after(what))?;
    peer.check(&format!("{what}, installed on a peer")).await?;
    peer.restart(&format!("{what}, installed on a peer")).await?;
    subject.apply_to(LENGTH).await?;
    subject.flush_and_crash(what).await
}

pub(super) async fn a_state_of_megabytes_survives_builds_and_installs<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = record(factory, &[LIGHT, HEAVY, LIGHT, LIGHT, HEAVY, LIGHT]).await?;
    let mut subject = Subject::at(factory, &scenario, 2).await?;
    subject.flush_and_crash("a batch of megabytes").await?;
    subject.apply_to(3).await?;
    subject.flush_and_crash("a batch of megabytes, a small one").await?;
    let image = subject.build_during_writes(5, 3 << 20, Duration::from_secs(5)).await?;
    subject.apply_to(6).await?;
    subject.flush_and_crash("a build of megabytes, with `apply` during and after it").await?;
    drop(subject);

    let what = "`install_snapshot` of megabytes that were built during an `apply`";
    let mut peer = Subject::at(factory, &scenario, 1).await?;
    let durable = peer.make_durable().await?;
    drop(factory.crashes(&peer.disk));
    peer.install(&image, 1 << 20).await.map_err(|error| error.after(what))?;
    peer.check(what).await?;
    peer.check_crashes(durable, what).await?;
    if 0 < peer.make_durable().await? {
        ensure_ok("`remove_snapshot`", peer.machine().remove_snapshot().await)?;
    }
    peer.flush_and_crash(&format!("{what}, `remove_snapshot`")).await?;
    for upto in peer.at + 1..=6 {
        peer.apply_to(upto).await?;
        peer.flush_and_crash(&format!("{what}, `apply`")).await?;
    }
    Ok(())
}

pub(super) async fn a_failed_open_loses_nothing<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = record(factory, &[LIGHT]).await?;
    let mut subject = Subject::at(factory, &scenario, 1).await?;
    let flushed = scenario.log_id(subject.make_durable().await?).index;
    if flushed == 0 {
        subject.build().await?;
    }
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
            if let Some(machine) = &mut opened
                && let Ok(applied) = machine.applied_state().await
            {
                ensure_covers(&format!("{what}, which succeeds"), applied.last_applied.index, flushed)?;
            }
            let Some(killed) = factory.wrap_supplied_disk(&disk.killed()) else { break };
            subject.check_image(killed, 1, &format!("{what}, then a restart")).await?;
        }
    }
    Ok(())
}

/// A database does I/O inside a command only if its cache is full or cold.
pub(super) async fn an_io_error_never_becomes_a_response<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = record(factory, &[LIGHT, (20, 200_000)]).await?;
    for failure in [Failure::Write, Failure::FullOnce] {
        let mut subject = Subject::at(factory, &scenario, 1).await?;
        subject.apply_despite(failure, 2, "a write fails in a batch of megabytes").await?;
    }
    let scenario = Scenario::record(factory, 1).await?;
    let mut subject = Subject::at(factory, &scenario, 35).await?;
    subject.build().await?;
    subject.make_durable().await?;
    for reads in 0..OPERATIONS_MAX {
        if !subject.start_despite_a_failed_read(reads).await? {
            break;
        }
    }
    Ok(())
}

/// A scenario of batches, each with this many commands of this size.
async fn record<C, F>(factory: &F, batches: &[(u64, usize)]) -> Result<Scenario<C>, CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let mut indexes = 1..;
    let batch = |&(count, bytes): &(u64, usize)| {
        let indexes = indexes.by_ref().take(count as usize);
        indexes.map(|index| entry(index, Payload::Command(factory.command(index, bytes)))).collect()
    };
    let batches = batches.iter().map(batch).collect();
    Scenario::of_batches(factory, |_| batches).await
}

impl<C, F> Subject<'_, C, F>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    async fn flush_and_crash(&mut self, what: &str) -> Result<(), CheckError> {
        let durable = self.make_durable().await?;
        let Some(disk) = self.factory.crashed(&self.disk) else { return Ok(()) };
        self.check_image(disk, durable, &format!("{what}, `make_durable`, then a crash")).await
    }

    async fn check_crashes(&mut self, durable: Index, call: &str) -> Result<(), CheckError> {
        let images = Rng::with_seed(0).choose_multiple(self.factory.crashes(&self.disk), IMAGES);
        for disk in images {
            self.check_image(disk, durable, &format!("a crash inside {call}")).await?;
        }
        Ok(())
    }

    async fn check_image(&mut self, disk: F::Disk, durable: Index, what: &str) -> Result<(), CheckError> {
        let found = Box::pin(Self::recover_from(self.factory, self.scenario, disk, self.at, what)).await?;
        ensure_covers(what, self.scenario.log_id(found.at).index, self.scenario.log_id(durable).index)
    }

    /// Pauses a build after every `bytes` of its I/O, for at most `limit`, to apply and flush the next batch.
    async fn build_during_writes(
        &mut self,
        upto: Index,
        bytes: u64,
        limit: Duration,
    ) -> Result<Image<C>, CheckError> {
        let what = "a build concurrently with `apply` and `make_durable`";
        let disk = self.factory.supplied_disk(&self.disk).expect("only `OnDisk` gets this check");
        let pause = || disk.faults(|faults| faults.pause(bytes, limit));
        self.flush().await?;
        let first = self.at;
        let mut paused = pause();
        let building = self.machine().build_snapshot();
        let (is_building, mut ended) = futures::channel::oneshot::channel::<()>();
        let building = async {
            let built = building.await;
            disk.faults(Faults::repair);
            drop(is_building);
            built
        };
        let mut crashes = Vec::new();
        let writing = async {
            let mut blocked = 0;
            while let Some(pausing) = paused.take() {
                let Ok(resume) = pausing.await else { break };
                self.apply_to(self.at + 1).await?;
                let durable = self.make_durable().await?;
                crashes.extend(self.factory.crashed(&self.disk).map(|image| (image, durable)));
                if self.at < upto && blocked < BLOCKED_MAX && ended.try_recv().is_ok() {
                    paused = pause();
                }
                blocked += u32::from(resume.send(()).is_err());
            }
            Ok(())
        };
        let (built, written) = Box::pin(join(building, writing)).await;
        let meta = written.and(ensure_ok(what, built))?;
        let Some(at) = self.scenario.position(meta.last).filter(|at| (first..=self.at).contains(at)) else {
            return fail(format!("{what}: it ends with {}", meta.last), "a batch that was applied by then");
        };
        ensure_same(what, &meta.applied_state(), &self.scenario.applied[at as usize])?;
        for (image, durable) in crashes {
            self.check_image(image, durable, "`apply` and `make_durable` during a build, then a crash")
                .await?;
        }
        self.current(what).await
    }

    async fn apply_despite(&mut self, failure: Failure, upto: Index, what: &str) -> Result<(), CheckError> {
        let Self { factory, scenario, at, .. } = *self;
        let (machine, disk) = self.machine_and_disk();
        let Some(disk) = factory.supplied_disk(disk) else { return Ok(()) };
        disk.faults(|faults| faults.fail(failure, 0));
        Box::pin(check_apply(factory, scenario, machine, &disk, [at, upto], what)).await
    }

    /// Starts on a crash image, as a node does. Returns whether that took more than this many reads.
    async fn start_despite_a_failed_read(&mut self, reads: u64) -> Result<bool, CheckError> {
        let Self { factory, scenario, .. } = *self;
        let (Some(intact), Some(image)) = (factory.crashed(&self.disk), factory.crashed(&self.disk)) else {
            return Ok(false);
        };
        let Some(disk) = factory.supplied_disk(&image) else { return Ok(false) };
        let mut intact = ensure_ok("opening a crash image", factory.open(&intact).await)?;
        let expected = ensure_ok("the applied state of a crash image", intact.applied_state().await)?;
        let at = expected.last_applied.index;
        let mut machine = ensure_ok("opening a crash image", factory.open(&image).await)?;
        disk.faults(|faults| faults.fail(Failure::Read, reads));
        let what = format!("read {reads} of the disk after a start fails");
        let Ok(applied) = machine.applied_state().await else { return Ok(true) };
        // A background flush may have come between the two images.
        ensure_covers(&format!("{what}, and `applied_state` succeeds"), applied.last_applied.index, at)?;
        let at = applied.last_applied.index;
        let Ok(sessions) = machine.sessions().await else { return Ok(true) };
        let is_complete = same_sessions(sessions.as_ref(), scenario.sessions[at as usize].as_ref());
        ensure(is_complete, format!("{what}, and `sessions` returns other rows"), "an error, or all rows")?;
        Box::pin(check_apply(factory, scenario, &mut machine, &disk, [at, 54], &what)).await?;
        Ok(disk.faults(Faults::repair) == Some(true))
    }
}

/// Applies a batch on a failing disk. It must fail or give the right responses, and leave no part of itself.
async fn check_apply<C, F>(
    factory: &F,
    scenario: &Scenario<C>,
    machine: &mut F::Machine,
    disk: &Disk,
    [before, upto]: [Index; 2],
    what: &str,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let result = machine.apply(scenario.batch(before, upto).0).await;
    let what = format!("{what}, `apply` returns {}", outcome(&result));
    if let Ok(responses) = result {
        let expected: Vec<_> =
            scenario.responses[before as usize + 1..=upto as usize].iter().flatten().map(Response).collect();
        ensure_eq(format!("{what}, the responses"), responses.iter().map(Response).collect(), expected)?;
    }
    let Some(image) = factory.wrap_supplied_disk(&disk.killed()) else { return Ok(()) };
    Subject::recover_from(factory, scenario, image, upto, &format!("{what}, then a kill")).await.map(drop)
}

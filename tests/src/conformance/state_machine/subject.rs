//! `Subject`: a state machine under test, and its position in the log.

use std::io::ErrorKind;

use openconsensus::{AppliedState, Index, RaftStateMachine, Snapshot, TypeConfig};

use super::StateMachineFactory;
use super::image::Image;
use super::scenario::Scenario;
use super::sessions::difference;
use crate::conformance::equality::{Response, same_sessions};
use crate::conformance::faults::Backoff;
use crate::conformance::fields::ensure_same;
use crate::conformance::verdict::{CheckError, ensure_eq, ensure_ok, fail};
use crate::conformance::watchdog::note_step;

/// A state machine on its own disk, which has applied a prefix of a scenario.
pub(super) struct Subject<'a, C: TypeConfig, F: StateMachineFactory<C>> {
    pub(super) factory: &'a F,
    pub(super) scenario: &'a Scenario<C>,
    /// `None` only during reopening. Declared before `disk`, so that it is dropped first.
    machine: Option<F::Machine>,
    pub(super) disk: F::Disk,
    /// The position of the last applied entry in the scenario.
    pub(super) at: Index,
    /// A thread may still work for a dropped future, and hold the database's lock. In a real restart, it
    /// would die.
    pub(super) has_dropped_job: bool,
}

impl<'a, C, F> Subject<'a, C, F>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    /// Opens a new state machine.
    pub(super) async fn new(factory: &'a F, scenario: &'a Scenario<C>) -> Result<Self, CheckError> {
        note_step();
        let disk = factory.disk();
        let mut machine = ensure_ok("opening a new state machine", factory.open(&disk).await)?;
        let applied = ensure_ok("the applied state of a new state machine", machine.applied_state().await)?;
        ensure_eq("the applied state of a new state machine", applied, AppliedState::default())?;
        Ok(Self { factory, scenario, disk, machine: Some(machine), at: 0, has_dropped_job: false })
    }

    /// Opens a new state machine, and applies the scenario up to `at`.
    pub(super) async fn at(factory: &'a F, scenario: &'a Scenario<C>, at: Index) -> Result<Self, CheckError> {
        let mut subject = Self::new(factory, scenario).await?;
        subject.apply_to(at).await?;
        Ok(subject)
    }

    pub(super) fn machine(&mut self) -> &mut F::Machine {
        self.machine.as_mut().expect("a subject is open between calls")
    }

    pub(super) fn machine_and_disk(&mut self) -> (&mut F::Machine, &F::Disk) {
        (self.machine.as_mut().expect("a subject is open between calls"), &self.disk)
    }

    /// Applies the scenario up to `upto` in one batch, and compares the responses.
    pub(super) async fn apply_to(&mut self, upto: Index) -> Result<(), CheckError> {
        if upto <= self.at {
            return Ok(());
        }
        note_step();
        let (before, scenario) = (self.at, self.scenario);
        let what =
            format!("applying the entries after {} up to {}", scenario.log_id(before), scenario.log_id(upto));
        let responses = ensure_ok(&what, self.machine().apply(scenario.batch(before, upto).0).await)?;
        let expected = &scenario.responses[before as usize + 1..=upto as usize];
        let expected: Vec<_> = expected.iter().flatten().map(Response).collect();
        ensure_eq(format!("{what}, the responses"), responses.iter().map(Response).collect(), expected)?;
        self.at = upto;
        Ok(())
    }

    /// Fails unless the contents and sessions match the scenario at the last applied entry.
    pub(super) async fn check(&mut self, what: &str) -> Result<(), CheckError> {
        let sessions = ensure_ok(format!("{what}, reading the sessions"), self.machine().sessions().await)?;
        let expected = &self.scenario.sessions[self.at as usize];
        if !same_sessions(sessions.as_ref(), expected.as_ref()) {
            let [observed, expected] =
                difference([&sessions, expected], self.scenario.session_writes(self.at));
            let expected = format!(
                "{expected}; otherwise a retried write is applied twice. `apply` must insert, replace and delete session rows, \
                 `sessions` must load them all, and an install must replace them all"
            );
            return fail(format!("{what}: `sessions` returns {observed}"), expected);
        }
        let factory = self.factory;
        let contents =
            ensure_ok(format!("{what}, reading the contents"), factory.contents(self.machine()).await)?;
        if contents != self.scenario.contents[self.at as usize] {
            let other = self.scenario.contents.iter().position(|other| *other == contents);
            let seen = match other {
                Some(position) => format!("those of entry {}", self.scenario.log_id(position as u64)),
                None => format!("{} bytes that match no entry", contents.len()),
            };
            return fail(
                format!("{what}, the contents: {seen}"),
                format!("those of entry {}; otherwise replicas diverge", self.scenario.log_id(self.at)),
            );
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), CheckError> {
        let factory = self.factory;
        ensure_ok("flushing the state", factory.flush(self.machine()).await)
    }

    /// Calls `make_durable` until it no longer declines. Returns the position that is durable by that, or 0.
    pub(super) async fn make_durable(&mut self) -> Result<Index, CheckError> {
        let mut backoff = Backoff::default();
        while let Some(flushing) = self.machine().make_durable() {
            let result = flushing.await;
            if !(result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
                && backoff.wait().await)
            {
                return ensure_ok("`make_durable`", result).map(|()| self.at);
            }
        }
        Ok(0)
    }

    /// Flushes the state and builds a snapshot, which must cover exactly the applied entries.
    pub(super) async fn build(&mut self) -> Result<Image<C>, CheckError> {
        let what = format!("a snapshot that was built at entry {}", self.scenario.log_id(self.at));
        self.flush().await?;
        let meta = ensure_ok(&what, self.machine().build_snapshot().await)?;
        if self.scenario.position(meta.last).is_some_and(|position| position < self.at) {
            return fail(
                format!("{what}: its `last.index` is {}", meta.last.index),
                "that entry; if snapshots are of the last flush, implement `StateMachineFactory::flush`",
            );
        }
        ensure_same(&what, &meta.applied_state(), &self.scenario.applied[self.at as usize])?;
        let image = self.current(&what).await?;
        ensure_same(format!("{what}, the current snapshot"), &image.meta, &meta)?;
        Ok(image)
    }

    /// Reads the current snapshot, which must exist.
    pub(super) async fn current(&mut self, what: &str) -> Result<Image<C>, CheckError> {
        match self.find_current(what).await? {
            Some(snapshot) => Image::of(&format!("{what}, the current snapshot"), snapshot).await,
            None => fail(format!("{what}: no current snapshot"), "the latest that was built or installed"),
        }
    }

    pub(super) async fn find_current(&mut self, what: &str) -> Result<Option<Snapshot<C>>, CheckError> {
        ensure_ok(format!("{what}, the current snapshot"), self.machine().current_snapshot().await)
    }

    /// Installs a snapshot of this scenario.
    pub(super) async fn install(&mut self, image: &Image<C>, chunk: usize) -> Result<(), CheckError> {
        let what = format!(
            "installing the snapshot of entry {} over entry {}",
            image.meta.last,
            self.scenario.log_id(self.at)
        );
        let Some(position) = self.scenario.position(image.meta.last) else {
            return fail(
                format!("{what}: its `last.index` or `last.term` was never applied"),
                "an applied entry; otherwise entries are skipped or applied twice",
            );
        };
        ensure_ok(what, self.machine().install_snapshot(image.snapshot(chunk)).await)?;
        self.at = position;
        Ok(())
    }

    /// Reopens the state machine and recovers it like the driver, which installs the current snapshot if the
    /// state is older. Fails unless the recovered state matches the scenario at some entry. Then applies the
    /// lost entries again.
    pub(super) async fn restart(&mut self, what: &str) -> Result<(), CheckError> {
        self.restart_from(what).await.map(drop)
    }

    /// The same, and returns the position that it has recovered.
    pub(super) async fn restart_from(&mut self, what: &str) -> Result<Index, CheckError> {
        let upto = self.at;
        self.close();
        let what = format!("{what}, reopened");
        self.recover(&what, upto).await?;
        let recovered = self.at;
        self.apply_to(upto).await?;
        self.check(&format!("{what}, lost entries applied again")).await.map(|()| recovered)
    }

    /// Recovers like [`restart`](Self::restart), but from another disk, and applies nothing again.
    pub(super) async fn recover_from(
        factory: &'a F,
        scenario: &'a Scenario<C>,
        disk: F::Disk,
        upto: Index,
        what: &str,
    ) -> Result<Self, CheckError> {
        let mut subject = Self { factory, scenario, disk, machine: None, at: 0, has_dropped_job: false };
        subject.recover(what, upto).await?;
        Ok(subject)
    }

    async fn recover(&mut self, what: &str, upto: Index) -> Result<(), CheckError> {
        let factory = self.factory;
        note_step();
        let mut backoff = Backoff::default();
        let mut opened = factory.open(&self.disk).await;
        while opened.is_err() && self.has_dropped_job && backoff.wait().await {
            opened = factory.open(&self.disk).await;
        }
        let mut machine = ensure_ok(format!("{what}, opening"), opened)?;
        let applied = ensure_ok(format!("{what}, the applied state"), machine.applied_state().await)?;
        self.machine = Some(machine);
        let index = applied.last_applied.index;
        // Any entry up to the last one passed to `apply` is correct. Another is reported as a difference from
        // that one.
        self.at = self.scenario.position(applied.last_applied).map_or(upto, |position| position.min(upto));
        ensure_same(
            format!("{what}, the applied state"),
            &applied,
            &self.scenario.applied[self.at as usize],
        )?;
        self.check(&format!("{what}, with its applied state at entry {}", applied.last_applied)).await?;
        if let Some(snapshot) = self.find_current(what).await?
            && index < snapshot.meta.last.index
        {
            let image = Image::of(&format!("{what}, its own snapshot"), snapshot).await?;
            self.install(&image, 4096).await?;
            self.check(&format!("{what}, restored from its own snapshot")).await?;
        }
        Ok(())
    }

    pub(super) fn close(&mut self) {
        drop(self.machine.take());
    }
}

//! `Run`: makes a node's calls to a state machine, and tracks what their results guarantee.

use std::pin::pin;
use std::{fmt, io};

use futures::future::{join, maybe_done};
use futures::{FutureExt, TryFutureExt};
use openconsensus::{Index, RaftStateMachine, SnapshotMeta, TypeConfig};

use super::StateMachineFactory;
use super::image::Image;
use super::promises::{Peers, Promises};
use super::subject::Subject;
use crate::conformance::faults::{TO_THE_END, advance};
use crate::conformance::verdict::{CheckError, ensure, ensure_ok, fail};

/// What a node does to its state machine. Flushes and removals do nothing if `make_durable` returns `None`.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Change(Change),
    Job(Job),
    /// Polls the job `lead` times, and the change `pause` times. Then the job goes first, as far as it can.
    Overlap {
        job: Job,
        lead: u32,
        change: Change,
        pause: u32,
    },
    /// Drops the future of `make_durable` after this many polls.
    DropFlush(u32),
    /// An install of this entry's snapshot, whose stream fails halfway.
    BreakInstall(Index),
    /// `remove_snapshot`, which must follow a flush.
    Remove,
    Restart,
}

/// A call that takes the state to an entry.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Apply(Index),
    Install(Index),
}

/// A call whose future runs concurrently with other calls.
#[derive(Clone, Copy)]
pub(super) enum Job {
    Build,
    Flush,
}

pub(super) const BUILD: Step = Step::Job(Job::Build);
pub(super) const FLUSH: Step = Step::Job(Job::Flush);

pub(super) fn apply(upto: Index) -> Step {
    Step::Change(Change::Apply(upto))
}

pub(super) fn install(at: Index) -> Step {
    Step::Change(Change::Install(at))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Change(Change::Apply(upto)) => write!(f, "`apply` up to entry {upto}"),
            Self::Change(Change::Install(at)) => write!(f, "`install_snapshot` of entry {at}"),
            Self::Job(Job::Build) => f.write_str("`build_snapshot`"),
            Self::Job(Job::Flush) => f.write_str("`make_durable`"),
            Self::Overlap { job, change, .. } => {
                write!(f, "{} concurrently with {}", Self::Job(job), Self::Change(change))
            }
            Self::DropFlush(polls) => write!(f, "{FLUSH} dropped after {polls} polls"),
            Self::BreakInstall(at) => write!(f, "{} from a stream that fails", install(at)),
            Self::Remove => f.write_str("`remove_snapshot`"),
            Self::Restart => f.write_str("a restart"),
        }
    }
}

/// A failure names this many of the latest events.
const EVENTS_SHOWN: usize = 5;

/// A state machine, and what it must keep.
pub(super) struct Run<'a, C: TypeConfig, F: StateMachineFactory<C>> {
    pub(super) subject: Subject<'a, C, F>,
    /// What holds now.
    pub(super) promises: Promises,
    /// What held throughout the last step.
    pub(super) during: Promises,
    pub(super) events: Vec<String>,
    /// The entry of the last flush since the start.
    flushed: Option<Index>,
}

impl<'a, C, F> Run<'a, C, F>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    pub(super) async fn new(peers: &Peers<'a, C, F>) -> Result<Self, CheckError> {
        let subject = Subject::new(peers.factory, peers.scenario).await?;
        let promises = Promises::default();
        Ok(Self { subject, promises, during: promises, events: Vec::new(), flushed: None })
    }

    /// Recovers from a crash image, which must keep `promises`.
    pub(super) async fn recover(
        peers: &mut Peers<'a, C, F>,
        disk: F::Disk,
        promises: Promises,
        what: String,
    ) -> Result<Self, CheckError> {
        let recovering = Subject::recover_from(peers.factory, peers.scenario, disk, promises.given, &what);
        let mut subject = Box::pin(recovering).await?;
        let snapshot = Box::pin(peers.check(&mut subject, promises, &what)).await?;
        // A node may purge its log up to the snapshot that it finds.
        let now = Promises { durable: promises.durable.max(snapshot), installing: None, ..promises };
        Ok(Self { subject, promises: now, during: promises, events: vec![what], flushed: None })
    }

    /// Recovers from a crash at this instant, if the factory can stage one.
    pub(super) async fn crash(&self, peers: &mut Peers<'a, C, F>) -> Result<Option<Self>, CheckError> {
        let Some(disk) = peers.factory.crashed(&self.subject.disk) else { return Ok(None) };
        Self::recover(peers, disk, self.promises, format!("{}, then a crash", self.history())).await.map(Some)
    }

    pub(super) fn history(&self) -> String {
        self.events[self.events.len().saturating_sub(EVENTS_SHOWN)..].join(", ")
    }

    /// Takes a step, which must succeed. Like a node, it repeats a flush that is declined.
    pub(super) async fn step(&mut self, peers: &mut Peers<'a, C, F>, step: Step) -> Result<(), CheckError> {
        let result = self.try_step(peers, step).await?;
        let is_flush = match step {
            Step::Overlap { job: Job::Flush, change: Change::Apply(upto), .. } => self.subject.at == upto,
            _ => matches!(step, Step::Job(Job::Flush)),
        };
        if is_flush && result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            let durable = self.subject.make_durable().await.map_err(|error| error.after(&self.history()))?;
            self.record_flush(durable);
            return Ok(());
        }
        ensure_ok(self.history(), result)
    }

    /// Fails unless the running state machine has the right state and snapshot.
    pub(super) async fn check(&mut self, peers: &mut Peers<'a, C, F>) -> Result<(), CheckError> {
        let what = self.history();
        self.subject.check(&what).await?;
        Box::pin(peers.check(&mut self.subject, self.promises, &what)).await.map(drop)
    }

    /// Takes a step, and returns the state machine's result.
    pub(super) async fn try_step(
        &mut self,
        peers: &mut Peers<'a, C, F>,
        step: Step,
    ) -> Result<io::Result<()>, CheckError> {
        self.events.push(step.to_string());
        self.during = self.promises;
        let (job, change, polls) = match step {
            Step::Change(change) => (None, Some(change), [0; 3]),
            Step::Job(job) => (Some(job), None, [0; 3]),
            Step::Overlap { job, lead, change, pause } => {
                (Some(job), Some(change), [lead, pause, TO_THE_END])
            }
            Step::DropFlush(polls) => {
                if let Some(flushing) = self.subject.machine().make_durable() {
                    advance(pin!(flushing.map(drop)), polls).await;
                    self.subject.has_dropped_job = true;
                }
                return Ok(Ok(()));
            }
            Step::BreakInstall(at) => {
                let image = Box::pin(peers.snapshot(at)).await?;
                let result =
                    self.subject.machine().install_snapshot(image.broken(image.bytes.len() / 2)).await;
                return ensure(result.is_err(), format!("{step}: success"), "an error").map(Ok);
            }
            Step::Remove if self.flushed.is_none() => return Ok(Ok(())),
            Step::Remove => {
                (self.promises.snapshot_min, self.during.snapshot_min) = (0, 0);
                return Ok(self.subject.machine().remove_snapshot().await);
            }
            Step::Restart => {
                let what = self.history();
                self.flushed = None;
                let recovered = Box::pin(self.subject.restart_from(&what)).await?;
                return self.promises.check_state(&what, recovered).map(Ok);
            }
        };
        let image = match change {
            Some(Change::Install(at)) => Some(Box::pin(peers.snapshot(at)).await?),
            Some(Change::Apply(_)) | None => None,
        };
        let upto = change.map(|(Change::Apply(upto) | Change::Install(upto))| upto);
        Box::pin(self.call(job, upto, image, polls)).await
    }

    /// Runs `job`, and takes the state to `upto`, by `image` if there is one. They take turns of `polls`, and
    /// then run together.
    async fn call(
        &mut self,
        job: Option<Job>,
        upto: Option<Index>,
        image: Option<Image<C>>,
        polls: [u32; 3],
    ) -> Result<io::Result<()>, CheckError> {
        let Subject { factory, scenario, at: before, .. } = self.subject;
        let (after, is_build) = (upto.unwrap_or(before), matches!(job, Some(Job::Build)));
        self.promises.installing = (image.is_some() && self.promises.given < after).then_some(after);
        self.promises.given = self.promises.given.max(after);
        if is_build || image.is_some() {
            self.promises.snapshot_max = self.promises.snapshot_max.max(after);
        }
        self.during = self.promises;
        let machine = self.subject.machine();
        // A snapshot must cover what `make_durable` has covered, without the factory's help.
        if is_build
            && self.flushed != Some(before)
            && let Err(error) = factory.flush(machine).await
        {
            return Ok(Err(error));
        }
        let working = job.and_then(|job| match job {
            Job::Build => Some(machine.build_snapshot().map_ok(Some).left_future()),
            Job::Flush => Some(machine.make_durable()?.map_ok(|()| None).right_future()),
        });
        let (worked, changed) = {
            let mut working = pin!(maybe_done(async { Some(working?.await) }));
            let mut changing = pin!(maybe_done(async {
                match (&image, upto) {
                    (Some(image), _) => machine.install_snapshot(image.snapshot(4096)).await,
                    (None, Some(upto)) => machine.apply(scenario.batch(before, upto).0).await.map(drop),
                    (None, None) => Ok(()),
                }
            }));
            advance(working.as_mut(), polls[0]).await;
            advance(changing.as_mut(), polls[1]).await;
            advance(working.as_mut(), polls[2]).await;
            join(working.as_mut(), changing.as_mut()).await;
            (working.take_output().flatten(), changing.take_output())
        };
        if let Some(Err(error)) = changed {
            return Ok(Err(error));
        }
        self.subject.at = after;
        if image.is_some() {
            self.promises.add_snapshot(after);
        }
        match worked {
            Some(Ok(Some(meta))) => self.record_build(&meta, before)?,
            Some(Ok(None)) => self.record_flush(before),
            Some(Err(error)) if image.is_none() => return Ok(Err(error)),
            // An install may abort the job, which it makes unnecessary.
            Some(Err(_)) | None => {}
        }
        Ok(Ok(()))
    }

    fn record_flush(&mut self, at: Index) {
        self.flushed = Some(at);
        self.promises.durable = self.promises.durable.max(at);
    }

    fn record_build(&mut self, meta: &SnapshotMeta<C>, flushed: Index) -> Result<(), CheckError> {
        let allowed = flushed..=self.subject.at;
        let Some(at) = self.subject.scenario.position(meta.last).filter(|at| allowed.contains(at)) else {
            return fail(
                format!("{}: the snapshot ends with {}", self.history(), meta.last),
                format!(
                    "an entry in {allowed:?}: a snapshot covers the last flush, or a peer cannot catch up"
                ),
            );
        };
        self.promises.add_snapshot(at);
        Ok(())
    }
}

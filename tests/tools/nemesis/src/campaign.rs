//! A nemesis run: a sequence of faults under load, followed by the checks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use openconsensus_tests::linearizability::{KvModel, Limits, Outcome, Report, check};

use crate::Error;
use crate::cluster::{Cluster, Kv, LeaseModel, Leases};
use crate::fault::Fault;
use crate::load::{HistoryOf, Load, Reads, Workload};
use crate::sharded::Sharded;
use crate::summary::Summary;
use crate::target::Target;

const NODES: u64 = 5;
const WITNESS: u64 = 3;

/// How long the store may take to serve, or to converge, once all faults are healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(1);

/// The pause between healing and the next fault. It is sometimes too short for the cluster to recover fully.
const PAUSE_MS: std::ops::Range<u64> = 0..600;

/// A run of this length has injected every fault at least once, and must have observed their effects.
const FULL_COVERAGE_DURATION: Duration = Duration::from_secs(100);

/// The name of the history file in a run's directory.
const HISTORY: &str = "history.jsonl";

/// The program under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Against {
    /// Nodes of one Raft group
    Kv,
    /// Hosts of a sharded store, whose regions split and move during the run
    Shards,
    /// Nodes of the lease service, which find each other by address
    Lease,
    /// As `kv`, but one node is a witness, and all compress
    KvWitness,
}

impl Against {
    /// Checks the history file of an earlier run against this program.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is not such a history.
    pub fn recheck(self, path: &Path) -> Result<Report, Error> {
        match self {
            Self::Kv | Self::KvWitness | Self::Shards => check_file::<KvModel>(path),
            Self::Lease => check_file::<LeaseModel>(path),
        }
    }
}

/// The settings of a run, which injects faults into five processes under load.
#[derive(Clone, Debug)]
#[doc(alias = "Run")]
pub struct Campaign {
    /// The program under test.
    pub against: Against,
    /// The executable that runs a node when given `kv serve` or `shards serve` and their arguments, or that
    /// of `lease`.
    pub program: PathBuf,
    /// How long faults are injected.
    pub duration: Duration,
    /// Seeds the random choices. Scheduling and timing still differ between runs.
    pub seed: u64,
    /// The number of clients that write.
    pub clients: u64,
    /// How the clients read.
    pub reads: Reads,
    /// The directory for data, logs and the history.
    pub folder: PathBuf,
}

/// Why a run failed. Its directory is kept for diagnosis.
#[derive(Clone, Debug)]
pub struct Failed {
    /// The violation or harness error.
    pub error: Error,
    /// The history file, if one was written.
    pub history: Option<PathBuf>,
    /// The report of the linearizability checker, if it ran.
    pub report: Option<Report>,
}

impl Campaign {
    /// Starts the store, injects and heals faults, verifies the final state, and checks the client history.
    ///
    /// `progress` receives a human-readable line for each step.
    ///
    /// # Errors
    ///
    /// The store violates a guarantee, or the run cannot be completed.
    pub async fn run(&self, progress: impl FnMut(&str)) -> Result<Summary, Failed> {
        self.run_delayed(Duration::ZERO, progress).await
    }

    /// Like [`run`](Self::run), but delays the traffic of the clients of `shards`, which lowers the load on
    /// the machine.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn run_delayed(&self, delay: Duration, progress: impl FnMut(&str)) -> Result<Summary, Failed> {
        match self.against {
            Against::Kv | Against::KvWitness => self.run_on::<Cluster<Kv>>(delay, progress).await,
            Against::Lease => self.run_on::<Cluster<Leases>>(delay, progress).await,
            Against::Shards => self.run_on::<Sharded>(delay, progress).await,
        }
    }

    async fn run_on<T: Target>(
        &self,
        delay: Duration,
        mut progress: impl FnMut(&str),
    ) -> Result<Summary, Failed> {
        let setup_failure = |error| Failed { error, history: None, report: None };
        let witness = (self.against == Against::KvWitness).then_some(WITNESS);
        let mut target = T::start(&self.program, &self.folder, NODES, witness, RECOVERY_TIMEOUT)
            .await
            .map_err(setup_failure)?;
        target.processes().delay_clients(delay);
        let mut result = self.run_with(&mut target, &mut progress).await;
        if let Err(failed) = &mut result
            && let Err(error) = target.processes().save_disk().await
        {
            failed.error += &format!("\n\nand: {error}");
        }
        result
    }

    async fn run_with<T: Target>(
        &self,
        target: &mut T,
        progress: &mut impl FnMut(&str),
    ) -> Result<Summary, Failed> {
        let setup_failure = |error| Failed { error, history: None, report: None };
        let clients = target.clients(self.clients, self.reads, self.seed).await;
        let (writers, readers) =
            clients.map_err(|error| setup_failure(target.processes().with_logs(error)))?;
        let mut load = Load::start(writers, readers, self.seed);
        let mut timeline = Timeline::default();
        let result = self.inject_faults(target, &mut load, &mut timeline, progress).await;
        // Save the history even if the run failed.
        let history = load.history();
        let path = save_history::<T::Workload>(&self.folder, &history).map_err(setup_failure)?;
        progress("checking the history");
        let report = check(&T::Workload::default(), &history, &Limits::default());
        let failed = |error| Failed { error, history: Some(path.clone()), report: Some(report.clone()) };
        if !report.is_linearizable() {
            let also = result.err().map_or_default(|error| format!("\n\nand: {error}"));
            return Err(failed(format!("{report}{also}")));
        }
        let keys = result.map_err(|error| {
            // A node that has exited may be the root cause.
            let also = target.processes().check_running().err().map(|also| format!("\n\nand: {also}"));
            failed(target.processes().with_logs(error + &also.unwrap_or_default()))
        })?;
        self.check_after_shutdown(target, &history).await.map_err(failed)?;
        let keys = keys.unwrap_or(report.keys as u64);
        Ok(timeline.summary::<T::Workload>(self.seed, &history, keys, target.statistics(), report))
    }

    /// Stops all nodes, and checks for failures that the history does not show.
    async fn check_after_shutdown<T: Target>(
        &self,
        target: &mut T,
        history: &HistoryOf<T::Workload>,
    ) -> Result<(), Error> {
        let unknown = history.counts().unknown;
        if T::WRITE_OUTCOMES_ARE_KNOWN && 0 < unknown {
            return Err(format!("{unknown} writes have an unknown outcome"));
        }
        for id in target.processes().ids() {
            target.processes().stop(id).await?;
        }
        if target.processes().nodes.has_logged("panicked at") {
            return Err("a node has panicked, or its log cannot be read: see the logs".into());
        }
        let missing = target.missing();
        if FULL_COVERAGE_DURATION <= self.duration && !missing.is_empty() {
            return Err(format!("insufficient coverage: the run had no {}", missing.join(", ")));
        }
        Ok(())
    }

    /// Injects and heals faults while the clients run, then verifies the final state. Returns the result of
    /// [`Target::check`].
    async fn inject_faults<T: Target>(
        &self,
        target: &mut T,
        load: &mut Load<T::Workload>,
        timeline: &mut Timeline,
        progress: &mut impl FnMut(&str),
    ) -> Result<Option<u64>, Error> {
        let mut rng = fastrand::Rng::with_seed(self.seed);
        let mut faults = Vec::new();
        if !load.wait_for_write(Duration::ZERO, RECOVERY_TIMEOUT).await {
            return Err("no write was acknowledged before the first fault".into());
        }
        while load.now() < self.duration {
            let specific =
                target.inject_specific(timeline.after_healing.len(), &mut rng, RECOVERY_TIMEOUT).await?;
            let count = match specific {
                Some(name) => {
                    progress(&format!("{:7.3} s  {name}", load.now().as_secs_f32()));
                    0
                }
                None if rng.u32(0..3) == 0 => 2,
                None => 1,
            };
            for _ in 0..count {
                // Draw without replacement, so that a short run does not miss a fault by chance.
                if faults.is_empty() {
                    faults = Fault::ALL.to_vec();
                    faults.retain(|fault| *fault != Fault::FillDisk || target.processes().has_small_disk());
                    rng.shuffle(&mut faults);
                }
                let fault = faults.pop().expect("the list was just refilled");
                progress(&format!("{:7.3} s  {fault}", load.now().as_secs_f32()));
                let before = load.now();
                fault.inject(target, &mut rng).await?;
                timeline.record_fault(fault, before, count == 1);
            }
            let hold = Duration::from_millis(rng.u64(T::FAULT_MS));
            tokio::time::sleep(hold).await; // paces the faults
            // Collect the counters now, because a killed process loses them.
            target.sample().await;
            let healed = load.now();
            timeline.record_healing(healed);
            target.heal().await?;
            if !load.wait_for_write(healed, RECOVERY_TIMEOUT).await {
                return Err(format!("no write was acknowledged within {RECOVERY_TIMEOUT:?} of healing"));
            }
            timeline.after_healing.push(load.now() - healed);
            target.restore(RECOVERY_TIMEOUT).await?;
            target.sample().await;
            target.processes().check_running()?;
            tokio::time::sleep(Duration::from_millis(rng.u64(PAUSE_MS))).await; // paces the faults
        }
        progress("stopping the clients");
        load.stop().await;
        let keys = target.check(RECOVERY_TIMEOUT).await?;
        load.read_all(target.final_readers(RECOVERY_TIMEOUT)).await?;
        Ok(keys)
    }
}

/// Writes the history into a run's directory, and returns its path.
pub(crate) fn save_history<W: Workload>(dir: &Path, history: &HistoryOf<W>) -> Result<PathBuf, Error> {
    let path = dir.join(HISTORY);
    let stored = File::create(&path).and_then(|file| history.write(BufWriter::new(file)));
    stored.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

/// The faults of a run, and their timing.
#[derive(Debug, Default)]
struct Timeline {
    faults: BTreeMap<Fault, u64>,
    /// The start and end of each fault that removed the leader and was not combined with another.
    leader_outages: Vec<(Duration, Option<Duration>)>,
    after_healing: Vec<Duration>,
}

impl Timeline {
    fn record_fault(&mut self, fault: Fault, at: Duration, is_alone: bool) {
        *self.faults.entry(fault).or_default() += 1;
        if is_alone && fault.takes_the_leader() {
            self.leader_outages.push((at, None));
        }
    }

    fn record_healing(&mut self, healed: Duration) {
        if let Some((_, until @ None)) = self.leader_outages.last_mut() {
            *until = Some(healed);
        }
    }

    fn summary<W: Workload>(
        self,
        seed: u64,
        history: &HistoryOf<W>,
        keys: u64,
        seen: String,
        report: Report,
    ) -> Summary {
        let operations = history.operations();
        let end = operations.iter().filter_map(|operation| operation.ended).map(|end| end.at_ns).max();
        Summary {
            seed,
            took: Duration::from_nanos(end.unwrap_or_default()),
            faults: self.faults,
            counts: history.counts(),
            without_service: self
                .leader_outages
                .iter()
                .filter_map(|(from, until)| {
                    let served = served_after::<W>(history, *from)?;
                    // Service that resumed only after healing does not measure an election.
                    until.is_some_and(|until| served < until).then(|| served - *from)
                })
                .collect(),
            after_healing: self.after_healing,
            keys,
            seen,
            report,
        }
    }
}

/// The earliest completion time of an acknowledged write that started at or after `from`.
fn served_after<W: Workload>(history: &HistoryOf<W>, from: Duration) -> Option<Duration> {
    let writes = history.operations().iter().filter(|operation| {
        let is_acknowledged = match operation.outcome {
            Outcome::Returned(_) => true,
            Outcome::Absent | Outcome::Unknown => false,
        };
        let is_write = W::is_write(&operation.request);
        is_acknowledged && is_write && from <= Duration::from_nanos(operation.called.at_ns)
    });
    writes.filter_map(|operation| operation.ended).map(|end| Duration::from_nanos(end.at_ns)).min()
}

/// Checks the history file of an earlier run against `kv` or `shards`.
///
/// # Errors
///
/// The file cannot be read, or is not a history.
pub fn recheck(path: &Path) -> Result<Report, Error> {
    Against::Kv.recheck(path)
}

fn check_file<W: Workload>(path: &Path) -> Result<Report, Error> {
    let read = File::open(path).and_then(|file| HistoryOf::<W>::read(BufReader::new(file)));
    let history = read.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(check(&W::default(), &history, &Limits::default()))
}

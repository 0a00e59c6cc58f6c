//! `Campaign`: faults one after the other under load, and then the checks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use openconsensus_tests::linearizability::{KvModel, Limits, Outcome, Report, check};

use crate::Error;
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::load::{KvHistory, Load, Reads};
use crate::sharded::Sharded;
use crate::summary::Summary;
use crate::target::Target;

/// How many nodes there are.
const NODES: u64 = 5;

/// How long the store may take to serve, or to come to the same state, when nothing is wrong with it any more.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Between a healing and the next fault, in milliseconds: sometimes there is hardly time to breathe.
const CALM_MS: std::ops::Range<u64> = 0..600;

/// A campaign of this length has injected each fault at least once, and must have seen what comes of them.
const LONG: Duration = Duration::from_secs(100);

/// The name of the history file in a run's directory.
const HISTORY: &str = "history.jsonl";

/// What a campaign is against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Against {
    /// Nodes of one Raft group
    Kv,
    /// Hosts of a sharded store, whose regions split and move meanwhile
    Shards,
}

/// Faults against five processes under load, for so long.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// What the processes are.
    pub against: Against,
    /// The program that runs a node when it is called with `kv serve` or `shards serve` and its arguments.
    pub program: PathBuf,
    /// How long faults are injected.
    pub duration: Duration,
    /// What all choices follow from. What the machine does between them does not.
    pub seed: u64,
    /// How many clients there are.
    pub clients: u64,
    /// How the clients read.
    pub reads: Reads,
    /// Where data, logs and the history go.
    pub folder: PathBuf,
}

/// Why a run failed. Its directory is kept for diagnosis.
#[derive(Clone, Debug)]
pub struct Failed {
    /// What is wrong.
    pub error: Error,
    /// Where the history is, if there is one.
    pub history: Option<PathBuf>,
    /// What the checker says, if it came to that.
    pub report: Option<Report>,
}

impl Campaign {
    /// Runs it: starts the store, injects faults, heals, looks whether all is there, and checks the history.
    ///
    /// `progress` is told what happens, for people.
    ///
    /// # Errors
    ///
    /// Whatever the store must not do, and whatever keeps the campaign from telling.
    pub async fn run(&self, progress: impl FnMut(&str)) -> Result<Summary, Failed> {
        self.run_delayed(Duration::ZERO, progress).await
    }

    /// Like [`run`](Self::run), but delays the traffic of the clients of `shards`, which lowers the load on the machine.
    ///
    /// # Errors
    ///
    /// As for [`run`](Self::run).
    pub async fn run_delayed(&self, delay: Duration, progress: impl FnMut(&str)) -> Result<Summary, Failed> {
        match self.against {
            Against::Kv => self.run_on::<Cluster>(delay, progress).await,
            Against::Shards => self.run_on::<Sharded>(delay, progress).await,
        }
    }

    async fn run_on<T: Target>(
        &self,
        delay: Duration,
        mut progress: impl FnMut(&str),
    ) -> Result<Summary, Failed> {
        let early = |error| Failed { error, history: None, report: None };
        let mut target =
            T::start(&self.program, &self.folder, NODES, RECOVERY_TIMEOUT).await.map_err(early)?;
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
        let early = |error| Failed { error, history: None, report: None };
        let clients = target.clients(self.clients, self.reads, self.seed).await;
        let (writers, readers) = clients.map_err(|error| early(target.processes().with_logs(error)))?;
        let mut load = Load::start(writers, readers, self.seed);
        let mut log = Log::default();
        let ended = self.disturb(target, &mut load, &mut log, progress).await;
        // Whatever has happened, what the clients have seen by now is worth keeping.
        let history = load.history();
        let path = self.folder.join(HISTORY);
        let stored = File::create(&path).and_then(|file| history.write(BufWriter::new(file)));
        if let Err(error) = stored {
            return Err(early(format!("{}: {error}", path.display())));
        }
        progress("checking the history");
        let report = check(&KvModel::new(), &history, &Limits::default());
        let failed = |error| Failed { error, history: Some(path.clone()), report: Some(report.clone()) };
        if !report.is_linearizable() {
            let also = ended.err().map(|error| format!("\n\nand: {error}")).unwrap_or_default();
            return Err(failed(format!("{report}{also}")));
        }
        let keys = ended.map_err(|error| {
            // That may be the reason for all else.
            let also = target.processes().check_running().err().map(|also| format!("\n\nand: {also}"));
            failed(target.processes().with_logs(error + &also.unwrap_or_default()))
        })?;
        self.judge(target, &history).await.map_err(failed)?;
        Ok(log.summary(self.seed, &history, keys, target.seen(), report))
    }

    /// Stops all nodes, and looks whether anything was wrong that the clients have not seen.
    async fn judge<T: Target>(&self, target: &mut T, history: &KvHistory) -> Result<(), Error> {
        let in_doubt = history.counts().unknown;
        if T::ARE_WRITES_CERTAIN && 0 < in_doubt {
            return Err(format!("clients do not know what became of {in_doubt} writes"));
        }
        for id in target.processes().ids() {
            target.processes().stop(id).await?;
        }
        if target.processes().nodes.has_logged("panicked at") {
            return Err("a node has panicked, or its log cannot be read: see the logs".into());
        }
        let missing = target.missing();
        if LONG <= self.duration && !missing.is_empty() {
            return Err(format!("the campaign tests less than it should: no {}", missing.join(", ")));
        }
        Ok(())
    }

    /// All that happens to the store while its clients are at work, and what must hold in the end. Returns how many
    /// keys there are.
    async fn disturb<T: Target>(
        &self,
        target: &mut T,
        load: &mut Load,
        log: &mut Log,
        progress: &mut impl FnMut(&str),
    ) -> Result<u64, Error> {
        let mut rng = fastrand::Rng::with_seed(self.seed);
        let mut faults = Vec::new();
        if !load.is_served(Duration::ZERO, RECOVERY_TIMEOUT).await {
            return Err("no write was acknowledged before the first fault".into());
        }
        while load.now() < self.duration {
            let own = target.inject_own(log.after_healing.len(), &mut rng, RECOVERY_TIMEOUT).await?;
            let count = match own {
                Some(name) => {
                    progress(&format!("{:7.3} s  {name}", load.now().as_secs_f32()));
                    0
                }
                None if rng.u32(0..3) == 0 => 2,
                None => 1,
            };
            for _ in 0..count {
                // Each fault once, in a new order every time, so that a short campaign misses none of them by chance.
                if faults.is_empty() {
                    faults = Fault::ALL.to_vec();
                    faults.retain(|fault| *fault != Fault::FillDisk || target.processes().has_small_disk());
                    rng.shuffle(&mut faults);
                }
                let fault = faults.pop().expect("they have been filled up");
                progress(&format!("{:7.3} s  {fault}", load.now().as_secs_f32()));
                let before = load.now();
                fault.inject(target, &mut rng).await?;
                log.injected(fault, before, count == 1);
            }
            let hold = Duration::from_millis(rng.u64(T::FAULT_MS));
            tokio::time::sleep(hold).await; // paces the faults
            // What a process has counted is gone when it is killed, so this is the time to ask.
            target.look().await;
            let healed = load.now();
            log.held_until(healed);
            target.heal().await?;
            if !load.is_served(healed, RECOVERY_TIMEOUT).await {
                return Err(format!("no write was acknowledged {RECOVERY_TIMEOUT:?} after all was healed"));
            }
            log.after_healing.push(load.now() - healed);
            target.restore(RECOVERY_TIMEOUT).await?;
            target.look().await;
            target.processes().check_running()?;
            tokio::time::sleep(Duration::from_millis(rng.u64(CALM_MS))).await; // paces the faults
        }
        progress("stopping the clients");
        load.stop().await;
        let keys = target.check(RECOVERY_TIMEOUT).await?;
        load.read_all(target.last_readers(RECOVERY_TIMEOUT)).await?;
        Ok(keys)
    }
}

/// What was done when.
#[derive(Debug, Default)]
struct Log {
    faults: BTreeMap<Fault, u64>,
    /// Faults that took the leader and nothing else happened: from when to when.
    leader_taken: Vec<(Duration, Option<Duration>)>,
    after_healing: Vec<Duration>,
}

impl Log {
    fn injected(&mut self, fault: Fault, at: Duration, is_alone: bool) {
        *self.faults.entry(fault).or_default() += 1;
        if is_alone && fault.takes_the_leader() {
            self.leader_taken.push((at, None));
        }
    }

    fn held_until(&mut self, healed: Duration) {
        if let Some((_, until @ None)) = self.leader_taken.last_mut() {
            *until = Some(healed);
        }
    }

    fn summary(self, seed: u64, history: &KvHistory, keys: u64, seen: String, report: Report) -> Summary {
        let operations = history.operations();
        let end = operations.iter().filter_map(|operation| operation.ended).map(|ended| ended.at_ns).max();
        Summary {
            seed,
            took: Duration::from_nanos(end.unwrap_or_default()),
            faults: self.faults,
            counts: history.counts(),
            without_service: self
                .leader_taken
                .iter()
                .filter_map(|(from, until)| {
                    let served = served_after(history, *from)?;
                    // What came only with the healing says nothing of the election.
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

/// When the first write that began at `from` or later and was acknowledged had ended.
fn served_after(history: &KvHistory, from: Duration) -> Option<Duration> {
    let writes = history.operations().iter().filter(|operation| {
        let is_answered = match operation.outcome {
            Outcome::Returned(_) => true,
            Outcome::Absent | Outcome::Unknown => false,
        };
        let is_write = operation.request.action != openconsensus_tests::linearizability::KvAction::Get;
        is_answered && is_write && from <= Duration::from_nanos(operation.called.at_ns)
    });
    writes.filter_map(|operation| operation.ended).map(|ended| Duration::from_nanos(ended.at_ns)).min()
}

/// Checks a history that a campaign has left behind.
///
/// # Errors
///
/// The file cannot be read, or is not a history.
pub fn recheck(path: &Path) -> Result<Report, Error> {
    let read = File::open(path).and_then(|file| KvHistory::read(BufReader::new(file)));
    let history = read.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(check(&KvModel::new(), &history, &Limits::default()))
}

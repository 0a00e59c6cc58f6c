//! A rollout under load: an orchestrator that obeys the readiness route must lose neither a write nor the
//! quorum, whatever is wrong with the nodes that it starts. Nor may stray processes that start beside the
//! cluster.

mod clients;
mod fleet;
mod network;
mod orchestrator;
mod reuse;
mod scenario;
mod strays;

use std::path::PathBuf;
use std::time::Duration;

use openconsensus_service::ClientOptions;
use openconsensus_tests::linearizability::{Limits, check};

use crate::Error;
use crate::campaign::save_history;
use crate::cluster::{LeaseModel, Leases, Program};
use crate::load::{Load, Reads};
use clients::Endpoints;
use fleet::Fleet;
use orchestrator::Orchestrator;
use scenario::Scenario;

const CLIENTS: usize = 3;
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of one rollout on a new cluster of three `lease` processes. It needs Linux.
#[derive(Clone, Debug)]
pub struct Rollout {
    /// The executable of `lease`.
    pub program: PathBuf,
    /// The path that the orchestrator probes.
    pub route: String,
    /// Chooses the cluster, the move and the mistake. Any 102 consecutive seeds pair each move with each
    /// mistake.
    pub seed: u64,
    /// What happens to the cluster.
    pub kind: RolloutKind,
    /// How long the orchestrator waits for readiness before the operator steps in, or how long the strays
    /// run.
    pub stall_time: Duration,
    /// An empty directory for data, logs and the history.
    pub folder: PathBuf,
}

/// What a [`Rollout`] does to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutKind {
    /// An orchestrator replaces the nodes, with a mistake.
    Mistakes,
    /// Stray processes start. Any 28 consecutive seeds pair each of their directories with each place.
    Strays,
    /// An operator uses listed machines for another cluster. Any 4 consecutive seeds cover the operations.
    Reuse,
}

impl Rollout {
    /// Runs the rollout, checks the client history, and returns a summary. `progress` receives a line for
    /// each step.
    ///
    /// # Errors
    ///
    /// The cluster violates a guarantee, or the run cannot be completed.
    pub async fn run(&self, mut progress: impl FnMut(&str)) -> Result<String, Error> {
        if !cfg!(target_os = "linux") {
            return Err("rollouts need the loopback addresses and the /proc of Linux".into());
        }
        let mut rng = fastrand::Rng::with_seed(self.seed);
        let scenario = match self.kind {
            RolloutKind::Mistakes => Scenario::draw(self.seed, &mut rng),
            RolloutKind::Strays => Scenario::without_rollout(self.seed, &mut rng),
            // The operator changes the members. In a debug build, the TLS handshakes of six nodes overload
            // two cores.
            RolloutKind::Reuse => Scenario {
                has_autopilot: false,
                has_tls: false,
                commit_zones: None,
                ..Scenario::without_rollout(self.seed, &mut rng)
            },
        };
        progress(&format!("seed {}: {scenario:?}", self.seed));
        let fleet = Fleet::new(self, scenario)?;
        let mut orchestrator = Orchestrator {
            options: fleet.client_options()?,
            fleet,
            scenario,
            rng,
            stall_time: self.stall_time,
            endpoints: Endpoints::default(),
            progress: &mut progress,
            stalls: 0,
        };
        let result = self.run_with(&mut orchestrator).await;
        result.map_err(|error| format!("{error}\n{}", orchestrator.fleet.log_tails()))
    }

    async fn run_with(&self, orchestrator: &mut Orchestrator<'_>) -> Result<String, Error> {
        orchestrator.bootstrap().await?;
        if self.kind == RolloutKind::Reuse {
            orchestrator.prepare_reuse(self.seed).await?;
        }
        let options = orchestrator.options.clone();
        let writers =
            (0..CLIENTS).map(|_| orchestrator.endpoints.client(&options, options.timeout)).collect();
        let mut load = Load::<LeaseModel>::start(writers, Vec::new(), self.seed);
        let mut result = match self.kind {
            RolloutKind::Mistakes => orchestrator.roll_out(&load).await,
            RolloutKind::Strays => orchestrator.start_strays(self.seed, &load).await,
            RolloutKind::Reuse => orchestrator.reuse_machines(self.seed, &mut load).await,
        };
        if result.is_ok() {
            load.stop().await;
            let options = ClientOptions { timeout: FINAL_READ_TIMEOUT, ..options };
            let reader = |address| Leases::client(vec![address], options.clone(), Reads::Linearizable);
            result = load.read_all(orchestrator.fleet.endpoints().into_iter().map(reader).collect()).await;
        }
        let history = load.history();
        save_history::<LeaseModel>(&self.folder, &history)?;
        let (report, counts) = (check(&LeaseModel, &history, &Limits::default()), history.counts());
        if !report.is_linearizable() {
            return Err(format!(
                "{report}{}",
                result.err().map_or_default(|also| format!("\n\nand: {also}"))
            ));
        }
        result?;
        // The model accepts any response after an unknown outcome.
        if 0 < counts.unknown {
            return Err(format!("{} writes have an unknown outcome", counts.unknown));
        }
        if orchestrator.fleet.has_panicked() {
            return Err("a node has panicked".into());
        }
        let ending = if orchestrator.stalls == 0 { "completed" } else { "stalled and was corrected" };
        Ok(format!("seed {}: the run {ending}; {} operations are linearizable", self.seed, counts.returned))
    }
}

//! Measures a call of the library in a new process, which holds the nodes and their clients.

use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus::TypeConfig;
use openconsensus_bench::{Failure, Options, Sample, Stopwatch};
use openconsensus_harness::Child;
use openconsensus_versus::callgrind;
use openconsensus_versus::session_rows::Keeping;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

use crate::clients::{Call, Clients, Target};
use crate::networks::Network;
use crate::{map, memory};

/// How long a job may take, beyond its duration.
const TIMEOUT: Duration = Duration::from_mins(5);
/// The keys of the small map. The warm-up writes each of them.
const KEYS: u64 = 256;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) nodes: Nodes,
    pub(crate) call: Call,
    pub(crate) clients: usize,
    /// The operations that precede the measurement.
    pub(crate) warm_up: u64,
    /// The operations whose instructions are counted. To measure CPU time, a job repeats them.
    pub(crate) operations: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Nodes {
    Group { calls_follower: bool, response_bytes: u32, keeping: Keeping },
    Groups { count: u64, network: Network, is_watched: bool },
    Map { value_bytes: usize },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    plan: Plan,
    /// How long to measure CPU time. Without it, callgrind counts instructions.
    duration: Option<Duration>,
}

impl Job {
    pub(crate) fn new(mut plan: Plan, options: &Options) -> Self {
        if options.smoke {
            (plan.warm_up, plan.operations) = (100, 100);
            if let Nodes::Groups { count, .. } = &mut plan.nodes {
                *count = 10;
            }
        }
        Self { plan, duration: Some(options.duration()) }
    }

    /// Measures the CPU time per operation.
    pub(crate) fn time(self) -> Result<Sample, Failure> {
        let cpu_us = self.spawn(Command::new(std::env::current_exe()?))?;
        Ok(Sample::new().with("cpu_us", cpu_us.trim().parse()?))
    }

    /// Counts the instructions per operation.
    pub(crate) fn instructions(self) -> Result<f64, Failure> {
        let job = Self { duration: None, ..self };
        let counts =
            callgrind::count(&std::env::current_exe()?, &[], |command| job.spawn(command).map(drop))?;
        Ok(counts.sum(&["Ir"]) as f64 / self.plan.operations as f64)
    }

    /// Runs `command`, which starts this program, and returns its output.
    fn spawn(self, mut command: Command) -> Result<String, Failure> {
        command.arg("--job").arg(serde_json::to_string(&self)?).stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = Child::spawn(&mut command)?.output(TIMEOUT + self.duration.unwrap_or_default())?;
        if !output.status.success() {
            return Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn measure<C: TypeConfig<Command: Clone>>(self, target: Target<C>) -> Result<(), Failure> {
        let Plan { call, clients, warm_up, operations, .. } = self.plan;
        let mut clients = Clients::new(target, call, clients);
        clients.run(warm_up).await?;
        if let Some(duration) = self.duration {
            let (watch, mut done) = (Stopwatch::start(), 0);
            while done == 0 || watch.stop().wall < duration {
                clients.run(operations).await?;
                done += operations;
            }
            println!("{}", watch.stop().processor.as_secs_f64() * 1e6 / done as f64);
        } else {
            callgrind::begin()?;
            clients.run(operations).await?;
            callgrind::end();
        }
        clients.check_terms()
    }
}

/// The main function of a job's process.
pub(crate) fn run_job(job: &str) -> Result<(), Failure> {
    let job: Job = serde_json::from_str(job)?;
    let in_virtual_time = || Builder::new_current_thread().enable_all().start_paused(true).build();
    match job.plan.nodes {
        Nodes::Group { calls_follower, response_bytes, keeping } => in_virtual_time()?.block_on(async {
            let has_leases = matches!(job.plan.call, Call::LeaseRead);
            job.measure(memory::group(calls_follower, response_bytes, keeping, has_leases).await?).await
        }),
        Nodes::Groups { count, network, is_watched } => in_virtual_time()?
            .block_on(async { job.measure(memory::groups(count, network, is_watched).await?).await }),
        // Virtual time would jump while the nodes wait for the threads of their stores.
        Nodes::Map { value_bytes } => Runtime::new()?.block_on(async {
            let cluster = map::Cluster::start(map::config()).await?;
            let result = job.measure(cluster.target(KEYS, value_bytes)).await;
            cluster.stop().await;
            result
        }),
    }
}

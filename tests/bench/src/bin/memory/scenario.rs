//! The faults injected while the leader is under full load.

use std::process::Stdio;
use std::time::Duration;

use clap::ValueEnum;
use openconsensus_bench::Link;
use openconsensus_bench::resident_bytes_of;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::node::{LogKind, Sample};
use super::{Arguments, Failure};

/// The bandwidth to the slow follower.
const SLOW_LINK_BYTES_PER_SECOND: u64 = 16 << 10;
/// The apply rate of the slow state machine.
const SLOW_MACHINE_BYTES_PER_SECOND: u64 = 4 << 20;
/// The append latency of the slow disk.
const SLOW_DISK_MS: u64 = 50;
/// How long to wait for a line of output from a node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// No fault.
    Healthy,
    /// One follower is killed after a quarter of the time.
    DeadFollower,
    /// One follower is killed after a quarter of the time, and started again after half of it.
    Returning,
    /// The link to one follower is limited to 16 KiB/s.
    SlowFollower,
    /// Each append to the leader's log takes 50 ms, plus one second per 16 MiB.
    SlowDisk,
    /// The leader's state machine applies 4 MiB/s.
    SlowMachine,
}

impl Scenario {
    pub(crate) const ALL: [Self; 6] = [
        Self::Healthy,
        Self::DeadFollower,
        Self::Returning,
        Self::SlowFollower,
        Self::SlowDisk,
        Self::SlowMachine,
    ];

    /// A restart needs a durable log, since a node must not lose entries that it acknowledged.
    pub(crate) fn works_with(self, log: LogKind) -> bool {
        log.is_durable() || self != Self::Returning
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::DeadFollower => "dead follower",
            Self::Returning => "returning follower",
            Self::SlowFollower => "slow follower",
            Self::SlowDisk => "slow disk",
            Self::SlowMachine => "slow state machine",
        }
    }
}

/// A node process, killed on drop.
struct Node {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Node {
    async fn start(id: u64, arguments: &Arguments, extra_args: &[String]) -> Result<Self, Failure> {
        let limits = arguments.limits.to_possible_value().ok_or("--limits value has no name")?;
        let log = arguments.log.to_possible_value().ok_or("--log value has no name")?;
        let mut process = Command::new(std::env::current_exe()?)
            .args(["node", "--id", &id.to_string(), "--limits", limits.get_name(), "--log", log.get_name()])
            .arg("--folder")
            .arg(node_directories(arguments).join(id.to_string()))
            .args(extra_args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = process.stdout.take().ok_or("node has no stdout")?;
        let mut lines = BufReader::new(stdout).lines();
        let address = timeout(TIMEOUT, lines.next_line()).await??.ok_or("node exited at startup")?;
        Ok(Self { process, lines, address })
    }
}

impl Node {
    /// Returns 0 after the process has exited.
    fn resident_bytes(&self) -> std::io::Result<u64> {
        self.process.id().map_or(Ok(0), resident_bytes_of)
    }
}

/// A subdirectory, because it is deleted and `--data` may hold other files.
fn node_directories(arguments: &Arguments) -> std::path::PathBuf {
    arguments.data.join("memory-nodes")
}

/// Runs one scenario and returns its samples.
pub(crate) async fn run(scenario: Scenario, arguments: &Arguments) -> Result<Vec<Sample>, Failure> {
    if node_directories(arguments).exists() {
        std::fs::remove_dir_all(node_directories(arguments))?;
    }
    let healthy = Node::start(2, arguments, &[]).await?;
    let mut faulty = Node::start(3, arguments, &[]).await?;
    let faulty_address = match scenario {
        Scenario::SlowFollower => {
            let link = Link { bytes_per_second: Some(SLOW_LINK_BYTES_PER_SECOND), ..Link::default() };
            link.to(faulty.address.clone())?.to_string()
        }
        Scenario::Healthy
        | Scenario::DeadFollower
        | Scenario::Returning
        | Scenario::SlowDisk
        | Scenario::SlowMachine => faulty.address.clone(),
    };
    let mut extra_args = vec![
        format!("--peer=2={}", healthy.address),
        format!("--peer=3={faulty_address}"),
        format!("--seconds={}", arguments.seconds),
        format!("--bytes-min={}", arguments.bytes_min),
        format!("--bytes-max={}", arguments.bytes_max),
    ];
    match scenario {
        Scenario::SlowDisk => extra_args.push(format!("--disk-ms={SLOW_DISK_MS}")),
        Scenario::SlowMachine => {
            extra_args.push(format!("--apply-bytes-per-second={SLOW_MACHINE_BYTES_PER_SECOND}"));
        }
        Scenario::Healthy | Scenario::DeadFollower | Scenario::Returning | Scenario::SlowFollower => {}
    }
    let mut leader = Node::start(1, arguments, &extra_args).await?;
    let mut samples: Vec<Sample> = Vec::new();
    let (mut has_died, mut has_restarted) = (false, false);
    while let Some(line) = timeout(TIMEOUT, leader.lines.next_line()).await?? {
        let mut sample: Sample = serde_json::from_str(&line)?;
        let dies = matches!(scenario, Scenario::DeadFollower | Scenario::Returning);
        if dies && !has_died && 250 * arguments.seconds <= sample.ms {
            has_died = true;
            faulty.process.kill().await?;
        }
        if scenario == Scenario::Returning && !has_restarted && 500 * arguments.seconds <= sample.ms {
            has_restarted = true;
            faulty = Node::start(3, arguments, &[format!("--listen={}", faulty.address)]).await?;
        }
        sample.follower_bytes = healthy.resident_bytes()?.max(faulty.resident_bytes()?);
        samples.push(sample);
    }
    let ended = leader.process.wait().await?;
    if !ended.success() || samples.is_empty() {
        return Err(format!("the leader exited with {ended} after {} samples", samples.len()).into());
    }
    drop((healthy, faulty));
    std::fs::remove_dir_all(node_directories(arguments))?;
    Ok(samples)
}

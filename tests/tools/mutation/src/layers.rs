//! The test layers: how each is built and run, and its verdict on a mutant.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::Value;

use crate::copy::Copy;

/// A test binary that runs longer than this counts as hung.
const DEADLINE: Duration = Duration::from_secs(180);
/// How often to check whether a test binary has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A mutant may make a test allocate without bound.
const MEMORY_KIB_MAX: u64 = 8 * 1024 * 1024;

/// A group of tests. The variants are ordered from cheapest to most expensive.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Layer {
    /// Unit tests of the core crate.
    Unit,
    /// Engine tests of the rules of the Raft paper, and of this library's extensions.
    Paper,
    /// Regression tests for known bugs of other implementations.
    KnownBugs,
    /// Scripts with their expected output.
    Scenarios,
    /// Seeded simulation of a cluster of engines.
    Simulation,
    /// Exhaustive exploration of small clusters.
    Model,
    /// The real driver in virtual time.
    Driver,
    /// The conformance suites.
    Conformance,
    /// Clusters in one process, on tokio.
    Cluster,
    /// The redb store.
    Redb,
    /// The write-ahead log, with crashes on a simulated disk.
    Wal,
    /// The gRPC network.
    Grpc,
    /// The models and nodes of the service's discovery.
    Discovery,
    /// The service's autopilot, and its recovery with witnesses.
    Placement,
}

/// The result of running a layer on a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// These tests failed.
    Caught(Vec<String>),
    /// A test binary missed the deadline, and none of its tests had failed.
    Hung,
    /// This many tests ran, and all passed.
    Passed(usize),
}

impl Verdict {
    pub(crate) fn is_caught(&self) -> bool {
        match self {
            Self::Caught(_) | Self::Hung => true,
            Self::Passed(_) => false,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught(tests) => match tests.as_slice() {
                [] => write!(f, "caught: the tests exited without a result"),
                [first] => write!(f, "caught by {first}"),
                [first, rest @ ..] => write!(f, "caught by {first} and {} more", rest.len()),
            },
            Self::Hung => write!(f, "caught: timed out after {} s", DEADLINE.as_secs()),
            Self::Passed(count) => write!(f, "{count} tests passed"),
        }
    }
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unit => "unit",
            Self::Paper => "paper",
            Self::KnownBugs => "known bugs",
            Self::Scenarios => "scenarios",
            Self::Simulation => "simulation",
            Self::Model => "model",
            Self::Driver => "driver",
            Self::Conformance => "conformance",
            Self::Cluster => "cluster",
            Self::Redb => "redb",
            Self::Wal => "wal",
            Self::Grpc => "grpc",
            Self::Discovery => "discovery",
            Self::Placement => "placement",
        })
    }
}

impl Layer {
    /// The tests of this layer. The part most likely to catch a mutant comes first.
    fn parts(self) -> &'static [Part] {
        const TESTS: &str = "openconsensus-tests";
        match self {
            Self::Unit => &[("openconsensus", "--lib", "")],
            Self::Paper => &[
                (TESTS, "--test=engine", "paper_"),
                (TESTS, "--test=engine", "snapshots::"),
                (TESTS, "--test=engine", "identity::"),
                (TESTS, "--test=engine", "priority::"),
                (TESTS, "--test=engine", "impossible_messages::"),
                (TESTS, "--test=engine", "two_clusters::"),
                (TESTS, "--test=engine", "links::"),
                (TESTS, "--test=engine", "commit_stall::"),
                (TESTS, "--test=engine", "dampers::"),
                (TESTS, "--test=engine", "guards::"),
                (TESTS, "--test=engine", "quiescence::"),
                (TESTS, "--test=engine", "health::"),
                (TESTS, "--test=engine", "transfer_control::"),
                (TESTS, "--test=engine", "log_time::"),
                (TESTS, "--test=engine", "placement::"),
            ],
            Self::KnownBugs => &[
                (TESTS, "--test=engine", "known_bugs::"),
                ("openconsensus", "--lib", "driver::tests::known_bugs::"),
                ("openconsensus-redb", "--test=it", "known_bugs"),
                (TESTS, "--test=cluster", "known_bugs::"),
                (TESTS, "--test=cluster", "grpc::known_bug_"),
            ],
            Self::Scenarios => &[(TESTS, "--test=engine", "scenarios::")],
            Self::Simulation => &[(TESTS, "--test=engine", "simulation::")],
            Self::Model => &[(TESTS, "--test=model", "")],
            Self::Driver => &[(TESTS, "--test=driver", "")],
            Self::Conformance => {
                &[(TESTS, "--test=conformance", ""), ("openconsensus-redb", "--test=it", "conformance::")]
            }
            Self::Cluster => &[(TESTS, "--test=cluster", "")],
            Self::Redb => &[("openconsensus-redb", "--tests", "")],
            Self::Wal => &[("openconsensus-wal", "--test=it", ""), ("openconsensus-wal", "--lib", "")],
            Self::Grpc => &[("openconsensus-network-grpc", "--tests", "")],
            Self::Discovery => &[
                ("openconsensus-service", "--test=it", "discovery::readiness::"),
                ("openconsensus-service", "--test=it", "discovery::clusters::"),
                ("openconsensus-service", "--test=it", "discovery::mistakes::"),
                ("openconsensus-service", "--test=it", "discovery::model::"),
            ],
            Self::Placement => &[
                ("openconsensus-service", "--test=it", "autopilot::"),
                ("openconsensus-service", "--test=it", "repair::witness::"),
            ],
        }
    }
}

/// A package, one of its test targets, and a test name filter.
type Part = (&'static str, &'static str, &'static str);

/// Builds and runs the layers in order. A layer stops at the first of its parts that catches the mutant.
pub(crate) fn run(copy: &Copy, layers: &BTreeSet<Layer>) -> Result<Vec<(Layer, Verdict)>, Box<dyn Error>> {
    let mut built = BTreeMap::new();
    let mut verdicts = Vec::new();
    for layer in layers {
        let mut verdict = Verdict::Passed(0);
        for (package, target, names) in layer.parts() {
            let programs = match built.entry((package, target)) {
                Entry::Occupied(programs) => programs.into_mut(),
                Entry::Vacant(vacant) => vacant.insert(build(copy, package, target)?),
            };
            for program in programs {
                verdict = join(verdict, execute(program, names)?);
            }
            if verdict.is_caught() {
                break;
            }
        }
        if verdict == Verdict::Passed(0) {
            return Err(format!("layer `{layer}` has no tests").into());
        }
        verdicts.push((*layer, verdict));
    }
    Ok(verdicts)
}

fn join(a: Verdict, b: Verdict) -> Verdict {
    match (a, b) {
        (Verdict::Passed(a), Verdict::Passed(b)) => Verdict::Passed(a + b),
        (Verdict::Caught(mut a), Verdict::Caught(b)) => {
            a.extend(b);
            Verdict::Caught(a)
        }
        (caught @ Verdict::Caught(_), _) | (_, caught @ Verdict::Caught(_)) => caught,
        (Verdict::Hung, _) | (_, Verdict::Hung) => Verdict::Hung,
    }
}

/// A test binary, and the directory in which cargo would run it.
#[derive(Debug)]
struct Program {
    executable: PathBuf,
    dir: PathBuf,
}

fn build(copy: &Copy, package: &str, target: &str) -> Result<Vec<Program>, Box<dyn Error>> {
    // Use the workspace's unified features where that builds no extra targets, so that dependencies compile only once.
    let is_unique = target.starts_with("--test=") && target != "--test=it";
    let from: &[&str] = if is_unique { &["--workspace"] } else { &["-p", package] };
    let output = copy
        .cargo()
        .args(["test", "--no-run", "--quiet", "--message-format=json-render-diagnostics", target])
        .args(from)
        .output()?;
    if !output.status.success() {
        return Err(format!("the tests do not build:\n{}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let lines = String::from_utf8(output.stdout)?;
    let messages = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    // A package id has the first form if the directory's name differs from the package's, and the second otherwise.
    let names = [format!("#{package}@"), format!("/{package}#")];
    let program = |message: Value| {
        let id = message["package_id"].as_str()?;
        if !names.iter().any(|name| id.contains(name.as_str())) {
            return None;
        }
        let is_test = message["profile"]["test"].as_bool()?;
        let executable = message["executable"].as_str().filter(|_| is_test)?;
        let dir = Path::new(message["manifest_path"].as_str()?).parent()?.to_path_buf();
        Some(Program { executable: executable.into(), dir })
    };
    Ok(messages.filter_map(program).collect())
}

fn execute(program: &Program, names: &str) -> Result<Verdict, Box<dyn Error>> {
    let log = log_path(&program.executable);
    let file = std::fs::File::create(&log)?;
    let mut child = Command::new("sh")
        .args(["-c", &format!("ulimit -v {MEMORY_KIB_MAX}; exec \"$0\" \"$@\"")])
        .arg(&program.executable)
        .args([names, "--include-ignored"])
        .current_dir(&program.dir)
        .stdin(Stdio::null())
        .stdout(file)
        .stderr(Stdio::null())
        .spawn()?;
    let begin = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break Some(status);
        }
        if DEADLINE < begin.elapsed() {
            child.kill()?;
            child.wait()?;
            break None;
        }
        thread::sleep(POLL_INTERVAL);
    };
    let text = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
    let ended = |with: &str| -> Vec<String> {
        let name = |line: &str| Some(line.strip_prefix("test ")?.strip_suffix(with)?.to_owned());
        text.lines().filter_map(name).collect()
    };
    Ok(match status {
        Some(status) if status.success() => Verdict::Passed(ended(" ... ok").len()),
        Some(_) => Verdict::Caught(ended(" ... FAILED")),
        None => match ended(" ... FAILED") {
            failed if failed.is_empty() => Verdict::Hung,
            failed => Verdict::Caught(failed),
        },
    })
}

/// The log is next to the test binary, so that `cargo clean` removes both.
fn log_path(executable: &Path) -> PathBuf {
    executable.with_extension("breaks.log")
}

//! The test layers: which tests each has, and in which order they run.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::error::Error;
use std::fmt;
use std::path::Path;

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::Value;

use crate::copy::Copy;
use crate::program::{Program, Tests, Verdict};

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
    /// The stores on the supplied disk.
    PowerLoss,
    /// The gRPC network.
    Grpc,
    /// The models and nodes of the service's discovery.
    Discovery,
    /// The service's autopilot, and its recovery with witnesses.
    Placement,
    /// A few cells of the scorecard, with both judges.
    Scorecard,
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
            Self::PowerLoss => "power loss",
            Self::Grpc => "grpc",
            Self::Discovery => "discovery",
            Self::Placement => "placement",
            Self::Scorecard => "scorecard",
        })
    }
}

impl Layer {
    /// The tests of this layer. The part most likely to catch a mutant comes first.
    fn parts(self) -> &'static [Part] {
        const TESTS: &str = "openconsensus-internal-tests";
        match self {
            Self::Unit => &[("openconsensus", "--lib", "")],
            Self::Paper => &[
                (TESTS, "--test=engine", "paper_"),
                (TESTS, "--test=engine", "snapshots::"),
                (TESTS, "--test=engine", "identity::"),
                (TESTS, "--test=engine", "returning_ids::"),
                (TESTS, "--test=engine", "former_members::"),
                (TESTS, "--test=engine", "forwarded_"),
                (TESTS, "--test=engine", "priority::"),
                (TESTS, "--test=engine", "impossible_messages::"),
                (TESTS, "--test=engine", "two_clusters::"),
                (TESTS, "--test=engine", "wrong_address::"),
                (TESTS, "--test=engine", "sole_voter::"),
                (TESTS, "--test=engine", "links::"),
                (TESTS, "--test=engine", "commit_stall::"),
                (TESTS, "--test=engine", "dampers::"),
                (TESTS, "--test=engine", "guards::"),
                (TESTS, "--test=engine", "quiescence::"),
                (TESTS, "--test=engine", "health::"),
                (TESTS, "--test=engine", "transfer_control::"),
                (TESTS, "--test=engine", "log_time::"),
                (TESTS, "--test=engine", "placement::"),
                (TESTS, "--test=engine", "driver_options::"),
                (TESTS, "--test=engine", "reconfigure::"),
                (TESTS, "--test=engine", "split::"),
                (TESTS, "--test=engine", "liveness::"),
                (TESTS, "--test=engine", "progress::"),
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
            Self::PowerLoss => &[
                (TESTS, "--test=power_loss", "stores::"),
                (TESTS, "--test=power_loss", "conformance::"),
                ("openconsensus-snapshot-store", "--test=snapshot_store", "conformance::"),
            ],
            Self::Grpc => &[("openconsensus-network-grpc", "--tests", "")],
            Self::Scorecard => &[("openconsensus-scorecard", "--bin=scorecard", "")],
            Self::Discovery => DISCOVERY,
            Self::Placement => &[
                ("openconsensus-service", "--test=it", "autopilot::"),
                ("openconsensus-service", "--test=it", "repair::witness::"),
            ],
        }
    }
}

/// A package, one of its test targets, and a test name filter.
type Part = (&'static str, &'static str, &'static str);

const DISCOVERY: &[Part] = &[
    ("openconsensus-service", "--lib", "node::gate::"),
    ("openconsensus-service", "--test=it", "discovery::readiness::"),
    ("openconsensus-service", "--test=it", "discovery::clusters::"),
    ("openconsensus-service", "--test=it", "discovery::mistakes::"),
    ("openconsensus-service", "--test=it", "discovery::model::"),
    ("openconsensus-service", "--test=it", "discovery::ids::"),
    ("openconsensus-service", "--test=it", "discovery::leadership::"),
    ("openconsensus-service", "--test=it", "discovery::life_cycle::"),
    ("openconsensus-service", "--test=it", "discovery::pods::"),
];

/// Builds the tests of the copy on demand, and runs them. The copy must not change meanwhile.
pub(crate) struct Runner<'a> {
    copy: &'a Copy,
    /// The programs of each package and target.
    built: BTreeMap<(&'static str, &'static str), Vec<Program>>,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(copy: &'a Copy) -> Self {
        Self { copy, built: BTreeMap::new() }
    }

    /// Stops at the first test that catches the mutant. The ignored tests run last, because they are slow.
    pub(crate) fn run(&mut self, layer: Layer) -> Result<Verdict, Box<dyn Error>> {
        self.run_tests(layer, None, &[Tests::DEFAULT, Tests::IGNORED])
    }

    /// Runs the tests that gave `verdict`, for a comparison without the mutant.
    pub(crate) fn repeat(&mut self, layer: Layer, verdict: &Verdict) -> Result<Verdict, Box<dyn Error>> {
        match verdict {
            Verdict::Failed(test) => self.run_tests(layer, Some(test), &[Tests::DEFAULT, Tests::IGNORED]),
            _ => self.run_tests(layer, None, &[Tests::DEFAULT]),
        }
    }

    fn run_tests(
        &mut self,
        layer: Layer,
        only: Option<&str>,
        kinds: &[Tests],
    ) -> Result<Verdict, Box<dyn Error>> {
        let mut passed = 0;
        for tests in kinds {
            for &(package, target, names) in layer.parts() {
                // A single test is in one part, so the others need no build.
                if only.is_some_and(|test| 0 < passed || !test.contains(names)) {
                    continue;
                }
                let programs = match self.built.entry((package, target)) {
                    Entry::Occupied(programs) => programs.into_mut(),
                    Entry::Vacant(vacant) => vacant.insert(build(self.copy, package, target)?),
                };
                for program in programs {
                    match program.run(only.unwrap_or(names), *tests)? {
                        Verdict::Passed(count) => passed += count,
                        verdict => return Ok(verdict),
                    }
                }
            }
        }
        if passed == 0 {
            return Err(format!("layer `{layer}` has no tests").into());
        }
        Ok(Verdict::Passed(passed))
    }
}

fn build(copy: &Copy, package: &str, target: &str) -> Result<Vec<Program>, Box<dyn Error>> {
    // Use the workspace's unified features where that builds no extra targets, so that dependencies compile
    // only once.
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
    // A package id has the first form if the directory's name differs from the package's, and the second
    // otherwise.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a mutant that only a new module catches is reported as missed.
    #[test]
    fn every_module_of_the_engine_and_discovery_tests_is_in_a_layer() {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let mut missing = Vec::new();
        for (file, target, parent) in [
            ("tests/internal/tests/engine/main.rs", "--test=engine", ""),
            ("service/tests/it/discovery.rs", "--test=it", "discovery::"),
        ] {
            let source = std::fs::read_to_string(workspace.join(file)).unwrap();
            let modules: Vec<_> =
                source.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';')).collect();
            assert!(!modules.is_empty(), "{file} has no modules");
            for module in modules {
                let path = format!("{parent}{module}::");
                let mut parts = Layer::value_variants().iter().flat_map(|layer| layer.parts());
                if !parts.any(|&(_, of, names)| of == target && !names.is_empty() && path.starts_with(names))
                {
                    missing.push(path);
                }
            }
        }
        assert!(missing.is_empty(), "add these to `Layer::parts`: {missing:?}");
    }
}

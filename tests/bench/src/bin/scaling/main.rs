//! Measures scaling with command size, cluster size and log length, plus follower catch-up, a large import
//! and sustained load.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin scaling -- --data DIR
//! cargo run --profile fast -p openconsensus-bench --bin scaling -- --only restart --entries 10000000 --rounds 3
//! ```
//!
//! Each measurement runs all nodes and clients in one process with two runtime threads, so memory and CPU
//! time cover them all. It compares log stores and networks, not libraries. Nodes connected by function calls
//! share encoded entries, so only the gRPC rows include the full cost of a follower.

#![forbid(unsafe_code)]

mod blob;
mod catch_up;
mod cold;
mod import;
mod load;
mod machine;
mod network;
mod nodes;
mod plan;
mod restart;
mod soak;
mod throughput;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use openconsensus_bench::{Failure, Sample};
use serde::{Deserialize, Serialize};

/// One measurement, run in a separate process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    Throughput(throughput::Throughput),
    Restart(restart::Restart),
    CatchUp(catch_up::CatchUp),
    Soak(soak::Soak),
    Import(import::Import),
}

#[derive(Parser, Debug)]
#[command(name = "scaling")]
struct CommandLine {
    #[command(subcommand)]
    child: Option<Child>,
    #[command(flatten)]
    plan: plan::Arguments,
}

#[derive(Subcommand, Debug)]
enum Child {
    /// Runs one measurement. Used by the benchmark itself.
    #[command(hide = true)]
    Task { json: String },
}

fn main() -> ExitCode {
    let result = match CommandLine::parse() {
        CommandLine { child: Some(Child::Task { json }), .. } => run(&json),
        CommandLine { plan, .. } => plan::run(&plan),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("scaling: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs one measurement and prints one value per line.
fn run(json: &str) -> Result<(), Failure> {
    let task: Task = serde_json::from_str(json)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let sample = runtime.block_on(async {
        match task {
            Task::Throughput(task) => throughput::run(task).await,
            Task::Restart(task) => restart::run(task).await,
            Task::CatchUp(task) => catch_up::run(task).await,
            Task::Soak(task) => soak::run(task).await,
            Task::Import(task) => import::run(task).await,
        }
    })?;
    for (name, value) in sample.values() {
        println!("{name} {value}");
    }
    Ok(())
}

/// Runs `task` in a child process.
pub(crate) fn measure(task: &Task) -> Result<Sample, Failure> {
    let output = std::process::Command::new(std::env::current_exe()?)
        .args(["task", &serde_json::to_string(task)?])
        .stderr(std::process::Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("{task:?} ended with {}", output.status).into());
    }
    let mut sample = Sample::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let (name, value) = line.split_once(' ').ok_or_else(|| format!("invalid output line: {line:?}"))?;
        sample = sample.with(name, value.parse()?);
    }
    Ok(sample)
}

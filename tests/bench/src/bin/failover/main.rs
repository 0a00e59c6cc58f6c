//! Measures how long a cluster is unavailable for writes after its leader is killed.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin failover -- --out results
//! ```
//!
//! It runs `kv demo`: three processes under load, whose leader is repeatedly killed with SIGKILL. After each
//! kill a probe retries a write until it is acknowledged, and the killed node restarts and catches up. The
//! demo finally checks that no acknowledged write was lost. If one was, this benchmark reports no result.

use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use openconsensus_bench::{Failure, Options, Report, Sample, parameters};
use serde::Deserialize;

/// The demo's minimum election timeout. The actual timeout is random, up to twice this value.
const ELECTION_TIMEOUT_MS_MIN: u64 = 150;

/// Measure write unavailability after the leader is killed
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Number of leader kills; each is one round
    #[arg(long, default_value_t = 50)]
    kills: usize,
    /// Number of clients that read and write meanwhile
    #[arg(long, default_value_t = 16)]
    clients: usize,
}

/// The fields of the demo's JSON output that this benchmark uses.
#[derive(Debug, Deserialize)]
struct DemoOutput {
    ok: bool,
    kills: Vec<Kill>,
}

#[derive(Debug, Deserialize)]
struct Kill {
    write_ms: f64,
    leader_ms: f64,
    caught_up_ms: f64,
}

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    if args.get(1).is_some_and(|first| ["demo", "serve", "--log"].iter().any(|own| first == own)) {
        return kv::cli::main(kv::cli::Cli::parse_from(args));
    }
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), Failure> {
    let Args { options, kills, clients } = args;
    let kills = if options.smoke { 1 } else { (*kills).max(1) };
    let mut report = Report::new("failover", options).on_disk_of(&std::env::temp_dir())?;
    report.run.rounds = kills;
    let reported = run_demo(kills, *clients)?;
    let sample = |kill: &Kill| {
        Sample::new()
            .with("without_writes_ms", kill.write_ms)
            .with("without_leader_ms", kill.leader_ms)
            .with("restart_to_caught_up_ms", kill.caught_up_ms)
    };
    let samples = reported.iter().map(sample).collect();
    let case = parameters! {
        nodes: 3,
        clients: *clients,
        kills: kills,
        election_timeout_ms: ELECTION_TIMEOUT_MS_MIN,
    };
    report.add(case, vec![("kv".into(), samples)]);
    report.finish()
}

/// Runs the demo in a child process, which starts its nodes from this same executable.
fn run_demo(kills: usize, clients: usize) -> Result<Vec<Kill>, Failure> {
    let output = Command::new(std::env::current_exe()?)
        .args(["demo", "--json", "--lines", "1000"])
        .args(["--kills", &kills.to_string(), "--clients", &clients.to_string()])
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stdout);
        return Err(format!("the demo failed with {}:\n{text}", output.status).into());
    }
    let DemoOutput { ok, kills: reported } = serde_json::from_slice(&output.stdout)?;
    if !ok || reported.len() != kills {
        return Err(format!("the demo reported {} of {kills} kills, ok: {ok}", reported.len()).into());
    }
    Ok(reported)
}

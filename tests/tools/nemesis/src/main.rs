//! `openconsensus-nemesis`: injects faults into five `kv`, `shards` or `lease` processes and checks their
//! client histories.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use openconsensus_nemesis::{Against, Campaign, Failed, Reads, Rollout, RolloutKind};

/// Inject faults into five processes under load, and check that the client history is linearizable
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The program to test
    #[arg(long, value_enum, default_value = "kv")]
    against: Against,
    /// How long to inject faults
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    seconds: u64,
    /// Seed for the random choices; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Number of clients
    #[arg(long, default_value_t = 10, value_name = "N")]
    clients: u64,
    /// Delay the traffic of the clients of shards, to use less CPU
    #[arg(long, default_value_t = 0, value_name = "MS")]
    client_delay_ms: u64,
    /// Keep data, logs and history in this directory, even on success; it must be new or empty
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// Only check this history file of an earlier run against that program
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
    /// Record stale reads as linearizable; the check must then fail
    #[arg(long, hide = true)]
    stale_reads: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Let an orchestrator that obeys the readiness route replace the nodes of lease, with mistakes in their
    /// flags or network
    Rollouts(RolloutArgs),
    /// Start processes with restored, recovered, cloned, rolled-back, used or empty directories beside a
    /// serving cluster of lease
    Strays(RolloutArgs),
    /// Rehearse a restore or start a separate cluster on machines that a serving cluster of lease lists, and
    /// restart its nodes
    Reuse(RolloutArgs),
}

#[derive(Debug, clap::Args)]
struct RolloutArgs {
    /// The seeds: each is one rollout on a new cluster. By default a random one
    seeds: Vec<u64>,
    /// How many consecutive seeds to run from each of those; 102 pair every move with every mistake, 28 cover
    /// the strays, and 4 the reuse
    #[arg(long, default_value_t = 1, value_name = "N")]
    count: u64,
    /// The executable of lease; by default the one beside the nemesis
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The readiness route
    #[arg(long, default_value = "/readyz", value_name = "PATH")]
    route: String,
    /// How long to wait for readiness before the mistake is corrected, or how long the strays run
    #[arg(long, default_value_t = 5, value_name = "SECONDS")]
    stall_seconds: u64,
}

fn main() -> ExitCode {
    let mut args: Vec<_> = std::env::args_os().collect();
    if args.get(1).is_some_and(|first| first == "kv") {
        args.remove(0);
        return kv::cli::main(kv::cli::Cli::parse_from(args));
    }
    if args.get(1).is_some_and(|first| first == "shards") {
        args.remove(0);
        return shards::cli::main(shards::cli::Cli::parse_from(args));
    }
    let args = Args::parse();
    let result = match (&args.command, &args.check) {
        (Some(Command::Rollouts(args)), _) => rollouts(args, "rollouts", RolloutKind::Mistakes),
        (Some(Command::Strays(args)), _) => rollouts(args, "strays", RolloutKind::Strays),
        (Some(Command::Reuse(args)), _) => rollouts(args, "reuse", RolloutKind::Reuse),
        (None, Some(path)) => args.against.recheck(path).and_then(|report| match report.is_linearizable() {
            true => Ok(report.to_string()),
            false => Err(report.to_string()),
        }),
        (None, None) => campaign(&args),
    };
    match result {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

/// The executable of the nodes. Cargo puts `lease` beside the nemesis.
fn node_program(against: Against, nemesis: &Path) -> Result<PathBuf, String> {
    if against != Against::Lease {
        return Ok(nemesis.to_owned());
    }
    let lease = nemesis.with_file_name("lease").with_extension(std::env::consts::EXE_EXTENSION);
    if !lease.is_file() {
        return Err(format!(
            "{} is missing: run `cargo build -p lease` with the same profile",
            lease.display()
        ));
    }
    Ok(lease)
}

/// Runs all seeds, even after a failure.
fn rollouts(args: &RolloutArgs, command: &str, kind: RolloutKind) -> Result<String, String> {
    let nemesis =
        std::env::current_exe().map_err(|error| format!("cannot find the current executable: {error}"))?;
    let program = args.program.clone().map_or_else(|| node_program(Against::Lease, &nemesis), Ok)?;
    let runtime =
        tokio::runtime::Runtime::new().map_err(|error| format!("cannot start the runtime: {error}"))?;
    let firsts = if args.seeds.is_empty() { vec![fastrand::u64(..)] } else { args.seeds.clone() };
    let seeds = firsts.iter().flat_map(|first| (0..args.count).map(|offset| first.wrapping_add(offset)));
    let mut failed = Vec::new();
    for seed in seeds {
        let dir = tempfile::Builder::new().prefix("rollout-").tempdir().map_err(|error| error.to_string())?;
        let rollout = Rollout {
            program: program.clone(),
            route: args.route.clone(),
            seed,
            kind,
            stall_time: Duration::from_secs(args.stall_seconds),
            folder: dir.path().to_owned(),
        };
        match runtime.block_on(rollout.run(|what| eprintln!("{what}"))) {
            Ok(summary) => println!("{summary}"),
            Err(error) => {
                eprintln!(
                    "seed {seed} failed: {error}\n\ndata, logs and history are kept in {}",
                    dir.keep().display()
                );
                failed.push(seed.to_string());
            }
        }
    }
    if failed.is_empty() {
        return Ok("all runs kept the quorum and every acknowledged write".into());
    }
    Err(format!(
        "to try again: {} {command} --program {} --route {} --stall-seconds {} {}",
        nemesis.display(),
        program.display(),
        args.route,
        args.stall_seconds,
        failed.join(" ")
    ))
}

fn campaign(args: &Args) -> Result<String, String> {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    let program =
        std::env::current_exe().map_err(|error| format!("cannot find the current executable: {error}"))?;
    // Removed on exit, unless the run fails.
    let temporary =
        tempfile::Builder::new().prefix("nemesis-").tempdir().map_err(|error| error.to_string())?;
    let folder = args.folder.clone().unwrap_or_else(|| temporary.path().to_owned());
    openconsensus_service::unstable::data_dir::claim_empty(&folder).map_err(|error| error.to_string())?;
    let campaign = Campaign {
        against: args.against,
        program: node_program(args.against, &program)?,
        duration: Duration::from_secs(args.seconds),
        seed,
        clients: args.clients,
        reads: if args.stale_reads { Reads::Stale } else { Reads::Linearizable },
        folder: folder.clone(),
    };
    eprintln!("seed {seed}, {} s, data and logs in {}", args.seconds, folder.display());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start the runtime: {error}"))?;
    match runtime.block_on(
        campaign.run_delayed(Duration::from_millis(args.client_delay_ms), |what| eprintln!("{what}")),
    ) {
        Ok(summary) => Ok(summary.to_string()),
        Err(Failed { error, history, .. }) => {
            let _ = temporary.keep();
            let program = program.display();
            let against =
                args.against.to_possible_value().map_or_else(String::new, |value| value.get_name().into());
            let again = format!(
                "data, logs and history are kept in {}\nto try again:   {program} --against {against} --seconds {} --seed {seed} --clients {} --client-delay-ms {}",
                folder.display(),
                args.seconds,
                args.clients,
                args.client_delay_ms
            );
            let check = history.map(|path| {
                format!("\nto check again: {program} --against {against} --check {}", path.display())
            });
            Err(format!("{error}\n\n{again}{}", check.unwrap_or_default()))
        }
    }
}

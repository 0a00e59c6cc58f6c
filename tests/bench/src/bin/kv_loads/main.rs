//! Measures `kv` processes with default settings under overload, and with a large state.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin kv_loads -- overload --seconds 10
//! cargo run --profile fast -p openconsensus-bench --bin kv_loads -- large-state
//! ```
//!
//! Each round starts a new cluster. The nodes run this executable, or the builds given with `--kv`.

mod cluster;
mod large_state;
mod overload;

use std::process::ExitCode;

use clap::Parser;
use openconsensus_bench::{Contender, Failure, Link, Options, Report, parameters};

use cluster::Program;
use overload::Case;

/// Measure kv under overload, and with a large state
#[derive(Debug, Parser)]
enum Args {
    /// Offers a multiple of the capacity for --seconds
    Overload {
        #[command(flatten)]
        common: Common,
        /// The offered loads, as multiples of the capacity
        #[arg(long, value_delimiter = ',', default_value = "2,10")]
        factors: Vec<u64>,
        /// The bandwidth between the nodes in KiB/s. It keeps the capacity so low that a client on the same cores can exceed it
        #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(128..))]
        link_kib: u32,
    },
    /// Counts the bytes that the same small puts write on states of two sizes
    LargeState {
        #[command(flatten)]
        common: Common,
        /// The number of puts; by default, enough for a snapshot of the larger state
        #[arg(long, default_value_t = 4_500_000)]
        puts: u64,
    },
}

#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    options: Options,
    /// Measure this build of kv, under this name, instead of the one in this program; may be repeated
    #[arg(long, value_name = "NAME=PATH")]
    kv: Vec<String>,
}

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    if args.get(1).is_some_and(|first| first == "serve") {
        return kv::cli::main(kv::cli::Cli::parse_from(args));
    }
    match run(Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: Args) -> Result<(), Failure> {
    let (name, Common { options, kv }) = match &args {
        Args::Overload { common, .. } => ("overload", common),
        Args::LargeState { common, .. } => ("large_state", common),
    };
    let programs = Program::all(kv, options.smoke)?;
    let mut report = Report::new(name, options).on_disk_of(&std::env::temp_dir())?;
    // All clients share one thread, which leaves the others to the nodes.
    let runtime = &tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match &args {
        Args::Overload { factors, link_kib, .. } => {
            let link = Link { bytes_per_second: Some(u64::from(*link_kib) << 10), ..Link::default() };
            let cases = |factor| [false, true].map(|is_merged| Case { factor, is_merged, link });
            for case in options.cases(factors).into_iter().flat_map(cases) {
                let mut contenders: Vec<Contender<'_>> = Vec::new();
                for program in &programs {
                    let round =
                        move |_| runtime.block_on(overload::measure(program, case, options.duration()));
                    contenders.push((&program.name, Box::new(round)));
                }
                let calls = if case.is_merged { "merged" } else { "unary" };
                report.compare(parameters! { offered_factor: case.factor, calls: calls }, &mut contenders)?;
            }
        }
        Args::LargeState { puts, .. } => {
            let (puts, scale) = if options.smoke { (1000, 100) } else { (*puts, 1) };
            for program in &programs {
                let state = |bytes: u64| {
                    move |_| runtime.block_on(large_state::measure(program, bytes / scale, puts))
                };
                let contenders: &mut [Contender<'_>] =
                    &mut [("300 MB", Box::new(state(300_000_000))), ("30 MB", Box::new(state(30_000_000)))];
                report.compare(parameters! { program: program.name.as_str(), puts: puts }, contenders)?;
            }
        }
    }
    report.finish()
}

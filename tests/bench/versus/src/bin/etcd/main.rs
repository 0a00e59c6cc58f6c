//! Compares three `kv` processes with three `etcd` processes, using the same clients, requests and machine.
//!
//! ```sh
//! cd tests/bench/versus && cargo run --profile fast --bin etcd -- --out results
//! ```
//!
//! This program starts both clusters with default settings and with their data under one directory. Except in
//! [`at_size`], both stay up for the whole run, and one idles while the other is measured. The clients are
//! tasks on one thread of this process. They send gRPC to the leader, with the same library and number of
//! connections on both sides. The `kv` nodes run this executable, or the build given with `--kv`.
//!
//! Without `etcd` on the machine, `kv` is measured alone.

mod at_size;
mod calls;
mod cluster;
mod load;

use std::cell::RefCell;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::rc::Rc;

use clap::{Parser, ValueEnum};
use openconsensus_bench::{Contender, Failure, Options, Parameters, Report, parameters};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use at_size::services::Service;
use calls::Side;
use cluster::{Cluster, Program};
use load::{Load, Operation};

/// As in the `kv` binary, whose nodes this program runs. The clients of both sides use it too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Compare three kv processes with three etcd processes
#[derive(Clone, Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// The set of cases
    #[arg(long, value_enum, default_value = "puts")]
    cases: Cases,
    /// Only cases whose name contains this text; an example name is `put, 64 clients, 128 B`. With `at-size`,
    /// only contenders whose name contains one of its comma-separated parts
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Only cases with these numbers of clients
    #[arg(long, value_delimiter = ',')]
    clients: Vec<usize>,
    /// Only cases with values of these sizes, in bytes
    #[arg(long, value_delimiter = ',')]
    payload: Vec<usize>,
    /// With `at-size`: the sizes of the state
    #[arg(long, value_delimiter = ',', default_value = "150,1500")]
    megabytes: Vec<usize>,
    /// With `at-size`: the most that is overwritten; otherwise as much as the state has, and at least 300
    #[arg(long, value_name = "MEGABYTES")]
    overwrite: Option<usize>,
    /// Number of connections, at most one per client
    #[arg(long, value_name = "N", default_value_t = 4)]
    connections: usize,
    /// The etcd executable; if it is missing, kv is measured alone
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,
    /// Measure this build of kv, under this name, instead of the one in this program; may be repeated
    #[arg(long, value_name = "NAME=PATH")]
    kv: Vec<String>,
    /// The data directory; the temporary directory by default
    #[arg(long = "folder", value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Cases {
    /// Single puts of small values
    Puts,
    /// Linearizable gets
    Gets,
    /// Merged, batched and large puts, and a fixed offered load
    Loads,
    /// A steady load on a large state, and then a restart and a replacement
    AtSize,
}

impl Cases {
    fn benchmark(self) -> &'static str {
        match self {
            Self::Puts => "etcd",
            Self::Gets => "etcd_gets",
            Self::Loads => "etcd_loads",
            Self::AtSize => "etcd_at_size",
        }
    }
}

fn main() -> ExitCode {
    let mut args: Vec<_> = std::env::args_os().collect();
    if let Some(service) = args.first().and_then(|path| Service::of(Path::new(path))) {
        return service.main();
    }
    if args.get(1).is_some_and(|first| first == "kv") {
        args.remove(0);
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
    let directory = match &args.directory {
        Some(directory) => tempfile::tempdir_in(directory)?,
        None => tempfile::tempdir()?,
    };
    let mut report = Report::new(args.cases.benchmark(), &args.options).on_disk_of(directory.path())?;
    let mut programs = kv_programs(&args.kv)?;
    if args.options.smoke {
        // An unoptimized leader on a busy machine misses the default timeout, and the clients do not retry.
        const SMOKE_ELECTION_TIMEOUT_MS: &str = "5000";
        for program in &mut programs {
            program.suffix.extend(["--election-timeout-ms", SMOKE_ELECTION_TIMEOUT_MS].map(Into::into));
        }
    }
    match etcd_version(&args.etcd) {
        Some(version) => {
            report = report.version("etcd", &version);
            programs.push(Program::new("etcd", Side::Etcd, &args.etcd));
        }
        None => eprintln!("{} is not installed: kv is measured alone", args.etcd.display()),
    }
    // All clients share one thread. CPU time that the clients save is available to the servers.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if matches!(args.cases, Cases::AtSize) {
        at_size::measure(&mut report, args, &runtime, &programs, directory.path())?;
        return report.finish();
    }
    let mut clusters = Vec::new();
    for program in &programs {
        let data = directory.path().join(&program.name);
        let cluster = runtime.block_on(unless_interrupted(Cluster::start(program, &data)))?;
        eprintln!("{}: processes {:?}", program.name, cluster.ids());
        clusters.push(Rc::new(RefCell::new(cluster)));
    }
    if !args.options.smoke {
        for cluster in &clusters {
            runtime.block_on(unless_interrupted(cluster.borrow().wait_until_idle()))?;
        }
    }
    for (operation, load) in loads(args) {
        let case = parameters! { operation: operation, clients: load.clients, value_bytes: load.value_bytes };
        measure(&mut report, args, &runtime, case, load, &programs, &clusters)?;
    }
    for cluster in clusters {
        runtime.block_on(cluster.borrow_mut().stop());
    }
    report.finish()
}

/// Measures one case for every program. Batched and streamed cases also measure single puts to etcd.
fn measure(
    report: &mut Report,
    args: &Args,
    runtime: &Runtime,
    case: Parameters,
    load: Load,
    programs: &[Program],
    clusters: &[Rc<RefCell<Cluster>>],
) -> Result<(), Failure> {
    let mut contenders: Vec<(String, Load, &Rc<RefCell<Cluster>>)> = Vec::new();
    for (program, cluster) in programs.iter().zip(clusters) {
        match (program.side, load.operation) {
            (Side::Kv, _) | (Side::Etcd, Operation::Put | Operation::Offered(_) | Operation::Get) => {
                contenders.push((program.name.clone(), load, cluster));
            }
            // etcd has no streaming put.
            (Side::Etcd, Operation::Stream) => {}
            (Side::Etcd, Operation::Batch(_)) => {
                contenders.push((format!("{}, transactions", program.name), load, cluster));
            }
        }
        if program.side == Side::Etcd && matches!(load.operation, Operation::Batch(_) | Operation::Stream) {
            let single = Load { operation: Operation::Put, ..load };
            contenders.push((format!("{}, single puts", program.name), single, cluster));
        }
    }
    let length = args.options.duration();
    let connections = load.clients.min(args.connections.max(1));
    let mut contenders: Vec<Contender<'_>> = contenders
        .iter()
        .map(|(name, load, cluster)| {
            let measure = move |_round: usize| {
                let cluster = &mut cluster.borrow_mut();
                runtime.block_on(unless_interrupted(load.measure(cluster, connections, length)))
            };
            (name.as_str(), Box::new(measure) as Box<dyn FnMut(usize) -> Result<_, Failure>>)
        })
        .collect();
    report.compare(case, &mut contenders)
}

/// Returns the result of `work`, or an error on SIGINT or SIGTERM so that the children are killed before
/// exit.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
        result = work => result,
    }
}

/// The named workloads. A smoke run has one of each kind.
fn loads(args: &Args) -> Vec<(&'static str, Load)> {
    let mut loads = Vec::new();
    let mut add = |name: &'static str, operation, all_clients: &[usize], sizes: &[usize]| {
        for value_bytes in args.options.cases(sizes) {
            for clients in args.options.cases(all_clients) {
                loads.push((name, Load { operation, clients, value_bytes }));
            }
        }
    };
    let all_clients = [1, 16, 64, 256];
    match args.cases {
        Cases::Puts => add("put", Operation::Put, &all_clients, &[128, 1024]),
        Cases::Gets => add("linearizable get", Operation::Get, &all_clients, &[128]),
        Cases::Loads => {
            add("merged puts", Operation::Stream, &[64], &[128]);
            add("batches of 16 puts", Operation::Batch(16), &[256], &[128]);
            add(
                "2000 puts/s offered",
                Operation::Offered(if args.options.smoke { 100 } else { 2000 }),
                &[4],
                &[128],
            );
            add("put", Operation::Put, &[64], &[4 << 10]);
            add("put", Operation::Put, &[4], &[256 << 10]);
        }
        Cases::AtSize => {}
    }
    loads.retain(|(name, load)| {
        format!("{name}, {} clients, {} B", load.clients, load.value_bytes).contains(&args.only)
            && (args.clients.is_empty() || args.clients.contains(&load.clients))
            && (args.payload.is_empty() || args.payload.contains(&load.value_bytes))
    });
    loads
}

fn kv_programs(named: &[String]) -> Result<Vec<Program>, Failure> {
    if named.is_empty() {
        let mut program = Program::new("kv", Side::Kv, &std::env::current_exe()?);
        program.prefix.push("kv".into());
        return Ok(vec![program]);
    }
    let program = |named: &String| {
        let (name, path) = named.split_once('=').ok_or("--kv should be NAME=PATH")?;
        Ok(Program::new(name, Side::Kv, Path::new(path)))
    };
    named.iter().map(program).collect()
}

/// Returns the version that etcd reports, or `None` if it cannot be run.
fn etcd_version(program: &Path) -> Option<String> {
    let output = Command::new::<&OsStr>(program.as_ref()).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Some(version.unwrap_or("of an unknown version").trim().to_owned())
}

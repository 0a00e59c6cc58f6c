//! The cases, in the order in which they run.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use openconsensus_bench::{Failure, Options, Report, Sample, parameters};

use super::catch_up::{CatchUp, From};
use super::import::Import;
use super::nodes::{LogKind, NetKind};
use super::restart::{Restart, What};
use super::soak::Soak;
use super::throughput::Throughput;
use super::{Task, measure};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// A part of the benchmark that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Throughput against the size of commands.
    Payload,
    /// Throughput against the number of nodes.
    Nodes,
    /// The restart of a node with a long log.
    Restart,
    /// Catch-up of a restarted follower.
    CatchUp,
    /// Small writes during a large import.
    Import,
    /// Full load for a long time.
    Soak,
}

impl Part {
    const ALL: [Self; 6] =
        [Self::Payload, Self::Nodes, Self::Restart, Self::CatchUp, Self::Import, Self::Soak];
}

/// Command-line arguments.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Only these parts
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Only these kinds of log storage
    #[arg(long, value_enum, value_delimiter = ',')]
    logs: Vec<LogKind>,
    /// Only these transports
    #[arg(long, value_enum, value_delimiter = ',', default_value = "call,grpc")]
    networks: Vec<NetKind>,
    /// The directory for temporary files, on the disk to be measured
    #[arg(long, default_value_os_t = std::env::temp_dir().join("scaling"))]
    data: PathBuf,
    /// The length of the log whose restart is measured
    #[arg(long, default_value_t = 10_000_000)]
    entries: u64,
    /// Duration of the soak test, in seconds
    #[arg(long, default_value_t = 60)]
    soak_seconds: u64,
    /// How far the restarted follower is behind, in MiB
    #[arg(long, default_value_t = 256)]
    lacking_mib: u64,
    /// The size of the concurrent import, in MiB
    #[arg(long, default_value_t = 512)]
    import_mib: u64,
}

impl Arguments {
    fn logs(&self) -> Vec<LogKind> {
        if self.logs.is_empty() { LogKind::ALL.to_vec() } else { self.logs.clone() }
    }

    /// Creates an empty directory, deleting any previous contents.
    fn directory(&self, name: &str) -> Result<PathBuf, Failure> {
        let directory = self.data.join(name);
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }
        std::fs::create_dir_all(&directory)?;
        Ok(directory)
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    std::fs::create_dir_all(&arguments.data)?;
    let mut report = Report::new("scaling", &arguments.options).on_disk_of(&arguments.data)?;
    let parts = if arguments.only.is_empty() { &Part::ALL[..] } else { &arguments.only };
    for part in parts {
        match part {
            Part::Payload => payload(arguments, &mut report)?,
            Part::Nodes => nodes(arguments, &mut report)?,
            Part::Restart => restart(arguments, &mut report)?,
            Part::CatchUp => catch_up(arguments, &mut report)?,
            Part::Import => import(arguments, &mut report)?,
            Part::Soak => soak(arguments, &mut report)?,
        }
    }
    report.finish()
}

/// Every combination of log store and transport.
fn setups(arguments: &Arguments) -> Vec<(String, LogKind, NetKind)> {
    let mut setups = Vec::new();
    for log in arguments.logs() {
        for net in &arguments.networks {
            setups.push((format!("{}, {}", log.name(), net.name()), log, *net));
        }
    }
    setups
}

/// Compares `task` across `setups` in interleaved rounds.
fn compare(
    report: &mut Report,
    case: openconsensus_bench::Parameters,
    setups: &[(String, LogKind, NetKind)],
    task: impl Fn(LogKind, NetKind) -> Result<(PathBuf, Task), Failure>,
) -> Result<(), Failure> {
    let task = &task;
    let mut contenders: Vec<openconsensus_bench::Contender<'_>> = Vec::new();
    for (name, log, net) in setups {
        let once = move |_| {
            let (directory, task) = task(*log, *net)?;
            let sample = measure(&task);
            std::fs::remove_dir_all(&directory)?;
            sample
        };
        contenders.push((name, Box::new(once)));
    }
    report.compare(case, &mut contenders)
}

fn throughput(
    arguments: &Arguments,
    report: &mut Report,
    nodes: u64,
    payload: usize,
    clients: u64,
) -> Result<(), Failure> {
    let case = parameters! { nodes: nodes, payload_bytes: payload, clients: clients };
    compare(report, case, &setups(arguments), |log, net| {
        let directory = arguments.directory("throughput")?;
        let duration = arguments.options.duration();
        let task = Throughput { log, net, nodes, payload, clients, duration, folder: directory.clone() };
        Ok((directory, Task::Throughput(task)))
    })
}

fn payload(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    // Enough clients to saturate the nodes without exceeding the admission budget. `nodes` measures 256
    // bytes.
    let cases = [(16, 256), (4 * KIB, 256), (64 * KIB, 64), (MIB, 16)];
    for (payload, clients) in arguments.options.cases(&cases) {
        throughput(arguments, report, 3, payload, clients)?;
    }
    Ok(())
}

fn nodes(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    for nodes in arguments.options.cases(&[1, 3, 5, 7]) {
        throughput(arguments, report, nodes, 256, 256)?;
    }
    Ok(())
}

fn restart(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    let is_smoke = arguments.options.smoke;
    for log in arguments.logs().into_iter().filter(|log| log.is_durable()) {
        let lengths = [arguments.entries / 100, arguments.entries / 10, arguments.entries];
        for entries in if is_smoke { vec![1000] } else { lengths.to_vec() } {
            let directory = arguments.directory("restart")?;
            let (payload, terms) = (256, 16);
            let task = |what| {
                Task::Restart(Restart { log, folder: directory.clone(), entries, payload, terms, what })
            };
            measure(&task(What::Fill))?;
            let case =
                parameters! { log: log.name(), entries: entries, payload_bytes: payload, terms: terms };
            let mut contenders: Vec<openconsensus_bench::Contender<'_>> = Vec::new();
            for (name, what) in [
                ("start the node", What::Node),
                ("open the log", What::Store),
                ("read the files", What::Files),
            ] {
                let task = task(what);
                contenders.push((name, Box::new(move |_| measure(&task))));
            }
            report.compare(case, &mut contenders)?;
            drop(contenders);
            std::fs::remove_dir_all(&directory)?;
        }
    }
    Ok(())
}

fn catch_up(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    let setups = setups(arguments);
    for from in [From::Log, From::Snapshot] {
        let payload = 256;
        let lacking = if arguments.options.smoke { 1 } else { arguments.lacking_mib };
        let entries = (lacking << 20) / payload as u64;
        let case = parameters! { catch_up_from: from.name(), lacking_mib: lacking };
        compare(report, case, &setups, |log, net| {
            let directory = arguments.directory("catch-up")?;
            let duration = arguments.options.duration();
            let task = CatchUp { log, net, from, entries, payload, duration, folder: directory.clone() };
            Ok((directory, Task::CatchUp(task)))
        })?;
    }
    Ok(())
}

fn import(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    let payload = 4 * KIB;
    let mebibytes = if arguments.options.smoke { 1 } else { arguments.import_mib };
    let commands = (mebibytes << 20) / payload as u64;
    let case = parameters! { import_mib: mebibytes, payload_bytes: payload };
    compare(report, case, &setups(arguments), |log, net| {
        let directory = arguments.directory("import")?;
        let duration = arguments.options.duration();
        let task = Import { log, net, commands, payload, duration, folder: directory.clone() };
        Ok((directory, Task::Import(task)))
    })
}

/// Runs one round per case, because a soak test is long and compares its own start with its end.
fn soak(arguments: &Arguments, report: &mut Report) -> Result<(), Failure> {
    let duration = if arguments.options.smoke {
        arguments.options.duration()
    } else {
        Duration::from_secs(arguments.soak_seconds)
    };
    for slow_follower in [false, true] {
        for log in arguments.logs().into_iter().filter(|log| log.is_durable()) {
            let directory = arguments.directory("soak")?;
            let task = Soak {
                log,
                net: NetKind::Grpc,
                payload: 256,
                clients: 256,
                slots: 65_536,
                snapshot_after_bytes: 64 * MIB as u64,
                slow_follower,
                duration,
                folder: directory.clone(),
            };
            let sample: Sample = measure(&Task::Soak(task))?;
            let case = parameters! { seconds: duration.as_secs(), slow_follower: if slow_follower { "yes" } else { "no" } };
            report.add(case, vec![(format!("{}, grpc", log.name()), vec![sample])]);
            std::fs::remove_dir_all(&directory)?;
        }
    }
    Ok(())
}

//! Multi-Raft on three hosts: the cost of idle groups, of writes spread over many groups, and of a host
//! failure.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin many_groups -- --out results
//! ```
//!
//! Each host is a process with a log on disk, and leads a third of the groups. The hosts use gRPC over
//! loopback.

mod host;
mod process;
mod stalling;

use std::net::TcpListener;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use openconsensus_bench::{
    Failure, Options, Report, Sample, parameters, processor_time_of, resident_bytes_of,
};

use process::Process;

/// Measure thousands of groups on three hosts
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    options: Options,
    /// Numbers of groups
    #[arg(long, value_delimiter = ',', default_values_t = [1, 1_000, 10_000])]
    groups: Vec<u64>,
    /// Number of writing clients per host
    #[arg(long, default_value_t = 128)]
    clients: u64,
    /// Run as a host: its id, then the ports of all three hosts
    #[arg(long, hide = true, num_args = 4)]
    host: Vec<u16>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match args.host[..] {
        [id, ref ports @ ..] if !ports.is_empty() => host::run(id.into(), ports),
        _ => run(&args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), Failure> {
    let Args { options, groups, clients, .. } = args;
    let mut report = Report::new("many_groups", options).on_disk_of(&std::env::temp_dir())?;
    for groups in options.cases(groups) {
        let load = Load { groups, clients: *clients, duration: options.duration() };
        let case = parameters! { hosts: 3, groups: groups, clients: 3 * *clients };
        report.compare(case, &mut [("openconsensus", Box::new(|_| measure(load)))])?;
    }
    report.finish()
}

#[derive(Clone, Copy)]
struct Load {
    groups: u64,
    /// Per host.
    clients: u64,
    duration: Duration,
}

/// Starts the host with an id.
type Start<'a> = &'a dyn Fn(u16) -> Result<Process, Failure>;

/// Measures one round on new hosts.
fn measure(load: Load) -> Result<Sample, Failure> {
    let directory = std::env::temp_dir().join(format!("groups-{}", std::process::id()));
    let mut ports = Vec::new();
    for _ in 0..3 {
        ports.push(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
    }
    let sample = with_faults(&|id| Process::start(&directory, id, &ports), load);
    std::fs::remove_dir_all(&directory)?;
    sample
}

/// Returns hosts with quiesced groups, and the resident bytes per replica.
fn bootstrap(start: Start<'_>, groups: u64) -> Result<([Process; 3], u64), Failure> {
    let mut hosts = [start(1)?, start(2)?, start(3)?];
    let empty = resident_bytes_of(hosts[0].id())?;
    call_all(&mut hosts, &format!("begin {groups}"))?;
    quiesce(&mut hosts)?;
    let replica_bytes = resident_bytes_of(hosts[0].id())?.saturating_sub(empty) / groups;
    Ok((hosts, replica_bytes))
}

fn with_faults(start: Start<'_>, Load { groups, clients, duration }: Load) -> Result<Sample, Failure> {
    let (mut hosts, replica_bytes) = bootstrap(start, groups)?;

    let before = (processor_time_of(hosts[0].id())?, sent_bytes()?);
    std::thread::sleep(duration);
    let idle_cpu = processor_time_of(hosts[0].id())? - before.0;
    // The three pairs of hosts exchange the same traffic.
    let pair_bytes = (sent_bytes()? - before.1) / 3;

    let writes = call_all(&mut hosts, &format!("write {clients} {}", duration.as_millis()))?;

    // Host 2 measures how long the groups of a failed host take to elect new leaders.
    quiesce(&mut hosts)?;
    hosts[1].send("watch 3")?;
    let hung = Instant::now();
    hosts[2].call("hang")?;
    hosts[1].receive()?;
    let stall_failover = hung.elapsed();
    hosts[2].call("go_on")?;

    quiesce(&mut hosts)?;
    hosts[1].send("watch 1")?;
    std::thread::sleep(Duration::from_millis(100));
    hosts[0].kill()?;
    let killed = Instant::now();
    hosts[1].receive()?;
    let leaderless = killed.elapsed();

    quiesce(&mut hosts[1..])?;
    let restarted = Instant::now();
    hosts[0] = start(1)?;
    hosts[0].call(&format!("read {clients}"))?;
    let served = restarted.elapsed();
    let seconds = duration.as_secs_f64();
    Ok(Sample::new()
        .with("ops_per_s", writes as f64 / seconds)
        .with("idle_replica_kib", replica_bytes as f64 / 1024.0)
        .with("idle_cpu_percent", 100.0 * idle_cpu.as_secs_f64() / seconds)
        .with("idle_pair_kib_per_s", pair_bytes as f64 / 1024.0 / seconds)
        .with("hung_to_led_ms", stall_failover.as_secs_f64() * 1e3)
        .with("killed_to_led_ms", leaderless.as_secs_f64() * 1e3)
        .with("restart_to_served_ms", served.as_secs_f64() * 1e3))
}

/// Waits until all groups have quiesced. A host publishes metrics on demand, so the first check may see old
/// ones.
fn quiesce(hosts: &mut [Process]) -> Result<(), Failure> {
    call_all(hosts, "rest")?;
    std::thread::sleep(Duration::from_millis(200));
    call_all(hosts, "rest").map(drop)
}

/// Sends a request to every host, and returns the sum of their responses.
fn call_all(hosts: &mut [Process], request: &str) -> Result<u64, Failure> {
    for host in &mut *hosts {
        host.send(request)?;
    }
    hosts.iter_mut().map(Process::receive).sum()
}

/// Total traffic on the loopback device, including headers.
fn sent_bytes() -> Result<u64, Failure> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let loopback = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = loopback.and_then(|counts| counts.split_whitespace().next());
    Ok(received.ok_or("no loopback device in /proc/net/dev")?.parse()?)
}

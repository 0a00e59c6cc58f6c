//! Measures the CPU time of three `kv` processes and their client.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kv::client::{self, ClientOptions};
use openconsensus_bench::{Failure, Options, Sample, Stopwatch, processor_time_of};
use openconsensus_harness::{Child, Cluster, poll};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::idle;

const VALUE_BYTES: usize = 128;
const KEYS: u64 = 1000;
const RUST_TASKS: u64 = 64;
const PYTHON_THREADS: u64 = 16;
const TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    RustPut,
    RustGet,
    PythonPut,
    Import { lines: u64 },
}

/// A running cluster. Dropping it kills its processes.
pub(crate) struct Service {
    nodes: Cluster,
    leader: String,
    directory: TempDir,
    runtime: Runtime,
}

/// What a client did, and its CPU time.
struct Done {
    operations: u64,
    time: Duration,
}

impl Service {
    pub(crate) fn start() -> Result<Self, Failure> {
        let directory = tempfile::tempdir()?;
        let mut nodes = Cluster::new(&kv_program()?, directory.path(), "node-", 3)?;
        let members = nodes.member_list();
        for id in nodes.ids() {
            let (node, id) = (nodes.get_mut(id)?, id.to_string());
            let args = ["serve", "--id", &id, "--listen", &node.address, "--init", &members, "--data-dir"];
            let mut args = args.map(OsString::from).to_vec();
            args.push(node.data_dir.clone().into());
            node.start(&args)?;
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let leader = runtime.block_on(leader(&nodes))?;
        runtime.block_on(fill(&leader))?;
        Ok(Self { nodes, leader, directory, runtime })
    }

    pub(crate) fn round(&mut self, client: Client, options: &Options) -> Result<Sample, Failure> {
        self.leader = self.runtime.block_on(leader(&self.nodes))?;
        let processes: Vec<u32> = self.nodes.nodes_mut().filter_map(|node| node.process.id()).collect();
        let before = self.runtime.block_on(idle::wait(&processes))?;
        let Done { operations, time } = match client {
            Client::RustPut | Client::RustGet => {
                self.runtime.block_on(self.rust(client, options.duration()))?
            }
            Client::PythonPut => self.python(options.duration())?,
            Client::Import { lines } => self.import(if options.smoke { KEYS } else { lines })?,
        };
        let nodes = self.runtime.block_on(idle::wait(&processes))? - before;
        self.nodes.check_running()?;
        let per_operation = |time: Duration| time.as_secs_f64() * 1e6 / operations as f64;
        Ok(Sample::new().with("cpu_us", per_operation(nodes + time)).with("client_us", per_operation(time)))
    }

    /// Puts are merged on one stream.
    async fn rust(&self, kind: Client, duration: Duration) -> Result<Done, Failure> {
        let client = connect(&self.leader);
        let (writer, watch, end) = (client.writer(), Stopwatch::start(), Instant::now() + duration);
        let spawn = |task: u64| {
            let (client, writer) = (client.clone(), writer.clone());
            tokio::spawn(async move {
                let mut done = 0;
                while done == 0 || Instant::now() < end {
                    let number = (task + done * RUST_TASKS) % KEYS;
                    if kind == Client::RustPut {
                        writer.apply(put(number)).await?;
                    } else {
                        client.get(&key(number)).await?.ok_or("a key is missing")?;
                    }
                    done += 1;
                }
                Ok::<u64, Failure>(done)
            })
        };
        let mut operations = 0;
        for task in (0..RUST_TASKS).map(spawn).collect::<Vec<_>>() {
            operations += task.await??;
        }
        Ok(Done { operations, time: watch.stop().processor })
    }

    fn python(&self, duration: Duration) -> Result<Done, Failure> {
        let mut command = Command::new("python3");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/bin/calls/put.py")).arg(&self.leader);
        command.args([PYTHON_THREADS, KEYS, VALUE_BYTES as u64].map(|number| number.to_string()));
        command.arg(duration.as_secs_f64().to_string()).stdout(Stdio::piped());
        let output = Child::spawn(&mut command)?.output(duration + TIMEOUT)?;
        if !output.status.success() {
            return Err(
                "the Python client failed. `tests/bench/run` provides the modules that it needs".into()
            );
        }
        let (operations, seconds) = serde_json::from_slice(&output.stdout)?;
        Ok(Done { operations, time: Duration::from_secs_f64(seconds) })
    }

    fn import(&self, lines: u64) -> Result<Done, Failure> {
        let path = self.directory.path().join("pairs.tsv");
        let (mut file, value) = (BufWriter::new(File::create(&path)?), "v".repeat(VALUE_BYTES));
        (0..lines).try_for_each(|_| writeln!(file, "{:016x}\t{value}", fastrand::u64(..)))?;
        file.flush()?;
        let mut command = Command::new(kv_program()?);
        command.args(["import", "--json", "--endpoints", &self.leader]).arg(path).stdout(Stdio::piped());
        let mut import = Child::spawn(&mut command)?;
        let summary = import.read_line(TIMEOUT)?.ok_or("the import printed no summary")?;
        // The time of a process can be read only until it is reaped.
        let time = processor_time_of(import.id())?;
        let imported = serde_json::from_str::<serde_json::Value>(&summary)?["imported"].as_u64();
        if !import.wait(TIMEOUT)?.success() || imported != Some(lines) {
            return Err(format!("the import failed: {summary}").into());
        }
        Ok(Done { operations: lines, time })
    }
}

/// `kv` allocates with mimalloc, so it cannot be a mode of this program.
fn kv_program() -> Result<PathBuf, Failure> {
    Ok(std::env::current_exe()?.with_file_name("calls_kv"))
}

async fn leader(nodes: &Cluster) -> Result<String, Failure> {
    let find = async || {
        for address in nodes.addresses() {
            if connect(&address).status(&address).await.is_ok_and(|status| status.role == "leader") {
                return Ok(address);
            }
        }
        Err(())
    };
    let found = poll(TIMEOUT, Duration::from_millis(20), find).await;
    found.map_err(|()| format!("no node leads\n{}", nodes.log_tails()).into())
}

async fn fill(leader: &str) -> Result<(), Failure> {
    connect(leader).apply_many((0..KEYS).map(put).collect()).await?;
    Ok(())
}

fn connect(address: &str) -> client::Client {
    client::Client::new(vec![address.to_owned()], ClientOptions::default())
}

fn put(number: u64) -> client::Command {
    client::Command::Put { key: key(number), value: vec![b'v'; VALUE_BYTES] }
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

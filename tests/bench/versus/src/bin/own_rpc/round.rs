//! One round: starts three processes, measures them, and verifies their state.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openconsensus_bench::{Failure, Link, Sample};
use openconsensus_harness::{Child, free_addresses};
use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;

use crate::cases::Case;
use crate::http::Remote;
use crate::load::{self, Outcome, Tally};
use crate::node::{Library, Request, Setup, Status};

const NODES: usize = 3;
/// How long a node may take for anything, beyond the duration of its load.
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A case. Its rounds share the addresses, because a link lasts until the process exits.
pub(crate) struct Row {
    case: Case,
    listen: Vec<String>,
    /// Where peers reach the nodes.
    addresses: Vec<String>,
}

impl Row {
    pub(crate) fn new(case: Case) -> Result<Self, Failure> {
        let listen: Vec<String> = free_addresses(NODES)?.iter().map(ToString::to_string).collect();
        let mut addresses = listen.clone();
        if case.round_trip_ms != 0 {
            let link = Link { delay: Duration::from_millis(case.round_trip_ms) / 2, bytes_per_second: None };
            for address in &mut addresses {
                *address = link.to(address.clone())?.to_string();
            }
        }
        Ok(Self { case, listen, addresses })
    }

    /// Starts new nodes from `program`, which is a build of this one.
    pub(crate) fn round(
        &self,
        program: &Path,
        library: Library,
        duration: Duration,
    ) -> Result<Sample, Failure> {
        let directory = tempfile::tempdir()?;
        let mut nodes = Vec::new();
        for (id, listen) in (1_u64..).zip(&self.listen) {
            nodes.push(start(
                program,
                &Setup {
                    id,
                    library,
                    listen: listen.clone(),
                    addresses: (1_u64..).zip(self.addresses.iter().cloned()).collect(),
                    case: self.case,
                    journal: directory.path().join(id.to_string()),
                },
            )?);
        }
        let (term, mut acknowledged): (u64, Tally) = call(&mut nodes[0], Request::Initialize)?;
        let runtime = Runtime::new()?;
        let remote = Arc::new(Remote::new(&self.listen[0]));
        let mut write = |duration: Duration| -> Result<(Outcome, Vec<Status>), Failure> {
            let outcome = if self.case.is_remote {
                load::run(&runtime, remote.clone(), self.case, duration)?
            } else {
                call(&mut nodes[0], Request::Write(duration))?
            };
            acknowledged.merge(outcome.acknowledged);
            // The costs include what a lagging follower does after the last acknowledgement.
            Ok((outcome, verify(&mut nodes, term, acknowledged)?))
        };
        let mut before = write(duration / 5)?.1;
        while before[0].applied.count < self.case.warm_up_writes {
            before = write(duration / 5)?.1;
        }
        let (outcome, after) = write(duration)?;
        // Unlike a kill, an exit lets a profiler write its output.
        nodes.iter_mut().for_each(Child::close_stdin);
        for node in &mut nodes {
            node.wait(TIMEOUT)?;
        }
        Ok(sample(&outcome, &before, &after))
    }
}

/// Returns once the node listens.
fn start(program: &Path, setup: &Setup) -> Result<Child, Failure> {
    let mut command = Command::new(program);
    command.arg("--node").arg(serde_json::to_string(setup)?).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut node = Child::spawn(&mut command)?;
    call::<Status>(&mut node, Request::Status)?;
    Ok(node)
}

fn call<T: DeserializeOwned>(node: &mut Child, request: Request) -> Result<T, Failure> {
    let timeout = match request {
        Request::Write(duration) => duration + TIMEOUT,
        Request::Initialize | Request::Status => TIMEOUT,
    };
    node.write_line(&serde_json::to_string(&request)?)?;
    let line = node.read_line(timeout).map_err(|error| format!("{request:?}: {error}"))?;
    let line = line.ok_or_else(|| format!("a node exited during {request:?}"))?;
    Ok(serde_json::from_str(&line)?)
}

/// Waits until every node has applied exactly the acknowledged writes, and returns their status then.
fn verify(nodes: &mut [Child], term: u64, acknowledged: Tally) -> Result<Vec<Status>, Failure> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let all = nodes.iter_mut().map(|node| call::<Status>(node, Request::Status));
        let all = all.collect::<Result<Vec<Status>, Failure>>()?;
        if all.iter().any(|status| term < status.term) {
            return Err(format!("an election after term {term} disturbed the round: {all:?}").into());
        }
        if all.iter().all(|status| status.applied == acknowledged) {
            return Ok(all);
        }
        if deadline < Instant::now() {
            return Err(format!("the applied writes differ from the acknowledged ones: {all:?}").into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn sample(outcome: &Outcome, before: &[Status], after: &[Status]) -> Sample {
    let writes = outcome.acknowledged.count as f64;
    let per_write = |counter: fn(&Status) -> u64| {
        (after.iter().map(counter).sum::<u64>() - before.iter().map(counter).sum::<u64>()) as f64 / writes
    };
    Sample::new()
        .with("ops_per_s", writes / outcome.elapsed.as_secs_f64())
        .with("p50_us", outcome.p50_us)
        .with("p99_us", outcome.p99_us)
        .with("cpu_us", per_write(|status| status.cpu_us))
        .with("calls", per_write(|status| status.traffic.calls))
        .with("http_bytes", per_write(|status| status.traffic.http_bytes))
        .with("body_bytes", per_write(|status| status.traffic.body_bytes))
        .with("fsyncs", per_write(|status| status.fsyncs))
}

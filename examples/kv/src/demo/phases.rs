//! The phases of the demo, in order.

use std::path::Path;
use std::time::{Duration, Instant};

use super::DemoArgs;
use super::changes::{Attempts, Changes};
use super::check::Expected;
use super::cluster::Cluster;
use super::import::{Import, SharedImported};
use super::input::{self, Input};
use super::kill::{kill_leader, millis, probe};
use super::load::{Load, SharedWritten};
use super::report::{ChangeFigures, Report};
use super::ui::Ui;
use super::verify::verify;
use crate::client::{Client, ClientOptions};
use crate::outcome::Result;

/// The initial number of nodes.
pub(super) const NODES: u64 = 3;

/// The node that is added.
const ADDED: u64 = NODES + 1;

/// The time limit of one wait within a phase. It allows for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_mins(2);

/// The percentage of lines imported before the first kill, and again during the kills.
const FIRST_PERCENT: usize = 40;

/// Between two disruptions, the clients complete one operation per this many input lines.
const LINES_PER_OPERATION: usize = 25;

/// Maximum operations between two disruptions.
const OPERATIONS_MAX: u64 = 4000;

/// Maximum faults under load that the report lists.
const LISTED_MAX: usize = 20;

/// One run of the demo, with its results so far.
#[derive(Debug)]
pub(super) struct Demo<'a> {
    args: &'a DemoArgs,
    ui: &'a Ui,
    written: SharedWritten,
    imported: SharedImported,
    report: Report,
}

impl<'a> Demo<'a> {
    pub(super) fn new(args: &'a DemoArgs, ui: &'a Ui) -> Self {
        Self {
            args,
            ui,
            written: SharedWritten::default(),
            imported: SharedImported::default(),
            report: Report::default(),
        }
    }

    /// Runs all phases.
    ///
    /// # Errors
    ///
    /// A phase failed. The message names it, and lists the faults observed until then.
    pub(super) async fn run(mut self, cluster: &mut Cluster, input: Input) -> Result<Report> {
        if let Err(mut failure) = self.phases(cluster, input).await {
            self.record_load_faults();
            for fault in &self.report.load_faults {
                failure.text.push_str(&format!("\nunder load: {fault}"));
            }
            return Err(failure);
        }
        self.report.seconds = self.ui.elapsed().as_secs_f64();
        self.report.conclude();
        Ok(self.report)
    }

    fn record_load_faults(&mut self) {
        let written = self.written.lock();
        self.report.stale_reads = written.faults().len() as u64;
        self.report.load_faults = written.faults().iter().take(LISTED_MAX).cloned().collect();
    }

    async fn phases(&mut self, cluster: &mut Cluster, input: Input) -> Result<()> {
        let ui = self.ui;
        let client = cluster.client(ClientOptions::default());
        let clients = self.args.clients as usize;
        let load = Load::start(clients, &client, cluster.serving(), &self.written, self.args.seed);
        let mut import = Import::start(input.batches, &client, &self.imported);
        ui.follow(import.lines(), import.progress());

        let first = import.lines() * FIRST_PERCENT / 100;
        let name = format!("importing {first} lines with {clients} concurrent clients");
        let took = ui.phase(&name, timed_import(&mut import, first)).await?;
        self.kills(cluster, &mut import, first, &load).await?;
        import.allow(import.lines());
        self.change_membership(cluster, &client, &load, operations(&import)).await?;

        self.report.import = ui.phase("importing the rest", import.finish((first, took))).await?;
        self.report.import.malformed = input.malformed;
        self.report.load = ui.phase("stopping the load", load.stop()).await?;
        self.restart_all(cluster).await?;

        self.record_load_faults();
        // All writers have stopped.
        let imported = std::mem::take(&mut *self.imported.lock());
        let written = std::mem::take(&mut *self.written.lock());
        let expected = Expected { imported: &imported, written: &written };
        let check = verify(cluster, expected, self.args.seed, TIMEOUT, &mut self.report);
        ui.phase("reading everything back through every node", check).await
    }

    /// Kills the leader `--kills` times, each time while a part of the import is in flight.
    async fn kills(
        &mut self,
        cluster: &mut Cluster,
        import: &mut Import,
        first: usize,
        load: &Load,
    ) -> Result<()> {
        let operations = operations(import);
        let kills = self.args.kills as usize;
        for kill in 0..kills {
            let start = first + first * kill / kills;
            let end = first + first * (kill + 1) / kills;
            let name = format!("killing the leader, {} of {kills}", kill + 1);
            let work = async {
                load.wait_for_operations(operations, TIMEOUT).await?;
                import.allow(end);
                import.wait_for_line(start + (end - start) / 3, TIMEOUT).await?;
                let figures = kill_leader(cluster, &self.written, TIMEOUT).await?;
                import.wait_for_line(end, TIMEOUT).await?;
                Ok(figures)
            };
            let figures = self.ui.phase(&name, work).await?;
            let (node, write_ms) = (figures.node, figures.write_ms);
            self.ui.print(&format!("    node {node} was killed; writes resumed after {write_ms:.0} ms"));
            self.report.kills.push(figures);
        }
        Ok(())
    }

    /// Under load, adds and promotes a node, removes another, and transfers leadership.
    async fn change_membership(
        &mut self,
        cluster: &mut Cluster,
        client: &Client,
        load: &Load,
        operations: u64,
    ) -> Result<()> {
        let run_load = async || {
            let work = load.wait_for_operations(operations, TIMEOUT);
            self.ui.phase("running the load", work).await
        };
        let ui = self.ui;
        let mut changes = Changes { cluster, client, ui, timeout: TIMEOUT };
        let mut done = Vec::new();
        run_load().await?;
        done.push(change(ui, "building a snapshot", changes.snapshot()).await?);
        done.push(change(ui, "adding a node", changes.add(ADDED)).await?);
        done.push(change(ui, "letting it vote", changes.promote(ADDED)).await?);
        run_load().await?;
        let leader = changes.cluster.wait_healthy("a leader", TIMEOUT).await?;
        let removed = (1..=NODES).find(|id| *id != leader.id).unwrap_or(1);
        done.push(change(ui, &format!("removing node {removed}"), changes.remove(removed)).await?);
        run_load().await?;
        done.push(change(ui, "handing leadership over", changes.transfer(ADDED)).await?);
        run_load().await?;
        self.report.changes.extend(done);
        Ok(())
    }

    /// Stops all nodes and starts them again; a write must then succeed.
    async fn restart_all(&mut self, cluster: &mut Cluster) -> Result<()> {
        let stop = async { cluster.stop_all().await.map(|()| 1) };
        self.report.changes.push(change(self.ui, "stopping all nodes", stop).await?);
        let start = async {
            cluster.restart_all()?;
            cluster.wait_healthy("the cluster to serve again", TIMEOUT).await?;
            probe(cluster.addresses(), &self.written, "restart", TIMEOUT).await.map(|_| 1)
        };
        self.report.changes.push(change(self.ui, "starting all nodes again", start).await?);
        Ok(())
    }
}

/// Runs a phase, and returns its duration for the report.
async fn change(ui: &Ui, what: &str, work: impl Future<Output = Result<Attempts>>) -> Result<ChangeFigures> {
    let began = Instant::now();
    let attempts = ui.phase(what, work).await?;
    Ok(ChangeFigures { what: what.into(), ms: millis(began.elapsed()), attempts })
}

/// Reads the `--input` file, or generates one in `dir` and reads that.
pub(super) async fn read_input(args: &DemoArgs, dir: &Path, ui: &Ui) -> Result<Input> {
    let generated = dir.join("input.tsv");
    let path = match &args.input {
        Some(path) => path,
        None => {
            input::generate(&generated, args.lines as usize, args.seed)?;
            &generated
        }
    };
    let input = input::read(path).await?;
    if let Some(why) = &input.first_malformed {
        ui.print(&format!("{} malformed lines were skipped; the first: {why}", input.malformed));
    }
    Ok(input)
}

/// Imports the first `lines` lines, and returns how long that took.
async fn timed_import(import: &mut Import, lines: usize) -> Result<Duration> {
    let began = Instant::now();
    import.allow(lines);
    import.wait_for_line(lines, TIMEOUT * 2).await?;
    Ok(began.elapsed())
}

/// The number of client operations between two disruptions.
fn operations(import: &Import) -> u64 {
    ((import.lines() / LINES_PER_OPERATION) as u64).clamp(1, OPERATIONS_MAX)
}

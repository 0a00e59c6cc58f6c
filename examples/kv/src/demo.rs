//! `kv demo`: shows that a cluster of real processes loses no acknowledged write when its leader is killed.
//!
//! The demo starts three nodes and imports a file while clients read and write. Under that load it kills the
//! leader repeatedly, adds a node, removes another and transfers leadership. It then restarts all nodes, and
//! reads every acknowledged write back through each of them.

mod changes;
mod check;
mod cluster;
mod import;
mod imported;
mod input;
mod kill;
mod load;
mod phases;
mod report;
mod ui;
mod verify;
mod written;

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use cli_common::signals::unless_interrupted;
use openconsensus_service::Program;
use openconsensus_service::unstable::address::parse_port;
use openconsensus_service::unstable::dashboard::Dashboard;
use openconsensus_service::unstable::data_dir::claim_empty;
use openconsensus_service::unstable::http::{Port, Telling};
use tempfile::TempDir;

use crate::outcome::{Exit, Failure, Result, unless_closed};
use cluster::Cluster;
use input::Input;
use phases::Demo;
use report::Report;
use ui::Ui;

/// The arguments of `kv demo`.
#[derive(Clone, Debug, clap::Args)]
pub struct DemoArgs {
    /// Keep data and logs in this new or empty directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Import this file: lines of key, tab, value; or of JSON when its name ends in .jsonl
    #[arg(long, value_name = "FILE", conflicts_with = "lines")]
    pub input: Option<PathBuf>,
    /// Number of lines to generate and import if no file is given
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub lines: u32,
    /// Number of concurrent clients that read and write
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub clients: u32,
    /// Number of times to kill the leader
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(..=1000))]
    pub kills: u32,
    /// The election timeout of the nodes. Raise it on a busy machine
    #[arg(long, value_name = "MS", default_value_t = 150)]
    pub election_timeout_ms: u64,
    /// Random seed for the generated lines and the clients
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Serve the dashboard at this address, or on a free local port
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:0", value_parser = parse_port)]
    pub dashboard: Option<String>,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// Keep the temporary directory with data and logs
    #[arg(long)]
    pub keep: bool,
}

/// Runs the demo and prints its report. Returns [`Exit::Done`] if all checks pass. Otherwise it returns
/// [`Exit::Negative`], keeps the directory with data and logs, and prints its path.
///
/// # Errors
///
/// A phase failed. The message names it, and includes the tail of each node's log.
pub async fn run(args: DemoArgs) -> Result<Exit> {
    let dir = WorkDir::claim(args.dir.as_deref()).map_err(Failure::negative)?;
    let ui = Ui::new();
    let reading = ui.phase("reading the input", phases::read_input(&args, dir.path(), &ui));
    let input = unless_interrupted(reading).await?;
    let outcome = unless_interrupted(run_in(&args, input, &dir, &ui)).await;
    drop(ui);
    match outcome {
        Ok(mut report) => {
            let is_kept = args.keep || !report.ok || args.dir.is_some();
            report.folder = is_kept.then(|| dir.keep());
            let text = if args.json {
                serde_json::to_string_pretty(&report).map_err(Failure::negative)? + "\n"
            } else {
                report.text()
            };
            unless_closed(io::stdout().write_all(text.as_bytes()))?;
            Ok(if report.ok { Exit::Done } else { Exit::Negative })
        }
        Err(failure) => {
            let kept = dir.keep();
            Err(Failure::negative(format!("{failure}\n\nData and logs are kept in {}", kept.display())))
        }
    }
}

async fn run_in(args: &DemoArgs, input: Input, dir: &WorkDir, ui: &Ui) -> Result<Report> {
    let program = std::env::current_exe()?;
    let election_timeout_ms = args.election_timeout_ms;
    let start = Cluster::start(&program, dir.path(), phases::NODES, election_timeout_ms, phases::TIMEOUT);
    let mut cluster = ui.phase("starting three nodes", start).await?;
    // Dropping this stops the dashboard.
    let _page = serve_dashboard(args, &cluster, ui).await?;
    let demo = Demo::new(args, ui);
    demo.run(&mut cluster, input).await.map_err(|failure| cluster.explain(failure))
}

/// Serves the dashboard, with `--dashboard`.
async fn serve_dashboard(args: &DemoArgs, cluster: &Cluster, ui: &Ui) -> Result<Option<Telling>> {
    let port = Port::bind(args.dashboard.as_deref(), "the dashboard", false).await?;
    let Some(port) = port else { return Ok(None) };
    let dashboard = Dashboard::new(
        crate::KvProgram::PROFILE,
        "the demonstration".into(),
        cluster.addresses(),
        None,
        Arc::default(),
    );
    tokio::spawn(dashboard.watch());
    let page = port.serve(dashboard)?;
    ui.print(&format!("dashboard at http://{}/", page.address()));
    Ok(Some(page))
}

/// The directory for data and logs: temporary, or given with `--dir`.
#[derive(Debug)]
struct WorkDir {
    path: PathBuf,
    temporary: Option<TempDir>,
}

impl WorkDir {
    fn claim(named: Option<&std::path::Path>) -> io::Result<Self> {
        match named {
            Some(path) => {
                claim_empty(path)?;
                Ok(Self { path: path.to_owned(), temporary: None })
            }
            None => {
                let temporary = tempfile::Builder::new().prefix("kv-demo-").tempdir()?;
                Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) })
            }
        }
    }

    fn path(&self) -> &std::path::Path {
        &self.path
    }

    /// Keeps the directory after the run, and returns its path.
    fn keep(self) -> PathBuf {
        match self.temporary {
            Some(temporary) => temporary.keep(),
            None => self.path,
        }
    }
}

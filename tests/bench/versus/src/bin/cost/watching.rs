//! The observers attached to the nodes.

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::task::JoinHandle;

use openconsensus_bench::Failure;
use openconsensus_versus::ours::Nodes;
use tracing_subscriber::filter::LevelFilter;

/// Which observers are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Watching {
    /// None.
    Nothing,
    /// A Prometheus exporter for all nodes, scraped periodically.
    Exporter,
    /// A tracing subscriber at level `info`.
    Tracing,
    /// Both.
    All,
}

/// The running exporter tasks.
#[derive(Default)]
pub(crate) struct Watched {
    tasks: Vec<JoinHandle<()>>,
    recorder: Option<PrometheusHandle>,
}

/// The export and scrape interval, shorter than is usual in production.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

impl Watching {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Exporter => "exporter",
            Self::Tracing => "tracing",
            Self::All => "all",
        }
    }

    /// Installs the tracing subscriber. Call this before the nodes start and open their spans.
    pub(crate) fn subscribe(self) {
        if matches!(self, Self::Tracing | Self::All) {
            tracing_subscriber::fmt().with_max_level(LevelFilter::INFO).with_writer(io::sink).init();
        }
    }

    pub(crate) fn begin(self, cluster: &Nodes) -> Result<Watched, Failure> {
        if matches!(self, Self::Nothing | Self::Tracing) {
            return Ok(Watched::default());
        }
        let recorder = PrometheusBuilder::new().install_recorder()?;
        let exporting = cluster.all().map(|raft| openconsensus::export::export(raft, EXPORT_INTERVAL));
        let mut tasks: Vec<_> = exporting.map(tokio::spawn).collect();
        let read = recorder.clone();
        tasks.push(tokio::spawn(async move {
            loop {
                tokio::time::sleep(EXPORT_INTERVAL).await;
                assert!(!read.render().is_empty());
            }
        }));
        Ok(Watched { tasks, recorder: Some(recorder) })
    }
}

impl Watched {
    /// Stops the tasks, and checks that the exporter recorded writes.
    pub(crate) fn end(self) -> Result<(), Failure> {
        self.tasks.iter().for_each(JoinHandle::abort);
        let Some(recorder) = self.recorder else { return Ok(()) };
        let text = recorder.render();
        let count = text.lines().find(|line| line.starts_with("openconsensus_write_seconds_count"));
        if count.is_none() { Err("the exporter recorded no writes".into()) } else { Ok(()) }
    }
}

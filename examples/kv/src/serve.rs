//! `kv serve`: a node of the service crate, with the stores and the protocol of `kv`.

mod log;
mod stores;

use std::io;
use std::time::Duration;

use clap::Args;
use openconsensus_service::proto::FORWARD_KEY;
use openconsensus_service::unstable::NodeHandleExt as _;
use openconsensus_service::{NodeHandle, Service, Services, cli};
use tokio::runtime::Runtime;

use crate::KvProgram;
use crate::cli::parse_seconds;
use crate::outcome::{Exit, Result};
use crate::proto::DESCRIPTORS;
use crate::proto::kv_server::KvServer;
use crate::service::KvService;

pub use stores::{KvStore, LogStore};

/// `kv serve`.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct ServeArgs {
    /// The log store of a new node; default wal. An existing node keeps its store
    #[arg(long, value_enum, value_name = "STORE")]
    log_store: Option<LogStore>,
    #[command(flatten)]
    node: cli::ServeArgs<KvProgram>,
    /// Time limit of a scan or export. While one runs, the state file grows with every write
    #[arg(long, help_heading = "Limits for clients", default_value = "60", value_name = "SECONDS", value_parser = parse_seconds)]
    scan_seconds: Duration,
}

impl ServeArgs {
    /// Builds the node's tokio runtime.
    ///
    /// # Errors
    ///
    /// The threads cannot be started.
    pub fn runtime(&self) -> io::Result<Runtime> {
        self.node.runtime()
    }
}

impl Service for KvProgram {
    type Store = KvStore;

    const DESCRIPTORS: &'static [&'static [u8]] = &[DESCRIPTORS];

    fn services(node: &NodeHandle<Self>) -> Services {
        let service = KvService::new(node.admin().clone(), node.reader().clone(), node.store().scan_time_max);
        let server = KvServer::new(service).max_decoding_message_size(node.request_bytes_max());
        node.manage(server, &["Apply", "ApplyStream"]).intercept(|mut request, next| {
            // `kv.proto` has a name of its own for this metadata.
            if let Some(target) = request.headers_mut().remove("kv-forward") {
                request.headers_mut().insert(FORWARD_KEY, target);
            }
            next.call(request)
        })
    }
}

/// Runs a node until SIGTERM or SIGINT.
///
/// # Errors
///
/// The node failed to start, or stopped on a fatal error.
pub async fn run(args: ServeArgs) -> Result<Exit> {
    let store = KvStore { log: args.log_store, scan_time_max: args.scan_seconds };
    args.node.run(args.node.builder(store)?).await
}

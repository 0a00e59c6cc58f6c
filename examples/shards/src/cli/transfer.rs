//! `shards import`, `export` and `scan`.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Args;
use cli_common::export::{Export, OutputArgs};
use cli_common::format::{Keys, Pair, escape};
use cli_common::import::{InputArgs, Sink, Summary};
use cli_common::outcome::{Exit, Failure, Result, unless_closed, write_line};
use futures::future::{BoxFuture, FutureExt, Shared};

use crate::cli::StoreArgs;
use crate::client::Error;
use crate::load::GrpcClient;
use crate::protocol::RESPONSE_TIMEOUT;

#[derive(Clone, Debug, Args)]
// A producer that keeps the pipe open can rely on a write after every 500 lines.
#[command(mut_arg("batch", |batch| batch.default_value("500")))]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    input: InputArgs,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn import(args: ImportArgs) -> Result<Exit> {
    let report = |summary: &Summary| match args.json {
        true => write_line(format_args!("{}", serde_json::json!(summary))),
        false => write_line(format_args!("{} pairs", summary.imported)),
    };
    cli_common::import::run(&args.input, Regions::new(&args.store)?, report).await
}

pub(crate) async fn export(args: ExportArgs) -> Result<Exit> {
    let client = args.store.bulk_client()?;
    let mut export = Export::create(&args.output)?;
    let mut cursor = client.await?.begin().await?.cursor(b"", b"", usize::MAX);
    while let Some(page) = cursor.next_page().await? {
        export.write(&page)?;
    }
    export.finish()
}

pub(crate) async fn scan(store: &StoreArgs, from: &str, to: &str, limit: usize) -> Result<()> {
    let mut cursor = store.client()?.begin().await?.cursor(from.as_bytes(), to.as_bytes(), limit);
    while let Some(page) = cursor.next_page().await? {
        let mut lines = Vec::new();
        page.iter().try_for_each(|(key, value)| writeln!(lines, "{}\t{}", escape(key), escape(value)))?;
        if !unless_closed(io::stdout().write_all(&lines))? {
            break;
        }
    }
    Ok(())
}

#[derive(Clone)]
struct Regions {
    /// Connects at the first write.
    client: Shared<BoxFuture<'static, Result<GrpcClient, Error>>>,
    /// Whether the latest batch was acknowledged well before it would have been resent. Until then one batch
    /// is in flight at a time, because resending many keeps overloaded hosts from finishing any.
    is_prompt: Arc<AtomicBool>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Regions {
    fn new(store: &StoreArgs) -> Result<Self> {
        let client = store.bulk_client()?.boxed().shared();
        Ok(Self { client, is_prompt: Arc::default(), turn: Arc::default() })
    }

    async fn put_all(&self, writes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Result<(), Error> {
        let client = self.client.clone().await?;
        let turn = self.turn.lock().await;
        let _turn = (!self.is_prompt.load(Ordering::Relaxed)).then_some(turn);
        let started = Instant::now();
        let result = client.put_all(writes).await;
        // After a failure the import stops, and the waiting batches must not time out one after another.
        self.is_prompt.store(result.is_err() || started.elapsed() < RESPONSE_TIMEOUT / 2, Ordering::Relaxed);
        result
    }
}

impl Sink for Regions {
    const KEYS: Keys = Keys::Bytes;

    async fn write(&self, pairs: Vec<Pair>) -> Result<()> {
        let writes = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
        self.put_all(writes).await.map_err(Failure::from).map_err(|mut failure| {
            if matches!(failure.exit, Exit::Unavailable | Exit::Unknown) {
                failure
                    .text
                    .push_str("; run the import again, with a larger --timeout if the hosts are slow");
            }
            failure
        })
    }
}

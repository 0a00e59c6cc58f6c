//! `kv import`. Each batch is one log entry.

use clap::Args;
pub use cli_common::import::Summary;
pub use cli_common::import::batches::OnError;
use cli_common::import::{BATCH_LINES_MAX, InputArgs, Sink};

use crate::cli::ClientArgs;
use crate::client::{Client, Command};
use crate::format::{Keys, Pair};
use crate::outcome::{Exit, Failure, Result, say};

const _: () = assert!(BATCH_LINES_MAX <= crate::proto::OPERATIONS_MAX);

/// `kv import`.
#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    input: InputArgs,
    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
}

/// Imports a file or standard input, and prints a summary, also after a failure.
///
/// # Errors
///
/// The input cannot be read, or the cluster cannot be written.
pub async fn run(args: ImportArgs) -> Result<Exit> {
    let client = args.client.client()?;
    let report = |summary: &Summary| {
        if args.json {
            let mut json = serde_json::json!(summary);
            json["unknown_retried"] = client.unknown_attempts().into();
            return say!("{json}");
        }
        let Summary { imported, malformed, refused, batches, seconds } = summary;
        say!(
            "imported {imported} lines in {batches} batches, {seconds:.1} s; malformed {malformed}, refused {refused}"
        )
    };
    cli_common::import::run(&args.input, Cluster(client.clone()), report).await
}

#[derive(Clone)]
struct Cluster(Client);

impl Sink for Cluster {
    const KEYS: Keys = Keys::Text;
    const PREFERS_KEY_ORDER: bool = true;

    async fn write(&self, pairs: Vec<Pair>) -> Result<()> {
        let puts = pairs
            .into_iter()
            .map(|(key, value)| String::from_utf8(key).map(|key| Command::Put { key, value }));
        let puts: Vec<Command> = puts.collect::<Result<_, _>>().map_err(Failure::refused)?;
        // The largest value that `kv put` accepts exceeds the limit once it is wrapped in a batch.
        let command = <[Command; 1]>::try_from(puts).map_or_else(Command::Batch, |[put]| put);
        self.0.apply(command).await?;
        Ok(())
    }
}

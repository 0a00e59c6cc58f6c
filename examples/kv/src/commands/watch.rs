//! `kv watch`.

use std::io::{self, Write as _};

use clap::Args;
use openconsensus_service::unstable::cli::Position;

use super::scan::RangeArgs;
use crate::cli::ClientArgs;
use crate::format::{escape, json_value};
use crate::outcome::{Exit, Result, unless_closed};
use crate::proto::ChangedKey;

/// `kv watch`.
#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Only this key
    #[arg(conflicts_with_all = ["prefix", "start", "end"])]
    key: Option<String>,
    #[command(flatten)]
    range: RangeArgs,
    /// Start after this position or log index instead of now. A restored or recovered cluster needs a
    /// position. Nodes retain 32 MiB of changes
    #[arg(long, value_name = "INDEX[@CLUSTER_ID]")]
    after: Option<Position>,
    /// Print positions, which is the default
    #[arg(long, hide = true)]
    positions: bool,
    /// Print a JSON object for each change
    #[arg(long)]
    json: bool,
}

/// Prints each change until interrupted: its position, the key, and the new value unless the key was deleted.
///
/// # Errors
///
/// Those of the client.
pub async fn watch(args: WatchArgs) -> Result<Exit> {
    let client = args.client.client_at("--after", args.after)?;
    let (start, end) = match args.key {
        // The immediate successor of a key is that key followed by a zero byte.
        Some(key) => (key.clone(), Some(key + "\0")),
        None => args.range.bounds(),
    };
    let mut watcher = client.watch(&start, end.as_deref(), args.after.map(|position| position.index));
    loop {
        let entry = watcher.next().await?;
        let position = Position::of(entry.index, &client).to_string();
        let mut out = io::stdout().lock();
        for ChangedKey { key, value } in entry.keys {
            let written = if args.json {
                let mut change = json_value(value.as_deref());
                change["entry"] = entry.index.into();
                change["key"] = key.into();
                change["position"] = position.as_str().into();
                writeln!(out, "{change}")
            } else {
                let value = value.map_or_else(String::new, |value| format!("\t{}", escape(&value)));
                writeln!(out, "{position}\t{}{value}", escape(key.as_bytes()))
            };
            if !unless_closed(written.and_then(|()| out.flush()))? {
                return Ok(Exit::Done);
            }
        }
    }
}

//! `kv watch`.

use std::io::{self, Write as _};

use clap::Args;
use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::{format_id, parse_id};

use super::scan::RangeArgs;
use crate::cli::ClientArgs;
use crate::format::{escape, json_value};
use crate::outcome::{Exit, Failure, Result, unless_closed};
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
    /// Start after this position or log index instead of now. Nodes retain 32 MiB of changes
    #[arg(long, value_name = "INDEX[@CLUSTER_ID]", value_parser = parse_position)]
    after: Option<Position>,
    /// Print positions as INDEX@CLUSTER_ID, so that resuming with --after fails after a restore or recovery
    #[arg(long)]
    positions: bool,
    /// Print a JSON object for each change
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    index: u64,
    cluster: Option<ClusterId>,
}

fn parse_position(text: &str) -> Result<Position, String> {
    let (index, cluster) = text.split_once('@').map_or((text, None), |(index, id)| (index, Some(id)));
    Ok(Position {
        index: index.parse().map_err(|_| format!("{index:?} is not a log index"))?,
        cluster: cluster.map(parse_id).transpose().map_err(|error| error.to_string())?,
    })
}

/// Prints changes as they happen, until it is interrupted: the entry, the key, and the new value unless the key was removed.
///
/// # Errors
///
/// Those of the client.
pub async fn watch(args: WatchArgs) -> Result<Exit> {
    let mut client = args.client.client()?;
    if let Some(id) = args.after.and_then(|position| position.cluster) {
        if client.cluster_id().is_some_and(|pinned| pinned != id) {
            return Err(Failure::usage("--after and --cluster-id name different clusters"));
        }
        client = client.with_cluster_id(id);
    }
    let (start, end) = match args.key {
        // Nothing stands between a key and the same with a zero behind it.
        Some(key) => (key.clone(), Some(key + "\0")),
        None => args.range.bounds(),
    };
    let mut watcher = client.watch(&start, end.as_deref(), args.after.map(|position| position.index));
    loop {
        let entry = watcher.next().await?;
        let position = match client.cluster_id().filter(|_| args.positions) {
            Some(id) => format!("{}@{}", entry.index, format_id(id)),
            None => entry.index.to_string(),
        };
        let mut out = io::stdout().lock();
        for ChangedKey { key, value } in entry.keys {
            let written = if args.json {
                let mut change = json_value(value.as_deref());
                change["entry"] = entry.index.into();
                change["key"] = key.into();
                if args.positions {
                    change["position"] = position.as_str().into();
                }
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

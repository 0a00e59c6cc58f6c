//! `shards removable`: prints whether a host can be stopped or wiped now.

use std::time::{Duration, Instant};

use clap::Args;
use cli_common::outcome::{Exit, Result, write_line};
use openconsensus_service::cli::parse_seconds;
use serde_json::json;

use super::StoreArgs;
use crate::removal::Blocker;

/// Each attempt writes an entry to every region.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct RemovableArgs {
    #[command(flatten)]
    store: StoreArgs,
    host: u64,
    /// Retry until the host is removable, for at most SECONDS if given
    #[arg(long, value_name = "SECONDS", require_equals = true, value_parser = parse_seconds)]
    wait: Option<Option<Duration>>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(RemovableArgs { store, host, wait, json }: RemovableArgs) -> Result<Exit> {
    let (client, started, mut shown) = (store.client()?, Instant::now(), None);
    let blockers = loop {
        let blockers = client.removal_blockers(host).await;
        let blockers = blockers.unwrap_or_else(|error| vec![Blocker::unknown(None, error.to_string())]);
        // No retry corrects a wrong host id.
        let may_pass = |blocker: &&Blocker| blocker.region.is_some() || !blocker.certain;
        let has_time = wait.is_some_and(|limit| limit.is_none_or(|limit| started.elapsed() < limit));
        let Some(first) = blockers.first().filter(|first| has_time && may_pass(first)) else {
            break blockers;
        };
        let progress = match blockers.len() {
            1 => format!("waiting: {first}"),
            count => format!("waiting: {first} (and {} more)", count - 1),
        };
        if shown.replace(progress.clone()).as_ref() != Some(&progress) {
            cli_common::stderr::line(progress);
        }
        tokio::time::sleep(RETRY_PAUSE).await; // paces the attempts
    };
    let (exit, verdict) = if blockers.is_empty() {
        (Exit::Done, "can be taken away now")
    } else if blockers.iter().any(|blocker| blocker.certain) {
        (Exit::Negative, "cannot be taken away now:")
    } else {
        (Exit::Unavailable, "may be needed; do not take it away:")
    };
    if json {
        write_line(format_args!(
            "{}",
            json!({ "host": host, "removable": blockers.is_empty(), "blockers": blockers })
        ))?;
    } else {
        write_line(format_args!("host {host} {verdict}"))?;
        blockers.iter().try_for_each(|blocker| write_line(format_args!("  {blocker}")))?;
    }
    Ok(exit)
}

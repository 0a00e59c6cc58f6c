//! `compare`: checks that all members have the same state.

use std::time::Duration;

use clap::Args;
use comfy_table::Table;
use serde_json::json;

use super::status::UNDER_HEADER;
use super::{ClientArgs, Run, parse_seconds};
use crate::Program;
use crate::client::Admin;
use crate::process::outcome::{Exit, Result, say};
use crate::process::progress::Progress;
use crate::proto::{CompareResponse, ReplicaDigest};

/// `compare`.
#[derive(Clone, Debug, Args)]
pub struct CompareArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// How long the members may take to compute their digests, in seconds
    #[arg(long, default_value = "600", value_name = "SECONDS", value_parser = parse_seconds)]
    wait: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Compares the replicas. The result is negative if one has diverged or was not compared.
///
/// # Errors
///
/// Those of the client.
pub async fn compare<P: Program>(args: CompareArgs<P>) -> Result<Exit> {
    run(args.client.admin()?, args.wait, args.json).await
}

fn run(admin: Admin, wait: Duration, is_json: bool) -> Run {
    Box::pin(async move {
        let compared = Progress::during("comparing the replicas", async |_| admin.compare(wait).await);
        let CompareResponse { index, replicas, summary, .. } = compared.await?;
        let are_equal = replicas.iter().all(|replica| replica.digest.is_some() && !replica.diverged);
        if is_json {
            say!(
                "{}",
                json!({ "index": index, "equal": are_equal, "replicas": replicas, "summary": summary })
            )?;
        } else {
            say!("{}\n\n{summary}", table(&replicas).trim_fmt())?;
        }
        Ok(if are_equal { Exit::Done } else { Exit::Negative })
    })
}

fn table(replicas: &[ReplicaDigest]) -> Table {
    let mut table = Table::new();
    table.load_style(UNDER_HEADER);
    table.set_header(["node", "digest", "result"]);
    for ReplicaDigest { id, digest, error, diverged } in replicas {
        let result = match error {
            Some(error) => format!("not compared: {error}"),
            None if *diverged => "diverged".into(),
            None => "ok".into(),
        };
        table.add_row([id.to_string(), digest.clone().unwrap_or_else(|| "-".into()), result]);
    }
    table
}

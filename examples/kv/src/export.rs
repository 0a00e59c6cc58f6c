//! `kv export`: a point-in-time view with every write that was acknowledged before it began.

use clap::Args;
use cli_common::export::{Export, OutputArgs};

use crate::cli::ClientArgs;
use crate::commands::RangeArgs;
use crate::outcome::{Exit, Result};

/// `kv export`.
#[derive(Clone, Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    range: RangeArgs,
}

/// Exports a key range.
///
/// # Errors
///
/// The cluster cannot be read, or the output cannot be written.
pub async fn run(args: ExportArgs) -> Result<Exit> {
    let (start, end) = args.range.bounds();
    let client = args.client.client()?;
    let mut export = Export::create(&args.output)?;
    let mut pages = client.scan_pages(&start, end.as_deref(), 0).await?;
    while let Some(page) = pages.next().await? {
        export.write(&page)?;
    }
    export.finish()
}

//! `kv export`: writes pairs to a file or to standard output, in the formats that `kv import` reads.
//!
//! It contains every write that was acknowledged before it began. A file is written beside its place and put there when
//! it is whole and on the disk, so that a broken export leaves nothing that looks like one.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use cli_common::atomic_file::AtomicFile;

use crate::cli::ClientArgs;
use crate::client::ScanPages;
use crate::commands::RangeArgs;
use crate::format::Format;
use crate::outcome::{Exit, Failure, Result, unless_closed};
use crate::progress::Progress;

/// `kv export`.
#[derive(Clone, Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// The file; `-` for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    range: RangeArgs,
    /// The line format. Default: JSON lines for .jsonl, .ndjson and .json, otherwise tab-separated
    #[arg(long)]
    format: Option<Format>,
}

/// Exports what `args` name.
///
/// # Errors
///
/// When no node can be read from, or the file cannot be written.
pub async fn run(args: ExportArgs) -> Result<Exit> {
    let format = args.format.unwrap_or_else(|| Format::of_path(&args.file));
    let (start, end) = args.range.bounds();
    let mut pages = args.client.client()?.scan_pages(&start, end.as_deref(), 0).await?;
    if args.file.as_os_str() == "-" {
        let mut out = BufWriter::new(io::stdout().lock());
        if write_pages(&mut pages, format, &mut out).await?.is_some() {
            unless_closed(out.flush())?;
        }
        return Ok(Exit::Done);
    }
    let wrong =
        |error: io::Error| Failure::negative(format!("cannot write {}: {error}", args.file.display()));
    let mut file = AtomicFile::create(&args.file).map_err(wrong)?;
    let mut out = BufWriter::with_capacity(1 << 18, &mut file);
    let written = write_pages(&mut pages, format, &mut out).await?;
    out.flush().map_err(wrong)?;
    drop(out);
    file.commit().map_err(wrong)?;
    eprintln!("exported {} pairs to {}", written.unwrap_or_default(), args.file.display());
    Ok(Exit::Done)
}

/// Returns how many pairs were written; `None` when the reader of the output has gone.
async fn write_pages(pages: &mut ScanPages, format: Format, out: &mut impl Write) -> Result<Option<u64>> {
    // Pairs that go to a terminal show by themselves how far it is.
    let is_hidden = io::stdout().is_terminal();
    let progress = if is_hidden { Progress::hidden() } else { Progress::new("pairs", None) };
    let mut count = 0;
    while let Some(page) = pages.next().await? {
        progress.advance(page.len() as u64);
        for (key, value) in page {
            if !unless_closed(format.write_line(out, &key, &value))? {
                return Ok(None);
            }
            count += 1;
        }
    }
    Ok(Some(count))
}

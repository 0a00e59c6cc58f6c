//! `kv export`: writes pairs to a file or to standard output, in the formats that `kv import` reads.
//!
//! It contains every write that was acknowledged before it began. A file is written beside its place and put there when
//! it is whole and on the disk, so that a broken export leaves nothing that looks like one.

use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;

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
    let beside = Beside::create(&args.file).map_err(wrong)?;
    let mut out = BufWriter::with_capacity(1 << 18, &beside.file);
    let written = write_pages(&mut pages, format, &mut out).await?;
    out.flush().map_err(wrong)?;
    drop(out);
    beside.put_in_place(&args.file).map_err(wrong)?;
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

/// A file beside another one, removed unless it is put in its place.
#[derive(Debug)]
pub(crate) struct Beside {
    pub(crate) file: File,
    path: Option<PathBuf>,
}

impl Beside {
    pub(crate) fn create(target: &Path) -> io::Result<Self> {
        let is_other = fs::metadata(target).is_ok_and(|there| !there.is_file());
        let name = target.file_name().filter(|_| !is_other);
        let name = name
            .ok_or_else(|| io::Error::other("it is no file: name a new one, or one that may be replaced"))?;
        let mut beside = name.to_owned();
        beside.push(format!(".{}.part", std::process::id()));
        let path = target.with_file_name(beside);
        Ok(Self { file: File::create_new(&path)?, path: Some(path) })
    }

    /// Where it is now.
    pub(crate) fn path(&self) -> &Path {
        self.path.as_deref().unwrap_or(Path::new(""))
    }

    /// Gives it its name, durably.
    pub(crate) fn put_in_place(mut self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        if let Some(path) = self.path.take() {
            fs::rename(&path, target).inspect_err(|_| self.path = Some(path))?;
        }
        // The name is durable when its folder is.
        let folder = target.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Beside {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // Nothing more can be done about a file that cannot be removed.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup to `/dev/null`, made by an administrator, left a file there.
    #[test]
    fn nothing_but_a_file_is_replaced() {
        assert!(Beside::create(Path::new("/dev/null")).is_err());
        assert!(Beside::create(tempfile::tempdir().unwrap().path()).is_err());
    }

    #[test]
    fn a_file_appears_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("out.tsv");
        fs::write(&target, "old").unwrap();
        let mut beside = Beside::create(&target).unwrap();
        beside.file.write_all(b"half").unwrap();
        drop(beside);
        assert_eq!(fs::read_to_string(&target).unwrap(), "old");
        let mut beside = Beside::create(&target).unwrap();
        beside.file.write_all(b"new").unwrap();
        beside.put_in_place(&target).unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}

//! `shards backup`, `verify-backup` and `restore`. A backup holds the pairs of one snapshot, and nothing about regions or hosts.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::atomic_file::AtomicFile;
use cli_common::outcome::{Failure, Result, write_line};
use cli_common::progress::Progress;
use futures::{TryStreamExt, stream};

use crate::cli::StoreArgs;
use crate::limits::check_pair;
use crate::region::Key;
use crate::versions::Value;

mod file;

/// How many pages a restore writes at a time.
const PAGES_IN_FLIGHT: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// The file to write. An existing one is replaced only by a complete backup
    file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// A file from `shards backup`
    file: PathBuf,
    /// Accept a store that has keys, as after an interrupted restore. Keys that are not in the backup stay
    #[arg(long)]
    overwrite: bool,
}

fn in_file(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::negative(format!("{}: {error}", path.display()))
}

fn pages(path: &Path) -> Result<impl Iterator<Item = Result<Vec<(Key, Value)>>>> {
    let mut reader = File::open(path).and_then(file::Reader::new).map_err(in_file(path))?;
    Ok(std::iter::from_fn(move || reader.page().map_err(in_file(path)).transpose()))
}

/// Checks that all of a backup can be restored, and counts its pairs.
fn check(path: &Path) -> Result<u64> {
    let (mut count, progress) = (0, Progress::new("pairs verified", None));
    for page in pages(path)? {
        let page = page?;
        for (key, value) in &page {
            check_pair(key, Some(value)).map_err(|reason| {
                let start = key[..key.len().min(40)].escape_ascii();
                Failure::negative(format!("the key that starts with {start} cannot be restored: {reason}"))
            })?;
        }
        count += page.len() as u64;
        progress.advance(page.len() as u64);
    }
    Ok(count)
}

pub(crate) async fn backup(BackupArgs { store, file }: BackupArgs) -> Result<()> {
    if file.as_os_str() == "-" {
        return Err(Failure::usage(
            "a backup is verified on disk, so it cannot go to standard output: name a file",
        ));
    }
    let mut writer = AtomicFile::create(&file).and_then(file::Writer::new).map_err(in_file(&file))?;
    let snapshot = store.bulk_client()?.await?.begin().await?;
    let (mut cursor, progress) = (snapshot.cursor(b"", b"", usize::MAX), Progress::new("pairs", None));
    while let Some(page) = cursor.next_page().await? {
        progress.advance(page.len() as u64);
        writer.page(page).map_err(in_file(&file))?;
    }
    drop((cursor, progress));
    let output = writer.finish(snapshot.start()).map_err(in_file(&file))?;
    let count = check(output.path())?;
    output.commit().map_err(in_file(&file))?;
    write_line(format_args!("backed up {count} pairs to {}", file.display()))
}

pub(crate) fn verify(file: &Path) -> Result<()> {
    let count = check(file)?;
    write_line(format_args!("{} is intact and has {count} pairs", file.display()))
}

pub(crate) async fn restore(RestoreArgs { store, file, overwrite }: RestoreArgs) -> Result<()> {
    if !std::fs::metadata(&file).map_err(in_file(&file))?.is_file() {
        return Err(Failure::usage(format!(
            "{} is not a regular file; a restore reads it twice",
            file.display()
        )));
    }
    let (client, count) = (store.bulk_client()?, check(&file)?);
    let client = client.await?;
    if !overwrite && !client.scan(b"", b"", 1).await?.is_empty() {
        return Err(Failure::refused("the store is not empty: restore into a new one, or pass --overwrite"));
    }
    let progress = Progress::new("pairs", Some(count));
    let write = async |page: Vec<(Key, Value)>| {
        let pairs = page.len() as u64;
        client.put_all(page.into_iter().map(|(key, value)| (key, Some(value))).collect()).await?;
        progress.advance(pairs);
        Ok(())
    };
    let written = stream::iter(pages(&file)?).try_for_each_concurrent(PAGES_IN_FLIGHT, &write).await;
    drop(progress);
    written.map_err(|Failure { exit, text }| Failure {
        exit,
        text: format!("{text}; the restore is incomplete: run it again with --overwrite"),
    })?;
    write_line(format_args!("restored {count} pairs"))
}

//! `shards backup`, `verify-backup` and `restore`. A backup holds the pairs of one snapshot, and nothing
//! about regions or hosts.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::atomic_file::AtomicFile;
use cli_common::outcome::{Failure, Result, warn, write_line};
use cli_common::progress::Progress;
use futures::{TryStreamExt, stream};

use crate::cli::StoreArgs;
use crate::client::Restore;
use crate::control::DeploymentId;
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
    /// The file to write. Once complete and verified, it replaces an earlier backup of the same deployment,
    /// but no other file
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
    let output = AtomicFile::create(&file).map_err(in_file(&file))?;
    let client = store.bulk_client()?.await?;
    let deployment = client.overview().await?.deployment;
    let mut writer = file::Writer::new(output, deployment).map_err(in_file(&file))?;
    let snapshot = client.begin().await?;
    let (mut cursor, progress) = (snapshot.cursor(b"", b"", usize::MAX), Progress::new("pairs", None));
    while let Some(page) = cursor.next_page().await? {
        progress.advance(page.len() as u64);
        writer.page(page).map_err(in_file(&file))?;
    }
    drop((cursor, progress));
    let output = writer.finish(snapshot.start()).map_err(in_file(&file))?;
    let count = check(output.path())?;
    protect_existing(&file, deployment)?;
    output.commit().map_err(in_file(&file))?;
    write_line(format_args!("backed up {count} pairs to {}", file.display()))
}

/// Fails unless `path` is missing, empty, or may be a backup of the deployment `own`.
fn protect_existing(path: &Path, own: Option<DeploymentId>) -> Result<()> {
    let refused = |what: String| {
        Failure::refused(format!(
            "{} {what}. It stays unchanged: name another file, or move this one",
            path.display()
        ))
    };
    let reader = match fs::metadata(path) {
        Ok(found) if found.len() == 0 => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        _ => File::open(path).and_then(file::Reader::new),
    };
    match reader
        .map_err(|error| refused(format!("exists, and cannot be read as a backup ({error})")))?
        .deployment
    {
        found if found == own => Ok(()),
        Some(found) => {
            Err(refused(format!("is a backup of deployment {found}, and these hosts belong to another")))
        }
        None => {
            let (what, mut kept) = ("does not record its deployment", path.to_owned());
            kept.as_mut_os_string().push(".format-1");
            fs::hard_link(path, &kept).map_err(|error| {
                refused(format!("{what}, and cannot be kept as {} ({error})", kept.display()))
            })?;
            warn(format_args!("the earlier {} {what}, so it is kept as {}", path.display(), kept.display()));
            Ok(())
        }
    }
}

/// Names the deployment of a backup, if the file records it.
fn origin(path: &Path) -> Result<String> {
    let reader = File::open(path).and_then(file::Reader::new).map_err(in_file(path))?;
    Ok(reader.deployment.map_or_else(String::new, |id| format!(" of deployment {id}")))
}

pub(crate) fn verify(file: &Path) -> Result<()> {
    let count = check(file)?;
    // A pipe cannot be read twice.
    let origin = if file.is_file() { origin(file)? } else { String::new() };
    write_line(format_args!("{} is intact and has {count} pairs{origin}", file.display()))
}

pub(crate) async fn restore(RestoreArgs { store, file, overwrite }: RestoreArgs) -> Result<()> {
    if !fs::metadata(&file).map_err(in_file(&file))?.is_file() {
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
    let write_all = async {
        let (restore, progress) = (Restore::begin(client).await?, Progress::new("pairs", Some(count)));
        let write = async |page: Vec<(Key, Value)>| {
            let pairs = page.len() as u64;
            restore.put_all(page).await?;
            progress.advance(pairs);
            Ok(())
        };
        stream::iter(pages(&file)?).try_for_each_concurrent(PAGES_IN_FLIGHT, &write).await?;
        restore.finish().await.map_err(Failure::from)
    };
    write_all.await.map_err(|Failure { exit, text }| Failure {
        exit,
        text: format!("{text}; the restore is incomplete: run it again with --overwrite"),
    })?;
    write_line(format_args!("restored {count} pairs{}", origin(&file)?))
}

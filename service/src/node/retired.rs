//! Sets the data of a former member aside, so that the node can start again with empty stores.
//!
//! Creating `retired/CLUSTER_ID.incomplete` commits the decision. The next start moves the data there, also
//! after a crash, and renames it to `retired/CLUSTER_ID`. That replaces an earlier copy of the same cluster,
//! whose leader has just responded. The copy of another cluster may be its last, and stays. So do the
//! operator's files.

mod own_files;

use std::path::Path;
use std::{fmt, fs, io};

use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_store_common::files;

use crate::process::outcome::{Failure, Result};
use own_files::{Layout, OwnFiles};

pub(crate) const DIRECTORY: &str = "retired";
const INCOMPLETE: &str = ".incomplete";
const ABANDONED: &str = "-abandoned";

/// Why a node's stores can never take part again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Removed,
    DataLost,
    Abandoned,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removed => "was removed from the cluster",
            Self::DataLost => "has lost entries that it had acknowledged",
            Self::Abandoned => "belongs to a bootstrap that lost a member before the first write",
        })
    }
}

/// Durably decides to retire the data in `data_dir`, which belongs to `cluster`.
pub(super) fn begin(data_dir: &Path, cluster: ClusterId, reason: Reason) -> Result<()> {
    let suffix = if reason == Reason::Abandoned { ABANDONED } else { "" };
    let name = format!("{}{suffix}{INCOMPLETE}", format_id(cluster));
    files::create_dir(&data_dir.join(DIRECTORY).join(name))
        .map_err(|error| Failure::fatal(format!("the node {reason}, but cannot retire its data: {error}")))
}

/// Whether the next start retires the data.
pub(super) fn is_pending(data_dir: &Path) -> Result<bool> {
    Ok(!names(data_dir, INCOMPLETE)?.is_empty())
}

/// The ids of the clusters whose bootstrap this node has abandoned.
pub(super) fn abandoned(data_dir: &Path) -> Result<Vec<String>> {
    names(data_dir, ABANDONED)
}

/// Moves the data, if that is pending. The caller holds the directory's lock. `store_files` is
/// [`Store::FILES`](crate::Store::FILES).
pub(super) fn finish(data_dir: &Path, store_files: Option<&'static [&'static str]>) -> Result<()> {
    for name in names(data_dir, INCOMPLETE)? {
        let retired = data_dir.join(DIRECTORY);
        let (incomplete, complete) = (retired.join(format!("{name}{INCOMPLETE}")), retired.join(name));
        retire(data_dir, &incomplete, &complete, Layout::of(store_files)).map_err(|error| {
            Failure::refused(format!(
                "cannot move the data of a former member to {}: {error}",
                incomplete.display()
            ))
        })?;
        tracing::warn!(
            "moved the data of a former member to {}; the node does not need it",
            complete.display()
        );
    }
    Ok(())
}

fn retire(data_dir: &Path, incomplete: &Path, complete: &Path, layout: Layout) -> io::Result<()> {
    // A killed process may have left the decision unsynced.
    files::sync_path(incomplete)?;
    move_data(data_dir, incomplete, layout)?;
    if complete.try_exists()? {
        remove_copy(complete, layout.certain())?;
    }
    files::rename(incomplete, complete)
}

fn move_data(from: &Path, to: &Path, layout: Layout) -> io::Result<()> {
    let OwnFiles { entries, directories } = OwnFiles::find(from, layout)?;
    for dir in &directories {
        files::create_subdir(&to.join(dir))?;
    }
    for entry in &entries {
        let moved = if to.join(entry).try_exists()? {
            Err(io::ErrorKind::AlreadyExists.into())
        } else {
            fs::rename(from.join(entry), to.join(entry))
        };
        moved.map_err(|error| io::Error::other(format!("{}: {error}", entry.display())))?;
    }
    for dir in directories.iter().rev() {
        files::sync_dir(&to.join(dir))?;
        files::sync_dir(&from.join(dir))?;
        remove_if_empty(&from.join(dir))?;
    }
    files::sync_dir(to)?;
    files::sync_dir(from)
}

/// Deletes the member's files in an earlier copy. If others remain, the copy is renamed to `NAME.kept-N`.
fn remove_copy(copy: &Path, layout: Layout) -> io::Result<()> {
    let OwnFiles { entries, directories } = OwnFiles::find(copy, layout)?;
    for path in entries.iter().map(|entry| copy.join(entry)) {
        if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    for dir in directories.iter().rev() {
        remove_if_empty(&copy.join(dir))?;
    }
    if remove_if_empty(copy)? {
        return Ok(());
    }
    let mut names = (1..=u32::MAX).map(|number| copy.with_added_extension(format!("kept-{number}")));
    let kept = names.find(|name| name.symlink_metadata().is_err()).ok_or(io::ErrorKind::AlreadyExists)?;
    tracing::warn!(
        "{} has files that the node does not know; they are now in {}",
        copy.display(),
        kept.display()
    );
    files::rename(copy, &kept)
}

/// Returns whether it was.
fn remove_if_empty(dir: &Path) -> io::Result<bool> {
    let is_empty = fs::read_dir(dir)?.next().is_none();
    if is_empty {
        fs::remove_dir(dir)?;
    }
    Ok(is_empty)
}

/// The entries of the directory that end in `suffix`, without it.
fn names(data_dir: &Path, suffix: &str) -> Result<Vec<String>> {
    let dir = data_dir.join(DIRECTORY);
    let entries = match fs::read_dir(&dir).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(_) if !dir.exists() => Vec::new(),
        Err(error) => return Err(Failure::refused(format!("cannot read {}: {error}", dir.display()))),
    };
    let name = |entry: &fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(suffix)?.to_owned());
    Ok(entries.iter().filter_map(name).collect())
}

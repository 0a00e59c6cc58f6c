//! Sets the data of a former member aside, so that the node can start again with empty stores.
//!
//! Creating `retired/CLUSTER_ID.incomplete` commits the decision. The next start moves the data there, also after a crash, and renames
//! it to `retired/CLUSTER_ID`. That replaces an earlier copy of the same cluster, whose leader has just responded. The copy of
//! another cluster may be its last, and stays.

use std::path::Path;
use std::{fmt, fs, io};

use openconsensus::ClusterId;
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_store_common::files;

use super::id_file;
use crate::process::new_directory::LOST_AND_FOUND;
use crate::process::outcome::{Failure, Result};

pub(crate) const DIRECTORY: &str = "retired";
const INCOMPLETE: &str = ".incomplete";
const ABANDONED: &str = "-abandoned";
/// What belongs to the directory rather than to the member.
const KEPT: &[&str] = &[DIRECTORY, id_file::LOCK, "reserve", LOST_AND_FOUND];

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

/// Moves the data, if that is pending. The caller holds the directory's lock.
pub(super) fn finish(data_dir: &Path) -> Result<()> {
    for name in names(data_dir, INCOMPLETE)? {
        let retired = data_dir.join(DIRECTORY);
        let (incomplete, complete) = (retired.join(format!("{name}{INCOMPLETE}")), retired.join(name));
        move_data(data_dir, &incomplete, &complete).map_err(|error| {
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

fn move_data(data_dir: &Path, incomplete: &Path, complete: &Path) -> io::Result<()> {
    // A killed process may have left the decision unsynced.
    files::sync_path(incomplete)?;
    for entry in fs::read_dir(data_dir)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        if KEPT.iter().any(|kept| name == *kept) {
            continue;
        }
        let to = incomplete.join(&name);
        let moved = if to.try_exists()? {
            Err(io::ErrorKind::AlreadyExists.into())
        } else {
            fs::rename(entry.path(), to)
        };
        moved.map_err(|error| io::Error::other(format!("{}: {error}", name.display())))?;
    }
    files::sync_dir(incomplete)?;
    files::sync_dir(data_dir)?;
    if complete.try_exists()? {
        fs::remove_dir_all(complete)?;
    }
    files::rename(incomplete, complete)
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

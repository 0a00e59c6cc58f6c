//! Tells the files of a member from those that an operator has put into its data directory.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use openconsensus_store_state::snapshot::Folder;
use openconsensus_wal::inspect::is_log_file;

use crate::node::discovery::{evictions, last_peers};
use crate::node::{fencing, id_file, plan, witness};
use crate::process::new_directory::LOST_AND_FOUND;
use crate::process::{atomic_file, lease_promise};
use crate::server::history;
use crate::store::SUPPLIED_FILES;

/// What belongs to the directory rather than to the member.
const KEPT: &[&str] = &[
    super::DIRECTORY,
    id_file::LOCK,
    plan::FIRST_START,
    fencing::TARGETS,
    fencing::check_file::NAME,
    fencing::history_file::NAME,
    evictions::NAME,
    last_peers::NAME,
    "reserve",
    LOST_AND_FOUND,
];
/// What the node itself writes for a member.
const NODE_FILES: &[&str] = &[
    id_file::FILE,
    id_file::TEMPORARY,
    fencing::MARKER,
    lease_promise::FILE,
    lease_promise::TEMPORARY,
    history::SAVED_FILE,
];
/// What conversions and migrations of the supplied stores leave.
const FORMER_STORES: &[&str] =
    &["outgrown", "store-conversion", "format-1", "migration.new", "migration.undone"];

/// Which entries of a directory are the member's.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    /// A data directory on a supplied store, which may have these entries besides.
    Supplied(&'static [&'static str]),
    /// A data directory on a store that has these entries, with all that is in them.
    Listed(&'static [&'static str]),
    /// A data directory on a store that may have any entry.
    Unlisted,
    Log,
    Snapshots,
    Witness,
}

enum Entry {
    Foreign,
    Own,
    /// A directory of the member, in which an operator may keep files too.
    Shared(Layout),
}

/// The member's entries below a directory, as relative paths.
#[derive(Default)]
pub(super) struct OwnFiles {
    /// Files, links, and directories with all that is in them.
    pub(super) entries: Vec<PathBuf>,
    /// The directories that lead to them, parents first.
    pub(super) directories: Vec<PathBuf>,
}

impl Layout {
    /// The layout for [`Store::FILES`](crate::Store::FILES).
    pub(super) fn of(files: Option<&'static [&'static str]>) -> Self {
        match files {
            Some(files) if SUPPLIED_FILES.iter().all(|name| files.contains(name)) => Self::Supplied(files),
            Some(files) => Self::Listed(files),
            None => Self::Unlisted,
        }
    }

    /// The layout of what is certain to be the member's, and so may be deleted.
    pub(super) fn certain(self) -> Self {
        if matches!(self, Self::Unlisted) { Self::Listed(&[]) } else { self }
    }

    fn entry(self, name: &OsStr) -> Entry {
        let name = &*name.to_string_lossy();
        // These two stores create their files under a temporary name.
        let unfinished =
            name.strip_suffix(".new").filter(|name| name.ends_with(".redb") || *name == "snapshot-store");
        let is_listed = |files: &[&str]| {
            NODE_FILES.contains(&name)
                || files.contains(&name)
                || unfinished.is_some_and(|name| files.contains(&name))
        };
        let is_own = match (self, name) {
            (Self::Supplied(_) | Self::Listed(_) | Self::Unlisted, witness::DIRECTORY) => {
                return Entry::Shared(Self::Witness);
            }
            (Self::Supplied(_) | Self::Witness, "log") => return Entry::Shared(Self::Log),
            (Self::Supplied(_), "snapshots") => return Entry::Shared(Self::Snapshots),
            (Self::Supplied(files), _) => is_listed(files) || FORMER_STORES.contains(&name),
            (Self::Listed(files), _) => is_listed(files),
            (Self::Unlisted, _) => {
                !KEPT.contains(&name) && !atomic_file::is_temporary(name, fencing::TARGETS)
            }
            (Self::Log, _) => is_log_file(name),
            (Self::Snapshots, _) => Folder::is_own_file(name),
            (Self::Witness, _) => witness::FILES.contains(&name),
        };
        if is_own { Entry::Own } else { Entry::Foreign }
    }
}

impl OwnFiles {
    /// Follows no link.
    pub(super) fn find(root: &Path, layout: Layout) -> io::Result<Self> {
        let (mut found, mut pending) = (Self::default(), vec![(PathBuf::new(), layout)]);
        while let Some((dir, layout)) = pending.pop() {
            for entry in fs::read_dir(root.join(&dir))? {
                let entry = entry?;
                let path = dir.join(entry.file_name());
                match layout.entry(&entry.file_name()) {
                    Entry::Shared(inner) if entry.file_type()?.is_dir() => {
                        found.directories.push(path.clone());
                        pending.push((path, inner));
                    }
                    Entry::Own | Entry::Shared(_) => found.entries.push(path),
                    Entry::Foreign => {}
                }
            }
        }
        Ok(found)
    }
}

//! Remembers the checksums of hard-linked files, so that a build cannot give a corrupt one a fresh checksum.

use std::collections::HashMap;
use std::fs::Metadata;
use std::io;
use std::time::SystemTime;

use openconsensus_store_common::watch::file_id;

use super::directory::Stored;
use super::manifest::Content;
use crate::error::invalid_data;

/// The files that a snapshot shares with the state.
#[derive(Clone, Default)]
pub(super) struct Links(HashMap<Link, Content>);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Link {
    name: String,
    id: u128,
    created: Option<SystemTime>,
}

impl Links {
    pub(super) fn of(stored: &Stored) -> Self {
        let root = stored.slot.data();
        let links = stored.manifest.entries.iter().filter_map(|entry| {
            let found = entry.path(&root).metadata().ok().filter(is_shared)?;
            let link = Link { name: entry.name.clone(), id: file_id(&found), created: found.created().ok() };
            Some((link, entry.content?))
        });
        Self(links.collect())
    }

    /// Fails if `built` has one of these files with other contents.
    pub(super) fn check(&self, built: &Stored) -> io::Result<()> {
        let mut links = Self::of(built).0.into_iter();
        match links.find(|(link, content)| self.0.get(link).is_some_and(|known| known != content)) {
            None => Ok(()),
            Some((Link { name, .. }, _)) => Err(invalid_data(format!(
                "the state's file {name:?} has changed since an earlier snapshot linked it: if the database never \
                 changes that file, it is corrupt, so replace this node; otherwise copy it instead of linking it"
            ))),
        }
    }

    /// Once the snapshot is deleted, a new file may reuse an id. Only its time of creation then tells them
    /// apart.
    pub(super) fn outlive_snapshot(&mut self) {
        self.0.retain(|link, _| link.created.is_some());
    }
}

#[cfg(unix)]
fn is_shared(file: &Metadata) -> bool {
    1 < std::os::unix::fs::MetadataExt::nlink(file)
}

#[cfg(not(unix))]
fn is_shared(_: &Metadata) -> bool {
    false
}

//! A directory, and what a killed process can leave in it.

use std::{path::Path, sync::Mutex};

use openconsensus_tests::directory::{self, Image};
use tempfile::TempDir;

pub(crate) struct Disk {
    dir: TempDir,
    /// The files at the last call of `kills`.
    recorded: Mutex<Image>,
}

impl Disk {
    /// It is in memory if possible: these tests cannot observe an fsync, so they need not wait for one.
    pub(crate) fn new() -> Self {
        let dir = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        Self { dir, recorded: Mutex::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The files as a kill would leave them now.
    pub(crate) fn killed(&self) -> Self {
        let copy = Self::new();
        directory::copy(self.path(), copy.path(), &[]).unwrap();
        copy
    }

    /// The same, and a kill during each commit to the database `name` since the last call.
    pub(crate) fn kills(&self, name: &str) -> Vec<Self> {
        let (db, wal_path) = (Path::new(name), Path::new(name).with_extension("db-wal"));
        let mut disks = vec![self.killed()];
        let now = directory::read(disks[0].path(), &[]).unwrap();
        let mut before = std::mem::replace(&mut *self.recorded.lock().unwrap(), now.clone());
        let (Some(old), Some(wal)) = (before.remove(&wal_path), now.get(&wal_path)) else { return disks };
        // After a checkpoint or an install, the WAL does not continue the earlier database.
        if before.get(db) != now.get(db) {
            return disks;
        }
        // A WAL has a header of 32 bytes. Each page has one of 24, whose second number marks a commit.
        for at in (32..wal.len()).step_by(24 + 4096) {
            if wal[at + 4..at + 8] != [0; 4] && old.get(at..at + 24) != wal.get(at..at + 24) {
                let torn = Self::new();
                before.insert(wal_path.clone(), wal[..at + 100].to_vec());
                directory::write(&before, torn.path()).unwrap();
                disks.push(torn);
            }
        }
        disks
    }
}

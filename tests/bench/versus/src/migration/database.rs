//! The application's database, which both libraries use in turn.

use std::io;
use std::path::PathBuf;

use openconsensus::AppliedState;
use serde::{Deserialize, Serialize};

use crate::ours::Types;

/// One JSON file. Unlike a real database, it survives no crash.
#[derive(Clone)]
pub(super) struct Database(pub(super) PathBuf);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Tables {
    /// Each command appends one, so a lost or repeated command shows.
    pub(super) rows: Vec<Vec<u8>>,
    /// The term and index of the last entry that openraft applied.
    pub(super) openraft_applied: Option<(u64, u64)>,
    /// The port adds this and the snapshot.
    pub(super) applied: Option<AppliedState<Types>>,
    pub(super) snapshot: Option<(AppliedState<Types>, Vec<u8>)>,
}

impl Database {
    pub(super) fn read(&self) -> io::Result<Tables> {
        match std::fs::read(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Tables::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        }
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Tables) -> T) -> io::Result<T> {
        let mut tables = self.read()?;
        let output = change(&mut tables);
        std::fs::write(&self.0, serde_json::to_vec(&tables)?)?;
        Ok(output)
    }
}

impl Tables {
    /// Returns the new number of rows.
    pub(super) fn append(&mut self, row: &[u8]) -> u64 {
        self.rows.push(row.to_vec());
        self.rows.len() as u64
    }
}

//! The metadata records of a state: its applied state and its current snapshot.

use std::fs::File;
use std::io::{self, BufReader};

use openconsensus::{AppliedState, LogId, SnapshotMeta};
use redb::{ReadTransaction, WriteTransaction};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::database;
use crate::error::invalid_data;
use crate::record::{encode, take};
use crate::snapshot::folder::Folder;
use crate::snapshot::format::FrameReader;

use super::transfer::SnapshotFrames;

pub(super) const KIND: &str = "openconsensus state";
const APPLIED: &str = "applied_state";
const SNAPSHOT: &str = "snapshot";

pub(super) fn put_applied<C: SendConfig>(
    transaction: &WriteTransaction,
    codec: &Codec<C>,
    applied: &AppliedState<C>,
) -> io::Result<()> {
    database::put_with(transaction, APPLIED, |out| codec.encode_applied(out, applied))
}

pub(crate) fn get_applied<C: SendConfig>(
    transaction: &ReadTransaction,
    codec: &Codec<C>,
) -> io::Result<AppliedState<C>> {
    database::required(transaction, APPLIED, |bytes| codec.decode_applied(bytes))
}

/// The record that makes a file the current snapshot.
#[derive(Clone, Debug)]
pub(super) struct Current<C: SendConfig> {
    /// Counts the snapshots of this state, so that their names are unique.
    pub(super) number: u64,
    pub(super) name: String,
    pub(super) applied: AppliedState<C>,
    pub(super) size_bytes: u64,
}

impl<C: SendConfig> Current<C> {
    pub(super) fn get(transaction: &ReadTransaction, codec: &Codec<C>) -> io::Result<Option<Self>> {
        database::get(transaction, SNAPSHOT, |mut bytes| {
            let (number, name) = take(&mut bytes)?;
            let (applied, size_bytes) = codec.extract(bytes, |applied| codec.decode_applied(applied))?;
            Ok(Self { number, name, applied, size_bytes })
        })
    }

    pub(super) fn put(&self, transaction: &WriteTransaction, codec: &Codec<C>) -> io::Result<()> {
        database::put_with(transaction, SNAPSHOT, |out| {
            encode(out, &(self.number, &self.name))?;
            codec.embed(out, |out| codec.encode_applied(out, &self.applied), &self.size_bytes)
        })
    }

    pub(super) fn last(&self) -> LogId {
        self.applied.last_applied
    }

    pub(super) fn meta(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&self.applied, Some(self.size_bytes))
    }

    /// Opens the file, and checks its length and header against this record.
    pub(super) fn open(&self, folder: &Folder, codec: &Codec<C>) -> io::Result<SnapshotFrames> {
        let path = folder.path(&self.name);
        let file = File::open(&path)?;
        let len = file.metadata()?.len();
        if len != self.size_bytes {
            return Err(invalid_data(format!("it has {len} bytes instead of {}", self.size_bytes)));
        }
        let (header, raw, frames) = FrameReader::begin(BufReader::new(file), codec)?;
        // Compares decoded values: encoding may drop fields of the node type.
        let mut expected = Vec::new();
        codec.encode_applied(&mut expected, &self.applied)?;
        if header.applied != codec.decode_applied(&expected)? {
            return Err(invalid_data(format!(
                "it is of entry {}, not of entry {} as the database says",
                header.applied.last_applied,
                self.last()
            )));
        }
        Ok(SnapshotFrames { path, header: Some(raw), frames })
    }
}

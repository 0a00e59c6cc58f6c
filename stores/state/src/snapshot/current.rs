//! The record that names the current snapshot of a state.

use std::fs::File;
use std::io;

use openconsensus::{AppliedState, LogId, SnapshotMeta};
use openconsensus_store_common::with_context;

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::error::invalid_data;
use crate::record::{encode, take};

use super::{Built, Folder, SnapshotFrames};

/// The record that makes a file the current snapshot.
#[derive(Clone, Debug)]
pub struct Current<C: SendConfig> {
    /// Counts the snapshots of this state, so that their names are unique.
    pub number: u64,
    /// The name of the file in its [`Folder`].
    pub name: String,
    /// The applied state at which the snapshot was taken.
    pub applied: AppliedState<C>,
    /// The length of the file.
    pub size_bytes: u64,
}

impl<C: SendConfig> Current<C> {
    /// The record of `built` as the successor of `previous`. The caller gives the file its name with
    /// [`Unfinished::finish`](super::Unfinished::finish).
    pub fn after(previous: Option<&Self>, built: &Built<C>) -> Self {
        Self::numbered(previous.map_or(1, |previous| previous.number + 1), built)
    }

    pub(crate) fn numbered(number: u64, built: &Built<C>) -> Self {
        let applied = built.header.applied.clone();
        let name = Folder::name(number, applied.last_applied.index);
        Self { number, name, applied, size_bytes: built.size_bytes }
    }

    /// Appends the record.
    pub fn encode(&self, out: &mut Vec<u8>, codec: &Codec<C>) -> io::Result<()> {
        encode(out, &(self.number, &self.name))?;
        codec.embed(out, |out| codec.encode_applied(out, &self.applied), &self.size_bytes)
    }

    /// The inverse of [`encode`](Self::encode).
    pub fn decode(mut bytes: &[u8], codec: &Codec<C>) -> io::Result<Self> {
        let (number, name) = take(&mut bytes)?;
        let (applied, size_bytes) = codec.extract(bytes, |applied| codec.decode_applied(applied))?;
        Ok(Self { number, name, applied, size_bytes })
    }

    /// The last entry in the snapshot.
    pub fn last(&self) -> LogId {
        self.applied.last_applied
    }

    /// The snapshot's metadata.
    pub fn meta(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&self.applied, Some(self.size_bytes))
    }

    /// Opens the file, and checks its length and header against this record.
    pub fn open(&self, folder: &Folder, codec: &Codec<C>) -> io::Result<SnapshotFrames> {
        let path = folder.path(&self.name);
        let file = File::open(&path)?;
        let len = file.metadata()?.len();
        if len != self.size_bytes {
            return Err(invalid_data(format!("it has {len} bytes instead of {}", self.size_bytes)));
        }
        let (header, frames) = SnapshotFrames::of(file, &path, codec)?;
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
        Ok(frames)
    }

    /// As [`open`](Self::open), with the metadata, and with the path in errors.
    pub fn open_to_send(
        &self,
        folder: &Folder,
        codec: &Codec<C>,
    ) -> io::Result<(SnapshotMeta<C>, SnapshotFrames)> {
        let frames = self
            .open(folder, codec)
            .map_err(|error| with_context(folder.path(&self.name).display(), error))?;
        Ok((self.meta(), frames))
    }
}

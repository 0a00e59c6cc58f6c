//! A snapshot in a file of its own: a backup, which outlives the cluster.

use std::fs::File;
use std::future::ready;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream;
use openconsensus::{EntryCodec, PostcardCodec, Snapshot, SnapshotMeta, snapshot_stream};

use crate::codec::Codec;
use crate::config::{SendConfig, StoredConfig};
use crate::snapshot::format::{FrameReader, Header};
use crate::state_machine::SnapshotFrames;

/// A file with all bytes that [`Raft::open_snapshot`](openconsensus::Raft::open_snapshot) gave, one after the other, from a node
/// whose state machine is a [`RedbStateMachine`](crate::RedbStateMachine).
#[derive(Debug)]
pub struct Backup<C: SendConfig> {
    path: PathBuf,
    header: Header<C>,
    size_bytes: u64,
    codec: &'static Codec<C>,
}

impl<C: StoredConfig> Backup<C> {
    /// Opens a backup, and checks all of it. Blocks meanwhile: for tools.
    ///
    /// # Errors
    ///
    /// The file cannot be read, is no backup, is not whole or is damaged. The text says which.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::open_with_codec(path, PostcardCodec)
    }
}

impl<C: SendConfig> Backup<C> {
    /// As [`open`](Self::open), for a cluster that uses the given codec.
    pub fn open_with_codec<K: EntryCodec<C>>(path: impl AsRef<Path>, _codec: K) -> io::Result<Self> {
        let (path, codec) = (path.as_ref().to_path_buf(), Codec::of::<K>());
        let (header, _, mut frames) = begin(&path, codec)?;
        while frames.next()?.is_some() {}
        let size_bytes = path.metadata()?.len();
        Ok(Self { path, header, size_bytes, codec })
    }

    /// The name of the cluster that it is of. Only stores of a cluster with this name take it.
    pub fn cluster(&self) -> &str {
        &self.header.cluster
    }

    /// What it covers.
    pub fn meta(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&self.header.applied, Some(self.size_bytes))
    }

    /// The snapshot, for [`restore_cluster`](openconsensus::restore_cluster). It is read on the thread that polls it.
    ///
    /// # Errors
    ///
    /// The file cannot be opened again.
    pub fn snapshot(&self) -> io::Result<Snapshot<C>> {
        let (_, header, frames) = begin(&self.path, self.codec)?;
        let frames = SnapshotFrames { path: self.path.clone(), header: Some(header), frames };
        let data = snapshot_stream(stream::try_unfold(frames, |frames| ready(frames.next())));
        Ok(Snapshot { meta: self.meta(), data })
    }
}

fn begin<C: SendConfig>(
    path: &Path,
    codec: &Codec<C>,
) -> io::Result<(Header<C>, Bytes, FrameReader<BufReader<File>>)> {
    FrameReader::begin(BufReader::new(File::open(path)?), codec)
}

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

/// A file that holds the stream of [`Raft::open_snapshot`](openconsensus::Raft::open_snapshot) from a node with a
/// [`RedbStateMachine`](crate::RedbStateMachine).
#[derive(Debug)]
pub struct Backup<C: SendConfig> {
    path: PathBuf,
    header: Header<C>,
    size_bytes: u64,
    codec: &'static Codec<C>,
}

impl<C: StoredConfig> Backup<C> {
    /// Opens a backup of a cluster that uses postcard. Blocks while it verifies all checksums.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file is corrupt, truncated or no backup; `Unsupported` if it has another format version or codec; or the
    /// error of reading it.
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

    /// The name of its cluster. Only stores with the same cluster name install it.
    pub fn cluster(&self) -> &str {
        &self.header.cluster
    }

    /// The snapshot's metadata.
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

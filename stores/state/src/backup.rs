//! `Backup`: a snapshot saved to a file outside any data directory.

use std::fs::File;
use std::future::ready;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use futures::stream;
use openconsensus::{AppliedState, ByteForm, EntryCodec, Snapshot, SnapshotMeta, snapshot_stream};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::file_snapshots::{is_backup, read_backup, verify_backup};
use crate::snapshot::{FrameReader, Header, SnapshotFrames};

/// A file that holds the stream of [`Raft::open_snapshot`](openconsensus::Raft::open_snapshot) from a node
/// with one of the durable state machines of openconsensus, or with [`FileSnapshots`](crate::FileSnapshots).
#[derive(Debug)]
pub struct Backup<C: SendConfig> {
    path: PathBuf,
    header: Header<C>,
    size_bytes: u64,
    codec: &'static Codec<C>,
}

impl<C: SendConfig> Backup<C> {
    /// Opens a backup of a cluster that uses the given codec. Blocks while it verifies all checksums.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the file is corrupt, truncated or not a backup; `Unsupported` if it has another
    /// format version or codec; or the error of reading it.
    pub fn open_with_codec<K: EntryCodec<C>>(path: impl AsRef<Path>, _codec: K) -> io::Result<Self> {
        let (path, codec) = (path.as_ref().to_path_buf(), Codec::of::<K>());
        let header = if is_backup(&path)? {
            Header { cluster: String::new(), applied: AppliedState::from_bytes::<K>(verify_backup(&path)?)? }
        } else {
            let (header, _, mut frames) = FrameReader::begin(BufReader::new(File::open(&path)?), codec)?;
            while frames.next_frame()?.is_some() {}
            header
        };
        let size_bytes = path.metadata()?.len();
        Ok(Self { path, header, size_bytes, codec })
    }

    /// The name of its cluster. Only stores with the same cluster name install it. It is empty for
    /// `FileSnapshots`, which records the name of neither cluster nor codec.
    pub fn cluster(&self) -> &str {
        &self.header.cluster
    }

    /// The snapshot's metadata.
    pub fn meta(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&self.header.applied, Some(self.size_bytes))
    }

    /// The snapshot, for [`restore_cluster`](openconsensus::restore_cluster). It is read on the thread that
    /// polls it.
    ///
    /// # Errors
    ///
    /// The file cannot be opened again.
    pub fn snapshot(&self) -> io::Result<Snapshot<C>> {
        let data = if is_backup(&self.path)? {
            let next = |file: File| ready(read_backup(&file).map(|chunk| Some((chunk?, file))));
            snapshot_stream(stream::try_unfold(File::open(&self.path)?, next))
        } else {
            let (_, frames) = SnapshotFrames::open(&self.path, self.codec)?;
            snapshot_stream(stream::try_unfold(frames, |frames| ready(frames.next_part())))
        };
        Ok(Snapshot { meta: self.meta(), data })
    }
}

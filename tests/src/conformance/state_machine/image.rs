//! `Image`: a snapshot that is fully read into memory.

use std::io;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::{Snapshot, SnapshotMeta, TypeConfig, snapshot_stream};

use crate::conformance::verdict::{CheckError, ensure_eq, ensure_ok};
use crate::conformance::watchdog::note_step;
use crate::disk::Notes;

/// The metadata and data of a snapshot.
#[derive(Clone)]
pub(super) struct Image<C: TypeConfig> {
    pub(super) meta: SnapshotMeta<C>,
    pub(super) bytes: Bytes,
}

impl<C: TypeConfig> Image<C> {
    /// Reads a snapshot to its end.
    pub(super) async fn of(what: &str, snapshot: Snapshot<C>) -> Result<Self, CheckError> {
        let Snapshot { meta, data } = snapshot;
        let data = data.inspect_ok(|chunk| {
            if !chunk.is_empty() {
                note_step();
            }
        });
        let chunks: Vec<Bytes> = ensure_ok(format!("{what}, reading it"), data.try_collect().await)?;
        let bytes = Bytes::from(chunks.concat());
        if let Some(announced) = meta.size_bytes {
            ensure_eq(
                format!("{what}, the length of its stream, which `SnapshotMeta::size_bytes` announces"),
                bytes.len() as u64,
                announced,
            )?;
        }
        Ok(Self { meta, bytes })
    }

    /// The snapshot in chunks of `chunk` bytes, with occasional empty chunks.
    pub(super) fn snapshot(&self, chunk: usize) -> Snapshot<C> {
        let pieces = (0..self.bytes.len().div_ceil(chunk)).flat_map({
            let bytes = self.bytes.clone();
            move |number| {
                let piece = bytes.slice(number * chunk..bytes.len().min((number + 1) * chunk));
                let empty = (number % 5 == 2).then(Bytes::new);
                empty.into_iter().chain([piece])
            }
        });
        // The store may take them on another thread.
        let notes = Notes::current();
        let pieces = pieces.inspect(move |_| notes.note_progress());
        Snapshot { meta: self.meta.clone(), data: snapshot_stream(stream::iter(pieces).map(Ok)) }
    }

    /// A stream of the first `bytes` of the snapshot, followed by an error.
    pub(super) fn broken(&self, bytes: usize) -> Snapshot<C> {
        let start = Self { bytes: self.bytes.slice(..bytes), meta: self.meta.clone() };
        let error = io::Error::new(io::ErrorKind::ConnectionReset, "the sender has died");
        let data = start.snapshot(1000).data.chain(stream::iter([Err(error)]));
        Snapshot { meta: self.meta.clone(), data: snapshot_stream(data) }
    }

    /// The same metadata with other data.
    pub(super) fn with_bytes(&self, bytes: Vec<u8>) -> Self {
        Self { meta: self.meta.clone(), bytes: bytes.into() }
    }
}

//! Builds, receives and sends snapshot files.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt, stream};
use openconsensus::{SnapshotMeta, SnapshotStream, snapshot_stream};
use openconsensus_store_common::worker::{Handle, Work, Worker};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::error::invalid_data;

use super::{ChunkWriter, ContentReader, Folder, FrameReader, Header, Unfinished};

/// A snapshot file that is complete and fsynced, and not yet the current one. Dropping it removes the file.
#[derive(Debug)]
pub struct Built<C: SendConfig> {
    /// The file.
    pub unfinished: Unfinished,
    /// Its header.
    pub header: Header<C>,
    /// Its length.
    pub size_bytes: u64,
}

impl<C: SendConfig> Built<C> {
    /// Writes a snapshot with what `content` writes, and fsyncs it.
    pub fn write(
        mut unfinished: Unfinished,
        header: Header<C>,
        codec: &Codec<C>,
        content: impl FnOnce(&mut ChunkWriter<BufWriter<&mut Unfinished>>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut writer = ChunkWriter::begin(BufWriter::new(&mut unfinished), &header, codec)?;
        content(&mut writer)?;
        let (output, size_bytes) = writer.finish()?;
        output.into_inner().map_err(io::IntoInnerError::into_error)?.file().sync_all()?;
        Ok(Self { unfinished, header, size_bytes })
    }

    /// The snapshot's metadata.
    pub fn meta(&self) -> SnapshotMeta<C> {
        SnapshotMeta::of(&self.header.applied, Some(self.size_bytes))
    }
}

/// A snapshot that is being received, and is neither verified nor fsynced. Dropping it removes the file.
#[derive(Debug)]
pub struct Received {
    /// The file.
    pub unfinished: Unfinished,
}

impl Received {
    /// Creates an empty file in `folder`.
    pub fn begin(folder: &Folder) -> io::Result<Self> {
        Ok(Self { unfinished: folder.unfinished()? })
    }

    /// Appends all of `data`, on the thread of `worker`. An error does not fail the worker.
    pub async fn receive<W: Work>(
        mut self,
        mut data: SnapshotStream,
        worker: &Handle<W>,
    ) -> io::Result<Self> {
        while let Some(chunk) = data.next().await {
            let chunk = match chunk {
                Ok(chunk) => chunk,
                Err(error) => {
                    // Removes the file on the store's thread, before its next call.
                    drop(worker.read(move |_| self.remove()));
                    return Err(error);
                }
            };
            self = worker.read(move |_| self.unfinished.write_all(&chunk).map(|()| self)).await?;
        }
        Ok(self)
    }

    /// Checks that the file is a snapshot of `cluster` and matches `meta`. Reading the content to its end
    /// verifies the rest.
    pub fn open<C: SendConfig>(
        &mut self,
        codec: &Codec<C>,
        cluster: &str,
        meta: &SnapshotMeta<C>,
    ) -> io::Result<(Header<C>, ContentReader<BufReader<&mut File>>)> {
        let file = self.unfinished.file();
        file.rewind()?;
        let (header, _, frames) = FrameReader::begin(BufReader::new(file), codec)?;
        if header.cluster != cluster {
            return Err(invalid_data(format!(
                "the snapshot is of cluster {:?}, this node of cluster {cluster:?}",
                header.cluster
            )));
        }
        if header.applied != meta.applied_state() {
            return Err(invalid_data(format!(
                "the snapshot is of entry {}, but entry {} was announced",
                header.applied.last_applied, meta.last
            )));
        }
        Ok((header, ContentReader::new(frames)))
    }

    fn remove(self) -> io::Result<()> {
        drop(self.unfinished);
        Ok(())
    }
}

/// An open snapshot file whose header is verified.
#[derive(Debug)]
pub struct SnapshotFrames {
    path: PathBuf,
    /// The raw header, until it is sent.
    header: Option<Bytes>,
    frames: FrameReader<BufReader<File>>,
}

impl SnapshotFrames {
    /// Opens the file `path`.
    pub fn open<C: SendConfig>(path: &Path, codec: &Codec<C>) -> io::Result<(Header<C>, Self)> {
        Self::of(File::open(path)?, path, codec)
    }

    pub(super) fn of<C: SendConfig>(
        file: File,
        path: &Path,
        codec: &Codec<C>,
    ) -> io::Result<(Header<C>, Self)> {
        let (header, raw, frames) = FrameReader::begin(BufReader::new(file), codec)?;
        Ok((header, Self { path: path.into(), header: Some(raw), frames }))
    }

    /// The content. Reading it to its end verifies the whole file.
    pub fn into_content(self) -> impl Read {
        ContentReader::new(self.frames)
    }

    /// Returns the next verified part of the file together with the reader, or `None` at the end.
    pub fn next_part(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if let Some(header) = self.header.take() {
            return Ok(Some((header, self)));
        }
        match self.frames.next_frame() {
            Ok(frame) => Ok(frame.map(|frame| (frame.raw, self))),
            Err(error) => {
                let file = self.path.display();
                tracing::error!(%error, %file, "a snapshot is corrupt and is not sent; build another one");
                Err(io::Error::new(error.kind(), format!("{file}: {error}; build another snapshot")))
            }
        }
    }

    /// Streams the file, and reads it on the thread of `worker`. A corrupt part is never sent: the stream
    /// ends in an error.
    pub fn stream<W: Work>(self, worker: Handle<W>) -> SnapshotStream {
        let next = move |frames: Self| worker.read(move |_| frames.next_part());
        snapshot_stream(stream::try_unfold(self, next))
    }
}

/// The work of a thread that only reads snapshots for sending, so that `apply` does not wait for those reads.
#[derive(Debug)]
pub struct Sender;

impl Sender {
    /// Spawns the thread; see [`Worker::spawn`].
    pub fn spawn(thread: &str, name: &str) -> io::Result<Worker<Self>> {
        Worker::spawn(thread, name, Self)
    }
}

impl Work for Sender {}

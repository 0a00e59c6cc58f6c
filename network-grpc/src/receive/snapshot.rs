//! Receives a snapshot, or a part of one. Streams its chunks to the node, and verifies the length and
//! checksum at the end.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::stream;
use openconsensus::{SnapshotStream, snapshot_stream};
use tokio::sync::watch;
use tonic::{Code, Status, Streaming};

use crate::proto::{InstallSnapshotRequest, SnapshotEnd, install_snapshot_request::Kind};
use crate::send::lane::describe;
use crate::wire::compression;

/// The receiving end of a transfer. It buffers nothing, so flow control slows the sender to the pace of the
/// node.
pub(crate) struct Incoming {
    requests: Streaming<InstallSnapshotRequest>,
    /// The length that the sender announced, if any.
    announced: Option<u64>,
    /// If the chunks are compressed: the limit on the original size of each.
    decompressed_max: Option<usize>,
    bytes: u64,
    checksum: crc32fast::Hasher,
    failure: Failure,
    closing: watch::Receiver<bool>,
}

/// Why the data stream failed, for the response to the sender.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failure(Arc<OnceLock<Status>>);

impl Failure {
    pub(crate) fn status(&self) -> Option<Status> {
        self.0.get().cloned()
    }
}

impl Incoming {
    pub(crate) fn new(
        requests: Streaming<InstallSnapshotRequest>,
        announced: Option<u64>,
        decompressed_max: Option<usize>,
        closing: watch::Receiver<bool>,
    ) -> (Self, Failure) {
        let failure = Failure::default();
        let checksum = crc32fast::Hasher::new();
        (
            Self {
                requests,
                announced,
                decompressed_max,
                bytes: 0,
                checksum,
                failure: failure.clone(),
                closing,
            },
            failure,
        )
    }

    /// The snapshot data. The stream ends with an error unless every byte has arrived and the checksum
    /// matches.
    pub(crate) fn into_stream(self) -> SnapshotStream {
        snapshot_stream(stream::try_unfold(self, |mut incoming| async move {
            match incoming.next().await {
                Ok(Some(chunk)) => Ok(Some((chunk, incoming))),
                Ok(None) => Ok(None),
                Err(status) => {
                    let error = io::Error::new(error_kind(&status), status.message());
                    let _first = incoming.failure.0.set(status);
                    Err(error)
                }
            }
        }))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let request = tokio::select! {
            biased;
            _ = self.closing.wait_for(|closing| *closing) => {
                return Err(Status::unavailable("this node is shutting down"));
            }
            request = self.requests.message() => request,
        };
        let request = request.map_err(|status| self.interrupted(&describe(&status)))?;
        // A reset of the call is indistinguishable from its normal end.
        let Some(request) = request else { return Err(self.interrupted("the sender ended the call")) };
        match request.kind {
            Some(Kind::Chunk(chunk)) => self.accept_chunk(chunk).map(Some),
            Some(Kind::End(end)) => self.check(end).map(|()| None),
            // The sender cannot read the snapshot, so the transfer cannot be resumed.
            Some(Kind::Abort(reason)) => {
                Err(Status::data_loss(format!("the sender aborted the transfer: {reason}")))
            }
            Some(Kind::Start(_)) | None => Err(Status::invalid_argument(
                "after the first request of a snapshot only chunks, an end or an abort may follow",
            )),
        }
    }

    fn accept_chunk(&mut self, chunk: Bytes) -> Result<Bytes, Status> {
        let chunk = match self.decompressed_max {
            Some(limit) => compression::decompress(&chunk, limit).map_err(Status::data_loss)?,
            None => chunk,
        };
        self.bytes += chunk.len() as u64;
        self.checksum.update(&chunk);
        match self.announced {
            Some(announced) if announced < self.bytes => Err(Status::data_loss(format!(
                "the snapshot was announced with {announced} bytes and has {} or more",
                self.bytes
            ))),
            _ => Ok(chunk),
        }
    }

    fn check(&self, end: SnapshotEnd) -> Result<(), Status> {
        let crc32 = self.checksum.clone().finalize();
        let expected = self.announced.unwrap_or(end.bytes);
        if end.bytes != self.bytes || expected != self.bytes {
            return Err(Status::data_loss(format!(
                "the snapshot has {} bytes, the sender sent {}, and {expected} were announced",
                self.bytes, end.bytes
            )));
        }
        if end.crc32 != crc32 {
            return Err(Status::data_loss(format!(
                "the snapshot of {} bytes has checksum {crc32:08x}, the sender computed {:08x}",
                self.bytes, end.crc32
            )));
        }
        Ok(())
    }

    fn interrupted(&self, reason: &str) -> Status {
        Status::aborted(format!("the transfer was interrupted after {} bytes: {reason}", self.bytes))
    }
}

fn error_kind(status: &Status) -> io::ErrorKind {
    match status.code() {
        Code::DataLoss | Code::InvalidArgument => io::ErrorKind::InvalidData,
        Code::Aborted => io::ErrorKind::ConnectionAborted,
        _ => io::ErrorKind::Other,
    }
}

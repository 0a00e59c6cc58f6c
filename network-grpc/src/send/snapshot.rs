//! Sends a snapshot, or a part of one, over a dedicated connection.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use openconsensus::{
    AnyError, ByteForm, EntryCodec, InstallSnapshot, InstallSnapshotResponse, NetworkError, Schema,
    SnapshotStream, TypeConfig,
};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::transport::Channel;

use crate::config::GrpcConfig;
use crate::proto::raft_client::RaftClient;
use crate::proto::{self, InstallSnapshotRequest, install_snapshot_request::Kind};
use crate::send::frames;
use crate::send::lane::{self, describe};
use crate::send::peer::{Lane, PeerErrorKind};
use crate::wire::handshake::LocalNode;
use crate::wire::{compression, versions};

/// An outbound snapshot. It has its own connection, so that it uses none of the appends' flow control window
/// and cancelling it discards all its buffered data.
pub(crate) struct SnapshotTransfer<C: TypeConfig> {
    pub(crate) local: Arc<LocalNode<C>>,
    pub(crate) peer: C::NodeId,
    pub(crate) address: String,
    pub(crate) request: InstallSnapshot<C>,
    pub(crate) data: SnapshotStream,
}

impl<C: TypeConfig> SnapshotTransfer<C> {
    /// Resolves with the peer's response. Dropping the future resets the call, and the peer's data stream
    /// fails.
    pub(crate) async fn run<K: EntryCodec<C>>(self) -> Result<InstallSnapshotResponse, NetworkError> {
        let Self { local, peer, address, request, data } = self;
        let describe_to = |reason: String| AnyError::error(format!("node {peer} at {address}: {reason}"));
        let request = request.to_bytes::<K>().map_err(|error| {
            NetworkError::Aborted(describe_to(format!("the request cannot be encoded: {error}")))
        })?;
        let start = proto::SnapshotStart { hello: Some(local.hello(peer)), request: request.into() };

        let channel = local
            .connect(peer, &address)
            .await
            .map_err(|error| error.kind().with(describe_to(error.to_string())))?;
        let connection = Connection {
            channel,
            config: &local.config,
            schema: C::SCHEMA,
            hello: local.hello(peer),
            compresses: local.compresses(),
        };
        let response = connection.send(start, data, &describe_to).await?;
        ByteForm::<C>::from_bytes::<K>(response)
            .map_err(|error| NetworkError::Aborted(describe_to(format!("its response is invalid: {error}"))))
    }
}

/// The connection of a transfer. It is not generic, so that the call is compiled once.
struct Connection<'a> {
    channel: Channel,
    config: &'a GrpcConfig,
    schema: Schema,
    /// For the keepalive call.
    hello: proto::Hello,
    compresses: bool,
}

impl Connection<'_> {
    fn send<'a>(
        &'a self,
        start: proto::SnapshotStart,
        data: SnapshotStream,
        describe_to: &'a (dyn Fn(String) -> AnyError + Sync),
    ) -> BoxFuture<'a, Result<Bytes, NetworkError>> {
        Box::pin(async move {
            let failure = Arc::new(OnceLock::new());
            let chunk_bytes_max = usize::try_from(self.config.snapshot_chunk_bytes).unwrap_or(usize::MAX);
            let (announcement, announced) = oneshot::channel();
            let mut client = RaftClient::new(self.channel.clone());
            let transfer = async {
                let compresses = self.compresses && announced.await == Ok(true);
                let chunk_bytes_max =
                    if compresses { chunk_bytes_max.min(compression::BYTES_MAX) } else { chunk_bytes_max };
                let requests = requests(start, data, chunk_bytes_max, failure.clone());
                let mut requests = tonic::Request::new(if compresses {
                    requests.then(compress).left_stream()
                } else {
                    requests.right_stream()
                });
                versions::announce(&self.schema, requests.metadata_mut());
                if compresses {
                    compression::announce(requests.metadata_mut());
                }
                client.install_snapshot(requests).await
            };
            let result = tokio::select! {
                // The keepalive call must not queue after the data.
                biased;
                never = self.keep_alive(announcement) => match never {},
                result = transfer => result,
            };
            // A local read error is the cause of whatever error the peer returned.
            if let Some(reason) = failure.get() {
                let reason = format!("the snapshot could not be read: {reason}");
                return Err(NetworkError::Aborted(describe_to(reason)));
            }
            match result {
                Ok(response) => Ok(response.into_inner().response),
                Err(status) => Err(error(&status, describe_to(describe(&status)))),
            }
        })
    }

    /// Keeps an empty `Messages` call open on the transfer's connection. Its keepalive responses show that
    /// the peer is alive. Reports through `announcement` whether the peer can decompress.
    async fn keep_alive(&self, announcement: oneshot::Sender<bool>) -> ! {
        let (_open, closed) = oneshot::channel::<()>();
        let request = lane::request(
            self.config,
            &self.schema,
            self.hello.clone(),
            Lane::Bulk,
            stream::pending().take_until(closed).boxed(),
        );
        let opened = frames::call(self.channel.clone(), self.config.message_bytes_max_usize(), request).await;
        let _ = announcement
            .send(opened.as_ref().is_ok_and(|response| compression::is_announced(response.metadata())));
        // The transfer reports any failure.
        if let Ok(mut responses) = opened {
            while let Ok(Some(_)) = responses.get_mut().message().await {}
        }
        std::future::pending().await
    }
}

async fn compress(request: InstallSnapshotRequest) -> InstallSnapshotRequest {
    let Some(Kind::Chunk(chunk)) = &request.kind else { return request };
    // The connection would otherwise compress a whole flow control window without a pause.
    tokio::task::yield_now().await;
    InstallSnapshotRequest { kind: Some(compression::compress(chunk).map_or_else(Kind::Abort, Kind::Chunk)) }
}

/// Classifies a failed call. The connection was established, so the peer is never reported as unreachable.
fn error(status: &Status, reason: AnyError) -> NetworkError {
    match lane::kind(status) {
        PeerErrorKind::Unreachable => NetworkError::Aborted(reason),
        kind @ (PeerErrorKind::Refused | PeerErrorKind::Broken | PeerErrorKind::Unsendable) => {
            kind.with(reason)
        }
    }
}

/// The state of the request stream.
enum Step {
    Start(Box<proto::SnapshotStart>),
    Data,
    /// The remainder of a chunk that was too large for one request.
    Remainder(Bytes),
    Done,
}

struct Chunker {
    step: Step,
    data: SnapshotStream,
    chunk_bytes_max: usize,
    bytes: u64,
    checksum: crc32fast::Hasher,
    failure: Arc<OnceLock<String>>,
}

/// The request stream of a transfer. The connection polls it only when flow control permits.
fn requests(
    start: proto::SnapshotStart,
    data: SnapshotStream,
    chunk_bytes_max: usize,
    failure: Arc<OnceLock<String>>,
) -> impl Stream<Item = InstallSnapshotRequest> + Send + 'static {
    let checksum = crc32fast::Hasher::new();
    let chunker =
        Chunker { step: Step::Start(Box::new(start)), data, chunk_bytes_max, bytes: 0, checksum, failure };
    stream::unfold(chunker, |mut chunker| async move {
        let kind = chunker.next().await?;
        Some((InstallSnapshotRequest { kind: Some(kind) }, chunker))
    })
}

impl Chunker {
    async fn next(&mut self) -> Option<Kind> {
        match std::mem::replace(&mut self.step, Step::Data) {
            Step::Start(start) => return Some(Kind::Start(*start)),
            Step::Remainder(chunk) => return Some(self.chunk(chunk)),
            Step::Data => {}
            Step::Done => {
                self.step = Step::Done;
                return None;
            }
        }
        loop {
            match self.data.next().await {
                Some(Ok(chunk)) if chunk.is_empty() => {}
                Some(Ok(chunk)) => return Some(self.chunk(chunk)),
                Some(Err(error)) => {
                    self.step = Step::Done;
                    let reason = self.failure.get_or_init(|| error.to_string());
                    return Some(Kind::Abort(reason.clone()));
                }
                None => {
                    self.step = Step::Done;
                    let crc32 = self.checksum.clone().finalize();
                    return Some(Kind::End(proto::SnapshotEnd { bytes: self.bytes, crc32 }));
                }
            }
        }
    }

    fn chunk(&mut self, mut chunk: Bytes) -> Kind {
        if self.chunk_bytes_max < chunk.len() {
            self.step = Step::Remainder(chunk.split_off(self.chunk_bytes_max));
        }
        self.bytes += chunk.len() as u64;
        self.checksum.update(&chunk);
        Kind::Chunk(chunk)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use openconsensus::snapshot_stream;

    use super::*;

    fn sent(chunks: Vec<std::io::Result<Bytes>>) -> Vec<Kind> {
        let data = snapshot_stream(stream::iter(chunks));
        let requests = requests(proto::SnapshotStart::default(), data, 10, Arc::default());
        block_on(requests.map(|request| request.kind.unwrap()).collect())
    }

    #[test]
    fn splits_large_chunks_and_ends_with_length_and_checksum() {
        let data = Bytes::from_static(b"abcdefghijklmnopqrstuvwxyz");
        let end = proto::SnapshotEnd { bytes: 29, crc32: crc32fast::hash(b"123abcdefghijklmnopqrstuvwxyz") };
        assert_eq!(
            sent(vec![Ok(Bytes::from_static(b"123")), Ok(Bytes::new()), Ok(data)]),
            [
                Kind::Start(proto::SnapshotStart::default()),
                Kind::Chunk(Bytes::from_static(b"123")),
                Kind::Chunk(Bytes::from_static(b"abcdefghij")),
                Kind::Chunk(Bytes::from_static(b"klmnopqrst")),
                Kind::Chunk(Bytes::from_static(b"uvwxyz")),
                Kind::End(end),
            ]
        );
    }

    #[test]
    fn read_error_aborts_transfer() {
        let sent = sent(vec![Ok(Bytes::from_static(b"123")), Err(std::io::Error::other("disk gone"))]);
        assert_eq!(sent.last(), Some(&Kind::Abort("disk gone".into())));
    }
}

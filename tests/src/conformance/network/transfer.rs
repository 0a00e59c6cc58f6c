//! Sample snapshot requests and data streams.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fastrand::Rng;
use futures::channel::oneshot;
use futures::{StreamExt, stream};
use openconsensus::wire::{Recipient, SnapshotPart};
use openconsensus::{
    ClusterId, InstallSnapshot, InstallSnapshotResponse, LogId, MembershipAt, NetworkError, RaftNetwork,
    SnapshotMeta, SnapshotStream, StoreId, TypeConfig, snapshot_stream,
};

use super::NetworkFactory;
use super::member::{Member, spawn};
use crate::conformance::samples::{membership, time};

/// Receives the result of a transfer.
pub(super) type Ended = oneshot::Receiver<Result<InstallSnapshotResponse, NetworkError>>;

/// `size` pseudo-random bytes, and a stream of them in chunks of many sizes, including empty ones.
pub(super) fn bytes_of(size: usize) -> (Vec<u8>, SnapshotStream) {
    let mut random = Rng::with_seed(size as u64);
    let mut bytes = vec![0; size];
    random.fill(&mut bytes);
    let mut remaining = Bytes::from(bytes.clone());
    let mut chunks = vec![Ok(Bytes::new())];
    while !remaining.is_empty() {
        chunks.push(Ok(remaining.split_to(random.usize(1..=300_000).min(remaining.len()))));
        if random.u8(0..8) == 0 {
            chunks.push(Ok(Bytes::new()));
        }
    }
    (bytes, snapshot_stream(stream::iter(chunks)))
}

/// A request from `leader` for a transfer of `size_bytes`, different for each `number`. It resumes at an
/// offset, or is an offset probe if the size is 0. A network must carry these fields without interpreting
/// them.
pub(super) fn request<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
    leader: &Member<C, F>,
    number: u64,
    size_bytes: Option<u64>,
) -> InstallSnapshot<C> {
    let membership = MembershipAt { log_id: LogId::new(1, 3), membership: membership(factory, number) };
    let last = LogId::new(2, 50 + number);
    let part = SnapshotPart {
        transfer: 1 << 60 | number,
        start: 1000 * number,
        is_offset_probe: size_bytes == Some(0),
    };
    let size_bytes = size_bytes.map(|remaining| part.start + remaining);
    let meta = SnapshotMeta { last, time: time(last.index), membership, size_bytes };
    let recipient = Recipient {
        cluster: ClusterId::new(1 << 100),
        store: StoreId::new(u128::from(1 + number)),
        group: number,
    };
    InstallSnapshot { recipient, term: 9 + number, leader: leader.id, meta, part }
}

/// Starts a snapshot transfer in its own task.
pub(super) fn begin<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
    from: &Member<C, F>,
    to: &Member<C, F>,
    request: InstallSnapshot<C>,
    data: SnapshotStream,
) -> Ended {
    spawn(&factory.runtime(), from.network.send_snapshot(to.id, &to.node, request, data))
}

/// A stream of `chunks` chunks of `size` bytes followed by `end`, and a counter of the bytes read from it.
pub(super) fn counted(
    chunks: u64,
    size: usize,
    end: impl IntoIterator<Item = io::Result<Bytes>, IntoIter: Send + 'static>,
) -> (Arc<AtomicU64>, SnapshotStream) {
    let taken = Arc::new(AtomicU64::new(0));
    let counter = taken.clone();
    let chunk = Bytes::from(vec![7; size]);
    let chunks = stream::iter(0..chunks).map(move |_| {
        counter.fetch_add(size as u64, Ordering::SeqCst);
        Ok(chunk.clone())
    });
    (taken, snapshot_stream(chunks.chain(stream::iter(end))))
}

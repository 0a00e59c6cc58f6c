//! Snapshot transfers: complete, rejected, interrupted at either end, stalled, and retried.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::mpsc;
use futures::future::select;
use openconsensus::wire::ReceivedSnapshot;
use openconsensus::{
    AsyncRuntime, Fatal, InstallSnapshotResponse, NetworkError, RaftNetwork, TypeConfig, snapshot_stream,
};

use super::NetworkFactory;
use super::member::{Member, eventually, heartbeat};
use super::transfer::{Ended, begin, bytes_of, counted, request};
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, fail};

const MIB: u64 = 1 << 20;

/// Waits for the result of a transfer.
pub(super) async fn wait_for_result<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
    what: &str,
    ended: Ended,
) -> Result<Result<InstallSnapshotResponse, NetworkError>, CheckError> {
    let runtime = factory.runtime();
    let mut ended = ended.fuse();
    let patience = factory.limits().patience;
    let deadline = runtime.now() + patience;
    let mut timer = Box::pin(runtime.sleep_until(deadline)).fuse();
    match select(&mut ended, &mut timer).await {
        futures::future::Either::Left((Ok(result), _)) => Ok(result),
        futures::future::Either::Left((Err(_), _)) => fail(format!("{what}: its task has ended"), "a result"),
        futures::future::Either::Right(_) => {
            fail(format!("{what}: no result within {patience:?}"), "a result")
        }
    }
}

/// Sends a snapshot of `size` bytes, which must arrive.
async fn send_and_verify<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
    from: &Member<C, F>,
    to: &Member<C, F>,
    size: usize,
    number: u64,
) -> Result<(), CheckError> {
    let (bytes, data) = bytes_of(size);
    let request = request(factory, from, number, number.is_multiple_of(2).then_some(size as u64));
    let what = format!("a snapshot of {size} bytes that starts with an empty chunk");
    let expected = Ok(InstallSnapshotResponse {
        term: request.term,
        installed: Some(request.meta.last.index),
        received: None,
    });
    let announced = request.clone();
    let before = to.recorder.received().snapshots.len();
    let result = wait_for_result(factory, &what, begin(factory, from, to, request, data)).await?;
    ensure_eq(format!("{what}, the response"), result, expected)?;
    // An earlier failed transfer may be recorded only now. Its request is different, so filter by request.
    let received = to.recorder.received();
    let seen: Vec<_> = received.snapshots[before..].iter().filter(|(seen, _)| *seen == announced).collect();
    let [(_, result)] = seen.as_slice() else {
        let seen: Vec<_> = received.snapshots[before..].iter().map(|(seen, _)| seen).collect();
        return fail(
            format!("{what}, the requests that the receiver got: {seen:?}"),
            format!("once {announced:?}"),
        );
    };
    let arrived = match result {
        Ok(arrived) if *arrived == bytes => return Ok(()),
        Ok(arrived) => format!("{} bytes", arrived.len()),
        Err(error) => format!("the error {error}"),
    };
    fail(
        format!("{what}, what the receiver read: {arrived}"),
        format!("the {size} bytes that were sent. An empty chunk does not end the stream"),
    )
}

pub(super) async fn a_snapshot_arrives_whole<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    for (number, size) in (0..).zip([0, 1, 1000, 65_537, 5 << 20, 3]) {
        send_and_verify(factory, &a, &b, size, number).await?;
    }
    // Also in the reverse direction, and to a third node.
    let c = Member::start(factory, 3).await;
    send_and_verify(factory, &b, &a, 300_000, 9).await?;
    send_and_verify(factory, &a, &c, 300_000, 10).await?;
    for member in [a, b, c] {
        member.stop(factory).await;
    }
    Ok(())
}

pub(super) async fn a_refusal_arrives<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let received = Some(ReceivedSnapshot { bytes: 7, checksum: u64::MAX, waits: true });
    let rejection = InstallSnapshotResponse { term: 77, installed: None, received };
    b.recorder.respond_with(Ok(rejection));
    for size in [0, 100, 8 << 20] {
        let (_, data) = bytes_of(size);
        let what = format!("a snapshot of {size} bytes that is rejected unread");
        let result =
            wait_for_result(factory, &what, begin(factory, &a, &b, request(factory, &a, 1, None), data))
                .await?;
        ensure_eq(what, result, Ok(rejection))?;
    }
    // A stopped node must cause an error, and not something that resembles a response.
    b.recorder.respond_with(Err(Fatal::Stopped));
    let what = "a snapshot to a node that has stopped";
    let (_, data) = bytes_of(1000);
    let result =
        wait_for_result(factory, what, begin(factory, &a, &b, request(factory, &a, 1, None), data)).await?;
    ensure(result.is_err(), format!("{what}: {result:?}"), "an error")?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// Waits until the receiver's stream ends, and fails unless it ends with an error.
async fn expect_stream_error<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
    (sender, receiver): (&Member<C, F>, &Member<C, F>),
    before: usize,
    what: &str,
) -> Result<(), CheckError> {
    let expected = "the stream of the receiver ends in an error";
    receiver.until(factory, sender, what, expected, |received| before < received.snapshots.len()).await?;
    match &receiver.recorder.received().snapshots[before].1 {
        Err(_) => Ok(()),
        Ok(bytes) => {
            fail(format!("{what}: it ended without an error, after {} bytes", bytes.len()), expected)
        }
    }
}

pub(super) async fn a_transfer_that_is_dropped_breaks_the_stream_of_the_receiver<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    for bytes in [1_usize, 100_000] {
        let before = b.recorder.received().snapshots.len();
        let taken = b.recorder.received().snapshot_bytes;
        let (source, data) = mpsc::unbounded();
        let what = format!("a transfer that is dropped after {bytes} bytes");
        let data = snapshot_stream(data);
        let transfer = a.network.send_snapshot(b.id, &b.node, request(factory, &a, 1, None), data);
        let (cancel, cancelled) = futures::channel::oneshot::channel::<()>();
        let task = super::member::spawn(&factory.runtime(), async move {
            drop(select(Box::pin(transfer), cancelled).await);
        });
        // This fails only if the network has dropped the stream, which the wait below detects.
        let _ = source.unbounded_send(Ok(Bytes::from(vec![3; bytes])));
        b.until(factory, &a, &what, "the first bytes arrive", |received| {
            taken + bytes as u64 <= received.snapshot_bytes
        })
        .await?;
        drop(cancel);
        ensure(task.await.is_ok(), &what, "its task ends")?;
        expect_stream_error(factory, (&a, &b), before, &what).await?;
        drop(source);
        // A retry succeeds.
        send_and_verify(factory, &a, &b, 200_000, 4).await?;
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn a_source_that_fails_breaks_both_ends<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    for chunks in [0, 1, 40] {
        let before = b.recorder.received().snapshots.len();
        let what = format!("a snapshot that the sender cannot read after {chunks} chunks");
        let (_, data) = counted(chunks, 10_000, [Err(io::Error::other("the disk is gone"))]);
        let result =
            wait_for_result(factory, &what, begin(factory, &a, &b, request(factory, &a, 1, None), data))
                .await?;
        ensure(result.is_err(), format!("{what}: {result:?}"), "an error")?;
        // Data in flight may be lost with the connection, so the transfer need not have reached the receiver.
        // If it has, the receiver's stream must fail, so that a prefix is not mistaken for the whole
        // snapshot.
        let expected = "the stream of the receiver ends in an error";
        b.until(factory, &a, &what, expected, |received| {
            received.snapshots_begun == received.snapshots.len()
        })
        .await?;
        let all_failed = b.recorder.received().snapshots[before..].iter().all(|(_, ended)| ended.is_err());
        ensure(all_failed, format!("{what}: it ended without an error"), "an error, or nothing")?;
        send_and_verify(factory, &a, &b, 100_000, 6).await?;
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn a_receiver_that_stops_breaks_the_transfer<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (source, data) = mpsc::unbounded();
    let what = "a snapshot whose receiver stops in the middle";
    let ended = begin(factory, &a, &b, request(factory, &a, 1, None), snapshot_stream(data));
    let _ = source.unbounded_send(Ok(Bytes::from(vec![3; 5000])));
    b.until(factory, &a, what, "the first bytes arrive", |received| 5000 <= received.snapshot_bytes).await?;
    let recorder = b.recorder.clone();
    let node = b.stop(factory).await;
    let result = wait_for_result(factory, what, ended).await?;
    ensure(result.is_err(), format!("{what}: {result:?}"), "an error")?;
    eventually(factory, what, "the stream of the receiver ends in an error", || {
        recorder.received().snapshots.first().is_some_and(|(_, ended)| ended.is_err())
    })
    .await?;
    drop(source);
    // After a restart the peer receives a complete snapshot.
    let b =
        Member::start_as(factory, factory.node_id(2), Some(&node), super::recorder::Recorder::new()).await;
    send_and_verify(factory, &a, &b, 100_000, 2).await?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn a_receiver_that_takes_nothing_holds_the_sender_back<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    b.recorder.stall_snapshots();
    let limit = factory.limits().snapshot_buffer_bytes;
    let (taken, data) = counted(2 * limit / (64 << 10) + 16, 64 << 10, []);
    let total = (2 * limit / (64 << 10) + 16) * (64 << 10);
    let ended = begin(factory, &a, &b, request(factory, &a, 1, Some(total)), data);
    // Wait until the network has stopped reading from the source.
    let (runtime, mut quiet, mut before) = (factory.runtime(), 0, 0);
    while quiet < 40 {
        runtime.sleep_until(runtime.now() + Duration::from_millis(5)).await; // paces the polling
        let now = taken.load(Ordering::SeqCst);
        quiet = if now == before && has_begun(now, &b.recorder) { quiet + 1 } else { 0 };
        before = now;
        if limit < now {
            break;
        }
    }
    let what = format!("of a snapshot of {} MiB whose receiver is stalled", total / MIB);
    let seen = format!("{what}, {} KiB were read", before >> 10);
    b.recorder.release();
    ensure(before <= limit, seen, format!("{} MiB at most (`snapshot_buffer_bytes`)", limit / MIB))?;
    let result = wait_for_result(factory, "a stalled snapshot", ended).await?;
    ensure(
        result.as_ref().is_ok_and(|response| response.installed.is_some()),
        format!("a stalled snapshot: {result:?}"),
        "it arrives when its receiver resumes",
    )?;
    ensure_eq("the bytes that arrived", b.recorder.received().snapshot_bytes, total)?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn a_snapshot_to_a_peer_that_is_down_is_unreachable<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (id, node) = (b.id, b.stop(factory).await);
    let (_, data) = bytes_of(100_000);
    let transfer = a.network.send_snapshot(id, &node, request(factory, &a, 1, None), data);
    let ended = super::member::spawn(&factory.runtime(), transfer);
    let what = "a snapshot to a peer that is down";
    let result = wait_for_result(factory, what, ended).await?;
    let is_unreachable = matches!(result, Err(NetworkError::Unreachable(_)));
    ensure(is_unreachable, format!("{what}: {result:?}"), "`NetworkError::Unreachable`")?;
    let b =
        Member::start_as(factory, factory.node_id(2), Some(&node), super::recorder::Recorder::new()).await;
    send_and_verify(factory, &a, &b, 1000, 2).await?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn messages_arrive_beside_a_snapshot_that_stalls<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    b.recorder.stall_snapshots();
    let (taken, data) = counted(160, 64 << 10, []);
    let ended = begin(factory, &a, &b, request(factory, &a, 1, None), data);
    eventually(factory, "a snapshot", "it begins", || has_begun(taken.load(Ordering::SeqCst), &b.recorder))
        .await?;
    for round in 1..=30 {
        a.send(&b, vec![heartbeat(round)]);
        b.send(&a, vec![heartbeat(round)]);
        let what = format!("heartbeat {round} during a stalled snapshot");
        eventually(factory, &what, "it arrives", || {
            b.heartbeats(&a).last() == Some(&round) && a.heartbeats(&b).last() == Some(&round)
        })
        .await?;
    }
    b.recorder.release();
    let result = wait_for_result(factory, "a snapshot that has stalled", ended).await?;
    ensure(
        result.is_ok(),
        format!("a snapshot that has stalled: {result:?}"),
        "it arrives when its receiver resumes",
    )?;
    let arrived = b.recorder.received().snapshots.last().is_some_and(|(_, ended)| ended.is_ok());
    ensure(arrived, "a stalled snapshot failed", "it arrives when its receiver resumes")?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// A network that buffers nothing takes no bytes from the source while the receiver is stalled.
fn has_begun<C: TypeConfig>(taken: u64, receiver: &super::recorder::Recorder<C>) -> bool {
    0 < taken || 0 < receiver.received().snapshots_begun
}

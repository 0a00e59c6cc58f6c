//! Callers that hold a node's connections or slots must not starve others.

use std::assert_matches;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use http_body_util::BodyExt;
use openconsensus_service::proto::Failure;
use openconsensus_service::proto::data::Gap;
use openconsensus_service::unstable::history::{Format, History, Pages};
use tokio::io::AsyncWriteExt;
use tonic::codec::{Codec, Streaming};

use super::*;
use crate::common::builder;
use crate::warnings;

async fn get(node: &Node<Counters>, path: &str) -> String {
    let mut stream = TcpStream::connect(node.metrics_address().unwrap()).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn full_client_slots_leave_admin_calls_joins_and_readiness_working() {
    warnings::capture();
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(2));
    let node = |name, address| {
        builder(&dir.path().join(name), address)
            .peers([&addresses[0]])
            .client_connections_max(1)
            .metrics("127.0.0.1:0")
    };
    let founder = node("first", &addresses[0]).start().await.unwrap();
    poll(TIMEOUT, INTERVAL, async || founder.raft().read().await).await.unwrap();
    founder.shutdown().await;
    let first = node("first", &addresses[0]).no_bootstrap().start().await.unwrap();
    // Its connection stays open, and takes no slot.
    let admin = client::<Counters>([first.address()]);
    admin.status(first.address()).await.unwrap();
    let holder = client::<Counters>([first.address()]);
    assert_eq!(holder.write(&add("a", 1)).await, Ok(1));

    let late = client::<Counters>([first.address()]);
    let error = late.with_timeout(Duration::from_millis(500)).write(&add("a", 1)).await.unwrap_err();
    assert_matches!(error, ClientError::Unavailable { .. }, "the write had no effect, but: {error}");
    warnings::await_warning("limit of 1 client connections, and rejects new clients").await;

    let second = node("second", &addresses[1]).start().await.unwrap();
    let is_ready = async || {
        Some(get(&second, "/readyz").await).filter(|text| !text.contains("200 OK")).map_or(Ok(()), Err)
    };
    poll(TIMEOUT, INTERVAL, is_ready).await.unwrap();
    assert_eq!(late.compare(TIMEOUT).await.unwrap().replicas.len(), 2);
    assert!(late.backup(first.address()).await.unwrap().next().await.unwrap().is_some());
    assert_eq!(holder.write(&add("a", 1)).await, Ok(2));
    first.shutdown().await;
    second.shutdown().await;
}

#[tokio::test]
async fn idle_http_connections_do_not_delay_probes() {
    let cluster = Cluster::start(1, |builder| builder.metrics("127.0.0.1:0")).await;
    let node = &cluster.nodes[0];
    let mut idle = Vec::new();
    for _ in 0..64 {
        idle.push(TcpStream::connect(node.metrics_address().unwrap()).await.unwrap());
    }
    // They time out after 10 s.
    let response = tokio::time::timeout(Duration::from_secs(8), get(node, "/live")).await.unwrap();
    assert!(response.contains("200 OK"), "{response}");
    cluster.shutdown().await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn backup_leaves_a_node_whose_scan_slots_are_full() {
    let cluster = Cluster::start(2, |builder| builder).await;
    let mut permits = Vec::new();
    while let Ok(permit) = cluster.nodes[0].admin().scan_limit().acquire().await {
        permits.push(permit);
    }
    for endpoints in [&cluster.addresses[..], &cluster.addresses[..1]] {
        let admin = client::<Counters>(endpoints).with_timeout(Duration::from_secs(10));
        assert!(admin.backup_from_any().await.unwrap().next().await.unwrap().is_some());
    }
    cluster.shutdown().await;
}

#[derive(PartialEq, Message)]
struct Page<T: Message + Default + Debug> {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<T>,
    #[prost(bool, tag = "2")]
    is_gap: bool,
}

fn decoded<T: Message + Default + Debug + 'static>(pages: Pages) -> Streaming<Page<T>> {
    let decoder = ProstCodec::<(), Page<T>>::default().decoder();
    Streaming::new_response(decoder, pages.into_body(), http::StatusCode::OK, None, Some(usize::MAX))
}

/// A watch of the key `b`, which counts the batches that it looks at. A batch is one key and its index.
struct Watch(Arc<AtomicUsize>);

impl Format for Watch {
    type Batch = (&'static str, u64);
    type Entry = u64;
    type Response = Page<u64>;

    fn entries(&self, (key, index): &Self::Batch, _: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0.fetch_add(1, Ordering::Relaxed);
        (*key == "b").then_some((*index, *index)).into_iter()
    }

    fn key_range(&self) -> Option<(&[u8], Option<&[u8]>)> {
        Some((b"b", Some(b"b\0")))
    }

    fn page(entries: Vec<u64>, _: u64) -> Self::Response {
        Page { entries, is_gap: false }
    }

    fn gap(_: Gap) -> Self::Response {
        Page { entries: Vec::new(), is_gap: true }
    }

    fn failure(failure: Failure) -> Self::Response {
        panic!("{failure:?}")
    }
}

#[tokio::test]
async fn idle_watch_neither_looks_at_other_keys_nor_falls_behind() {
    let (_dir, node) = single::<Counters>().await;
    let history = History::<(&str, u64)>::new(10).with_keys(|(key, _), visit| visit(key.as_bytes()));
    let (history, seen) = (Arc::new(history), Arc::<AtomicUsize>::default());
    // Beyond the node's own log, whose index would look like that of a snapshot.
    history.reset(1000);
    let mut responses = decoded::<u64>(history.stream(node.raft().clone(), Watch(seen.clone()), 1000));
    let mut next =
        async || responses.message().await.unwrap().filter(|page| !page.is_gap).map(|page| page.entries);
    assert_eq!(next().await, Some(vec![]));
    for index in 1001..=1100 {
        history.add(&(index..index + 1), (if index == 1100 { "b" } else { "a" }, index), Some(index), 1);
    }
    assert_eq!((next().await, seen.load(Ordering::Relaxed)), (Some(vec![1100]), 1));
    history.observe_applied(2000);
    assert_eq!(next().await, None, "a snapshot may have changed the key");
    node.shutdown().await;
}

/// A subscription to everything. A batch is one value and its index.
struct Values;

impl Format for Values {
    type Batch = (Bytes, u64);
    type Entry = Bytes;
    type Response = Page<Bytes>;

    fn entries(&self, (value, index): &Self::Batch, _: u64) -> impl Iterator<Item = (u64, Bytes)> {
        std::iter::once((*index, value.clone()))
    }

    fn page(entries: Vec<Bytes>, _: u64) -> Self::Response {
        Page { entries, is_gap: false }
    }

    fn gap(gap: Gap) -> Self::Response {
        panic!("{gap:?}")
    }

    fn failure(failure: Failure) -> Self::Response {
        panic!("{failure:?}")
    }
}

/// A history with the default budget, and the entries from 1001 on. It takes them for one byte each, and so
/// evicts none.
fn history_of(values: impl IntoIterator<Item = Bytes>) -> Arc<History<(Bytes, u64)>> {
    let history = History::default();
    history.reset(1000);
    for (index, value) in (1001..).zip(values) {
        history.add(&(index..index + 1), (value, index), Some(index), 1);
    }
    history.into()
}

#[tokio::test]
async fn paused_stream_hands_over_one_piece_and_delays_no_other() {
    let ((_dir, node), value) = (single::<Counters>().await, Bytes::from(vec![7; 2_000_000]));
    let history = history_of([value.clone()]);
    let mut paused = history.stream(node.raft().clone(), Values, 1000).into_body();
    let unsent = paused.frame().await.unwrap().unwrap().into_data().unwrap();
    let mut reader = decoded::<Bytes>(history.stream(node.raft().clone(), Values, 1000));
    assert!(reader.message().await.unwrap().unwrap().entries == [value]);
    assert!(unsent.len() <= 512 << 10 && paused.frame().now_or_never().is_none());
    drop(unsent);
    assert!(paused.frame().await.unwrap().unwrap().is_data());
    node.shutdown().await;
}

#[tokio::test]
async fn unread_stream_is_aborted_after_a_whole_response() {
    let ((_dir, node), value) = (single::<Counters>().await, Bytes::from(vec![7; 300_000]));
    let history = history_of([value.clone(), value.clone()]);
    let mut stream = decoded::<Bytes>(history.stream(node.raft().clone(), Values, 1000));
    tokio::task::yield_now().await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(11)).await;
    tokio::time::resume();
    tokio::task::yield_now().await;
    assert!(stream.message().await.unwrap().unwrap().entries == [value]);
    assert_eq!(stream.message().await.map(drop).unwrap_err().code(), tonic::Code::Aborted);
    node.shutdown().await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn beyond_the_budget_the_stalest_stream_ends_and_equal_responses_count_once() {
    let (_dir, node) = single::<Counters>().await;
    let values = Vec::from_iter((0..5).map(|byte| Bytes::from(vec![byte; 15 << 20])));
    let history = history_of(values.clone());
    let pause = async |after| {
        let mut stream = decoded::<Bytes>(history.stream(node.raft().clone(), Values, after));
        // Its task queues the first response.
        tokio::task::yield_now().await;
        async move || stream.message().await.map(|page| page.unwrap().entries)
    };
    let mut stalest = pause(1000).await;
    let mut equal = join_all((0..5).map(|_| pause(1001))).await;
    assert!(equal[0]().await.unwrap() == values[1..2]);
    let mut others = join_all([1002, 1003, 1004].map(pause)).await;
    stalest().await.map(drop).unwrap_err();
    assert!(equal[4]().await.unwrap() == values[1..2] && others[2]().await.unwrap() == values[4..]);
    node.shutdown().await;
}

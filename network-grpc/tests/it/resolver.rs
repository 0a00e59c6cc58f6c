//! An application overrides the addresses in the membership.

use std::sync::{Arc, Mutex};

use futures::stream;
use openconsensus::{RaftNetwork, snapshot_stream};

use crate::common::*;

#[tokio::test]
async fn a_resolver_redirects_messages_and_snapshots_and_closes_no_working_connection() {
    let (a, b, stored) = (Node::start(1).await, Node::start(2).await, free_address());
    let current = Arc::new(Mutex::new(None));
    let (book, expected) = (current.clone(), stored.clone());
    let network = a.network.clone().with_resolver(move |peer, address| {
        assert_eq!((peer, address), (2, expected.as_str()));
        book.lock().unwrap().clone()
    });
    let fails_with = |text: &str| network.last_error(2).is_some_and(|error| error.text.contains(text));
    a.heartbeat_until(2, &stored, "the stored address to fail", || fails_with(&stored)).await;
    *current.lock().unwrap() = Some("no-port".into());
    a.heartbeat_until(2, &stored, "an error", || fails_with("\"no-port\" is not a node address")).await;

    *current.lock().unwrap() = Some(b.address.clone());
    a.heartbeat_until(2, &stored, "a heartbeat", || b.recorder.heard().urgent.contains_key(&1)).await;
    let data = snapshot_stream(stream::iter([Ok(vec![7; 100].into())]));
    network.send_snapshot(2, &stored, install_snapshot(1, None), data).await.unwrap();

    *current.lock().unwrap() = None;
    network.send(2, Some(&stored), vec![heartbeat(0)]);
    b.recorder.until("a heartbeat on the open connection", |heard| heard.urgent[&1].last() == Some(&0)).await;
}

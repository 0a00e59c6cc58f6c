//! Retries, redirects and errors of the client, tested against scripted servers.

use std::assert_matches;
use std::time::Duration;

use kv::client::{Client, ClientError, ClientOptions, Command, Response};
use kv::proto::failure::Kind;
use openconsensus_harness::{Proxy, ProxyOptions};
use tokio::net::TcpListener;

use crate::script::{self, Reply, server};

/// Starts a server that closes each connection once it has read `needle`.
async fn server_that_hangs_up_after(needle: &'static str) -> Proxy {
    let (node, _) = server(vec![]).await;
    let options = ProxyOptions { cut_at: Some(needle), ..ProxyOptions::default() };
    Proxy::with_options(&node, options).await.unwrap()
}

/// Returns an address that refuses connections.
async fn closed_port() -> String {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()
}

fn client(endpoints: &[&String]) -> Client {
    let options = ClientOptions { timeout: Duration::from_secs(20), ..ClientOptions::default() };
    Client::new(endpoints.iter().map(|endpoint| (*endpoint).clone()).collect(), options)
}

fn put() -> Command {
    Command::Put { key: "needle".into(), value: b"v".to_vec() }
}

#[tokio::test]
async fn write_follows_redirect_to_unlisted_leader() {
    let (leader, at_leader) = server(vec![]).await;
    let (follower, at_follower) = server(vec![Reply::Fails(Kind::NotLeader, Some(leader.clone()))]).await;
    let client = client(&[&follower]);
    assert_eq!(client.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!(client.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!((at_leader.calls(), at_follower.calls()), (2, 1));
}

#[tokio::test]
async fn write_skips_unreachable_endpoints() {
    let (node, script) = server(vec![]).await;
    let client = client(&[&closed_port().await, &closed_port().await, &node]);
    assert_eq!(client.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!(script.calls(), 1);
}

#[tokio::test]
async fn write_is_retried_after_definite_failure() {
    let safe = [Kind::NotLeader, Kind::Dropped, Kind::Stopped, Kind::NotReady];
    let (node, script) = server(safe.map(|kind| Reply::Fails(kind, None)).to_vec()).await;
    assert_eq!(client(&[&node]).apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!(script.calls(), 5);
}

/// Every attempt of a write carries the same sequence number, so the write is applied at most once.
#[tokio::test]
async fn unknown_outcome_is_retried_with_same_sequence_number() {
    for kind in [Kind::Unknown, Kind::Unspecified] {
        let (node, script) = server(vec![Reply::Fails(kind, None)]).await;
        let client = client(&[&node]);
        for _ in 0..2 {
            assert_eq!(client.apply(put()).await, Ok(Response::Previous(None)));
        }
        assert_eq!(script.numbers(), [1, 1, 2]);
    }
}

/// The first attempt may have been applied. If the client reported a definite failure, the caller could write
/// a second time.
#[tokio::test]
async fn rejected_retry_leaves_outcome_unknown() {
    for kind in [Kind::Refused, Kind::Busy, Kind::Failed] {
        // The writer retries when the node is busy, and `apply_at_once` does not.
        for through_writer in [false, kind != Kind::Busy] {
            let replies = vec![Reply::Fails(Kind::Unknown, None), Reply::Fails(kind, None)];
            let (node, _) = server(replies).await;
            let client = client(&[&node]);
            let outcome = if through_writer {
                client.writer().apply(put()).await
            } else {
                client.apply_at_once(put()).await
            };
            assert_matches!(outcome, Err(ClientError::Unknown { .. }));
        }
    }
}

#[tokio::test]
async fn slow_call_on_a_responsive_node_runs_once() {
    let ((node, script), (other, at_other)) =
        (server(vec![Reply::Delayed(400); 3]).await, server(vec![]).await);
    let options = ClientOptions { attempt_timeout: Duration::from_millis(200), ..ClientOptions::default() };
    let client = Client::new(vec![node, other], options);
    let writer = client.writer();
    let (alone, merged, read) = tokio::join!(client.apply(put()), writer.apply(put()), client.get("k"));
    assert_eq!([alone, merged], [Ok(Response::Previous(None)), Ok(Response::Previous(None))]);
    assert_eq!(read, Ok(Some(b"value".to_vec())));
    assert_eq!((script.calls(), at_other.calls()), (3, 0));
}

#[tokio::test]
async fn busy_node_is_retried_until_the_deadline() {
    let busy = |count| vec![Reply::Fails(Kind::Busy, None); count];
    let ((node, script), (other, at_other)) = (server(busy(3)).await, server(vec![]).await);
    assert_eq!(client(&[&node, &other]).writer().apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!((script.numbers(), at_other.calls()), (vec![1; 4], 0));

    let (node, script) = server(busy(3)).await;
    assert_eq!(client(&[&node]).apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!(script.numbers(), [1; 4]);

    let (node, script) = server(busy(1000)).await;
    let result = client(&[&node]).with_timeout(Duration::from_millis(600)).member_remove(&[1]).await;
    assert_matches!(result, Err(ClientError::Busy(_)));
    // The pauses are at least 5, 10, 20, 40, 80 and 160 ms.
    assert!((2..=7).contains(&script.calls()), "{} attempts", script.calls());
}

#[tokio::test]
async fn write_fails_over_when_connection_breaks_in_flight() {
    let node = server_that_hangs_up_after("needle").await;
    let (other, script) = server(vec![Reply::Fails(Kind::NotLeader, Some(node.address.clone()))]).await;
    assert_eq!(client(&[&other]).apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!((node.cuts(), script.numbers()), (1, vec![1, 1]));
}

#[tokio::test]
async fn read_is_retried_when_connection_breaks_in_flight() {
    let node = server_that_hangs_up_after("needle").await;
    let (other, _) = server(vec![Reply::Fails(Kind::NotLeader, Some(node.address.clone()))]).await;
    assert_eq!(client(&[&other]).get("needle").await, Ok(Some(b"value".to_vec())));
    assert_eq!(node.cuts(), 1);
}

#[tokio::test]
async fn write_without_response_is_unknown_at_deadline() {
    let (node, script) = server(vec![Reply::Never]).await;
    let client = client(&[&node]).with_timeout(Duration::from_secs(2));
    let error = client.apply(put()).await.unwrap_err();
    assert_matches!(error, ClientError::Unknown { .. }, "{error}");
    assert_eq!(script.calls(), 1);
}

#[tokio::test]
async fn read_at_a_hung_node_fails_over() {
    let (silent, at_silent) = server(vec![Reply::Hangs]).await;
    let (node, _) = server(vec![]).await;
    let options = ClientOptions {
        timeout: Duration::from_secs(20),
        attempt_timeout: Duration::from_millis(500),
        ..ClientOptions::default()
    };
    let client = Client::new(vec![silent, node], options);
    assert_eq!(client.get("k").await, Ok(Some(b"value".to_vec())));
    assert!(0 < at_silent.calls());
}

#[tokio::test]
async fn rejected_request_is_not_retried() {
    for (kind, is_rejected) in [(Kind::Refused, true), (Kind::TooLarge, true), (Kind::Failed, false)] {
        let (node, script) = server(vec![Reply::Fails(kind, None)]).await;
        let error = client(&[&node]).member_remove(&[1]).await.unwrap_err();
        let expected = format!("told to say {}", kind.as_str_name());
        match error {
            ClientError::Refused(text) if is_rejected => assert_eq!(text, expected),
            ClientError::Failed(text) if !is_rejected => assert_eq!(text, expected),
            other => panic!("{other}"),
        }
        assert_eq!(script.calls(), 1);
    }
}

#[tokio::test]
async fn oversized_request_is_rejected() {
    let (node, script) = server(vec![]).await;
    let command = Command::Put { key: "k".into(), value: vec![0; 3 << 20] };
    let error = client(&[&node]).apply(command).await.unwrap_err();
    assert_matches!(&error, ClientError::Refused(text) if text.contains("too large"), "{error}");
    assert_eq!(script.calls(), 0);
}

#[tokio::test]
async fn write_without_leader_is_unavailable_and_reports_last_error() {
    let (node, _) = server(vec![Reply::Fails(Kind::NotLeader, None); 1000]).await;
    let client = client(&[&node]).with_timeout(Duration::from_secs(1));
    // On a busy machine, the timeout can end while an attempt is in flight.
    let mut error = client.apply(put()).await.unwrap_err();
    for _ in 0..10 {
        if error.to_string().contains("no response from") {
            error = client.apply(put()).await.unwrap_err();
        }
    }
    let ClientError::Unavailable { last, .. } = error else { panic!("{error}") };
    assert!(last.contains(&node) && last.contains("NOT_LEADER"), "{last}");
}

#[tokio::test]
async fn redirect_loop_backs_off() {
    let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first_address = first.local_addr().unwrap().to_string();
    let (second, at_second) =
        server(vec![Reply::Fails(Kind::NotLeader, Some(first_address.clone())); 1000]).await;
    let script = script::serve(first, vec![Reply::Fails(Kind::NotLeader, Some(second)); 1000]);
    let client = client(&[&first_address]).with_timeout(Duration::from_secs(2));
    let error = client.apply(put()).await.unwrap_err();
    // The deadline may pass while the last attempt is in flight.
    assert_matches!(error, ClientError::Unavailable { .. } | ClientError::Unknown { .. }, "{error}");
    // The backoff is at least 5, 10, 20, 40 and then 50 ms, with two attempts between pauses.
    let calls = script.calls() + at_second.calls();
    assert!((2..=90).contains(&calls), "{calls} attempts in 2 s");
}

#[tokio::test]
async fn node_specific_call_does_not_fail_over() {
    let down = closed_port().await;
    let (node, script) = server(vec![]).await;
    let client = client(&[&node]).with_timeout(Duration::from_millis(200));
    for error in [
        client.status(&down).await.unwrap_err(),
        client.get_from(&down, "k").await.unwrap_err(),
        client.checksum(&down).await.unwrap_err(),
        client.snapshot(&down).await.unwrap_err(),
    ] {
        assert_matches!(error, ClientError::Unavailable { .. }, "{error}");
    }
    assert_eq!(script.calls(), 0);
}

#[tokio::test]
async fn scan_fails_over_when_node_is_not_ready() {
    let (first, _) = server(vec![Reply::Fails(Kind::NotReady, None)]).await;
    let (second, _) = server(vec![]).await;
    let items = client(&[&first, &second]).scan("", None, 0).await;
    assert_eq!(items, Ok(vec![("k".into(), b"v".to_vec())]));
}

#[tokio::test]
async fn client_without_endpoints_rejects_calls() {
    let error = client(&[]).get("k").await.unwrap_err();
    assert_matches!(error, ClientError::Refused(_), "{error}");
}

#[tokio::test]
async fn apply_at_once_returns_busy_without_retry() {
    let (node, script) = server(vec![Reply::Fails(Kind::Busy, None)]).await;
    let result = client(&[&node]).apply_at_once(put()).await;
    assert_matches!(&result, Err(ClientError::Busy(text)) if text.contains("BUSY"));
    assert_eq!(script.calls(), 1, "the write must not be retried");
}

#[tokio::test]
async fn writer_batches_concurrent_commands() {
    let (node, script) = server(vec![]).await;
    let writer = client(&[&node]).writer();
    let calls = (0..200).map(|_| writer.apply(put()));
    for outcome in futures::future::join_all(calls).await {
        assert_eq!(outcome, Ok(Response::Previous(None)));
    }
    assert_eq!(script.batches().iter().sum::<usize>(), 200);
    assert!(script.calls() < 20, "{} requests for 200 commands", script.calls());
}

#[tokio::test]
async fn writer_follows_redirect_transparently() {
    let (leader, at_leader) = server(vec![]).await;
    let (follower, at_follower) = server(vec![Reply::Fails(Kind::NotLeader, Some(leader.clone()))]).await;
    let writer = client(&[&follower]).writer();
    assert_eq!(writer.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!(writer.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!((at_follower.calls_to("apply_stream"), at_follower.calls()), (1, 1));
    // The first write was retried as a unary call. The second used a stream to the leader.
    assert_eq!((at_leader.calls_to("apply"), at_leader.calls_to("apply_stream")), (1, 1));
}

#[tokio::test]
async fn writer_skips_unreachable_endpoints() {
    let (node, script) = server(vec![]).await;
    let writer = client(&[&closed_port().await, &node]).writer();
    for _ in 0..3 {
        assert_eq!(writer.apply(put()).await, Ok(Response::Previous(None)));
    }
    assert_eq!(script.calls(), 3);
}

/// One rejected command fails its whole batch, so the writer must retry the commands individually.
#[tokio::test]
async fn rejected_command_does_not_fail_its_batch() {
    let rejected = Reply::Fails(Kind::Refused, None);
    // The server rejects the batch, and then one of the three individual retries.
    let (node, script) = server(vec![rejected.clone(), rejected]).await;
    let writer = client(&[&node]).writer();
    let outcomes = futures::future::join_all((0..3).map(|_| writer.apply(put()))).await;
    let rejections =
        outcomes.iter().filter(|outcome| matches!(outcome, Err(ClientError::Refused(_)))).count();
    let done = outcomes.iter().filter(|outcome| **outcome == Ok(Response::Previous(None))).count();
    assert_eq!((rejections, done), (1, 2), "{outcomes:?}");
    assert_eq!(script.calls_to("apply"), 3);
}

#[tokio::test]
async fn writer_retries_unknown_outcome_with_same_sequence_number() {
    let (node, script) = server(vec![Reply::Fails(Kind::Unknown, None)]).await;
    let writer = client(&[&node]).writer();
    assert_eq!(writer.apply(put()).await, Ok(Response::Previous(None)));
    assert_eq!((script.calls_to("apply_stream"), script.calls_to("apply")), (1, 1));
    assert_eq!(script.numbers(), [1, 1]);
}

/// The judgement of the node must outlive the calls, none of which waits for the attempt timeout.
#[tokio::test]
async fn cancelled_writes_move_the_client_off_a_hung_node() {
    for through_writer in [false, true] {
        let (hung, _) = server([vec![Reply::Done, Reply::Hangs], vec![Reply::Never; 10_000]].concat()).await;
        let (node, at_node) = server(vec![]).await;
        let options =
            ClientOptions { attempt_timeout: Duration::from_millis(400), ..ClientOptions::default() };
        let client = Client::new(vec![hung, node], options);
        let writer = client.writer();
        let write =
            async || if through_writer { writer.apply(put()).await } else { client.apply(put()).await };
        write().await.unwrap();
        let wait = async { while tokio::time::timeout(Duration::from_millis(50), write()).await.is_err() {} };
        // After 5 s, the client probes a node in any case.
        tokio::time::timeout(Duration::from_secs(4), wait).await.unwrap();
        assert!(1 <= at_node.calls());
    }
}

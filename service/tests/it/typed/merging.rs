//! Concurrent writes share the requests of one stream.

use super::*;

fn write_requests<P: Service>(node: &Node<P>) -> u64 {
    let mut scrape = Scrape::default();
    node.admin().outcomes().add_to(&mut scrape, 1);
    let text = scrape.encode();
    let lines = text.lines().filter(|line| line.contains(r#"call="write""#));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Adds 1 from `count` callers at once, and returns the sums that they saw, in ascending order.
async fn add_concurrently(client: &Client<Counters>, count: usize) -> Vec<i64> {
    let write = async |_| client.clone().write(&add("a", 1)).await.unwrap();
    let mut sums = join_all((0..count).map(write)).await;
    sums.sort_unstable();
    sums
}

#[tokio::test]
async fn concurrent_writes_share_requests_and_get_their_own_responses() {
    let (_dir, node) = single::<Counters>().await;
    let client = client::<Counters>([node.address()]);
    client.write(&add("first", 0)).await.unwrap();
    let write = async |amount: i64| {
        client.with_timeout(TIMEOUT).write(&add(&amount.to_string(), amount)).await.unwrap()
    };
    assert_eq!(join_all((0..300).map(write)).await, Vec::from_iter(0..300));
    assert!(write_requests(&node) < 30, "{} requests", write_requests(&node));
    node.shutdown().await;
}

#[tokio::test]
async fn invalid_command_fails_alone() {
    let (_dir, node) = single::<Probe>().await;
    let client = client::<Probe>([node.address()]);
    client.write(&add("first", 0)).await.unwrap();
    let write = async |number| client.write(&add(if number == 7 { "" } else { "a" }, 1)).await;
    let mut results = join_all((0..20).map(write)).await;
    assert_eq!(results.remove(7), Err(ClientError::Refused("invalid command: the name is empty".into())));
    assert_eq!(results.into_iter().map(Result::unwrap).max(), Some(19));
    node.shutdown().await;
}

#[tokio::test]
async fn merged_writes_whose_responses_are_lost_are_applied_once() {
    let (_dir, node) = single::<Counters>().await;
    let proxy = Proxy::to(node.address()).await.unwrap();
    let relayed = client::<Counters>([&proxy.address]);
    assert_eq!(add_concurrently(&relayed, 10).await, Vec::from_iter(1..=10));

    proxy.set(ProxyState::LosesResponses);
    let (sums, ()) = tokio::join!(add_concurrently(&relayed, 10), async {
        let is_applied =
            async || if 11 < node.read(|state| state.0["a"]).unwrap() { Ok(()) } else { Err("not applied") };
        poll(TIMEOUT, INTERVAL, is_applied).await.unwrap();
        proxy.reset();
        proxy.set(ProxyState::Open);
    });
    assert_eq!(sums, Vec::from_iter(11..=20));
    assert_eq!(node.query("a".into()).await.unwrap(), 20);
    node.shutdown().await;
}

#[tokio::test]
async fn merged_writes_follow_a_new_leader() {
    let cluster = Cluster::start(2, |builder| builder).await;
    let client = client::<Counters>(&cluster.addresses);
    assert_eq!(add_concurrently(&client, 50).await, Vec::from_iter(1..=50));
    let (sums, transferred) =
        tokio::join!(add_concurrently(&client, 50), cluster.nodes[0].raft().transfer_leadership(None));
    transferred.unwrap();
    assert_eq!(sums, Vec::from_iter(51..=100));
    assert_eq!(add_concurrently(&client, 50).await, Vec::from_iter(101..=150));
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_timeout_may_be_unlimited() {
    let (_dir, node) = single::<Counters>().await;
    let client = client::<Counters>([node.address()]).with_timeout(Duration::MAX);
    assert_eq!(add_concurrently(&client, 3).await, [1, 2, 3]);
    node.shutdown().await;
}

#[tokio::test]
async fn merged_writes_that_were_never_sent_have_a_known_outcome() {
    let (_dir, node) = single::<Counters>().await;
    let proxy = Proxy::to(node.address()).await.unwrap();
    let options = ClientOptions { connect_timeout: TIMEOUT, ..options() };
    let relayed = Client::<Counters>::with_options([&proxy.address], options);
    relayed.write(&add("a", 1)).await.unwrap();

    // Without responses the stream never opens. Only the first write is a call of its own.
    proxy.set(ProxyState::LosesResponses);
    let (brief, command) = (relayed.with_timeout(Duration::from_millis(200)), add("a", 1));
    let results = join_all((0..3).map(|_| brief.write(&command))).await;
    assert!(
        results[1..].iter().all(|result| matches!(result, Err(ClientError::Unavailable { .. }))),
        "{results:?}"
    );
    assert!(node.query("a".into()).await.unwrap() <= 2);
    node.shutdown().await;
}

#[tokio::test]
async fn concurrent_callers_start_one_session() {
    let (_dir, node) = single::<Counters>().await;
    let proxy = Proxy::to(node.address()).await.unwrap();
    let options = ClientOptions { connect_timeout: TIMEOUT, attempt_timeout: TIMEOUT, ..options() };
    let relayed = Client::<Counters>::with_options([&proxy.address], options);
    join_all((0..1000).map(async |_| relayed.session().await.unwrap())).await;
    assert_eq!((proxy.attempts(), proxy.connections()), (1, 1), "the connection was closed");
    assert!(proxy.bytes() < 5000, "{} bytes were sent", proxy.bytes());
    node.shutdown().await;
}

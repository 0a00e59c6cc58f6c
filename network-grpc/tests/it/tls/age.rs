//! The maximum age closes no connection while its certificates are valid.

use openconsensus_harness::{ProxyOptions, Shape};

use super::*;

async fn pair(ca: &TestCa) -> ([Files; 2], Node, Node) {
    let files = [1, 2].map(|id| Files::new(ca.node(CLUSTER, id), &ca.pem()));
    let (one, two) =
        (start(1, &files[0].short_lived_tls()).await, start(2, &files[1].short_lived_tls()).await);
    (files, one, two)
}

#[tokio::test]
async fn unreplaceable_connection_lasts_until_revocation() {
    let ca = TestCa::new();
    let (files, one, two) = pair(&ca).await;
    let options = ProxyOptions { connections_max: Some(1), ..ProxyOptions::default() };
    let tunnel = Proxy::with_options(&two.address, options).await.unwrap();
    // Attempts start at half the maximum age, and are a twentieth of it apart.
    one.heartbeat_until(2, &tunnel.address, "failed replacements", || 15 < tunnel.attempts()).await;
    assert_eq!(one.network.last_error(2), None);
    one.network.send(2, Some(&tunnel.address), vec![heartbeat(0)]);
    two.recorder.until("a late heartbeat", |received| received.urgent[&1].last() == Some(&0)).await;
    files[0].write("ca.pem", &(ca.pem() + &ca.revoke(2)));
    eventually("the end of the connection", || !one.network.peers()[&2].urgent_connected).await;
}

/// Sends three entries across replacements of the connection.
async fn replace_during_appends(shape: Shape, bytes: usize) {
    let (_files, one, two) = pair(&TestCa::new()).await;
    let tunnel = Proxy::shaped(&two.address, shape).await.unwrap();
    for index in 1..=3 {
        one.network.send(2, Some(&tunnel.address), vec![append(index, bytes)]);
        eventually("a replacement", || index < tunnel.attempts() as u64).await;
    }
    assert_eq!(one.recorder.received().unreachable, [0; 0]);
    two.recorder
        .until("all entries", |received| received.bulk.get(&1).is_some_and(|all| *all == [1, 2, 3]))
        .await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn replacing_connections_loses_no_entry_at_two_megabits_or_300_ms() {
    tokio::join!(replace_during_appends(TWO_MBIT, 500_000), replace_during_appends(RTT_300_MS, 500_000));
}

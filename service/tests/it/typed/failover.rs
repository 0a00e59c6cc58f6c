//! What a client does with real connections when nodes hang, leave or cannot serve it.

use openconsensus_service::proto::{ADMIN_SERVICE, FORWARD_KEY, StatusResponse};
use tokio::time::timeout;

use super::*;
use crate::common::builder;

#[tokio::test]
async fn client_outlives_its_only_endpoint() {
    let mut cluster = Cluster::start(2, |builder| builder).await;
    let leader = cluster.admin().any_status().await.unwrap().id;
    let follower = cluster.nodes.remove(usize::from(leader == 1));
    let client = client::<Counters>([follower.address()]);
    cluster.nodes[0].raft().write(add("a", 1)).await.unwrap();
    assert_eq!(client.query(&"a".into()).await, Ok(1));
    cluster.admin().member_remove(&[follower.id()]).await.unwrap();
    follower.shutdown().await;
    assert_eq!(client.write(&add("a", 1)).await, Ok(2));
    cluster.shutdown().await;
}

#[tokio::test]
async fn subscription_leaves_a_hung_connection_and_spare_connections_close() {
    let cluster = Cluster::start(2, |builder| builder).await;
    let first = Proxy::to(&cluster.addresses[0]).await.unwrap();
    let second = Proxy::to(&cluster.addresses[1]).await.unwrap();
    let options = ClientOptions { attempt_timeout: Duration::from_millis(400), ..options() };
    let client = Client::<Counters>::with_options([&first.address, &second.address], options);
    let mut subscription = client.subscribe(None).await.unwrap();
    let count = || [&first, &second].map(Proxy::connections);
    let used = async || match count() {
        [1, 0] => Ok(&first),
        [0, 1] => Ok(&second),
        open => Err(open),
    };
    let used = poll(TIMEOUT, INTERVAL, used).await.unwrap();
    let direct = super::client::<Counters>(&cluster.addresses);
    direct.write(&add("a", 1)).await.unwrap();
    subscription.next().await.unwrap();
    used.freeze();
    direct.write(&add("a", 1)).await.unwrap();
    // After 5 s without a response, a feed opens another stream whatever the node's state.
    assert_eq!(timeout(Duration::from_secs(4), subscription.next()).await.unwrap().unwrap().response, 2);
    cluster.shutdown().await;
}

#[tokio::test]
async fn lone_call_leaves_a_dead_connection_before_the_keepalive() {
    let (_dir, node) = single::<Counters>().await;
    let relay = Proxy::to(node.address()).await.unwrap();
    let options = ClientOptions { attempt_timeout: Duration::from_millis(400), ..options() };
    let client = Client::<Counters>::with_options([&relay.address], options);
    client.write(&add("a", 1)).await.unwrap();
    // The keepalive takes 10 s.
    let client = client.with_timeout(Duration::from_secs(8));
    relay.freeze_only_existing();
    assert_eq!(client.query(&"a".into()).await, Ok(1));
    relay.freeze_only_existing();
    assert_eq!(client.write(&add("a", 1)).await, Ok(2));
    node.shutdown().await;
}

#[tokio::test]
async fn proxy_reconnects_to_a_name_that_led_to_another_node() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(3));
    let name = Proxy::to(&addresses[1]).await.unwrap();
    // The first node's port for clients has a name that only proxies and clients use.
    let first = format!("{}/{}", addresses[0], addresses[2]);
    let advertised = format!("{}/{}", addresses[0], name.address);
    let members = [(1, advertised.clone()), (2, addresses[1].clone())];
    let node = |id: u64, address| {
        builder(&dir.path().join(id.to_string()), address).id(id).initial_members(members.clone())
    };
    let first = node(1, &first).advertise(&advertised).start().await.unwrap();
    let second = node(2, &addresses[1]).start().await.unwrap();
    second.raft().wait(TIMEOUT).membership("both nodes", |members| members.is_member(2)).await.unwrap();

    let channel = Endpoint::from_shared(format!("http://{}", addresses[1])).unwrap().connect().await.unwrap();
    let responder = async || {
        let (mut client, mut request) = (tonic::client::Grpc::new(channel.clone()), Request::new(()));
        request.metadata_mut().insert(FORWARD_KEY, name.address.parse().unwrap());
        client.ready().await.unwrap();
        let path = format!("/{ADMIN_SERVICE}/Status").try_into().unwrap();
        let response: Response<StatusResponse> =
            client.unary(request, path, ProstCodec::default()).await.unwrap();
        response.into_inner().status.unwrap().id
    };
    assert_eq!(responder().await, 2);
    name.retarget(&addresses[2]);
    poll(TIMEOUT, INTERVAL, async || if responder().await == 1 { Ok(()) } else { Err("not proxied") })
        .await
        .unwrap();
    first.shutdown().await;
    second.shutdown().await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn subscription_ends_soon_on_a_node_without_a_leader() {
    let mut cluster = Cluster::start(2, |builder| builder).await;
    let client = client::<Counters>([&cluster.addresses[1]]).with_timeout(Duration::from_secs(1));
    let mut subscription = client.subscribe(None).await.unwrap();
    cluster.nodes.remove(0).shutdown().await;
    // The node waits 5 s for the confirmation of a read.
    timeout(Duration::from_secs(5), subscription.next()).await.unwrap().unwrap_err();
    cluster.shutdown().await;
}

#[tokio::test]
async fn unread_subscriptions_do_not_block_writes() {
    let (_dir, node) = single::<Counters>().await;
    let (client, other) = (client::<Counters>([node.address()]), client::<Counters>([node.address()]));
    let mut unread = Vec::new();
    for _ in 0..12 {
        unread.push(client.subscribe(None).await.unwrap());
    }
    let mut read = other.subscribe(None).await.unwrap();
    for _ in 0..8 {
        other.write(&add(&"a".repeat(200_000), 1)).await.unwrap();
        read.next().await.unwrap();
    }
    // The node ends an unread stream after 10 s.
    assert_eq!(client.with_timeout(Duration::from_secs(8)).write(&add("b", 1)).await, Ok(1));
    drop(unread);
    node.shutdown().await;
}

#[tokio::test]
async fn read_at_a_witness_alone_fails_at_once() {
    let (dir, leader) = first_of_several().await;
    let witness = builder(&dir.path().join("2"), &addresses(1)[0]).id(2).witness().wait_to_be_added();
    let (witness, admin) = (witness.start().await.unwrap(), client::<Counters>([leader.address()]));
    admin.write(&add("a", 1)).await.unwrap();
    admin.member_add(2, witness.address(), Some(TIMEOUT)).await.unwrap();
    let alone = || client::<Counters>([witness.address()]);
    for error in [
        alone().query(&"a".into()).await.unwrap_err().to_string(),
        alone().subscribe(None).await.unwrap_err().to_string(),
        admin.backup(witness.address()).await.unwrap_err().to_string(),
    ] {
        assert!(error.starts_with("refused") && error.contains("is a witness"), "{error}");
    }
    assert_eq!(client::<Counters>([witness.address(), leader.address()]).query(&"a".into()).await, Ok(1));
    witness.shutdown().await;
    leader.shutdown().await;
}

#[tokio::test]
async fn discovery_reconnects_to_a_name_that_led_to_another_node() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(2));
    let name = Proxy::to(&addresses[0]).await.unwrap();
    let peers = [addresses[0].clone(), name.address.clone()];
    let first = builder(&dir.path().join("1"), &addresses[0]).peers(peers.clone()).start().await.unwrap();
    let is_probed = async || if 0 < name.attempts() { Ok(()) } else { Err("no probe") };
    poll(TIMEOUT, INTERVAL, is_probed).await.unwrap();
    name.retarget(&addresses[1]);
    let second = builder(&dir.path().join("2"), &addresses[1]).advertise(&name.address).peers(peers);
    let second = second.start().await.unwrap();
    assert_eq!(client::<Counters>([first.address()]).write(&add("a", 1)).await, Ok(1));
    first.shutdown().await;
    second.shutdown().await;
}

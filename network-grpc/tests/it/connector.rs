//! An application that has its own way to carry bytes from node to node.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::channel::mpsc;
use futures::stream;
use openconsensus::{RaftNetwork, snapshot_stream};
use openconsensus_network_grpc::{ByteStream, Connector, GrpcNetwork, PeerErrorKind};
use tokio::io::DuplexStream;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;

use crate::common::*;

/// Wires inside of this process, by the address to which they lead.
#[derive(Clone, Default)]
struct Wires(Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<io::Result<DuplexStream>>>>>);

#[async_trait]
impl Connector for Wires {
    async fn connect(&self, id: &str, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let (near, far) = tokio::io::duplex(4 << 10);
        let wires = self.0.lock().unwrap();
        let wire =
            wires.get(address).ok_or_else(|| io::Error::other(format!("no wire leads to node {id}")))?;
        wire.unbounded_send(Ok(far)).map_err(io::Error::other)?;
        Ok(Box::new(near))
    }
}

impl Wires {
    /// Node `id` at `address`, served by a server of the application.
    fn start(&self, id: u64, address: &str) -> (GrpcNetwork<Blob>, Recorder) {
        let connections = self.listen(address);
        let network = GrpcNetwork::with_connector(config(), self.clone(), id).unwrap();
        let recorder = Recorder::default();
        let service = network.service(recorder.clone()).into_server();
        // It ends with the test.
        drop(tokio::spawn(Server::builder().serve_with_incoming(service, connections)));
        (network, recorder)
    }

    fn listen(&self, address: &str) -> mpsc::UnboundedReceiver<io::Result<DuplexStream>> {
        let (wire, connections) = mpsc::unbounded();
        self.0.lock().unwrap().insert(address.to_owned(), wire);
        connections
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_snapshots_travel_over_a_connector_of_the_application() {
    let wires = Wires::default();
    let (first, _) = wires.start(1, "one:1");
    let (_second, heard) = wires.start(2, "two:1");
    let address = "two:1".to_owned();
    first.send(2, Some(&address), vec![heartbeat(7), append(1, 100_000)]);
    heard.until("a heartbeat", |heard| heard.urgent.get(&1).is_some_and(|all| *all == [7])).await;
    heard.until("an append", |heard| heard.bulk.get(&1).is_some_and(|all| *all == [1])).await;
    let data = snapshot_stream(stream::iter([Ok(vec![3; 100_000].into())]));
    let sent = first.send_snapshot(2, &address, install_snapshot(1, Some(100_000)), data).await.unwrap();
    assert_eq!(sent.installed, Some(50));

    first.send(3, Some(&"three:1".to_owned()), vec![heartbeat(8)]);
    eventually("an error", || first.last_error(3).is_some()).await;
    let error = first.last_error(3).unwrap();
    assert_eq!(error.kind, PeerErrorKind::Unreachable);
    assert!(error.text.contains("no wire leads to node 3"), "{error}");
}

/// Whose certificate a connection has shown, as a server of the application has found out.
#[derive(Clone)]
struct CertificateOf(u64);

/// Whoever had any certificate of the cluster could speak for each of its nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_the_application_refuses_a_caller_that_lies_about_its_id() {
    let wires = Wires::default();
    let ((one, _), (three, _)) = (wires.start(1, "one:1"), wires.start(3, "three:1"));
    let (network, heard) = (GrpcNetwork::<Blob>::new(config(), 2).unwrap(), Recorder::default());
    let service = network.service(heard.clone()).with_check(|connection, id| {
        let CertificateOf(owner) = connection.get().expect("the server has looked at it");
        if *owner == id { Ok(()) } else { Err(format!("its certificate is that of node {owner}")) }
    });
    let service = InterceptedService::new(service.into_server(), |mut request: Request<()>| {
        request.extensions_mut().insert(CertificateOf(1));
        Ok(request)
    });
    drop(tokio::spawn(Server::builder().serve_with_incoming(service, wires.listen("two:1"))));

    let address = "two:1".to_owned();
    three.send(2, Some(&address), vec![heartbeat(3)]);
    eventually("a refusal", || three.last_error(2).is_some()).await;
    let error = three.last_error(2).unwrap();
    assert_eq!(error.kind, PeerErrorKind::Refused);
    assert!(error.text.contains("node 2 rejects node 3: its certificate is that of node 1"), "{error}");
    let data = snapshot_stream(stream::iter([Ok(vec![3; 100].into())]));
    three.send_snapshot(2, &address, install_snapshot(3, Some(100)), data).await.unwrap_err();
    one.send(2, Some(&address), vec![heartbeat(1)]);
    heard.until("the node that says who it is", |heard| heard.urgent.contains_key(&1)).await;
    assert!(!heard.heard().urgent.contains_key(&3) && heard.heard().snapshots.is_empty());
    assert!(2 <= network.refused_calls().count);
}

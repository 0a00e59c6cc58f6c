//! The faults of the proxy. Most of its users would also pass without their fault.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
}

/// Whether no byte arrives within 100 ms.
async fn is_silent(stream: &mut TcpStream) -> bool {
    tokio::time::timeout(Duration::from_millis(100), stream.read_u8()).await.is_err()
}

async fn open(options: ProxyOptions) -> (Proxy, TcpListener) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let target = listener.local_addr().unwrap().to_string();
    (Proxy::with_options(&target, options).await.unwrap(), listener)
}

/// The client's and the server's end of a new connection.
async fn connect(proxy: &Proxy, listener: &TcpListener) -> (TcpStream, TcpStream) {
    let client = TcpStream::connect(&proxy.address).await.unwrap();
    (client, with_timeout(listener.accept()).await.unwrap().0)
}

async fn connected() -> (Proxy, TcpListener, TcpStream, TcpStream) {
    let (proxy, listener) = open(ProxyOptions::default()).await;
    let (client, server) = connect(&proxy, &listener).await;
    (proxy, listener, client, server)
}

async fn assert_forwards(from: &mut TcpStream, to: &mut TcpStream) {
    from.write_u8(b'a').await.unwrap();
    assert_eq!(with_timeout(to.read_u8()).await.unwrap(), b'a');
}

#[tokio::test]
async fn forwards_bytes_and_close() {
    let (_proxy, _listener, mut client, mut server) = connected().await;
    client.write_u8(1).await.unwrap();
    assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
    server.write_u8(2).await.unwrap();
    assert_eq!(with_timeout(client.read_u8()).await.unwrap(), 2);
    drop(client);
    assert!(with_timeout(server.read_u8()).await.is_err());
}

#[tokio::test]
async fn stalled_bytes_arrive_when_proxy_opens() {
    let (proxy, _listener, mut client, mut server) = connected().await;
    proxy.set(ProxyState::Stalled);
    client.write_u8(1).await.unwrap();
    server.write_u8(2).await.unwrap();
    assert!(is_silent(&mut server).await && is_silent(&mut client).await);
    proxy.set(ProxyState::Open);
    assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
    assert_eq!(with_timeout(client.read_u8()).await.unwrap(), 2);
}

#[tokio::test]
async fn cut_closes_old_and_new_connections() {
    let (proxy, listener, mut client, mut server) = connected().await;
    proxy.set(ProxyState::Cut);
    assert!(with_timeout(client.read_u8()).await.is_err());
    assert!(with_timeout(server.read_u8()).await.is_err());
    let mut rejected = TcpStream::connect(&proxy.address).await.unwrap();
    assert!(with_timeout(rejected.read_u8()).await.is_err());
    proxy.set(ProxyState::Open);
    let again = TcpStream::connect(&proxy.address).await.unwrap();
    assert!(with_timeout(listener.accept()).await.is_ok());
    drop(again);
}

#[tokio::test]
async fn reset_allows_reconnecting() {
    let (proxy, listener, mut client, mut server) = connected().await;
    proxy.reset();
    assert!(with_timeout(client.read_u8()).await.is_err());
    assert!(with_timeout(server.read_u8()).await.is_err());
    let again = TcpStream::connect(&proxy.address).await.unwrap();
    assert!(with_timeout(listener.accept()).await.is_ok());
    drop(again);
}

#[tokio::test]
async fn slow_proxy_delays_bytes() {
    let (proxy, _listener, mut client, mut server) = connected().await;
    let delay = Duration::from_millis(50);
    proxy.set(ProxyState::Slow(delay));
    let begin = tokio::time::Instant::now();
    client.write_u8(1).await.unwrap();
    assert_eq!(with_timeout(server.read_u8()).await.unwrap(), 1);
    assert!(delay <= begin.elapsed());
}

#[tokio::test]
async fn frozen_connections_stay_silent_while_new_ones_work() {
    let (proxy, listener, mut client, mut server) = connected().await;
    proxy.freeze();
    let (closed, mut unaware) = connect(&proxy, &listener).await;
    proxy.freeze_only_existing();
    drop(closed);
    client.write_u8(1).await.unwrap();
    assert!(is_silent(&mut server).await && is_silent(&mut unaware).await);
    let (mut client, mut server) = connect(&proxy, &listener).await;
    assert_forwards(&mut client, &mut server).await;
}

#[tokio::test]
async fn requests_pass_while_responses_are_lost() {
    let (proxy, _listener, mut client, mut server) = connected().await;
    proxy.set(ProxyState::LosesResponses);
    assert_forwards(&mut client, &mut server).await;
    server.write_u8(1).await.unwrap();
    assert!(is_silent(&mut client).await);
}

#[tokio::test]
async fn text_cuts_a_connection_also_if_it_spans_packets() {
    let (proxy, listener) = open(ProxyOptions { cut_at: Some("ab"), ..ProxyOptions::default() }).await;
    let (mut client, mut server) = connect(&proxy, &listener).await;
    assert_forwards(&mut client, &mut server).await;
    client.write_u8(b'b').await.unwrap();
    assert!(with_timeout(server.read_u8()).await.is_err());
    assert!(with_timeout(client.read_u8()).await.is_err());
    assert_eq!((proxy.cuts(), proxy.bytes(), proxy.connections()), (1, 1, 0));
}

#[tokio::test]
async fn held_bytes_arrive_together() {
    let options = ProxyOptions { hold_until: Some(|held| held.len() == 2), ..ProxyOptions::default() };
    let (proxy, listener) = open(options).await;
    let mut client = TcpStream::connect(&proxy.address).await.unwrap();
    client.write_u8(1).await.unwrap();
    assert!(is_silent(&mut client).await && proxy.connections() == 0);
    client.write_u8(2).await.unwrap();
    let (mut server, _) = with_timeout(listener.accept()).await.unwrap();
    assert_eq!(with_timeout(server.read(&mut [0; 8])).await.unwrap(), 2);
}

#[tokio::test]
async fn delays_add_up_and_a_close_follows_the_bytes() {
    let delay = Duration::from_millis(30);
    let shape = Some(Shape { per_byte: delay, delay, backpressure: false });
    let (proxy, listener) =
        open(ProxyOptions { shape, connect_delay: delay, ..ProxyOptions::default() }).await;
    let begin = tokio::time::Instant::now();
    let (mut client, mut server) = connect(&proxy, &listener).await;
    client.write_u16(1).await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(with_timeout(server.read_to_end(&mut Vec::new())).await.unwrap(), 2);
    assert!(delay * 4 <= begin.elapsed());
    assert_forwards(&mut server, &mut client).await;
}

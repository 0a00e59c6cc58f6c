//! The transport: calls in length-prefixed frames. Nothing authenticates a peer, so use a trusted network.

use std::{collections::HashMap, io, sync::Mutex, time::Duration};

use openconsensus::{ByteNetwork, ByteTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{App, Proto};

/// The sending side of a node: the idle connections by address. Each call in flight has its own.
#[derive(Default)]
pub struct Tcp(Mutex<HashMap<String, Vec<TcpStream>>>);

impl ByteTransport<App> for Tcp {
    async fn call(&self, _: u64, address: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        // After one failure, the other connections are probably broken too.
        let forget = |_: &io::Error| drop(self.0.lock().unwrap().remove(address));
        let idle = self.0.lock().unwrap().get_mut(address).and_then(Vec::pop);
        let mut socket = if let Some(socket) = idle { socket } else { TcpStream::connect(address).await? };
        write(&mut socket, &request).await.inspect_err(forget)?;
        let response = read(&mut socket).await.inspect_err(forget)?;
        self.0.lock().unwrap().entry(address.clone()).or_default().push(socket);
        Ok(response)
    }
}

/// The receiving side of a node. Dropping the future closes all connections.
pub async fn serve(listener: TcpListener, network: ByteNetwork<App, Proto>) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(connections.spawn(respond(socket, network.clone()))),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
        while let Some(ended) = connections.try_join_next() {
            tracing::info!(?ended, "a connection has ended");
        }
    }
}

async fn respond(mut socket: TcpStream, network: ByteNetwork<App, Proto>) -> io::Result<()> {
    loop {
        let response = network.handle(read(&mut socket).await?).await?;
        write(&mut socket, &response).await?;
    }
}

async fn write(socket: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    socket.set_nodelay(true)?;
    socket.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat()).await
}

async fn read(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = match socket.read_u32().await? {
        length if length <= 1 << 20 => vec![0; length as usize],
        length => return Err(io::Error::other(format!("a frame of {length} bytes exceeds call_bytes_max"))),
    };
    socket.read_exact(&mut frame).await.map(|_| frame)
}

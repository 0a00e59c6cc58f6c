//! The transport: requests and responses in length-prefixed frames. Nothing authenticates a peer, so use a trusted network.
//!
//! A connection begins with both node ids and the sender's address. A request is a byte for its kind and a frame. A snapshot's chunks follow it,
//! up to an empty frame.

use std::sync::{Arc, Mutex};
use std::{collections::HashMap, future::pending, io, time::Duration};

use futures::{TryStreamExt, stream};
use openconsensus::{AnyError, ByteForm, InstallSnapshot, InstallSnapshotResponse, Message, NetworkError};
use openconsensus::{CommandGuard, Receiver, RequestNetwork, RequestTransport, SnapshotStream, TokioRuntime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{App, Proto};

const FRAME_BYTES_MAX: u64 = 64 << 20;
const MESSAGES: u8 = 1;
const SNAPSHOT: u8 = 2;

/// [`Tcp`] with queues, ordering, timeouts and backoff.
pub type Network = RequestNetwork<App, TokioRuntime, Tcp>;

/// The sending side of a node.
pub struct Tcp {
    id: u64,
    address: String,
    idle: Mutex<HashMap<(u64, String), Vec<TcpStream>>>,
}

impl Tcp {
    /// The transport of node `id`, which peers reach at `address`.
    pub fn new(id: u64, address: String) -> Self {
        Self { id, address, idle: Mutex::default() }
    }

    async fn connect(&self, peer: u64, address: &str) -> Result<TcpStream, NetworkError> {
        let connect = async {
            let mut socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            socket.write_all([self.id, peer].map(u64::to_be_bytes).as_flattened()).await?;
            write(&mut socket, self.address.as_bytes()).await.map(|()| socket)
        };
        connect.await.map_err(|error| NetworkError::Unreachable(AnyError::new(&error)))
    }
}

impl RequestTransport<App> for Tcp {
    async fn deliver(&self, peer: u64, node: &String, batch: Vec<Message<App>>) -> Result<(), NetworkError> {
        // Each request in flight has its own connection, so heartbeats overtake entries.
        let key = (peer, node.clone());
        let idle = self.idle.lock().unwrap().get_mut(&key).and_then(Vec::pop);
        let mut socket = if let Some(socket) = idle { socket } else { self.connect(peer, node).await? };
        request(&mut socket, MESSAGES, batch).await.map_err(aborted)?;
        read(&mut socket).await.map_err(aborted)?;
        self.idle.lock().unwrap().entry(key).or_default().push(socket);
        Ok(())
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        node: &String,
        header: InstallSnapshot<App>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        let (mut reader, mut writer) = self.connect(peer, node).await?.into_split();
        let upload = async {
            request(&mut writer, SNAPSHOT, header).await?;
            while let Some(chunk) = data.try_next().await? {
                for part in chunk.chunks(FRAME_BYTES_MAX as usize) {
                    write(&mut writer, part).await?;
                }
            }
            write(&mut writer, &[]).await?;
            pending().await
        };
        // The peer may respond, or fail, before the upload ends.
        let response = tokio::select! { response = read(&mut reader) => response, error = upload => error };
        response.and_then(ByteForm::from_bytes::<Proto>).map_err(aborted)
    }

    fn command_guard(&self) -> Option<CommandGuard<App>> {
        Some(CommandGuard::of::<Proto>())
    }

    fn message_bytes_max(&self) -> Option<u64> {
        Some(FRAME_BYTES_MAX)
    }
}

/// The receiving side of node `id`. Dropping the future closes all connections.
pub async fn serve(listener: TcpListener, id: u64, network: Network, node: Arc<dyn Receiver<App>>) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(connections.spawn(respond(socket, id, network.clone(), node.clone()))),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
        while let Some(ended) = connections.try_join_next() {
            tracing::info!(?ended, "a connection has ended");
        }
    }
}

async fn respond(socket: TcpStream, id: u64, net: Network, node: Arc<dyn Receiver<App>>) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (mut reader, mut writer) = socket.into_split();
    let (from, to) = (reader.read_u64().await?, reader.read_u64().await?);
    if to != id {
        return Err(io::Error::other(format!("node {from} expects node {to} here, but this is node {id}")));
    }
    let address = String::from_utf8(read(&mut reader).await?).map_err(io::Error::other)?;
    while reader.read_u8().await? == MESSAGES {
        let messages = ByteForm::from_bytes::<Proto>(read(&mut reader).await?)?;
        // A new node responds before it knows any membership. Without this, no cluster forms.
        net.remember(from, address.clone());
        node.receive(from, messages).await.map_err(io::Error::other)?;
        write(&mut writer, &[]).await?;
    }
    let header = ByteForm::from_bytes::<Proto>(read(&mut reader).await?)?;
    let reader = Arc::new(tokio::sync::Mutex::new(reader));
    let chunks = stream::try_unfold(reader.clone(), async |reader| {
        let chunk = read(&mut *reader.lock().await).await?;
        Ok((!chunk.is_empty()).then(|| (chunk.into(), reader)))
    });
    let response = node.receive_snapshot(header, openconsensus::snapshot_stream(chunks)).await;
    write(&mut writer, &response.map_err(io::Error::other)?.to_bytes::<Proto>()?).await?;
    // Closing a socket with unread data resets it, which could discard the response.
    tokio::io::copy(&mut *reader.lock().await, &mut tokio::io::sink()).await.map(drop)
}

async fn request(mut to: impl AsyncWriteExt + Unpin, kind: u8, body: impl ByteForm<App>) -> io::Result<()> {
    to.write_u8(kind).await?;
    write(to, &body.to_bytes::<Proto>()?).await
}

async fn write(mut to: impl AsyncWriteExt + Unpin, frame: &[u8]) -> io::Result<()> {
    to.write_all(&[&(frame.len() as u64).to_be_bytes(), frame].concat()).await
}

async fn read(mut from: impl AsyncReadExt + Unpin) -> io::Result<Vec<u8>> {
    // The length is untrusted, so allocate only as bytes arrive.
    let (length, mut frame) = (from.read_u64().await?, Vec::new());
    if FRAME_BYTES_MAX < length || from.take(length).read_to_end(&mut frame).await? as u64 != length {
        return Err(io::Error::other(format!("a frame of {length} bytes is too large or truncated")));
    }
    Ok(frame)
}

fn aborted(error: io::Error) -> NetworkError {
    NetworkError::Aborted(AnyError::new(&error))
}

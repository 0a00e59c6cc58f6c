//! A TCP transport on smol's sockets, for [`RequestNetwork`](openconsensus::RequestNetwork).
//!
//! Each request opens a connection, which is simple but slow. Any client that reaches the port can
//! impersonate a node, so use a trusted network.

use std::io;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered};
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt, StreamExt, TryStreamExt, select_biased};
use openconsensus::{
    AnyError, CommandGuard, InstallSnapshot, InstallSnapshotResponse, Message, MessagePackCodec,
    MessagePackOptions, NetworkError, Receiver, RequestTransport, SnapshotStream, snapshot_stream,
};
// Stands for your own `TypeConfig`.
use openconsensus_memstore::kv::Kv;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smol::net::{TcpListener, TcpStream};

/// The longest frame that a node reads.
const FRAME_BYTES_MAX: u32 = 64 << 20;

/// How long the server pauses after a failed `accept`, such as when it has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The first frame of a connection. The chunks of a snapshot follow it, and then an empty frame.
#[derive(Serialize, Deserialize)]
struct Request {
    sender: Tcp,
    recipient: u64,
    body: Body,
}

#[derive(Serialize, Deserialize)]
enum Body {
    Messages(Vec<Message<Kv>>),
    Snapshot(InstallSnapshot<Kv>),
}

/// The transport of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tcp {
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the node.
    pub id: u64,
}

impl RequestTransport<Kv> for Tcp {
    async fn deliver(
        &self,
        peer: u64,
        address: &String,
        messages: Vec<Message<Kv>>,
    ) -> Result<(), NetworkError> {
        let mut socket = self.connect(peer, address, Body::Messages(messages)).await?;
        receive(&mut socket).await.map_err(aborted)
    }

    async fn deliver_snapshot(
        &self,
        peer: u64,
        address: &String,
        request: InstallSnapshot<Kv>,
        mut data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, NetworkError> {
        let mut socket = self.connect(peer, address, Body::Snapshot(request)).await?;
        let mut upload = socket.clone();
        let upload = async {
            // After an error the connection closes without the empty frame, which fails the peer's stream.
            while let Some(chunk) = data.try_next().await? {
                for part in chunk.chunks(FRAME_BYTES_MAX as usize) {
                    write_frame(&mut upload, part).await?;
                }
            }
            write_frame(&mut upload, &[]).await?;
            std::future::pending().await
        };
        // A peer that rejects the snapshot responds before the upload ends.
        smol::future::or(receive(&mut socket), upload).await.map_err(aborted)
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        Some(CommandGuard::of::<MessagePackCodec>())
    }

    fn message_bytes_max(&self) -> Option<u64> {
        Some(FRAME_BYTES_MAX.into())
    }
}

impl Tcp {
    /// Passes the requests that arrive at `listener` to `node`. Dropping the future closes all connections.
    pub async fn serve(self, listener: TcpListener, node: impl Receiver<Kv>) {
        let mut connections = FuturesUnordered::new();
        loop {
            select_biased! {
                // The sender sees a failed connection and reports it.
                _ = connections.select_next_some() => {}
                accepted = listener.accept().fuse() => match accepted {
                    Ok((socket, _)) => connections.push(self.respond(socket, &node)),
                    Err(_) => drop(smol::Timer::after(ACCEPT_PAUSE).await),
                },
            }
        }
    }

    async fn respond(&self, mut socket: TcpStream, node: &impl Receiver<Kv>) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let Request { sender, recipient, body } = receive(&mut socket).await?;
        if sender.cluster != self.cluster || recipient != self.id {
            return Err(io::Error::other("the request is for another node"));
        }
        match body {
            Body::Messages(messages) => {
                node.receive(sender.id, messages).await.map_err(io::Error::other)?;
                send(&mut socket, &()).await
            }
            Body::Snapshot(request) => {
                let chunks = stream::try_unfold(socket.clone(), async |mut socket| {
                    let chunk = read_frame(&mut socket).await?;
                    Ok((!chunk.is_empty()).then(|| (chunk.into(), socket)))
                });
                let response = node.receive_snapshot(request, snapshot_stream(chunks)).await;
                send(&mut socket, &response.map_err(io::Error::other)?).await?;
                // Closing a socket with unread data resets the connection, which could discard the response.
                futures::io::copy(socket, &mut futures::io::sink()).await.map(drop)
            }
        }
    }

    async fn connect(&self, recipient: u64, address: &str, body: Body) -> Result<TcpStream, NetworkError> {
        let unreachable = |error| NetworkError::Unreachable(AnyError::new(&error));
        let mut socket = TcpStream::connect(address).await.map_err(unreachable)?;
        socket.set_nodelay(true).map_err(aborted)?;
        send(&mut socket, &Request { sender: self.clone(), recipient, body }).await.map_err(aborted)?;
        Ok(socket)
    }
}

fn aborted(error: io::Error) -> NetworkError {
    NetworkError::Aborted(AnyError::new(&error))
}

async fn send(socket: &mut TcpStream, value: &impl Serialize) -> io::Result<()> {
    let mut frame = Vec::new();
    MessagePackCodec::encode(value, &mut frame).map_err(io::Error::other)?;
    write_frame(socket, &frame).await
}

async fn receive<T: Serialize + DeserializeOwned>(socket: &mut TcpStream) -> io::Result<T> {
    MessagePackOptions::default().decode(&read_frame(socket).await?).map_err(io::Error::other)
}

async fn write_frame(socket: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    socket.write_all(&[&length.to_le_bytes(), frame].concat()).await
}

async fn read_frame(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length);
    if FRAME_BYTES_MAX < length {
        return Err(io::Error::other(format!("a frame has {length} bytes, at most {FRAME_BYTES_MAX}")));
    }
    let mut frame = vec![0; length as usize];
    socket.read_exact(&mut frame).await?;
    Ok(frame)
}

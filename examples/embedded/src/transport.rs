//! The transport: [frames](crate::frame) over TCP. It may lose and reorder messages, as the engine allows.
//!
//! Each peer has a thread and a connection for messages. Each snapshot has its own, so that it delays no
//! heartbeat.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use openconsensus::engine::driving::Outcome;
use openconsensus::engine::{Input, Reply, SnapshotId};
use openconsensus::{InstallSnapshot, InstallSnapshotResponse, Message};
use serde::{Deserialize, Serialize};

use crate::frame::{self, pack, unpack};
use crate::handle::{Event, Handle};
use crate::state::{Kv, Snapshot};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a read or write of a socket may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How many messages may wait for one peer. Further ones are lost.
const QUEUED_MAX: usize = 1024;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Envelope {
    from: u64,
    /// Where the sender listens.
    address: SocketAddr,
    to: u64,
}

#[derive(Serialize, Deserialize)]
enum Packet {
    Message(Vec<u8>),
    /// The response returns on the same connection.
    Snapshot {
        header: Vec<u8>,
        data: Vec<u8>,
    },
}

pub(crate) struct Transport {
    id: u64,
    address: SocketAddr,
    handle: Handle,
    /// The address of each peer, and the queue of its thread.
    links: BTreeMap<u64, (SocketAddr, SyncSender<Message<Kv>>)>,
}

impl Transport {
    /// Peers reach `listener` at `address`.
    pub(crate) fn start(id: u64, address: SocketAddr, listener: TcpListener, handle: Handle) -> Self {
        let transport = Self { id, address, handle: handle.clone(), links: BTreeMap::new() };
        thread::spawn(move || {
            for (stream, handle) in listener.incoming().flatten().map(|stream| (stream, handle.clone())) {
                thread::spawn(move || receive(id, &stream, &handle));
            }
        });
        transport
    }

    /// Never blocks.
    pub(crate) fn send(&mut self, to: u64, address: Option<&SocketAddr>, message: Message<Kv>) {
        let Some(&address) = address else { return };
        if self.links.get(&to).is_none_or(|(known, _)| *known != address) {
            let (queue, messages) = mpsc::sync_channel(QUEUED_MAX);
            let (envelope, handle) = (self.envelope(to), self.handle.clone());
            thread::spawn(move || send_messages(envelope, address, &messages, &handle));
            self.links.insert(to, (address, queue));
        }
        let _ = self.links[&to].1.try_send(message);
    }

    /// Never blocks. Every transfer ends with [`Input::SnapshotSent`].
    pub(crate) fn send_snapshot(
        &self,
        id: SnapshotId,
        to: u64,
        address: Option<&SocketAddr>,
        header: InstallSnapshot<Kv>,
        snapshot: Arc<Snapshot>,
    ) {
        let (envelope, address, handle) = (self.envelope(to), address.copied(), self.handle.clone());
        let transfer = move |address| -> io::Result<InstallSnapshotResponse> {
            let packet = Packet::Snapshot { header: pack(&header)?, data: snapshot.data.clone() };
            let mut stream = connect(address)?;
            stream.write_all(&frame::encode(&(envelope, packet))?)?;
            unpack(frame::read(stream)?)
        };
        thread::spawn(move || {
            let response = address.and_then(|address| transfer(address).ok());
            handle.send(Event::Input(Input::SnapshotSent { id, response }));
        });
    }

    fn envelope(&self, to: u64) -> Envelope {
        Envelope { from: self.id, address: self.address, to }
    }
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(STALL_TIMEOUT))?;
    stream.set_write_timeout(Some(STALL_TIMEOUT))?;
    Ok(stream)
}

fn send_messages(envelope: Envelope, address: SocketAddr, messages: &Receiver<Message<Kv>>, handle: &Handle) {
    let mut connection: Option<TcpStream> = None;
    let mut send = |message: Message<Kv>| {
        let mut stream = connection.take().map_or_else(|| connect(address), Ok)?;
        stream.write_all(&frame::encode(&(envelope, Packet::Message(pack(&message)?)))?)?;
        connection = Some(stream);
        io::Result::Ok(())
    };
    for message in messages {
        if send(message).is_err() {
            // Otherwise each of them would wait for a timeout of its own.
            messages.try_iter().for_each(drop);
            handle.send(Event::Input(Input::Unreachable { peer: envelope.to }));
        }
    }
}

/// Serves one connection, until it ends or carries anything but packets for the node `id`.
fn receive(id: u64, mut stream: &TcpStream, handle: &Handle) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (Envelope { from, address, to }, packet) = frame::read(&mut reader)?;
        if to != id {
            // A cluster has a member at this address, so this node must not found another.
            handle.send(Event::Input(Input::CallRejected));
            return Ok(());
        }
        handle.send(Event::Called { peer: from, address });
        match packet {
            Packet::Message(message) => {
                handle.send(Event::Input(Input::Receive { from, message: unpack(message)? }))
            }
            Packet::Snapshot { header, data } => {
                let response = install(handle, unpack(header)?, data)?;
                stream.write_all(&frame::encode(&pack(&response)?)?)?;
            }
        }
    }
}

fn install(
    handle: &Handle,
    header: InstallSnapshot<Kv>,
    data: Vec<u8>,
) -> io::Result<InstallSnapshotResponse> {
    let outcome = handle.call(|mut caller| {
        caller.snapshot = Some(Arc::new(Snapshot { meta: header.meta.clone(), data }));
        Event::Request(Box::new(|request| Input::InstallSnapshot { request, snapshot: header }), caller)
    });
    match outcome {
        Outcome::Reply(Reply::InstallFinished(response)) => Ok(response),
        _ => Err(io::Error::other("the node has stopped")),
    }
}

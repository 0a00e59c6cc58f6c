//! A minimal transport: frames with a length prefix, on pooled connections.

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;

use openconsensus::{ByteNetwork, ByteTransport, MessagePackCodec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::rows::Rows;

#[derive(Default)]
pub(crate) struct Tcp(Mutex<HashMap<u64, Vec<TcpStream>>>);

impl ByteTransport<Rows> for Tcp {
    async fn call(&self, id: u64, address: &String, body: Vec<u8>) -> io::Result<Vec<u8>> {
        let idle = self.0.lock().expect("no panic").entry(id).or_default().pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => TcpStream::connect(address).await?,
        };
        send(&mut stream, &body).await?;
        let response = receive(&mut stream).await?;
        self.0.lock().expect("no panic").entry(id).or_default().push(stream);
        Ok(response)
    }

    fn forget(&self, id: u64, _: &String) {
        self.0.lock().expect("no panic").remove(&id);
    }
}

pub(crate) async fn serve(listener: TcpListener, network: ByteNetwork<Rows, MessagePackCodec>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(respond(stream, network.clone()));
    }
}

async fn respond(mut stream: TcpStream, network: ByteNetwork<Rows, MessagePackCodec>) -> io::Result<()> {
    loop {
        let response = network.handle(receive(&mut stream).await?).await?;
        send(&mut stream, &response).await?;
    }
}

async fn send(stream: &mut TcpStream, body: &[u8]) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.write_all(&[&(body.len() as u32).to_be_bytes(), body].concat()).await
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut body = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut body).await.map(|_| body)
}

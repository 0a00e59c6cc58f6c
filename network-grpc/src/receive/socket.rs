//! `Listener`: a listening socket. On Linux, its port is free as soon as it is dropped.

use std::io;
use std::net::{Shutdown, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};

/// A TCP listener that stops listening when it is dropped.
///
/// Closing the socket is not enough: a child process that another thread is spawning shares the descriptor
/// until it executes its program.
#[derive(Debug)]
pub struct Listener(TcpListener);

impl Listener {
    /// As [`TcpListener::bind`].
    ///
    /// # Errors
    ///
    /// The operating system's.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        TcpListener::bind(address).await.map(Self)
    }

    /// As [`TcpListener::local_addr`].
    ///
    /// # Errors
    ///
    /// The operating system's.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// As [`TcpListener::accept`].
    ///
    /// # Errors
    ///
    /// The operating system's.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Some systems reject this for a listener. There, closing the last descriptor frees the port.
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn port_is_free_although_its_descriptor_is_shared() {
        let address = openconsensus_harness::free_addresses(1).unwrap()[0];
        let listener = Listener::bind(address).await.unwrap();
        let _inherited = SockRef::from(&listener.0).try_clone().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        assert_eq!(Listener::bind(address).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);

        drop(listener);
        let _restarted = Listener::bind(address).await.unwrap();
        // Calls in flight continue after a shutdown.
        accepted.write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    }
}

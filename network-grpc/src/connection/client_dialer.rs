//! `Dialer`: connections for the clients of an application's services.

use std::io;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

use crate::connection::connector::ByteStream;
use crate::connection::dns::TcpConnector;
use crate::connection::guarded::ByteCounts;
use crate::connection::keepalive::Keepalive;
#[cfg(feature = "tls")]
use crate::tls::{Subject, Tls};

/// Connects clients to the application's [`Services`](crate::Services), over slow links and with slow DNS
/// too.
///
/// A DNS lookup that exceeds the connect timeout continues and serves the next attempt, so keep one dialer
/// per client. Clones share these results.
#[derive(Clone, Debug)]
pub struct Dialer {
    tcp: TcpConnector,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
    keepalive: Keepalive,
    counts: Option<ByteCounts>,
    connect_timeout: Duration,
}

impl Default for Dialer {
    fn default() -> Self {
        Self {
            tcp: TcpConnector::default(),
            #[cfg(feature = "tls")]
            tls: None,
            keepalive: Keepalive::new(Duration::from_secs(5), Duration::from_secs(5)),
            counts: None,
            connect_timeout: Duration::MAX,
        }
    }
}

impl Dialer {
    /// Uses mutual TLS.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Pings a connection that has received nothing for `interval`, and closes it after a further `timeout`.
    /// Both default to 5 s. Recently sent data may still be in flight, and extends the timeout by up to a
    /// minute.
    #[must_use]
    pub fn with_keepalive(self, interval: Duration, timeout: Duration) -> Self {
        Self { keepalive: Keepalive::new(interval, timeout), ..self }
    }

    /// Limits each attempt to connect. Unlike the timeout of an [`Endpoint`], it fails with a
    /// [`tonic::ConnectError`], which shows that no request was sent.
    #[must_use]
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Adds the bytes of its connections to `counts`.
    #[must_use]
    pub fn with_byte_counts(self, counts: ByteCounts) -> Self {
        Self { counts: Some(counts), ..self }
    }

    /// Connects to `endpoint`, whose scheme must be `http`. Its TCP and keepalive settings are ignored. The
    /// channel reconnects automatically.
    ///
    /// # Errors
    ///
    /// The node is unreachable, or one side rejects the other's certificate.
    pub async fn connect(&self, endpoint: Endpoint) -> Result<Channel, tonic::transport::Error> {
        let (dialer, uri) = (self.clone(), endpoint.uri());
        let address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
        let is_http = uri.scheme_str() == Some("http");
        let dial = move || {
            let (limit, opening) = (dialer.connect_timeout, dialer.clone().open(is_http, address.clone()));
            async move {
                let late =
                    || io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {limit:?}"));
                tokio::time::timeout(limit, opening).await.map_err(|_| late())?
            }
        };
        self.keepalive.connect(endpoint, self.counts.clone(), dial).await
    }

    async fn open(self, is_http: bool, address: String) -> io::Result<Box<dyn ByteStream>> {
        if !is_http {
            return Err(io::Error::other("the scheme must be http; Dialer::with_tls enables TLS"));
        }
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.connect_to(Subject::AnyNode, &address).await;
        }
        Ok(Box::new(self.tcp.open(&address).await?))
    }
}

//! Stands in the place of `tls` where that feature is off: all connections are plain, and prove nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tonic::Status;

use crate::receive::rejections::Refused;

/// There is none.
#[derive(Clone, Debug)]
pub(crate) enum Tls {}

impl Tls {
    pub(crate) fn age_max(&self) -> Duration {
        match *self {}
    }
}

pub(crate) type Transport = TcpStream;

#[derive(Debug)]
pub(crate) struct Proof;

impl Proof {
    pub(crate) async fn invalidated(&self) -> String {
        std::future::pending().await
    }

    pub(crate) fn check_encrypted(&self) -> Result<(), Status> {
        Ok(())
    }

    pub(crate) fn check_node(&self, _id: &str) -> Result<(), Status> {
        Ok(())
    }

    pub(crate) fn check_client(&self) -> Result<(), Status> {
        Ok(())
    }
}

pub(crate) fn accept(
    stream: TcpStream,
    _tls: Option<&Tls>,
    _refused: &Arc<Refused>,
) -> (Transport, Arc<Proof>) {
    (stream, Arc::new(Proof))
}

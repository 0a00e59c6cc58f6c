//! Replaces the `tls` module when the feature is off. All connections are plaintext and unauthenticated.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tonic::Status;

use crate::receive::rejections::Rejections;

/// Uninhabited, so an `Option<Tls>` is always `None`.
#[derive(Clone, Debug)]
pub(crate) enum Tls {}

impl Tls {
    pub(crate) fn is_required(&self) -> bool {
        match *self {}
    }

    pub(crate) fn age_max(&self) -> Duration {
        match *self {}
    }
}

pub(crate) type Transport = TcpStream;

#[derive(Debug)]
pub(crate) struct Credentials;

impl Credentials {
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

    pub(crate) fn is_admin(&self) -> bool {
        false
    }
}

pub(crate) fn accept(
    stream: TcpStream,
    _tls: Option<&Tls>,
    _rejections: &Arc<Rejections>,
) -> (Transport, Arc<Credentials>) {
    (stream, Arc::new(Credentials))
}

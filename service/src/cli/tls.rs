//! The arguments for TLS, which nodes and clients share.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::PathBufValueParser;

use super::values::Variable;
use super::{env_name, parse_seconds};
use crate::Program;
use crate::process::outcome::{Failure, Result};
use crate::tls::Tls;

/// The certificate files and the connection age limit.
#[derive(Clone, Debug, Args)]
pub struct TlsArgs<P: Program> {
    /// Enable TLS with this certificate
    #[arg(
        long,
        help_heading = "TLS",
        env = env_name::<P>("TLS_CERT"),
        value_name = "FILE",
        value_parser = Variable(PathBufValueParser::new()),
        requires_all = ["tls_key", "tls_ca"]
    )]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(
        long,
        help_heading = "TLS",
        env = env_name::<P>("TLS_KEY"),
        value_name = "FILE",
        value_parser = Variable(PathBufValueParser::new()),
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
    /// Trusted CA certificates and their CRLs
    #[arg(
        long,
        help_heading = "TLS",
        env = env_name::<P>("TLS_CA"),
        value_name = "FILE",
        value_parser = Variable(PathBufValueParser::new()),
        requires = "tls_cert"
    )]
    tls_ca: Option<PathBuf>,
    /// Maximum connection age in seconds, and so the delay of a revocation. Use the same value on nodes and
    /// clients
    #[arg(
        long,
        help_heading = "TLS",
        env = env_name::<P>("TLS_CONNECTION_SECONDS"),
        default_value = "600",
        value_name = "SECONDS",
        value_parser = parse_seconds
    )]
    tls_connection_seconds: Duration,
    #[arg(skip)]
    program: PhantomData<fn() -> P>,
}

impl<P: Program> TlsArgs<P> {
    /// Loads the certificates, or returns `None` without `--tls-cert`. With `optional`, plaintext is allowed
    /// too.
    ///
    /// # Errors
    ///
    /// A file cannot be read or used.
    pub fn tls(&self, cluster: &str, optional: bool) -> Result<Option<Tls>> {
        let (Some(cert), Some(key), Some(ca)) = (&self.tls_cert, &self.tls_key, &self.tls_ca) else {
            return Ok(None);
        };
        load([cert, key, ca], cluster, optional, self.tls_connection_seconds).map(Some)
    }
}

#[cfg(feature = "tls")]
fn load([cert, key, ca]: [&PathBuf; 3], cluster: &str, optional: bool, age: Duration) -> Result<Tls> {
    let connection_age_ms_max = crate::proto::millis(age);
    let config = crate::TlsConfig::new(cluster, cert, key, ca);
    Tls::new(crate::TlsConfig { optional, connection_age_ms_max, ..config }).map_err(Failure::usage)
}

#[cfg(not(feature = "tls"))]
fn load(_: [&PathBuf; 3], _: &str, _: bool, _: Duration) -> Result<Tls> {
    Err(Failure::usage("this program was built without the feature `tls`"))
}

//! The arguments for TLS, which nodes and clients share.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use openconsensus_network_grpc::{Tls, TlsConfig};

use crate::cli::parse_seconds;
use crate::outcome::{Failure, Result};

/// Where the certificates are.
#[derive(Clone, Debug, Args)]
pub struct TlsArgs {
    /// Enable TLS with this certificate
    #[arg(long, help_heading = "TLS", env = "KV_TLS_CERT", value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, help_heading = "TLS", env = "KV_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Trusted CA certificates and their CRLs
    #[arg(long, help_heading = "TLS", env = "KV_TLS_CA", value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// Maximum connection age in seconds, and so the delay of a revocation. Use the same value on nodes and clients
    #[arg(
        long,
        help_heading = "TLS",
        env = "KV_TLS_CONNECTION_SECONDS",
        default_value = "600",
        value_name = "SECONDS",
        value_parser = parse_seconds
    )]
    tls_connection_seconds: Duration,
}

impl TlsArgs {
    /// What they come to, if they were given.
    ///
    /// # Errors
    ///
    /// A file cannot be read or used.
    pub fn tls(&self, cluster: &str, optional: bool) -> Result<Option<Tls>> {
        let (Some(cert), Some(key), Some(ca)) = (&self.tls_cert, &self.tls_key, &self.tls_ca) else {
            return Ok(None);
        };
        let connection_age_ms_max =
            u64::try_from(self.tls_connection_seconds.as_millis()).unwrap_or(u64::MAX);
        let config = TlsConfig { optional, connection_age_ms_max, ..TlsConfig::new(cluster, cert, key, ca) };
        Tls::new(config).map(Some).map_err(Failure::usage)
    }
}

//! TLS with and without the feature, so that other modules need no `cfg`.

pub(crate) use implementation::*;

#[cfg(feature = "tls")]
mod implementation {
    use std::time::Duration;

    use openconsensus::{EntryCodec, TypeConfig};
    use openconsensus_network_grpc::{Dialer, GrpcConfig, GrpcNetwork, GrpcServer, Subject};
    pub(crate) use openconsensus_network_grpc::{Tls, TlsStatus};

    use crate::process::outcome::{Failure, Result};

    pub(crate) fn is_optional(tls: &Tls) -> bool {
        tls.config().optional
    }

    pub(crate) fn connection_age_max(tls: &Tls) -> Duration {
        Duration::from_millis(tls.config().connection_age_ms_max)
    }

    pub(crate) fn with_shared_node_identity(tls: Tls) -> Tls {
        tls.with_shared_node_identity()
    }

    pub(crate) fn secure_dialer(dialer: Dialer, tls: &Tls) -> Dialer {
        dialer.with_tls(tls.clone())
    }

    pub(crate) fn secure_server(server: GrpcServer, tls: &Tls) -> GrpcServer {
        server.with_tls(tls.clone())
    }

    pub(crate) fn secure_network<C: TypeConfig<NodeId = u64, Node = String>, K: EntryCodec<C>>(
        config: GrpcConfig,
        tls: &Tls,
        id: u64,
    ) -> Result<GrpcNetwork<C, K>> {
        GrpcNetwork::with_connector(config, tls.clone(), id).map_err(Failure::refused)
    }

    /// Checks that the certificate has the names that peers and clients verify, and the client name for calls
    /// to other nodes.
    pub(crate) fn check_names(tls: &Tls, id: u64) -> Result<()> {
        for subject in [Subject::Node(&id.to_string()), Subject::AnyNode, Subject::Client] {
            tls.check_own(subject).map_err(Failure::usage)?;
        }
        Ok(())
    }
}

#[cfg(not(feature = "tls"))]
mod implementation {
    use std::time::{Duration, SystemTime};

    use openconsensus::{EntryCodec, TypeConfig};
    use openconsensus_network_grpc::{Dialer, GrpcConfig, GrpcNetwork, GrpcServer};

    use crate::process::outcome::Result;

    /// Has no values, because the feature `tls` is off.
    #[derive(Clone, Debug)]
    pub enum Tls {}

    /// Never constructed, because the feature `tls` is off.
    #[derive(Debug)]
    pub struct TlsStatus {
        pub(crate) error: Option<String>,
        pub(crate) reload_error: Option<String>,
        pub(crate) certificate_expires: SystemTime,
        pub(crate) ca_expires: Option<SystemTime>,
    }

    impl Tls {
        pub(crate) async fn status(&self) -> TlsStatus {
            match *self {}
        }
    }

    pub(crate) fn is_optional(tls: &Tls) -> bool {
        match *tls {}
    }

    pub(crate) fn connection_age_max(tls: &Tls) -> Duration {
        match *tls {}
    }

    pub(crate) fn with_shared_node_identity(tls: Tls) -> Tls {
        tls
    }

    pub(crate) fn secure_dialer(_: Dialer, tls: &Tls) -> Dialer {
        match *tls {}
    }

    pub(crate) fn secure_server(_: GrpcServer, tls: &Tls) -> GrpcServer {
        match *tls {}
    }

    pub(crate) fn secure_network<C: TypeConfig, K: EntryCodec<C>>(
        _: GrpcConfig,
        tls: &Tls,
        _: u64,
    ) -> Result<GrpcNetwork<C, K>> {
        match *tls {}
    }

    pub(crate) fn check_names(tls: &Tls, _: u64) -> Result<()> {
        match *tls {}
    }
}

//! The TLS flags of the service crate, with the environment variables of `kv`.

/// The certificate, key and CA files.
pub type TlsArgs = openconsensus_service::cli::TlsArgs<crate::KvProgram>;

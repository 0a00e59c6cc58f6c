//! `kv certs`, from the service crate.

pub use openconsensus_service::cli::certs as run;

/// The flags of `kv certs`.
pub type CertsArgs = openconsensus_service::cli::CertsArgs<crate::KvProgram>;

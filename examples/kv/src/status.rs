//! `kv status`, from the service crate.

pub use openconsensus_service::cli::{status as run, table};
pub use openconsensus_service::client::status::{ClusterStatus, MemberStatus, cluster_status};

/// The flags of `kv status`.
pub type StatusArgs = openconsensus_service::cli::StatusArgs<crate::KvProgram>;

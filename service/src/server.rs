//! The administration service, and helpers for the streaming calls of an application's own gRPC services.

mod admin;
pub(crate) mod admin_service;
mod any_raft;
mod backup;
pub(crate) mod concurrency;
mod control;
pub(crate) mod disk_space;
pub(crate) mod failures;
mod health;
pub(crate) mod history;
pub(crate) mod intake;
pub(crate) mod node_info;
pub(crate) mod outcomes;
pub mod outgoing;
mod positions;
pub(crate) mod status;
mod streams;

pub(crate) use admin::{AdminCalls, LEADER_ONLY, NetworkStatus, RESTRICTED};
pub(crate) use admin_service::AdminService;
pub(crate) use any_raft::{AnyRaft, ChangeErrorKind};
pub(crate) use concurrency::ConcurrencyLimit;
pub(crate) use disk_space::ensure_disk_space;
pub(crate) use intake::Intake;
pub use intake::RequestPermits;
pub(crate) use node_info::NodeInfo;
pub(crate) use outcomes::Outcomes;
pub(crate) use status::DiskBytes;
pub(crate) use status::Findings;
pub use streams::serve_stream;

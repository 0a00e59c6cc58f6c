//! Turns a state machine into an operable service.
//!
#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]
// The print macros panic on a closed pipe.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod address;
mod alerts;
mod application;
pub mod autopilot;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
#[cfg(feature = "dashboard")]
mod dashboard;
mod grpc;
mod http;
mod metrics;
pub mod node;
#[cfg(all(feature = "snapshot-store", any(feature = "fjall", feature = "redb")))]
pub mod outgrow;
mod payload;
pub mod process;
mod profile;
pub mod proto;
pub mod repair;
pub mod server;
pub mod settings;
pub mod store;
pub mod testing;
mod tls;
mod typed;
#[doc(hidden)]
pub mod unstable;

pub use application::{Application, CommandOf, ResponseOf};
pub use autopilot::Autopilot;
#[cfg(feature = "cli")]
pub use cli::{main, main_with, main_with_store};
pub use client::{
    Admin, Applied, Client, ClientError, ClientOptions, Gap, Program, SubscribeError, Subscription,
};
pub use node::{Leader, Node, NodeBuilder, NodeHandle, Service};
pub use openconsensus::{
    Config, Freshness, LogId, LogTime, RemovedField, Schema, SnapshotPolicy, Stamp, Tuning, WriteError,
};
pub use openconsensus_network_grpc::Services;
#[cfg(feature = "tls")]
pub use openconsensus_network_grpc::{Tls, TlsConfig};
#[cfg(feature = "snapshot-store")]
pub use openconsensus_snapshot_store::State;
pub use openconsensus_store_state::BoxError;
pub use process::outcome::{Exit, Failure as Error};
pub use profile::Profile;
#[cfg(feature = "snapshot-store")]
pub use store::InMemory;
pub use store::{NodeTypes, Store};
pub use typed::{Recorded, RecordedReader};

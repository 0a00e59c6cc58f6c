//! `kv`: a replicated key-value store on openconsensus. One binary is server, client and admin tool.

#![forbid(unsafe_code)]
// The print macros panic on a closed pipe; `outcome::write_line` does not.
#![deny(clippy::print_stdout)]

pub mod bench;
pub mod certs;
pub mod cli;
pub mod client;
pub mod commands;
pub mod demo;
pub mod disk;
pub mod export;
pub mod import;
mod legacy;
pub mod log;
mod migrate;
pub mod outcome;
pub mod process;
pub mod proto;
pub mod repair;
pub mod serve;
pub mod service;
pub mod status;
pub mod tls;
pub mod via;

use cli_common::progress;
pub use cli_common::{format, logging};
pub use openconsensus_service::{address, grpc, http, settings};

use openconsensus_service::{Profile, Program};

/// The names under which the service crate runs `kv`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct KvProgram;

impl Program for KvProgram {
    const PROFILE: Profile = Profile::new("kv", env!("CARGO_PKG_VERSION"))
        .with_own_admin_service(proto::kv_server::SERVICE_NAME, "kv-forward");

    type Client = client::Client;

    fn amend_status(status: serde_json::Value) -> serde_json::Value {
        legacy::with_queue_keys(status)
    }
}

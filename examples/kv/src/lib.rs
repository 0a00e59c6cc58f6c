//! `kv`: a replicated key-value store on openconsensus. One binary is server, client and admin tool.

#![forbid(unsafe_code)]
// The print macros panic on a closed pipe; `outcome::write_line` does not.
#![deny(clippy::print_stdout)]

pub mod bench;
pub mod cli;
pub mod client;
pub mod commands;
pub mod demo;
pub mod export;
pub mod import;
mod migrate;
pub mod outcome;
pub mod proto;
pub mod serve;
pub mod service;

use cli_common::{format, progress};
use openconsensus_service::{Profile, Program};

/// The names under which the service crate runs `kv`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct KvProgram;

impl Program for KvProgram {
    const PROFILE: Profile = Profile::new("kv", env!("CARGO_PKG_VERSION"));

    type Client = client::Client;
}

//! `kv`: a replicated key-value store on openconsensus. One program is node, client and tool.

#![forbid(unsafe_code)]
// Panics when the reader of the output has gone: `outcome::write_line` does not.
#![deny(clippy::print_stdout)]

pub mod address;
pub mod bench;
pub mod certs;
pub mod cli;
pub mod client;
pub mod commands;
mod dashboard;
pub mod demo;
pub mod disk;
pub mod export;
pub mod grpc;
pub mod http;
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
pub mod settings;
pub mod status;
pub mod tls;
pub mod via;

use cli_common::progress;
pub use cli_common::{format, logging};

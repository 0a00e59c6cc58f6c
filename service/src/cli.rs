//! The flags and subcommands of a service, on clap.
//!
//! [`main`] is a whole program. A program with commands of its own flattens [`Command`], or only
//! [`AdminCommand`] and [`RepairCommand`].

mod advance_time;
pub(crate) mod autopilot;
pub(crate) mod backup;
#[cfg(feature = "certs")]
pub(crate) mod certs;
mod client;
mod commands;
pub(crate) mod compare;
pub(crate) mod control;
pub(crate) mod data;
pub(crate) mod log;
pub(crate) mod member;
mod new_cluster;
mod program;
mod readmit;
pub(crate) mod recover;
mod serve;
mod source;
pub(crate) mod status;
mod tls;
mod values;
pub(crate) mod zones;

use std::time::Duration;

use futures::future::BoxFuture;

use crate::Program;
use crate::process::outcome::{Exit, Failure};

use backup::{BackupArgs, RestoreArgs, backup, restore};
#[cfg(feature = "certs")]
use certs::{CertsArgs, certs};
pub use client::ClientArgs;
pub use commands::{AdminCommand, CompletionsArgs, RepairCommand, completions};
use compare::{CompareArgs, compare};
use control::{
    CampaignArgs, ClearDivergenceArgs, ConfigArgs, ForgetLeaderArgs, PauseArgs, PurgeArgs, SnapshotArgs,
    campaign, clear_divergence, config, elections, forget_leader, heartbeats, purge, snapshot,
};
use data::{QueryArgs, SubscribeArgs, WriteArgs, query, subscribe, write};
use log::{LogArgs, log};
use member::{MemberArgs, TransferArgs, member, transfer};
pub use program::{Command, GlobalArgs, main, main_with, main_with_store};
use recover::{RecoverArgs, recover};
pub use serve::ServeArgs;
use status::{StatusArgs, status};
pub use tls::TlsArgs;
pub use values::parse;
use zones::{ZonesArgs, zones};

/// The part of a command that does not depend on the program. It is boxed, so that it is compiled once and
/// not in each program.
type Run = BoxFuture<'static, Result<Exit, Failure>>;

/// The meaning of each exit code, for the end of a help text.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  a negative result, such as a missing key or a failed comparison, or a local error
  2  invalid command line
  3  no node could serve the request in time, or the listen address is not available yet; it had no effect
  4  outcome unknown: the request may have taken effect, or may still
  5  refused: the request had no effect, and a retry is rejected too
  6  the node has stopped because its disk, its state machine or one of its loops failed";

/// Parses a decimal number of seconds.
///
/// # Errors
///
/// `text` is not a number from 0.001 to 86400.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let seconds: f64 = text.parse().map_err(|_| format!("{text:?} is not a number of seconds"))?;
    if !(0.001..=86_400.0).contains(&seconds) {
        return Err(format!("{text} s is out of range: from 0.001 to 86400"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// The program's environment variable with this suffix, such as `KV_ENDPOINTS`.
///
/// The name is leaked, because clap needs a static string. That happens once for each flag when the command
/// line is parsed.
fn env_name<P: Program>(suffix: &str) -> &'static str {
    format!("{}_{suffix}", P::PROFILE.prefix().to_uppercase()).leak()
}

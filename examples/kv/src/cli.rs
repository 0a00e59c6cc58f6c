//! The command line.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use cli_common::compact::{self, CompactArgs};
use openconsensus_service::cli::EXIT_CODES;

use crate::commands::{
    CampaignArgs, CasArgs, ConfigArgs, DeleteArgs, ForgetLeaderArgs, GetArgs, MemberArgs, PauseArgs,
    PurgeArgs, PutArgs, ScanArgs, SnapshotArgs, TransferArgs, WatchArgs,
};
use crate::outcome::{Exit, Result, say};
use crate::{bench, certs, commands, demo, export, import, log, migrate, repair, serve, status};

pub use openconsensus_service::cli::parse_seconds;

/// How a client command reaches the cluster.
pub type ClientArgs = openconsensus_service::cli::ClientArgs<crate::KvProgram>;

/// A replicated key-value store: node, client and tool
#[derive(Debug, Parser)]
#[command(name = "kv", version, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Cli {
    /// Log filter for standard error: a level, or for example kv=debug,warn. Default: info for `serve`, otherwise warn
    #[arg(long, global = true, env = "KV_LOG", value_name = "FILTER")]
    log: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Serve(Box<serve::ServeArgs>),
    /// Set a key to a value
    Put(PutArgs),
    /// Print the value of a key
    Get(GetArgs),
    /// Remove a key
    Delete(DeleteArgs),
    /// Set or remove a key if it has an expected value
    Cas(CasArgs),
    /// Print the keys of a range with their values
    Scan(ScanArgs),
    /// Print changes of a key, or of a range, as they happen
    Watch(WatchArgs),
    /// Put pairs from a file or standard input
    Import(import::ImportArgs),
    /// Write all pairs, or those of a range, to a file or standard output
    Export(export::ExportArgs),
    /// Write a backup of a running cluster to a file
    Backup(repair::BackupArgs),
    /// Create a new cluster from a backup
    Restore(repair::RestoreArgs),
    /// Create a new cluster from the survivors after a permanent loss of quorum
    Recover(repair::RecoverArgs),
    /// Convert the data directory of a stopped node from storage format 1
    Migrate(migrate::MigrateArgs),
    /// Shrink the database files of a stopped node
    Compact(CompactArgs),
    /// Show the nodes, their roles, terms and log positions
    Status(status::StatusArgs),
    /// Add, promote, demote, replace, move, remove or list members
    Member(MemberArgs),
    /// Transfer leadership to another voter
    Transfer(TransferArgs),
    /// Build a snapshot on a node
    Snapshot(SnapshotArgs),
    /// Purge the log of a node up to its snapshot: for a disk that is nearly full
    Purge(PurgeArgs),
    /// Force an election, even against a healthy leader (`Raft::force_campaign`). Prefer `transfer`
    Campaign(CampaignArgs),
    /// Pause or resume a node's election timer, for maintenance
    Elections(PauseArgs),
    /// Pause or resume a leader's heartbeats, for tests
    Heartbeats(PauseArgs),
    /// Show or change the timeouts, limits and log filter of a running node
    Config(ConfigArgs),
    /// Make a node forget a leader that is known to be down, so that it can vote at once
    ForgetLeader(ForgetLeaderArgs),
    /// Create a test CA and certificates for nodes and clients
    Certs(certs::CertsArgs),
    /// Inspect or verify the log of a stopped node
    Log(log::LogArgs),
    /// Measure throughput and latency
    Bench(bench::BenchArgs),
    /// Kill the leader repeatedly under load, and verify that no acknowledged write is lost
    Demo(demo::DemoArgs),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Runs the program to its end.
pub fn main(cli: Cli) -> ExitCode {
    let node = match &cli.command {
        Command::Serve(args) => Some(args.clone()),
        _ => None,
    };
    let filter = cli.log.as_deref().unwrap_or(if node.is_some() { "info" } else { "warn" });
    let runtime = || node.map_or_else(tokio::runtime::Runtime::new, |args| args.runtime());
    cli_common::program::run("kv", filter, runtime, run(cli.command))
}

async fn run(command: Command) -> Result<Exit> {
    match command {
        Command::Serve(args) => serve::run(*args).await,
        Command::Put(args) => commands::put(args).await,
        Command::Get(args) => commands::get(args).await,
        Command::Delete(args) => commands::delete(args).await,
        Command::Cas(args) => commands::cas(args).await,
        Command::Scan(args) => commands::scan(args).await,
        Command::Watch(args) => commands::watch(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Export(args) => export::run(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Member(args) => commands::member(args).await,
        Command::Transfer(args) => commands::transfer(args).await,
        Command::Snapshot(args) => commands::snapshot(args).await,
        Command::Purge(args) => commands::purge(args).await,
        Command::Campaign(args) => commands::campaign(args).await,
        Command::Elections(args) => commands::elections(args).await,
        Command::Heartbeats(args) => commands::heartbeats(args).await,
        Command::Config(args) => commands::config(args).await,
        Command::ForgetLeader(args) => commands::forget_leader(args).await,
        Command::Backup(args) => repair::backup(args).await,
        Command::Restore(args) => repair::restore(args).await,
        Command::Recover(args) => repair::recover(args).await,
        Command::Migrate(args) => migrate::run(&args),
        Command::Compact(args) => migrate::check_not_interrupted(&args.data_dir)
            .and_then(|()| compact::run(&args, &["state.redb", "log.redb"])),
        Command::Certs(args) => certs::run(&args),
        Command::Log(args) => log::log(args),
        Command::Bench(args) => bench::run(args).await,
        Command::Demo(args) => demo::run(args).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kv", &mut script);
            say!("{}", String::from_utf8_lossy(&script).trim_end()).map(|()| Exit::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// Whatever came behind them in the help stood there too.
    #[test]
    fn only_options_of_tls_are_shown_as_such() {
        for command in Cli::command().get_subcommands() {
            for argument in command.get_arguments() {
                let is_shown = argument.get_help_heading() == Some("TLS");
                let name = argument.get_id().as_str();
                assert_eq!(is_shown, name.starts_with("tls"), "{name} of {command}");
            }
        }
    }

    #[test]
    fn seconds_are_decimal_and_in_range() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["", "x", "0", "-1", "1e9", "NaN"] {
            assert!(parse_seconds(wrong).is_err(), "{wrong}");
        }
    }
}

//! The command line.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use cli_common::compact::{self, CompactArgs};
use openconsensus_service::cli::{
    AdminCommand, CompletionsArgs, EXIT_CODES, GlobalArgs, RepairCommand, completions,
};

use crate::commands::{CasArgs, DeleteArgs, GetArgs, PutArgs, ScanArgs, WatchArgs};
use crate::outcome::{Exit, Result};
use crate::{KvProgram, bench, commands, demo, export, import, migrate, serve};

pub use openconsensus_service::cli::parse_seconds;

/// The connection flags of a client command.
pub type ClientArgs = openconsensus_service::cli::ClientArgs<KvProgram>;

/// A replicated key-value store: server, client and admin tool
#[derive(Debug, Parser)]
#[command(name = "kv", version, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    global: GlobalArgs<KvProgram>,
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
    /// Import key-value pairs from a file or standard input
    Import(import::ImportArgs),
    /// Export all pairs, or a range, to a file or standard output
    Export(export::ExportArgs),
    #[command(flatten)]
    Repair(RepairCommand<KvProgram>),
    /// Convert the data directory of a stopped node from storage format 1
    Migrate(migrate::MigrateArgs),
    /// Shrink the database files of a stopped node
    Compact(CompactArgs),
    #[command(flatten)]
    Admin(AdminCommand<KvProgram>),
    /// Measure throughput and latency
    Bench(bench::BenchArgs),
    /// Kill the leader repeatedly under load, and verify that no acknowledged write is lost
    Demo(demo::DemoArgs),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
}

/// Runs the command and returns its exit code.
pub fn main(cli: Cli) -> ExitCode {
    let node_runtime = match &cli.command {
        Command::Serve(args) => Some(args.runtime()),
        _ => None,
    };
    cli.global.run(node_runtime, run(cli.command))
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
        Command::Admin(command) => command.run().await,
        Command::Repair(command) => command.run(&serve::KvStore::OFFLINE).await,
        Command::Migrate(args) => migrate::run(&args),
        Command::Compact(args) => migrate::check_not_interrupted(&args.data_dir)
            .and_then(|()| compact::run(&args, &["state.redb", "log.redb"])),
        Command::Bench(args) => bench::run(args).await,
        Command::Demo(args) => demo::run(args).await,
        Command::Completions(args) => completions(&args, Cli::command()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// A help heading of flattened options must not leak to the options that follow them.
    #[test]
    fn tls_heading_lists_only_tls_options() {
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
        for invalid in ["", "x", "0", "-1", "1e9", "NaN"] {
            assert!(parse_seconds(invalid).is_err(), "{invalid}");
        }
    }
}

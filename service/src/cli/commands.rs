//! The groups of subcommands that any service can flatten into its own.

use clap::{Args, Subcommand};

use super::advance_time::{AdvanceTimeArgs, advance_time};
use super::{
    BackupArgs, CampaignArgs, ClearDivergenceArgs, CompareArgs, ConfigArgs, ForgetLeaderArgs, LogArgs,
    MemberArgs, PauseArgs, PurgeArgs, RecoverArgs, RestoreArgs, SnapshotArgs, StatusArgs, TransferArgs,
    ZonesArgs,
};
use crate::process::outcome::{Exit, Result, say};
use crate::{Program, Store, alerts};

/// The admin commands that need no store.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum AdminCommand<P: Program> {
    /// Show the nodes, their roles, terms and log positions
    Status(StatusArgs<P>),
    /// Add, promote, demote, replace, move, remove or list members
    Member(MemberArgs<P>),
    /// Transfer leadership to another voter
    Transfer(TransferArgs<P>),
    /// Check that all members have the same state
    Compare(CompareArgs<P>),
    /// Let a node that has diverged serve its state again
    ClearDivergence(ClearDivergenceArgs<P>),
    /// Move log time forward to the leader's clock, which ends leases and sessions that much sooner
    AdvanceTime(AdvanceTimeArgs<P>),
    /// Build a snapshot on a node
    Snapshot(SnapshotArgs<P>),
    /// Purge the log of a node up to its latest snapshot or flush: for a disk that is nearly full
    Purge(PurgeArgs<P>),
    /// Force an election, even against a healthy leader (`Raft::force_campaign`). Prefer `transfer`
    Campaign(CampaignArgs<P>),
    /// Pause or resume a node's election timer, for maintenance
    Elections(PauseArgs<P>),
    /// Pause or resume a leader's heartbeats, for tests
    Heartbeats(PauseArgs<P>),
    /// Show or change the timeouts, limits and log filter of a running node
    Config(ConfigArgs<P>),
    /// Make a node forget a leader that is known to be down, so that it can vote at once
    ForgetLeader(ForgetLeaderArgs<P>),
    /// Create a test CA and certificates for nodes and clients
    #[cfg(feature = "certs")]
    Certs(super::CertsArgs<P>),
    /// Print Prometheus alert rules for the nodes' metrics
    Alerts,
    /// Show or assign zones, or set in how many a write must be durable
    Zones(ZonesArgs<P>),
}

impl<P: Program> AdminCommand<P> {
    /// Runs the command.
    ///
    /// # Errors
    ///
    /// Those of the command, with its exit code.
    pub async fn run(self) -> Result<Exit> {
        match self {
            Self::Status(args) => super::status(args).await,
            Self::Member(args) => super::member(args).await,
            Self::Zones(args) => super::zones(args).await,
            Self::Transfer(args) => super::transfer(args).await,
            Self::Compare(args) => super::compare(args).await,
            Self::AdvanceTime(args) => advance_time(args).await,
            Self::Snapshot(args) => super::snapshot(args).await,
            Self::Purge(args) => super::purge(args).await,
            Self::Campaign(args) => super::campaign(args).await,
            Self::Elections(args) => super::elections(args).await,
            Self::Heartbeats(args) => super::heartbeats(args).await,
            Self::Config(args) => super::config(args).await,
            Self::ClearDivergence(args) => super::clear_divergence(args).await,
            Self::ForgetLeader(args) => super::forget_leader(args).await,
            #[cfg(feature = "certs")]
            Self::Certs(args) => super::certs(&args),
            Self::Alerts => say!("{}", alerts::rules(&P::PROFILE).trim_end()).map(|()| Exit::Done),
        }
    }
}

/// The admin commands that need the store.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum RepairCommand<P: Program> {
    /// Write a backup of a running cluster to a file
    Backup(BackupArgs<P>),
    /// Create a new cluster from a backup
    Restore(RestoreArgs),
    /// Create a new cluster from the survivors after a permanent loss of quorum
    Recover(RecoverArgs),
    /// Inspect or verify the log of a stopped node
    Log(LogArgs),
}

impl<P: Program> RepairCommand<P> {
    /// Runs the command for nodes on `store`.
    ///
    /// # Errors
    ///
    /// Those of the command, with its exit code.
    pub async fn run<S: Store>(self, store: &S) -> Result<Exit> {
        match self {
            Self::Backup(args) => super::backup::<P, S>(args).await,
            Self::Restore(args) => super::restore(args, &P::PROFILE, store).await,
            Self::Recover(args) => super::recover(args, &P::PROFILE, store).await,
            Self::Log(args) => super::log(args, store),
        }
    }
}

/// `completions`.
#[derive(Clone, Debug, Args)]
pub struct CompletionsArgs {
    /// The shell
    shell: clap_complete::Shell,
}

/// Prints a completion script for `program`.
///
/// # Errors
///
/// Standard output cannot be written.
pub fn completions(args: &CompletionsArgs, mut program: clap::Command) -> Result<Exit> {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(args.shell, &mut program, name, &mut script);
    say!("{}", String::from_utf8_lossy(&script).trim_end()).map(|()| Exit::Done)
}

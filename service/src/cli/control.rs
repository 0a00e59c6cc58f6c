//! The commands that control one node: `snapshot`, `purge`, `campaign`, `elections`, `heartbeats`, `forget-leader` and
//! `config`.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::json;

use super::values::trimmed;
use crate::Program;
use crate::address::parse_address;
use crate::cli::ClientArgs;
use crate::client::Admin;
use crate::process::outcome::{Exit, Result, say};

/// The flags of a command that targets one node.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// The target node; by default the first endpoint
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_address))]
    node: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl<P: Program> NodeArgs<P> {
    async fn client(&self) -> Result<Admin> {
        let admin = self.client.admin()?;
        admin.check().await?;
        Ok(admin)
    }

    fn node(&self) -> &str {
        self.node.as_deref().unwrap_or(self.client.first_endpoint())
    }

    fn print(&self, text: &str, json: &serde_json::Value) -> Result<()> {
        if self.json { say!("{json}") } else { say!("{text}") }
    }
}

/// `snapshot`.
#[derive(Clone, Debug, Args)]
pub struct SnapshotArgs<P: Program> {
    #[command(flatten)]
    node: NodeArgs<P>,
}

/// `purge`.
#[derive(Clone, Debug, Args)]
pub struct PurgeArgs<P: Program> {
    #[command(flatten)]
    node: NodeArgs<P>,
    /// The index of the last entry to purge; by default the last one in the snapshot
    upto: Option<u64>,
}

/// `campaign`.
#[derive(Clone, Debug, Args)]
pub struct CampaignArgs<P: Program> {
    #[command(flatten)]
    node: NodeArgs<P>,
}

/// `elections` and `heartbeats`.
#[derive(Clone, Debug, Args)]
pub struct PauseArgs<P: Program> {
    #[command(subcommand)]
    command: PauseCommand<P>,
}

#[derive(Clone, Debug, Subcommand)]
enum PauseCommand<P: Program> {
    /// Pause until `resume` or a restart
    Pause(NodeArgs<P>),
    /// End a pause
    Resume(NodeArgs<P>),
}

impl<P: Program> PauseArgs<P> {
    fn split(&self) -> (bool, &NodeArgs<P>) {
        match &self.command {
            PauseCommand::Pause(node) => (true, node),
            PauseCommand::Resume(node) => (false, node),
        }
    }
}

/// `forget-leader`.
#[derive(Clone, Debug, Args)]
pub struct ForgetLeaderArgs<P: Program> {
    #[command(flatten)]
    node: NodeArgs<P>,
}

/// `config`.
#[derive(Clone, Debug, Args)]
pub struct ConfigArgs<P: Program> {
    #[command(subcommand)]
    command: ConfigCommand<P>,
}

#[derive(Clone, Debug, Subcommand)]
enum ConfigCommand<P: Program> {
    /// Show all settings that can be changed at runtime
    Show(NodeArgs<P>),
    /// Change settings until the node restarts. To keep them, also pass them to `serve`
    Set {
        #[command(flatten)]
        node: NodeArgs<P>,
        /// Options of `serve` without the dashes, such as snapshot-after=1000 or log=debug. An empty value restores
        /// a derived default
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_change)]
        changes: Vec<(String, String)>,
    },
}

fn parse_change(text: &str) -> std::result::Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Builds a snapshot.
///
/// # Errors
///
/// Those of the client.
pub async fn snapshot<P: Program>(args: SnapshotArgs<P>) -> Result<Exit> {
    let args = args.node;
    let snapshot = args.client().await?.snapshot(args.node()).await?;
    let size = snapshot.size_bytes.map_or_else(String::new, |bytes| format!(" and has {bytes} bytes"));
    let text = format!(
        "{} has a snapshot that ends with entry {} of term {}{size}",
        args.node(),
        snapshot.index,
        snapshot.term
    );
    let json = json!({ "index": snapshot.index, "term": snapshot.term, "size_bytes": snapshot.size_bytes });
    args.print(&text, &json)?;
    Ok(Exit::Done)
}

/// Purges the log of a node.
///
/// # Errors
///
/// Those of the client.
pub async fn purge<P: Program>(args: PurgeArgs<P>) -> Result<Exit> {
    let (args, upto) = (args.node, args.upto);
    let (index, term) = args.client().await?.purge(args.node(), upto).await?;
    let text = format!("the log of {} is purged up to entry {index} of term {term}", args.node());
    args.print(&text, &json!({ "index": index, "term": term }))?;
    Ok(Exit::Done)
}

/// Forces a node to start an election.
///
/// # Errors
///
/// Those of the client. The exit code is [`Exit::Negative`] if the node is not elected.
pub async fn campaign<P: Program>(args: CampaignArgs<P>) -> Result<Exit> {
    let args = args.node;
    let term = args.client().await?.campaign(args.node()).await?;
    args.print(&format!("{} leads in term {term}", args.node()), &json!({ "term": term }))?;
    Ok(Exit::Done)
}

/// Pauses or resumes a node's election timer.
///
/// # Errors
///
/// Those of the client.
pub async fn elections<P: Program>(args: PauseArgs<P>) -> Result<Exit> {
    let (pause, args) = args.split();
    args.client().await?.pause_elections(args.node(), pause).await?;
    let what = if pause { "starts no elections on its own" } else { "starts elections on its own again" };
    args.print(&format!("{} {what}", args.node()), &json!({ "elections_paused": pause }))?;
    Ok(Exit::Done)
}

/// Pauses or resumes the heartbeats that a node sends as leader.
///
/// # Errors
///
/// Those of the client.
pub async fn heartbeats<P: Program>(args: PauseArgs<P>) -> Result<Exit> {
    let (pause, args) = args.split();
    args.client().await?.pause_heartbeats(args.node(), pause).await?;
    let what =
        if pause { "sends no heartbeats while it leads" } else { "sends heartbeats again while it leads" };
    args.print(&format!("{} {what}", args.node()), &json!({ "heartbeats_paused": pause }))?;
    Ok(Exit::Done)
}

/// Makes a node forget its leader.
///
/// # Errors
///
/// Those of the client.
pub async fn forget_leader<P: Program>(args: ForgetLeaderArgs<P>) -> Result<Exit> {
    let args = args.node;
    args.client().await?.forget_leader(args.node()).await?;
    let text = format!("{} has forgotten its leader, and may vote for any candidate", args.node());
    args.print(&text, &json!({ "forgotten": true }))?;
    Ok(Exit::Done)
}

/// Shows or changes a node's timeouts, limits and log filter.
///
/// # Errors
///
/// Those of the client.
pub async fn config<P: Program>(args: ConfigArgs<P>) -> Result<Exit> {
    let (args, changes) = match args.command {
        ConfigCommand::Show(node) => (node, BTreeMap::new()),
        ConfigCommand::Set { node, changes } => (node, changes.into_iter().collect()),
    };
    let values = args.client().await?.configure(args.node(), changes).await?;
    let lines: Vec<String> = values.iter().map(|(name, value)| format!("{name}={value}")).collect();
    args.print(&lines.join("\n"), &json!(values))?;
    Ok(Exit::Done)
}

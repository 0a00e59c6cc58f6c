//! The commands that control one node: `snapshot`, `purge`, `campaign`, `elections`, `heartbeats`,
//! `forget-leader`, `clear-divergence` and `config`.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::values::trimmed;
use crate::Program;
use crate::address::parse_address;
use crate::cli::{ClientArgs, Run};
use crate::client::{Admin, SnapshotTaken};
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
    async fn run(&self, action: Action) -> Result<Exit> {
        let node = self.node.as_deref().unwrap_or(self.client.first_endpoint());
        action.run(self.client.admin()?, node.to_owned(), self.json).await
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

/// `clear-divergence`.
#[derive(Clone, Debug, Args)]
pub struct ClearDivergenceArgs<P: Program> {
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
        /// Settings that `config show` lists, such as snapshot-after=1000 or log=debug. An empty value
        /// restores a derived default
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
    args.node.run(Action::Snapshot).await
}

/// Purges the log of a node.
///
/// # Errors
///
/// Those of the client.
pub async fn purge<P: Program>(args: PurgeArgs<P>) -> Result<Exit> {
    args.node.run(Action::Purge(args.upto)).await
}

/// Forces a node to start an election.
///
/// # Errors
///
/// Those of the client. The exit code is [`Exit::Negative`] if the node is not elected.
pub async fn campaign<P: Program>(args: CampaignArgs<P>) -> Result<Exit> {
    args.node.run(Action::Campaign).await
}

/// Pauses or resumes a node's election timer.
///
/// # Errors
///
/// Those of the client.
pub async fn elections<P: Program>(args: PauseArgs<P>) -> Result<Exit> {
    let (pause, args) = args.split();
    args.run(Action::PauseElections(pause)).await
}

/// Pauses or resumes the heartbeats that a node sends as leader.
///
/// # Errors
///
/// Those of the client.
pub async fn heartbeats<P: Program>(args: PauseArgs<P>) -> Result<Exit> {
    let (pause, args) = args.split();
    args.run(Action::PauseHeartbeats(pause)).await
}

/// Makes a node forget its leader.
///
/// # Errors
///
/// Those of the client.
pub async fn forget_leader<P: Program>(args: ForgetLeaderArgs<P>) -> Result<Exit> {
    args.node.run(Action::ForgetLeader).await
}

/// Clears the verdict that a node has diverged.
///
/// # Errors
///
/// Those of the client.
pub async fn clear_divergence<P: Program>(args: ClearDivergenceArgs<P>) -> Result<Exit> {
    args.node.run(Action::ClearDivergence).await
}

/// Shows or changes a node's timeouts, limits and log filter.
///
/// # Errors
///
/// Those of the client.
pub async fn config<P: Program>(args: ConfigArgs<P>) -> Result<Exit> {
    match args.command {
        ConfigCommand::Show(node) => node.run(Action::Configure(Vec::new())).await,
        ConfigCommand::Set { node, changes } => node.run(Action::Configure(changes)).await,
    }
}

/// What a command does to its node.
enum Action {
    Snapshot,
    Purge(Option<u64>),
    Campaign,
    PauseElections(bool),
    PauseHeartbeats(bool),
    ForgetLeader,
    ClearDivergence,
    Configure(Vec<(String, String)>),
}

impl Action {
    fn run(self, admin: Admin, node: String, is_json: bool) -> Run {
        Box::pin(async move {
            admin.check().await?;
            let (text, json) = self.call(&admin, &node).await?;
            if is_json { say!("{json}") } else { say!("{text}") }.map(|()| Exit::Done)
        })
    }

    /// Returns the outcome as text and as JSON.
    async fn call(self, admin: &Admin, node: &str) -> Result<(String, Value)> {
        Ok(match self {
            Self::Snapshot => {
                let SnapshotTaken { index, term, size_bytes, .. } = admin.snapshot(node).await?;
                let size = size_bytes.map_or_else(String::new, |bytes| format!(" and has {bytes} bytes"));
                let text = format!("{node} has a snapshot that ends with entry {index} of term {term}{size}");
                (text, json!({ "index": index, "term": term, "size_bytes": size_bytes }))
            }
            Self::Purge(upto) => {
                let (index, term) = admin.purge(node, upto).await?;
                let text = format!("the log of {node} is purged up to entry {index} of term {term}");
                (text, json!({ "index": index, "term": term }))
            }
            Self::Campaign => {
                let term = admin.campaign(node).await?;
                (format!("{node} leads in term {term}"), json!({ "term": term }))
            }
            Self::PauseElections(pause) => {
                admin.pause_elections(node, pause).await?;
                let what = if pause {
                    "starts no elections on its own"
                } else {
                    "starts elections on its own again"
                };
                (format!("{node} {what}"), json!({ "elections_paused": pause }))
            }
            Self::PauseHeartbeats(pause) => {
                admin.pause_heartbeats(node, pause).await?;
                let what = if pause {
                    "sends no heartbeats while it leads"
                } else {
                    "sends heartbeats again while it leads"
                };
                (format!("{node} {what}"), json!({ "heartbeats_paused": pause }))
            }
            Self::ForgetLeader => {
                admin.forget_leader(node).await?;
                let text = format!("{node} has forgotten its leader, and may vote for any candidate");
                (text, json!({ "forgotten": true }))
            }
            Self::ClearDivergence => {
                admin.clear_divergence(node).await?;
                (
                    format!("{node} serves its state, unless a later comparison finds it diverged"),
                    json!({ "cleared": true }),
                )
            }
            Self::Configure(changes) => {
                let values = admin.configure(node, changes.into_iter().collect()).await?;
                let lines: Vec<String> =
                    values.iter().map(|(name, value)| format!("{name}={value}")).collect();
                (lines.join("\n"), json!(values))
            }
        })
    }
}

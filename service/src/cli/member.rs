//! `member` and `transfer`.

use std::time::Duration;

use crate::Program;
use crate::process::outcome::warn;
use crate::proto::Member;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::address::{NodeAddress, parse_address};
use crate::cli::{ClientArgs, parse_seconds};
use crate::client::{Admin, Connection, MemberChange};
use crate::process::outcome::{Exit, Result, say};

/// `member`.
#[derive(Clone, Debug, Args)]
pub struct MemberArgs<P: Program> {
    #[command(subcommand)]
    command: MemberCommand<P>,
}

/// What all changes have in common.
#[derive(Clone, Debug, Args)]
struct ChangeArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// Print the entry of the new membership as JSON
    #[arg(long)]
    json: bool,
}

impl<P: Program> ChangeArgs<P> {
    fn client(&self) -> Result<Admin> {
        self.client.admin()
    }

    fn print(&self, change: &MemberChange, what: &str) -> Result<()> {
        if self.json {
            return say!("{}", json!({ "index": change.index, "note": change.note }));
        }
        say!("{what} (entry {})", change.index)?;
        if let Some(note) = &change.note {
            say!("{note}")?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug, Subcommand)]
enum MemberCommand<P: Program> {
    /// Add a learner, which receives the log but does not vote
    Add {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The node, as in 4=127.0.0.1:7004
        #[arg(value_name = "ID=HOST:PORT")]
        node: NodeAddress,
        /// Wait until it has caught up, for so many seconds at most
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
        wait: Option<Duration>,
    },
    /// Promote learners to voters
    Promote {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// Remove voters or learners
    Remove {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// Demote voters to learners
    Demote {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// Replace a lost or corrupt member with a new, empty node. If interrupted, run it again
    Replace {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The member to remove
        old: u64,
        /// Its replacement, with an unused id, as in 4=127.0.0.1:7004
        #[arg(value_name = "ID=HOST:PORT")]
        node: NodeAddress,
        /// How long to wait until it is done, in seconds
        #[arg(long, default_value = "60", value_name = "SECONDS", value_parser = parse_seconds)]
        wait: Duration,
    },
    /// Change where a member is reached
    Address {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The member and its new address, as in 2=127.0.0.1:7012
        #[arg(value_name = "ID=HOST:PORT")]
        node: NodeAddress,
    },
    /// List the members
    List {
        #[command(flatten)]
        client: ClientArgs<P>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// `transfer`.
#[derive(Clone, Debug, Args)]
pub struct TransferArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// The new leader; by default the leader chooses
    target: Option<u64>,
    /// Ask this node and no other; it need not lead
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    node: Option<String>,
    /// Print the new leader as JSON
    #[arg(long)]
    json: bool,
}

/// Changes or lists the members.
///
/// # Errors
///
/// Those of the client.
pub async fn member<P: Program>(args: MemberArgs<P>) -> Result<Exit> {
    match args.command {
        MemberCommand::Add { change: args, node, wait } => {
            let change = args.client()?.member_add(node.id, &node.address, wait).await?;
            args.print(&change, &format!("node {} at {} is a learner", node.id, node.address))?;
            if change.note.is_some() {
                // It was waited for, and in vain.
                return Ok(Exit::Negative);
            }
        }
        MemberCommand::Promote { change: args, ids } => {
            let change = args.client()?.member_promote(&ids).await?;
            args.print(&change, &format!("voting now: {}", list(&ids)))?;
        }
        MemberCommand::Remove { change: args, ids } => {
            let change = args.client()?.member_remove(&ids).await?;
            args.print(&change, &format!("removed: {}", list(&ids)))?;
        }
        MemberCommand::Demote { change: args, ids } => {
            let change = args.client()?.member_demote(&ids).await?;
            args.print(&change, &format!("learners now: {}", list(&ids)))?;
        }
        MemberCommand::Replace { change: args, old, node, wait } => {
            let change = args.client()?.member_replace(old, node.id, &node.address, wait).await?;
            let is_done = change.note.is_none();
            let what = if is_done { "has taken" } else { "is to take" };
            args.print(
                &change,
                &format!("node {} at {} {what} the place of node {old}", node.id, node.address),
            )?;
            if !is_done {
                return Ok(Exit::Negative);
            }
        }
        MemberCommand::Address { change: args, node } => {
            let client = args.client()?;
            let change = client.member_move(node.id, &node.address).await?;
            args.print(&change, &format!("node {} is at {}", node.id, node.address))?;
            check_address(&Connection::clone(&client).without_attempt_timeout().into(), node).await;
        }
        MemberCommand::List { client, json } => print_members(&client.admin()?, json).await?,
    }
    Ok(Exit::Done)
}

/// Only warns, because the node may move to its new address later. A slow node gets the whole timeout.
async fn check_address(client: &Admin, NodeAddress { id, address }: NodeAddress) {
    let member = Member { id, address, ..Member::default() };
    let problem = match client.member_status(&member).await {
        Ok(status) if client.is_member(&status, &member) => return,
        Ok(status) if status.id == id => "a node of another cluster responds there".to_owned(),
        Ok(status) => format!("node {} responds there", status.id),
        Err(error) => error.to_string(),
    };
    warn(format_args!("node {id} does not respond at {}: {problem}", member.address));
}

fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

async fn print_members(client: &Admin, is_json: bool) -> Result<()> {
    let membership = client.member_list().await?;
    if is_json {
        say!("{}", json!(membership))?;
        return Ok(());
    }
    for member in membership.members {
        say!("{}\t{}\t{}", member.id, member.address, member.kind)?;
    }
    Ok(())
}

/// Hands leadership over.
///
/// # Errors
///
/// Those of the client.
pub async fn transfer<P: Program>(args: TransferArgs<P>) -> Result<Exit> {
    let client = args.client.admin()?;
    let leader = match &args.node {
        Some(node) => client.transfer_from(node, args.target).await?,
        None => client.transfer(args.target).await?,
    };
    if args.json {
        say!("{}", json!({ "leader": leader }))?;
    } else {
        say!("node {leader} leads")?;
    }
    Ok(Exit::Done)
}

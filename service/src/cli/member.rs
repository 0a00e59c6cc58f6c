//! `member` and `transfer`.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use super::values::trimmed;
use crate::Program;
use crate::address::{NodeAddress, parse_address, parse_reachable, split};
use crate::cli::{ClientArgs, parse_seconds};
use crate::client::{Admin, ClientError, Connection, MemberChange};
use crate::process::outcome::{Exit, Failure, Result, say, warn};
use crate::process::progress::Progress;
use crate::proto::Member;

/// How often the progress line asks the leader about a learner.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// `member`.
#[derive(Clone, Debug, Args)]
pub struct MemberArgs<P: Program> {
    #[command(subcommand)]
    command: MemberCommand<P>,
}

/// The flags that all membership changes share.
#[derive(Clone, Debug, Args)]
pub(super) struct ChangeArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
    /// Print the log index of the new membership as JSON
    #[arg(long)]
    json: bool,
}

impl<P: Program> ChangeArgs<P> {
    pub(super) fn client(&self) -> Result<Admin> {
        self.client.admin()
    }

    pub(super) fn print(&self, change: &MemberChange, what: &str) -> Result<()> {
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
        /// Wait up to this many seconds for it to catch up
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
        wait: Option<Duration>,
    },
    /// Promote learners to voters
    Promote {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids or addresses
        #[arg(required = true, value_name = "ID|HOST:PORT")]
        members: Vec<MemberRef>,
    },
    /// Remove voters or learners
    Remove {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids or addresses
        #[arg(required = true, value_name = "ID|HOST:PORT")]
        members: Vec<MemberRef>,
    },
    /// Demote voters to learners
    Demote {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids or addresses
        #[arg(required = true, value_name = "ID|HOST:PORT")]
        members: Vec<MemberRef>,
    },
    /// Replace a lost or corrupt member with a new, empty node. If interrupted, run it again
    Replace {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The member to remove: its id or address
        old: MemberRef,
        /// Its replacement, with an unused id, as in 4=127.0.0.1:7004
        #[arg(value_name = "ID=HOST:PORT")]
        node: NodeAddress,
        /// How long to wait until it is done, in seconds
        #[arg(long, default_value = "60", value_name = "SECONDS", value_parser = parse_seconds)]
        wait: Duration,
    },
    /// Change a member's address
    Address {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The member's id or old address, and its new address, as in 2=127.0.0.1:7012 or 127.0.0.1:7002=127.0.0.1:7012
        #[arg(value_name = "MEMBER=HOST:PORT", value_parser = parse_move)]
        node: (MemberRef, String),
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
    /// The id or address of the new leader; by default the leader chooses
    target: Option<MemberRef>,
    /// Send the request only to this node, which need not be the leader
    #[arg(long, value_name = "HOST:PORT", value_parser = trimmed(parse_address))]
    node: Option<String>,
    /// Print the new leader as JSON
    #[arg(long)]
    json: bool,
}

/// A member, given by its id or its address.
#[derive(Clone, Debug)]
pub(super) enum MemberRef {
    Id(u64),
    Address(String),
}

impl FromStr for MemberRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains(':') {
            return parse_address(text).map(Self::Address);
        }
        text.parse().map(Self::Id).map_err(|_| format!("{text:?} is neither a node id nor host:port"))
    }
}

impl MemberRef {
    /// The id. An address must be that of exactly one member other than `except`; either of a member's two ports will do.
    async fn resolve(&self, admin: &Admin, except: Option<u64>) -> Result<u64> {
        let address = match self {
            Self::Id(id) => return Ok(*id),
            Self::Address(address) => address.as_str(),
        };
        let is_match = |member: &&Member| {
            let (peers, clients) = split(&member.address);
            Some(member.id) != except
                && (member.address == address || peers == address || clients == Some(address))
        };
        let members = admin.member_list().await?.members;
        match members.iter().filter(is_match).map(|member| member.id).collect::<Vec<_>>()[..] {
            [id] => Ok(id),
            [] => Err(Failure::refused(format!(
                "no {}member has the address {address}: see `member list`",
                if except.is_some() { "other " } else { "" }
            ))),
            ref ids => Err(Failure::refused(format!(
                "nodes {} all have the address {address}: name one by its id",
                list(ids)
            ))),
        }
    }
}

fn parse_move(text: &str) -> Result<(MemberRef, String), String> {
    let (member, address) = text.split_once('=').ok_or_else(|| {
        format!(
            "{text:?} lacks the member or its new address: write id=host:port, or old-host:port=host:port"
        )
    })?;
    Ok((member.trim().parse()?, parse_reachable(address.trim())?))
}

pub(super) async fn resolve_all(admin: &Admin, members: &[MemberRef]) -> Result<Vec<u64>> {
    let mut ids = Vec::new();
    for member in members {
        ids.push(member.resolve(admin, None).await?);
    }
    Ok(ids)
}

/// Shows how far node `id` lags while `change` runs.
async fn with_lag(
    admin: &Admin,
    id: u64,
    change: impl Future<Output = Result<MemberChange, ClientError>>,
) -> Result<MemberChange, ClientError> {
    Progress::during(&format!("waiting for node {id}"), async |progress| {
        let follow = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let peers = admin.any_status().await.map(|status| status.peers).unwrap_or_default();
                if let Some(peer) = peers.iter().find(|peer| peer.id == id) {
                    let detail = match peer.progress.as_str() {
                        _ if !peer.active => ", and does not respond",
                        "snapshot" => ", and is receiving a snapshot",
                        _ => "",
                    };
                    progress
                        .describe(format_args!("node {id} is {} entries behind{detail}", peer.lag_entries));
                }
            }
        };
        tokio::select! {
            changed = change => changed,
            never = follow, if progress.is_visible() => never,
        }
    })
    .await
}

/// Changes or lists the members.
///
/// # Errors
///
/// Those of the client.
pub async fn member<P: Program>(args: MemberArgs<P>) -> Result<Exit> {
    match args.command {
        MemberCommand::Add { change: args, node, wait } => {
            let admin = args.client()?;
            let change = with_lag(&admin, node.id, admin.member_add(node.id, &node.address, wait)).await?;
            args.print(&change, &format!("node {} at {} is a learner", node.id, node.address))?;
            if change.note.is_some() {
                // `--wait` expired before the learner caught up.
                return Ok(Exit::Negative);
            }
        }
        MemberCommand::Promote { change: args, members } => {
            let admin = args.client()?;
            let ids = resolve_all(&admin, &members).await?;
            let change = admin.member_promote(&ids).await?;
            args.print(&change, &format!("voting now: {}", list(&ids)))?;
        }
        MemberCommand::Remove { change: args, members } => {
            let admin = args.client()?;
            let ids = resolve_all(&admin, &members).await?;
            let change = admin.member_remove(&ids).await?;
            args.print(&change, &format!("removed: {}", list(&ids)))?;
        }
        MemberCommand::Demote { change: args, members } => {
            let admin = args.client()?;
            let ids = resolve_all(&admin, &members).await?;
            let change = admin.member_demote(&ids).await?;
            args.print(&change, &format!("learners now: {}", list(&ids)))?;
        }
        MemberCommand::Replace { change: args, old, node, wait } => {
            let admin = args.client()?;
            // When the command is repeated, the replacement may be a member at the same address.
            let old = old.resolve(&admin, Some(node.id)).await?;
            let change =
                with_lag(&admin, node.id, admin.member_replace(old, node.id, &node.address, wait)).await?;
            let is_done = change.note.is_none();
            let what = if is_done { "has taken" } else { "will take" };
            args.print(
                &change,
                &format!("node {} at {} {what} the place of node {old}", node.id, node.address),
            )?;
            if !is_done {
                return Ok(Exit::Negative);
            }
        }
        MemberCommand::Address { change: args, node: (member, address) } => {
            let client = args.client()?;
            let node = NodeAddress { id: member.resolve(&client, None).await?, address };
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

pub(super) fn list(ids: &[u64]) -> String {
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

/// Transfers leadership.
///
/// # Errors
///
/// Those of the client.
pub async fn transfer<P: Program>(args: TransferArgs<P>) -> Result<Exit> {
    let client = args.client.admin()?;
    let target = match &args.target {
        Some(member) => Some(member.resolve(&client, None).await?),
        None => None,
    };
    let leader = match &args.node {
        Some(node) => client.transfer_from(node, target).await?,
        None => client.transfer(target).await?,
    };
    if args.json {
        say!("{}", json!({ "leader": leader }))?;
    } else {
        say!("node {leader} leads")?;
    }
    Ok(Exit::Done)
}

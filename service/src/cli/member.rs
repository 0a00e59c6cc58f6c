//! `member` and `transfer`.

use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use super::readmit;
use super::values::trimmed;
use crate::Program;
use crate::address::{NodeAddress, parse_address, parse_reachable, split};
use crate::cli::{ClientArgs, Run, parse_seconds};
use crate::client::status::wrong_pin;
use crate::client::{Admin, ClientError, Connection, MemberChange};
use crate::process::outcome::{Exit, Failure, Result, say, warn};
use crate::process::progress::Progress;
use crate::proto::Member;

/// How often the progress line asks the leader about a learner.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// How long a new node may take to tell its pin. The leader may reach a node that this client does not.
const PIN_TIMEOUT: Duration = Duration::from_secs(1);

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
    pub(super) fn open(&self) -> Result<Change> {
        Ok(Change { admin: self.client.admin()?, json: self.json })
    }
}

/// The client of a membership change, and the form of its output.
pub(super) struct Change {
    pub(super) admin: Admin,
    json: bool,
}

impl Change {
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
    /// Add a learner, which receives the log but does not vote. Or let a removed node return
    Add {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The node, as in 4=127.0.0.1:7004. A node with --peers needs only its address, and joins as an
        /// empty one would
        #[arg(value_name = "[ID=]HOST:PORT", value_parser = parse_newcomer)]
        node: (Option<u64>, String),
        /// Wait up to this many seconds for it to catch up, or with --peers to start and join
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
        /// The member's id or old address, and its new address, as in 2=127.0.0.1:7012 or
        /// 127.0.0.1:7002=127.0.0.1:7012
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
    /// The id. An address must be that of exactly one member other than `except`; either of a member's two
    /// ports will do.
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

fn parse_newcomer(text: &str) -> Result<(Option<u64>, String), String> {
    if text.contains(':') && !text.contains('=') {
        return Ok((None, parse_reachable(text.trim())?));
    }
    text.parse().map(|NodeAddress { id, address }| (Some(id), address))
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

/// Fails if the node at `address` is pinned to another cluster.
async fn check_pin(admin: &Admin, address: &str) -> Result<(), ClientError> {
    let found = Admin::from(admin.unpinned()).with_timeout(PIN_TIMEOUT).status(address).await;
    let Some(status) = found.ok().filter(|status| status.required_cluster_id.is_some()) else {
        return Ok(());
    };
    // The client learns its cluster from a response.
    admin.member_list().await?;
    let refusal =
        |reason| ClientError::Refused(format!("node {} runs at {address}, but {reason}", status.id));
    wrong_pin(admin, &status).map(refusal).map_or(Ok(()), Err)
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
                let peers = admin.any_status().await.map_or_default(|status| status.peers);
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
        MemberCommand::Add { change, node, wait } => {
            change.open()?.with_pin_check(node.1.clone(), |change| change.add(node, wait))
        }
        MemberCommand::Promote { change, members } => change.open()?.promote(members),
        MemberCommand::Remove { change, members } => change.open()?.remove(members),
        MemberCommand::Demote { change, members } => change.open()?.demote(members),
        MemberCommand::Replace { change, old, node, wait } => {
            change.open()?.with_pin_check(node.address.clone(), |change| change.replace(old, node, wait))
        }
        MemberCommand::Address { change, node } => change.open()?.set_address(node),
        MemberCommand::List { client, json } => print_members(client.admin()?, json),
    }
    .await
}

impl Change {
    /// Runs `change`, which adds the node at `address`. A node with another cluster's pin ignores the leader,
    /// as if it were down.
    fn with_pin_check(self, address: String, change: impl FnOnce(Self) -> Run) -> Run {
        let (admin, change) = (self.admin.clone(), change(self));
        Box::pin(async move {
            check_pin(&admin, &address).await?;
            let result = change.await;
            if result.is_err() {
                // It may have started meanwhile.
                check_pin(&admin, &address).await?;
            }
            result
        })
    }

    fn add(self, (id, address): (Option<u64>, String), wait: Option<Duration>) -> Run {
        Box::pin(async move {
            let Some(id) = id else { return self.readmit(&address, wait).await };
            let change = match with_lag(&self.admin, id, self.admin.member_add(id, &address, wait)).await {
                Err(ClientError::Refused(_)) if readmit::accepts(&self.admin, id, &address).await => {
                    return self.readmit(&address, wait).await;
                }
                change => change?,
            };
            self.print(&change, &format!("node {id} at {address} is a learner"))?;
            // A note says that `--wait` expired before the learner caught up.
            Ok(if change.note.is_some() { Exit::Negative } else { Exit::Done })
        })
    }

    async fn readmit(&self, address: &str, wait: Option<Duration>) -> Result<Exit> {
        let (member, change) = readmit::readmit(&self.admin, address, wait).await?;
        self.print(&change, &format!("node {} at {} is a member", member.id, member.address))?;
        Ok(Exit::Done)
    }

    fn promote(self, members: Vec<MemberRef>) -> Run {
        Box::pin(async move {
            let ids = resolve_all(&self.admin, &members).await?;
            self.print(&self.admin.member_promote(&ids).await?, &format!("voting now: {}", list(&ids)))?;
            Ok(Exit::Done)
        })
    }

    fn remove(self, members: Vec<MemberRef>) -> Run {
        Box::pin(async move {
            let ids = resolve_all(&self.admin, &members).await?;
            self.print(&self.admin.member_remove(&ids).await?, &format!("removed: {}", list(&ids)))?;
            Ok(Exit::Done)
        })
    }

    fn demote(self, members: Vec<MemberRef>) -> Run {
        Box::pin(async move {
            let ids = resolve_all(&self.admin, &members).await?;
            self.print(&self.admin.member_demote(&ids).await?, &format!("learners now: {}", list(&ids)))?;
            Ok(Exit::Done)
        })
    }

    fn replace(self, old: MemberRef, node: NodeAddress, wait: Duration) -> Run {
        Box::pin(async move {
            let admin = &self.admin;
            // When the command is repeated, the replacement may be a member at the same address.
            let old = old.resolve(admin, Some(node.id)).await?;
            let change =
                with_lag(admin, node.id, admin.member_replace(old, node.id, &node.address, wait)).await?;
            let is_done = change.note.is_none();
            let what = if is_done { "has taken" } else { "will take" };
            self.print(
                &change,
                &format!("node {} at {} {what} the place of node {old}", node.id, node.address),
            )?;
            Ok(if is_done { Exit::Done } else { Exit::Negative })
        })
    }

    fn set_address(self, (member, address): (MemberRef, String)) -> Run {
        Box::pin(async move {
            let node = NodeAddress { id: member.resolve(&self.admin, None).await?, address };
            let change = self.admin.member_move(node.id, &node.address).await?;
            self.print(&change, &format!("node {} is at {}", node.id, node.address))?;
            check_address(&Connection::clone(&self.admin).without_attempt_timeout().into(), node).await;
            Ok(Exit::Done)
        })
    }
}

/// Only warns, because the node may move to its new address later. A slow node gets the whole timeout.
async fn check_address(client: &Admin, NodeAddress { id, address }: NodeAddress) {
    let member = Member { id, address, ..Member::default() };
    let problem = match client.member_status(&member).await.map(|found| found.status.unwrap_or_default()) {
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

fn print_members(client: Admin, is_json: bool) -> Run {
    Box::pin(async move {
        let membership = client.member_list().await?;
        if is_json {
            say!("{}", json!(membership))?;
            return Ok(Exit::Done);
        }
        for member in membership.members {
            say!("{}\t{}\t{}", member.id, member.address, member.kind)?;
        }
        Ok(Exit::Done)
    })
}

/// Transfers leadership.
///
/// # Errors
///
/// Those of the client.
pub async fn transfer<P: Program>(args: TransferArgs<P>) -> Result<Exit> {
    run_transfer(args.client.admin()?, args.target, args.node, args.json).await
}

fn run_transfer(client: Admin, target: Option<MemberRef>, node: Option<String>, is_json: bool) -> Run {
    Box::pin(async move {
        let target = match &target {
            Some(member) => Some(member.resolve(&client, None).await?),
            None => None,
        };
        let leader = match &node {
            Some(node) => client.transfer_from(node, target).await?,
            None => client.transfer(target).await?,
        };
        if is_json {
            say!("{}", json!({ "leader": leader }))?;
        } else {
            say!("node {leader} leads")?;
        }
        Ok(Exit::Done)
    })
}

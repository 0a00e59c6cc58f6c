//! `zones`: shows and changes the zones of the members, and how many a write needs.

use clap::{Args, Subcommand};
use openconsensus::check_zone_name;
use serde_json::{Value, json};

use super::member::{Change, ChangeArgs, MemberRef, list, resolve_all};
use super::status::MEMBER_TIMEOUT;
use super::{ClientArgs, Run};
use crate::Program;
use crate::client::Admin;
use crate::client::status::{ClusterStatus, cluster_status};
use crate::process::outcome::{Exit, Result, say};
use crate::proto::ZonesResponse;

/// `zones`.
#[derive(Clone, Debug, Args)]
pub struct ZonesArgs<P: Program> {
    #[command(subcommand)]
    command: ZonesCommand<P>,
}

#[derive(Clone, Debug, Subcommand)]
enum ZonesCommand<P: Program> {
    /// Show the zones, and what the loss of each would do now
    Show {
        #[command(flatten)]
        client: ClientArgs<P>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Assign members to a zone
    Set {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The name of the zone
        #[arg(value_parser = parse_zone)]
        zone: String,
        /// The ids or addresses of the members
        #[arg(required = true, value_name = "ID|HOST:PORT")]
        members: Vec<MemberRef>,
    },
    /// Remove members from their zones
    Unset {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// Their ids or addresses
        #[arg(required = true, value_name = "ID|HOST:PORT")]
        members: Vec<MemberRef>,
    },
    /// Set in how many zones a write must be durable. Lowering it also works while zones are down
    Require {
        #[command(flatten)]
        change: ChangeArgs<P>,
        /// The number of zones; 1 requires only a quorum
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        count: u32,
    },
}

pub(super) fn parse_zone(name: &str) -> Result<String, String> {
    let name = name.trim();
    check_zone_name(name).map(|()| name.to_owned())
}

/// Shows or changes the zones.
///
/// # Errors
///
/// Those of the client.
pub async fn zones<P: Program>(args: ZonesArgs<P>) -> Result<Exit> {
    match args.command {
        ZonesCommand::Show { client, json } => show(client.admin()?, json),
        ZonesCommand::Set { change, zone, members } => assign(change.open()?, zone, members),
        ZonesCommand::Unset { change, members } => assign(change.open()?, String::new(), members),
        ZonesCommand::Require { change, count } => require(change.open()?, count),
    }
    .await
}

fn show(admin: Admin, is_json: bool) -> Run {
    Box::pin(async move {
        let if_healthy = admin.zones().await?;
        let cluster = cluster_status(&admin, admin.timeout().min(MEMBER_TIMEOUT)).await.ok();
        let zones = cluster.as_ref().and_then(Zones::now).unwrap_or(Zones::if_healthy(if_healthy));
        say!("{}", if is_json { zones.to_json().to_string() } else { zones.describe() }).map(|()| Exit::Done)
    })
}

fn assign(change: Change, zone: String, members: Vec<MemberRef>) -> Run {
    Box::pin(async move {
        let ids = resolve_all(&change.admin, &members).await?;
        let changed = change.admin.set_zones(ids.iter().map(|id| (*id, zone.clone())).collect()).await?;
        let place = if zone.is_empty() { "no zone".into() } else { format!("zone {zone}") };
        change.print(&changed, &format!("in {place} now: {}", list(&ids))).map(|()| Exit::Done)
    })
}

fn require(change: Change, count: u32) -> Run {
    Box::pin(async move {
        change.print(&change.admin.set_commit_zones(count).await?, &rule(count)).map(|()| Exit::Done)
    })
}

fn rule(commit_zones: u32) -> String {
    match commit_zones {
        0 | 1 => "a write needs a quorum, in any zones".into(),
        zones => format!("a write needs a quorum, and {zones} zones"),
    }
}

/// The zones, and what the loss of each would do.
pub(super) struct Zones {
    pub(super) response: ZonesResponse,
    /// Whether that counts the members which are down or lag.
    is_current: bool,
}

impl Zones {
    pub(super) fn now(cluster: &ClusterStatus) -> Option<Self> {
        Some(Self { response: cluster.losses()?.zones.clone()?, is_current: true })
    }

    pub(super) fn if_healthy(response: ZonesResponse) -> Self {
        Self { response, is_current: false }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut json = json!(self.response);
        json["is_current"] = self.is_current.into();
        json
    }

    /// The rule, and one line for each zone.
    pub(super) fn describe(&self) -> String {
        let ZonesResponse { commit_zones, zones, unassigned } = &self.response;
        let caveat = if self.is_current {
            ""
        } else {
            " (if all other members are healthy, which no leader confirms)"
        };
        let mut lines = vec![rule(*commit_zones)];
        lines.extend(zones.iter().map(|zone| {
            format!(
                "zone {} (nodes {}): if it is lost, {}{caveat}",
                zone.name,
                list(&zone.members),
                zone.description
            )
        }));
        if !unassigned.is_empty() {
            lines.push(format!("in no zone, and assumed to survive: nodes {}", list(unassigned)));
        }
        lines.join("\n")
    }
}

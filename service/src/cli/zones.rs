//! `zones`: shows and changes the zones of the members, and how many a write needs.

use clap::{Args, Subcommand};
use openconsensus::check_zone_name;
use serde_json::{Value, json};

use super::ClientArgs;
use super::member::{ChangeArgs, MemberRef, list, resolve_all};
use super::status::MEMBER_TIMEOUT;
use crate::Program;
use crate::client::status::Report;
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
        ZonesCommand::Show { client, json } => {
            let admin = client.admin()?;
            let if_healthy = admin.zones().await?;
            let cluster = Report::collect(&admin, admin.timeout().min(MEMBER_TIMEOUT)).await.ok();
            let zones = cluster.as_ref().and_then(Zones::now).unwrap_or(Zones::if_healthy(if_healthy));
            say!("{}", if json { zones.to_json().to_string() } else { zones.describe() })?;
        }
        ZonesCommand::Set { change, zone, members } => assign(&change, &zone, &members).await?,
        ZonesCommand::Unset { change, members } => assign(&change, "", &members).await?,
        ZonesCommand::Require { change, count } => {
            change.print(&change.client()?.set_commit_zones(count).await?, &rule(count))?;
        }
    }
    Ok(Exit::Done)
}

async fn assign<P: Program>(args: &ChangeArgs<P>, zone: &str, members: &[MemberRef]) -> Result<()> {
    let admin = args.client()?;
    let ids = resolve_all(&admin, members).await?;
    let change = admin.set_zones(ids.iter().map(|id| (*id, zone.to_owned())).collect()).await?;
    let place = if zone.is_empty() { "no zone".into() } else { format!("zone {zone}") };
    args.print(&change, &format!("in {place} now: {}", list(&ids)))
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
    pub(super) fn now(cluster: &Report) -> Option<Self> {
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

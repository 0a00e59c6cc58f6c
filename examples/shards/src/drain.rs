//! Tracks the progress of a drain.

use std::time::Duration;

use cli_common::outcome::{Failure, Result};
use openconsensus::{AsyncRuntime, GroupId};

use crate::client::Client;
use crate::control::{HostState, Overview};
use crate::directory::Placed;
use crate::protocol::Transport;
use crate::scheduler::Goals;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Checks the drain of `host`. With `waits`, prints progress until it has no replica left.
///
/// # Errors
///
/// The replicas have nowhere to go, the drain was cancelled, or the directory is unavailable.
pub async fn follow<R: AsyncRuntime, T: Transport>(
    runtime: &R,
    client: &Client<R, T>,
    host: u64,
    waits: bool,
) -> Result<()> {
    let mut shown = None;
    loop {
        let mut overview = client.overview().await?;
        if !is_drained(&overview, host) {
            // A new leader of the directory may not have applied the drain yet. It has once it issues a
            // timestamp.
            client.time().await?;
            overview = client.overview().await?;
        }
        if !is_drained(&overview, host) {
            return Err(Failure::negative(format!("the drain of host {host} was cancelled")));
        }
        if let Some(region) = blocked(&overview, host) {
            return Err(Failure::negative(format!(
                "no other host can take the replica of region {region}: host {host} drains once you add or repair one (see `shards status`); \
                 `shards drain --undo {host}` cancels that"
            )));
        }
        let left = regions_on(&overview, host).count();
        if waits && shown.replace(left) != Some(left) {
            cli_common::stderr::line(format!("replicas left on host {host}: {left}"));
        }
        // A region that is not listed yet may have a replica on the host.
        if !waits || left == 0 && overview.map.directory.gaps().is_empty() {
            return Ok(());
        }
        runtime.sleep_until(runtime.now() + POLL_INTERVAL).await;
    }
}

fn is_drained(overview: &Overview, host: u64) -> bool {
    overview.map.directory.hosts.get(&host).is_some_and(|info| info.leaves)
}

fn regions_on(overview: &Overview, host: u64) -> impl Iterator<Item = &Placed> {
    overview.map.directory.regions.values().filter(move |placed| placed.hosts().any(|other| other == host))
}

/// A region whose replica cannot leave `host`.
fn blocked(overview: &Overview, host: u64) -> Option<GroupId> {
    let is_usable = |id: &u64| {
        overview.hosts.get(id).is_none_or(|health| !matches!(health.state, HostState::Down | HostState::Full))
    };
    let can_move = |placed: &Placed| {
        let mut hosts = overview.map.directory.hosts.iter();
        let is_moving =
            placed.replicas.values().any(|votes| !votes) || Goals::default().replicas < placed.replicas.len();
        is_moving
            || hosts
                .any(|(id, info)| !info.leaves && is_usable(id) && placed.hosts().all(|other| other != *id))
    };
    regions_on(overview, host).find(|placed| !can_move(placed)).map(|placed| placed.region.id)
}

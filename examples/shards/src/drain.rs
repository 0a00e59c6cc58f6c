//! Follows the replicas that leave a drained host.

use std::time::Duration;

use kv::outcome::{Failure, Result};
use openconsensus::{GroupId, TokioRuntime};

use crate::client::Client;
use crate::control::{HostState, Overview};
use crate::directory::Placed;
use crate::grpc::Grpc;
use crate::scheduler::Goals;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Fails if the replicas of `host` have nowhere to go. With `waits`, prints progress until none is left.
pub(crate) async fn follow(client: &Client<TokioRuntime, Grpc>, host: u64, waits: bool) -> Result<()> {
    let (mut shown, mut ticks) = (None, tokio::time::interval(POLL_INTERVAL));
    loop {
        ticks.tick().await;
        let overview = client.overview().await?;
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
    }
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

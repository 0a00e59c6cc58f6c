//! Kills the leader under load, measures the failover time, and restarts the node.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, current_leader, healthy_leader};
use super::load::{Change, KEY_PREFIX, SharedWritten, send_write};
use super::report::KillFigures;
use crate::client::{Client, ClientOptions};
use crate::outcome::{Failure, Result};

/// How long a probe waits for one node before it tries another.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// Entries to commit while the killed node is down, so that it has to catch up.
const MISSED_ENTRIES: u64 = 500;

/// Maximum lag of a node that counts as caught up. It is not zero, because the load continues.
const LAG_ENTRIES_MAX: u64 = 1000;

/// Writes the key `name`, trying the nodes in turn, and returns the time of the acknowledgement.
pub(super) async fn probe(
    addresses: Vec<String>,
    written: &SharedWritten,
    name: &str,
    timeout: Duration,
) -> Result<Instant> {
    // Short timeouts and back-offs, so that the probe adds little to the time that it measures.
    let client = Client::new(
        addresses,
        ClientOptions {
            timeout,
            connect_timeout: ATTEMPT_TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            back_off_min: Duration::from_millis(2),
            back_off_max: Duration::from_millis(4),
            ..ClientOptions::default()
        },
    );
    if send_write(&client, written, &format!("{KEY_PREFIX}{name}"), Change::Put).await {
        return Ok(Instant::now());
    }
    let seconds = timeout.as_secs_f32();
    Err(Failure::negative(format!("no write was acknowledged within {seconds} s")))
}

/// Kills the leader, waits for a new one, restarts the killed node, and waits until it has caught up.
pub(super) async fn kill_leader(
    cluster: &mut Cluster,
    written: &SharedWritten,
    timeout: Duration,
) -> Result<KillFigures> {
    let before = cluster.wait_healthy("a leader to kill", timeout).await?;
    let killed = cluster.kill(before.id).await?;
    let addresses = cluster.running_addresses();
    let elected = async {
        let next = cluster
            .wait_until("a new leader", timeout, |statuses| match current_leader(statuses) {
                Some(leader) if before.term < leader.term => Ok(leader.clone()),
                Some(_) | None => Err("there is no leader".into()),
            })
            .await?;
        Ok((next, killed.elapsed()))
    };
    let probed = probe(addresses, written, "kill", timeout);
    let ((next, without_leader), acknowledged) = futures::future::try_join(elected, probed).await?;

    let missed = next.committed_index + MISSED_ENTRIES;
    let what = "the load to continue without the killed node";
    cluster
        .wait_until(what, timeout, |statuses| match current_leader(statuses) {
            Some(leader) if missed <= leader.committed_index => Ok(()),
            Some(leader) => Err(format!("{} of {missed} entries are committed", leader.committed_index)),
            None => Err("there is no leader".into()),
        })
        .await?;
    let restarted = Instant::now();
    cluster.restart(before.id)?;
    wait_caught_up(cluster, before.id, timeout).await?;
    Ok(KillFigures {
        node: before.id,
        term: before.term,
        next_leader: next.id,
        next_term: next.term,
        leader_ms: millis(without_leader),
        write_ms: millis(acknowledged.duration_since(killed)),
        caught_up_ms: millis(restarted.elapsed()),
    })
}

/// Waits until node `id` has applied the current commit index and the cluster is healthy. Then lets clients
/// read from it.
pub(super) async fn wait_caught_up(cluster: &mut Cluster, id: u64, timeout: Duration) -> Result<()> {
    let running = cluster.running();
    let mut target = None;
    cluster
        .wait_until(&format!("node {id} to catch up"), timeout, |statuses| {
            if target.is_none() {
                target = current_leader(statuses).map(|leader| leader.committed_index);
            }
            let leader = healthy_leader(&running, statuses)?;
            let target = target.ok_or("there is no leader")?;
            let applied = statuses.get(&id).map_or(0, |status| status.applied_index);
            if applied < target {
                return Err(format!("it has applied {applied} of {target} entries"));
            }
            let lag = leader.peers.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.lag_entries);
            if LAG_ENTRIES_MAX < lag {
                return Err(format!("it is {lag} entries behind the leader"));
            }
            Ok(())
        })
        .await?;
    cluster.serve_reads(id)
}

pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

//! Reads everything back through every node.

use std::time::{Duration, Instant};

use fastrand::Rng;

use super::check::{Checksum, Contents, Expected, common_checksum};
use super::cluster::{Cluster, Statuses, healthy_leader};
use super::report::{NodeFigures, Report};
use crate::client::{Client, ClientOptions};
use crate::outcome::Result;

/// The number of keys that are also checked with point reads on each node.
const SAMPLE_KEYS: usize = 300;

/// Maximum concurrent point reads.
const SAMPLE_CONCURRENCY: usize = 16;

/// Compares each node with the expected state, and the nodes' checksums with each other. All writers must
/// have stopped.
pub(super) async fn verify(
    cluster: &mut Cluster,
    expected: Expected<'_>,
    seed: u64,
    timeout: Duration,
    report: &mut Report,
) -> Result<()> {
    let checksums = wait_for_checksums(cluster, timeout).await?;
    match common_checksum(&checksums) {
        Ok(checksum) => report.checksum = Some(checksum),
        Err(error) => report.checksum_error = Some(error),
    }
    let keys = sample(expected, seed);
    let client = cluster.client(ClientOptions { timeout, ..ClientOptions::default() });
    let complete = |statuses: &Statuses| match checksums.iter().find(|sum| !statuses.contains_key(&sum.node))
    {
        Some(missing) => Err(format!("node {} does not respond", missing.node)),
        None => Ok(statuses.clone()),
    };
    let statuses = cluster.wait_until("the status of every node", timeout, complete).await?;
    for checksum in checksums {
        let node = checksum.node;
        let address = cluster.address(node)?;
        let contents = read_contents(&client, address).await?;
        let sample = read_sample(&client, address, &keys).await?;
        let status = &statuses[&node];
        report.nodes.push(NodeFigures {
            node,
            contents: expected.check_contents(&contents),
            sample: expected.check_sample(&sample),
            log_bytes: status.log_bytes,
            state_bytes: status.state_bytes,
            snapshot_bytes: status.snapshot_bytes,
            checksum,
        });
    }
    Ok(())
}

/// Waits until all nodes have the same applied index, and returns their checksums.
async fn wait_for_checksums(cluster: &mut Cluster, timeout: Duration) -> Result<Vec<Checksum>> {
    let deadline = Instant::now() + timeout;
    let client = cluster.client(ClientOptions { timeout, ..ClientOptions::default() });
    loop {
        wait_all_applied(cluster, timeout).await?;
        let mut checksums = Vec::new();
        for node in cluster.running() {
            let taken = client.checksum(cluster.address(node)?).await?;
            checksums.push(Checksum { node, applied: taken.applied_index, checksum: taken.checksum });
        }
        // An election between the calls appends an entry. Checksums at different indexes are not comparable,
        // so retry.
        let is_same_entry = checksums.array_windows().all(|[a, b]| a.applied == b.applied);
        if is_same_entry || Instant::now() >= deadline {
            return Ok(checksums);
        }
    }
}

/// Waits until every node has applied the last entry of the leader's log.
async fn wait_all_applied(cluster: &mut Cluster, timeout: Duration) -> Result<()> {
    let running = cluster.running();
    cluster
        .wait_until("all nodes to apply the last entry", timeout, |statuses| {
            let last = healthy_leader(&running, statuses)?.last_index;
            match statuses.values().find(|status| status.applied_index != last) {
                Some(status) => {
                    Err(format!("node {} has applied {} of {last} entries", status.id, status.applied_index))
                }
                None => Ok(()),
            }
        })
        .await
}

/// Scans all keys through the node at `address`, linearizably.
async fn read_contents(client: &Client, address: &str) -> Result<Contents> {
    let mut pages = client.scan_pages_from(address, "", None, 0).await?;
    let mut contents = Contents::new();
    while let Some(page) = pages.next().await? {
        contents.extend(page);
    }
    Ok(contents)
}

/// A random sample of the written keys.
fn sample(expected: Expected<'_>, seed: u64) -> Vec<String> {
    let mut rng = Rng::with_seed(seed);
    let keys: Vec<&str> = expected.keys().collect();
    (0..SAMPLE_KEYS.min(keys.len())).map(|_| keys[rng.usize(..keys.len())].to_owned()).collect()
}

/// Reads keys one by one through the node at `address`, linearizably.
async fn read_sample(
    client: &Client,
    address: &str,
    keys: &[String],
) -> Result<Vec<(String, Option<Vec<u8>>)>> {
    let mut sample = Vec::with_capacity(keys.len());
    for group in keys.chunks(SAMPLE_CONCURRENCY) {
        let reads = group.iter().map(async |key| client.get_from(address, key).await);
        let values = futures::future::try_join_all(reads).await?;
        sample.extend(group.iter().cloned().zip(values));
    }
    Ok(sample)
}

//! Sends random administrative requests to `shards` throughout a run, also during faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shards::load::GrpcClient;
use shards::protocol::{Map, Wish};
use tokio::task::JoinSet;

use super::{admin_request, fetch_map};

/// The pause between two requests.
const PAUSE_MS: std::ops::Range<u64> = 100..700;

/// No splits are requested once there are this many regions.
const REGIONS_MAX: usize = 48;

/// Merges are requested once there are this many regions.
const REGIONS_TO_MERGE: usize = 16;

/// A long run must reach this many regions.
const REGIONS_MIN: usize = 12;

/// Requests splits, merges, moves and leadership transfers until it is stopped or dropped.
#[derive(Debug)]
pub(super) struct Operator {
    stats: Arc<Mutex<Stats>>,
    task: JoinSet<()>,
}

/// What the operator has requested and observed.
#[derive(Debug, Default)]
struct Stats {
    /// The number of accepted requests of each kind.
    requests: BTreeMap<&'static str, u64>,
    /// The peak number of regions.
    regions: usize,
    /// Every replica and every leader that was observed, as `(region, replica)`.
    replicas: BTreeSet<(u64, u64)>,
    leaders: BTreeSet<(u64, u64)>,
}

/// One random request of each kind that is possible now, with the name of the kind.
fn requests(map: &Map, rng: &mut fastrand::Rng) -> Vec<(&'static str, Wish)> {
    let regions: Vec<_> = map.directory.regions.values().collect();
    let Some(placed) = rng.choice(&regions) else { return Vec::new() };
    let (region, mut hosts) = (placed.region.id, placed.hosts().collect::<Vec<_>>());
    rng.shuffle(&mut hosts);
    let free: Vec<u64> = map.directory.hosts.keys().copied().filter(|host| !hosts.contains(host)).collect();
    // Keys begin with hexadecimal digits.
    let key = format!("{:02x}", rng.u8(..)).into_bytes();
    let is_boundary = regions.iter().any(|placed| placed.region.start == key);
    let mut requests = Vec::new();
    requests.extend((!is_boundary && regions.len() < REGIONS_MAX).then_some(("splits", Wish::Split(key))));
    requests.extend(hosts.first().map(|host| ("leaderships", Wish::Lead(region, *host))));
    requests.extend(
        hosts.first().zip(rng.choice(&free)).map(|(from, to)| ("moves", Wish::Move(region, *from, *to))),
    );
    requests.extend((REGIONS_TO_MERGE <= regions.len()).then_some(("merges", Wish::Merge(region))));
    requests
}

fn lock(stats: &Mutex<Stats>) -> MutexGuard<'_, Stats> {
    stats.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Operator {
    pub(super) fn start(client: GrpcClient, seed: u64) -> Self {
        let stats = Arc::<Mutex<Stats>>::default();
        let mut task = JoinSet::new();
        task.spawn(run(client, fastrand::Rng::with_seed(seed), stats.clone()));
        Self { stats, task }
    }

    pub(super) fn stop(&mut self) {
        self.task.abort_all();
    }

    /// The kinds of event that a long run must have, and this one lacks.
    pub(super) fn missing(&self) -> Vec<&'static str> {
        let stats = lock(&self.stats);
        let requested = |name| stats.requests.get(name).is_some_and(|count| 0 < *count);
        let coverage = [
            ("dozen regions at a time", REGIONS_MIN <= stats.regions),
            ("requested splits", requested("splits")),
            ("requested merges", requested("merges")),
            ("requested leadership transfers", requested("leaderships")),
            ("requested moves", requested("moves")),
        ];
        coverage.into_iter().filter(|(_, is_covered)| !is_covered).map(|(what, _)| what).collect()
    }
}

async fn run(client: GrpcClient, mut rng: fastrand::Rng, stats: Arc<Mutex<Stats>>) {
    loop {
        if let Ok(map) = fetch_map(&client).await {
            lock(&stats).observe(&map);
            let requests = requests(&map, &mut rng);
            if let Some((name, request)) = rng.choice(requests)
                && admin_request(&client, &request).await.is_ok()
            {
                *lock(&stats).requests.entry(name).or_default() += 1;
            }
        }
        tokio::time::sleep(Duration::from_millis(rng.u64(PAUSE_MS))).await; // paces the requests
    }
}

impl Stats {
    fn observe(&mut self, map: &Map) {
        self.regions = self.regions.max(map.directory.map().len());
        let replicas = map
            .directory
            .regions
            .iter()
            .flat_map(|(region, placed)| placed.replicas.keys().map(|replica| (*region, *replica)));
        self.replicas.extend(replicas);
        self.leaders.extend(map.conditions.iter().map(|(region, condition)| (*region, condition.leader)));
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stats { requests, regions, replicas, leaders } = &*lock(&self.stats);
        let requests: Vec<String> = requests.iter().map(|(name, count)| format!("{count} {name}")).collect();
        write!(
            f,
            "the operator requested {}\nup to {regions} regions, with {} replicas over the run, of which {} have led",
            requests.join(", "),
            replicas.len(),
            leaders.len()
        )
    }
}

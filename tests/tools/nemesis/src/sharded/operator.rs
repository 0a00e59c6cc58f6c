//! `Operator`: sends administrative requests to a sharded store continuously, also during faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shards::load::GrpcClient;
use shards::protocol::{Map, Wish};
use tokio::task::JoinSet;

use super::{map, wish};

/// Between two wishes, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 100..700;

/// With more regions, none is split by wish any more.
const REGIONS_MAX: usize = 48;

/// With so many regions, some are joined to others.
const REGIONS_MERGED: usize = 16;

/// A long campaign has had so many regions at the same time.
const REGIONS_MIN: usize = 12;

/// Wants something all the time, until it is dropped.
#[derive(Debug)]
pub(super) struct Operator {
    seen: Arc<Mutex<Seen>>,
    task: JoinSet<()>,
}

/// What was wanted and found.
#[derive(Debug, Default)]
struct Seen {
    /// How often each wish was noted.
    wishes: BTreeMap<&'static str, u64>,
    /// The most regions that there were at one moment.
    regions: usize,
    /// Each replica that there ever was, and each that ever led.
    replicas: BTreeSet<(u64, u64)>,
    leaders: BTreeSet<(u64, u64)>,
}

/// What may be wanted now, with a name for each.
fn wishes(map: &Map, rng: &mut fastrand::Rng) -> Vec<(&'static str, Wish)> {
    let regions: Vec<_> = map.directory.regions.values().collect();
    let Some(placed) = rng.choice(&regions) else { return Vec::new() };
    let (region, mut hosts) = (placed.region.id, placed.hosts().collect::<Vec<_>>());
    rng.shuffle(&mut hosts);
    let free: Vec<u64> = map.directory.hosts.keys().copied().filter(|host| !hosts.contains(host)).collect();
    // Keys begin with hexadecimal digits.
    let key = format!("{:02x}", rng.u8(..)).into_bytes();
    let is_border = regions.iter().any(|placed| placed.region.start == key);
    let mut wishes = Vec::new();
    wishes.extend((!is_border && regions.len() < REGIONS_MAX).then_some(("splits", Wish::Split(key))));
    wishes.extend(hosts.first().map(|host| ("leaderships", Wish::Lead(region, *host))));
    wishes.extend(
        hosts.first().zip(rng.choice(&free)).map(|(from, to)| ("moves", Wish::Move(region, *from, *to))),
    );
    wishes.extend((REGIONS_MERGED <= regions.len()).then_some(("merges", Wish::Merge(region))));
    wishes
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Operator {
    pub(super) fn start(client: GrpcClient, seed: u64) -> Self {
        let seen = Arc::<Mutex<Seen>>::default();
        let mut task = JoinSet::new();
        task.spawn(work(client, fastrand::Rng::with_seed(seed), seen.clone()));
        Self { seen, task }
    }

    pub(super) fn stop(&mut self) {
        self.task.abort_all();
    }

    /// What a long campaign must have seen and this one has not.
    pub(super) fn missing(&self) -> Vec<&'static str> {
        let seen = lock(&self.seen);
        let wished = |name| seen.wishes.get(name).is_some_and(|count| 0 < *count);
        let are_there = [
            ("dozen regions at a time", REGIONS_MIN <= seen.regions),
            ("splits by wish", wished("splits")),
            ("merges by wish", wished("merges")),
            ("leaderships by wish", wished("leaderships")),
            ("moves by wish", wished("moves")),
        ];
        are_there.into_iter().filter(|(_, is_there)| !is_there).map(|(what, _)| what).collect()
    }
}

async fn work(client: GrpcClient, mut rng: fastrand::Rng, seen: Arc<Mutex<Seen>>) {
    loop {
        if let Ok(map) = map(&client).await {
            lock(&seen).look(&map);
            let wishes = wishes(&map, &mut rng);
            if let Some((name, wanted)) = rng.choice(wishes)
                && wish(&client, &wanted).await.is_ok()
            {
                *lock(&seen).wishes.entry(name).or_default() += 1;
            }
        }
        tokio::time::sleep(Duration::from_millis(rng.u64(PAUSE_MS))).await; // paces the wishes
    }
}

impl Seen {
    fn look(&mut self, map: &Map) {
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
        let Seen { wishes, regions, replicas, leaders } = &*lock(&self.seen);
        let wishes: Vec<String> = wishes.iter().map(|(name, count)| format!("{count} {name}")).collect();
        write!(
            f,
            "an operator wanted {}\nup to {regions} regions, with {} replicas in the course of time, of which {} have led",
            wishes.join(", "),
            replicas.len(),
            leaders.len()
        )
    }
}

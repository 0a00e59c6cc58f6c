//! Snapshot reads, garbage collection, and the limits on what clients send.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use openconsensus::BoxFuture;
use openconsensus_tests::sim_runtime::{Disturbances, Sim, SimRuntime, for_seeds};
use shards::client::{Client, Error};
use shards::command::Command;
use shards::directory;
use shards::protocol::{Failure, Reply, Request, Transport, Wish};
use shards::scheduler::Goals;
use shards::transaction::{Refusal, Write};
use shards::versions::{KEY_BYTES_MAX, LATEST};

use crate::scenarios::{until, until_leader};
use crate::world::{Links, World};
use crate::{REPEAT, regions, scenario};

async fn split(world: &World, key: &str) {
    world.client().ask_directory(|| Request::Wish(Wish::Split(key.into()))).await.unwrap();
    until(world, "the split", |now| now.map().len() == 2).await;
}

async fn change(world: &World, region: u64, command: Command) -> Result<Reply, Failure> {
    world.links.ask("host-1", Request::Change { region, command }).await
}

fn short_retention(seconds: u64) -> Goals {
    Goals { kept_for: Duration::from_secs(seconds), ..Goals::default() }
}

/// Waits until GC has passed a snapshot. Each read holds it for `period` seconds, so the reads are further
/// apart.
async fn until_collected(world: &World, read: impl AsyncFn() -> Result<Option<Vec<u8>>, Error>, period: u64) {
    for _ in 0..3 {
        world.hosts.world().let_pass(Duration::from_secs(2 * period + 3)).await;
        if read().await.is_err_and(|error| error.to_string().contains("garbage-collected")) {
            return;
        }
    }
    panic!("the snapshot is still readable");
}

#[test]
fn a_snapshot_lacks_every_put_that_starts_after_it() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 4, Goals { replicas: 1, ..Goals::default() }).await;
        split(&world, "m").await;
        // Host 4 has no directory replica, and reads the oracle remotely.
        until(&world, "all hosts", |now| now.hosts.len() == 4).await;
        world.client().ask_directory(|| Request::Wish(Wish::Move(1, 1, 4))).await.unwrap();
        until_leader(&world, 1, 4, true).await;
        for round in 0..10_u8 {
            let snapshot = world.client().begin().await.unwrap();
            for key in [b"a", b"z"] {
                world.client().put(key, Some(vec![round])).await.unwrap();
                assert_eq!(snapshot.get(key).await, Ok(round.checked_sub(1).map(|last| vec![last])));
            }
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Clients that share nothing take turns to write increasing numbers. Every snapshot must hold a prefix of
/// those writes.
#[test]
#[ignore = "needs a long run"]
fn snapshots_respect_the_order_of_completed_writes_under_faults() {
    const TIME: Duration = Duration::from_secs(6);
    async fn run(sim: &Sim) {
        let (world, runtime) = (World::start(sim, 5, Goals::default()).await, sim.world());
        split(&world, "2").await;
        let end = runtime.elapsed() + TIME;
        let writer = async {
            let clients = [(); 4].map(|()| world.client());
            for number in (0..).take_while(|_| runtime.elapsed() < end) {
                let key = format!("{}/{number}", number % 4);
                while clients[number % 4].put(key.as_bytes(), Some(number.to_string().into())).await.is_err()
                {
                }
            }
        };
        let reader = async {
            let (client, mut longest) = (world.client(), 0);
            while runtime.elapsed() < end || longest == 0 {
                let Ok(snapshot) = client.begin().await else { continue };
                let Ok(left) = snapshot.scan(b"", b"2", usize::MAX).await else { continue };
                runtime.let_pass(Duration::from_millis(50)).await;
                let Ok(right) = snapshot.scan(b"2", b"", usize::MAX).await else { continue };
                let values = left.iter().chain(&right).map(|(_, value)| str::from_utf8(value).unwrap());
                let mut numbers: Vec<usize> = values.map(|value| value.parse().unwrap()).collect();
                numbers.sort_unstable();
                assert!(
                    longest <= numbers.len() && numbers.iter().copied().eq(0..numbers.len()),
                    "{numbers:?}"
                );
                longest = numbers.len();
            }
        };
        let faults = async {
            world
                .hosts
                .disturb(Disturbances { membership: false, losses: false, ..Disturbances::all() }, TIME)
                .await;
            world.hosts.repair().await;
        };
        futures::join!(writer, reader, faults, world.reshape(&["1", "2", "3"], TIME));
        world.hosts.check();
    }
    for_seeds(REPEAT, 1, |sim| sim.run(run(sim)));
}

#[test]
fn an_idle_cursor_holds_back_gc_until_it_is_dropped() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, short_retention(8)).await;
        let client = world.client();
        split(&world, "m").await;
        client.put_all(vec![(b"a".into(), Some(vec![1])), (b"z".into(), Some(vec![1]))]).await.unwrap();
        let snapshot = client.begin().await.unwrap();
        let mut cursor = snapshot.cursor(b"", b"", usize::MAX);
        assert_eq!(cursor.next_page().await, Ok(Some(vec![(b"a".into(), vec![1])])));
        client.put(b"z", Some(vec![2])).await.unwrap();
        world.hosts.kill(1);
        world.hosts.start(1).await;
        sim.world().let_pass(Duration::from_secs(20)).await;
        assert_eq!(cursor.next_page().await, Ok(Some(vec![(b"z".into(), vec![1])])));
        drop(cursor);
        until_collected(&world, async || snapshot.get(b"z").await, 8).await;
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn an_idle_store_writes_rarely_while_gc_is_due_and_not_at_all_afterwards() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, short_retention(120)).await;
        world.client().put(b"k", Some(vec![1])).await.unwrap();
        let directory = world.running(1).await.host().get(directory::DIRECTORY).unwrap();
        let writes_in = async |seconds| {
            let before = directory.metrics().latest().applied.index;
            sim.world().let_pass(Duration::from_secs(seconds)).await;
            directory.metrics().latest().applied.index - before
        };
        writes_in(5).await;
        let writes = writes_in(40).await;
        assert!((1..=10).contains(&writes), "{writes} writes");
        writes_in(160).await;
        assert_eq!(writes_in(20).await, 0);
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_transaction_cannot_overwrite_a_deletion_that_was_collected() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, short_retention(1)).await;
        let client = world.client();
        client.put(b"k", Some(vec![100])).await.unwrap();
        let mut transaction = client.begin().await.unwrap();
        client.put(b"k", None).await.unwrap();
        until_collected(&world, async || transaction.get(b"k").await, 1).await;
        transaction.put(b"k", Some(vec![101]));
        assert_eq!(transaction.commit().await, Err(Error::Conflict(Refusal::GivenUp)));
        assert_eq!(client.get(b"k").await, Ok(None));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn invalid_requests_are_rejected_and_harm_no_other_client() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, Goals::default()).await;
        let client = world.client();
        client.put(b"k", Some(vec![1])).await.unwrap();
        let (snapshot, future) = (client.begin().await.unwrap(), LATEST - 1);
        let (start, k) = (snapshot.start(), || b"k".to_vec());
        let writes = |key, size| vec![Write { key, value: Some(vec![2; size]) }];
        let write = |after, is_transaction, writes| Command::Write {
            writer: 7,
            after,
            is_transaction,
            commit: 0,
            term: 0,
            writes,
        };
        let commands = [
            write(future, true, writes(k(), 1)),
            write(0, false, writes(vec![1; KEY_BYTES_MAX + 1], 1)),
            write(0, false, writes(k(), 4 << 20)),
            Command::Lock { start: future, primary: k(), writes: writes(k(), 1) },
            Command::Commit { start, commit: future, keys: vec![k()] },
            Command::Commit { start, commit: start, keys: vec![k()] },
            Command::GiveUp { start: future, keys: vec![k()] },
            Command::LookAt { start: future, primary: k() },
            Command::Close { bytes_max: u64::MAX },
            Command::GiveUp { start, keys: vec![k(), k()] },
            Command::Lock {
                start,
                primary: vec![1; KEY_BYTES_MAX],
                writes: (0..1024_u16).flat_map(|n| writes(n.to_be_bytes().into(), 0)).collect(),
            },
        ];
        let others = [
            Request::Get { region: 1, key: k(), at: future },
            Request::Get { region: 1, key: vec![1; 4 << 20], at: start },
            Request::Scan { region: 1, from: k(), to: vec![1; 4 << 20], at: start, limit: 1 },
            Request::Locate(vec![1; 4 << 20]),
            Request::Scan { region: 1, from: k(), to: Vec::new(), at: future, limit: 1 },
            Request::Change { region: 0, command: Command::Directory(directory::Command::Times(1 << 60)) },
        ];
        let requests = commands.into_iter().map(|command| Request::Change { region: 1, command });
        for (number, request) in requests.chain(others).enumerate() {
            let failure = world.links.ask("host-1", request).await.unwrap_err();
            assert!(failure.to_string().starts_with("invalid request"), "request {number}: {failure}");
        }
        change(&world, 1, write(future, false, writes(k(), 1))).await.unwrap();
        change(&world, 1, Command::Collect { before: future }).await.unwrap();
        assert_eq!(snapshot.get(b"k").await, Ok(Some(vec![1])));
        assert_eq!(client.scan(b"", b"", 9).await, Ok(vec![(k(), vec![2])]));
        let error = client.put(&[1; KEY_BYTES_MAX + 1], Some(vec![])).await.unwrap_err();
        assert_eq!(error.to_string(), "invalid request: the key has 4097 bytes; the limit is 4096");
        let split = || Request::Wish(Wish::Split(vec![1; KEY_BYTES_MAX + 1]));
        let reply = client.ask_directory(split).await;
        assert_matches!(&reply, Ok(Reply::Reason(text)) if text.contains("limit is 4096"));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn batches_and_pages_are_bounded_by_bytes() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, Goals::default()).await;
        let client = world.client();
        let sizes = [400_000, 400_000, 400_000, shards::limits::PAIR_BYTES_MAX - 1, 1];
        client
            .put_all((0..).zip(sizes).map(|(key, size)| (vec![key], Some(vec![0; size]))).collect())
            .await
            .unwrap();
        let (mut cursor, mut pages) = (client.begin().await.unwrap().cursor(b"", b"", 9), Vec::new());
        while let Some(page) = cursor.next_page().await.unwrap() {
            pages.push(page.iter().map(|(_, value)| value.len()).collect::<Vec<_>>());
        }
        assert_eq!(pages, [&sizes[..2], &sizes[2..3], &sizes[3..4], &sizes[4..]]);
    }
    scenario(|sim| sim.run(run(sim)));
}

/// Asserts that no lock carries a long primary key.
#[derive(Clone, Debug)]
struct ShortPrimaries(Links, Arc<AtomicUsize>);

impl Transport for ShortPrimaries {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        if let Request::Change { command: Command::Lock { primary, .. }, .. } = &request {
            assert_eq!(primary, b"b");
            self.1.fetch_add(1, Ordering::Relaxed);
        }
        self.0.ask(address, request)
    }
}

#[test]
fn long_first_key_is_not_copied_into_every_lock() {
    async fn run(sim: &Sim) {
        let (world, locks) = (World::start(sim, 1, Goals::default()).await, Arc::<AtomicUsize>::default());
        let transport = ShortPrimaries(world.links.clone(), locks.clone());
        let client = Client::new(sim.world(), transport, vec!["host-1".into()]);
        // Too large for one phase.
        let (keys, value) = ([&[b'a'; KEY_BYTES_MAX][..], b"b", b"c"], Some(vec![1; 400_000]));
        let mut transaction = client.begin().await.unwrap();
        keys.iter().for_each(|key| transaction.put(key, value.clone()));
        transaction.commit_and_unlock().await.unwrap();
        assert!(0 < locks.load(Ordering::Relaxed));
        for key in keys {
            assert!(client.begin().await.unwrap().get(key).await.unwrap() == value);
        }
    }
    scenario(|sim| sim.run(run(sim)));
}

#[derive(Clone, Debug)]
struct Counting(Links, Arc<AtomicUsize>);

impl Transport for Counting {
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.ask(address, request)
    }
}

/// Locks 100 keys that start with `prefix`, and returns the start timestamp.
async fn lock_many(world: &World, prefix: u8) -> u64 {
    let start = world.client().time().await.unwrap();
    let writes = (0..100).map(|n| Write { key: vec![prefix, n], value: Some(vec![prefix]) }).collect();
    change(world, 1, Command::Lock { start, primary: vec![prefix, 0], writes }).await.unwrap();
    start
}

#[test]
fn abandoned_locks_are_resolved_in_batches_and_open_ones_stay() {
    async fn run(sim: &Sim) {
        let (world, requests) = (World::start(sim, 1, Goals::default()).await, Arc::new(AtomicUsize::new(0)));
        let transport = Counting(world.links.clone(), requests.clone());
        let client: Client<SimRuntime, _> = Client::new(sim.world(), transport, vec!["host-1".into()]);
        client.get(b"").await.unwrap();
        let starts = join_all((0..4).map(|prefix| lock_many(&world, prefix))).await;
        let commit = client.time().await.unwrap();
        for command in [
            Command::Commit { start: starts[0], commit, keys: vec![vec![0, 0], vec![0, 50]] },
            Command::GiveUp { start: starts[1], keys: vec![vec![1, 0], vec![1, 50]] },
            Command::GiveUp { start: starts[2], keys: vec![vec![2, 0]] },
        ] {
            change(&world, 1, command).await.unwrap();
        }
        // These keys were resolved earlier, and keep what was written since.
        client.put_all(vec![(vec![0, 50], None), (vec![1, 50], Some(vec![9]))]).await.unwrap();
        requests.store(0, Ordering::Relaxed);
        let committed = (0..100).filter(|n| *n != 50).map(|n| (vec![0, n], vec![0]));
        assert_eq!(
            client.scan(&[], &[2], 999).await,
            Ok(committed.chain([(vec![1, 50], vec![9])]).collect())
        );
        client.put_all((0..100).map(|n| (vec![2, n], None)).collect()).await.unwrap();
        assert!(requests.load(Ordering::Relaxed) < 25, "{requests:?} requests");
        let open = world.links.ask("host-1", Request::Get { region: 1, key: vec![3, 7], at: LATEST }).await;
        assert_matches!(open, Err(Failure::Locked(_)));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn an_import_does_not_split_regions_for_load() {
    async fn run(sim: &Sim) {
        let world =
            World::start(sim, 1, Goals { replicas: 1, region_load_max: 128, ..Goals::default() }).await;
        for batch in 0..20 {
            world.client().put_all((0..50).map(|n| (vec![batch, n], Some(vec![]))).collect()).await.unwrap();
            sim.world().let_pass(Duration::from_millis(100)).await;
        }
        assert_eq!(regions(&world).await.0, 1);
    }
    scenario(|sim| sim.run(run(sim)));
}

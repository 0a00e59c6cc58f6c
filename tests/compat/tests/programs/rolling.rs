//! Three `kv` nodes are upgraded under load: by a full stop, or one by one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use kv::client::{Client, ClientOptions, Command, NodeStatus, Response};
use tokio::task::JoinHandle;

use crate::program::{DEADLINE, Program, SMALL, Server, addresses, until};

const WRITERS: usize = 4;

/// Writers that never retry on their own: any error from the client fails the test.
struct Load {
    acknowledged: Arc<[AtomicU64; WRITERS]>,
    stop: Arc<AtomicBool>,
    /// Each returns the duration of its slowest write.
    writers: Vec<JoinHandle<Duration>>,
}

fn pair(writer: usize, number: u64) -> (String, Vec<u8>) {
    (format!("load/{writer}/{number:08}"), format!("{number:0100}").into_bytes())
}

impl Load {
    fn start(addresses: &[String], options: &ClientOptions) -> Self {
        let mut load = Self { acknowledged: Arc::default(), stop: Arc::default(), writers: Vec::new() };
        for writer in 0..WRITERS {
            let client = Client::new(addresses.to_vec(), options.clone());
            let (acknowledged, stop) = (load.acknowledged.clone(), load.stop.clone());
            load.writers.push(tokio::spawn(async move {
                let mut slowest = Duration::ZERO;
                while !stop.load(SeqCst) {
                    let (key, value) = pair(writer, acknowledged[writer].load(SeqCst));
                    let start = Instant::now();
                    // A write that was applied twice would report a previous value.
                    assert_eq!(client.apply(Command::Put { key, value }).await, Ok(Response::Previous(None)));
                    slowest = slowest.max(start.elapsed());
                    acknowledged[writer].fetch_add(1, SeqCst);
                }
                slowest
            }));
        }
        load
    }

    fn counts(&self) -> [u64; WRITERS] {
        self.acknowledged.each_ref().map(|count| count.load(SeqCst))
    }

    /// Waits for ten more acknowledged writes from every writer.
    async fn advance(&self) {
        let before = self.counts();
        until("more writes", async || {
            assert!(!self.writers.iter().any(JoinHandle::is_finished), "a write failed");
            let now = self.counts();
            now.iter().zip(before).all(|(now, before)| before + 10 <= *now).ok_or(now)
        })
        .await;
    }

    /// Every acknowledged pair, in key order.
    async fn finish(mut self) -> Vec<(String, Vec<u8>)> {
        self.stop.store(true, SeqCst);
        let slowest = futures::future::try_join_all(&mut self.writers).await.expect("no write fails");
        let counts = self.counts();
        println!(
            "{} writes, none failed; the slowest took {:?}",
            counts.iter().sum::<u64>(),
            slowest.iter().max().unwrap()
        );
        (0..WRITERS).flat_map(|writer| (0..counts[writer]).map(move |number| pair(writer, number))).collect()
    }
}

/// Node `n` has id `n + 1`.
struct Cluster<'a> {
    addresses: [String; 3],
    nodes: Vec<(&'a Program, Server)>,
    admin: Client,
}

impl<'a> Cluster<'a> {
    async fn start(program: &'a Program) -> Self {
        let addresses = addresses();
        let admin = Client::new(addresses.to_vec(), ClientOptions::default());
        let mut cluster = Self { addresses, nodes: Vec::new(), admin };
        cluster.nodes = futures::future::join_all((0..3).map(|node| cluster.serve(node, program))).await;
        cluster.admin.with_timeout(DEADLINE).get("ready").await.unwrap();
        // The founder serves requests as the only voter, and cannot be replaced until the others have joined.
        for node in 0..3 {
            until("three voters", async || {
                let membership = cluster.status(node).await.membership.unwrap_or_default();
                let voters = membership.members.iter().filter(|member| member.kind == "voter").count();
                (voters == 3 && !membership.joint).ok_or(membership)
            })
            .await;
        }
        cluster
    }

    async fn serve(&self, node: usize, program: &'a Program) -> (&'a Program, Server) {
        let [a, b, c] = &self.addresses;
        let (id, address, store) = (node + 1, &self.addresses[node], ["wal", "redb", "wal"][node]);
        let identity = format!("--id {id} --listen {address} --init 1={a},2={b},3={c}");
        let options = format!("--log-store {store} --election-timeout-ms 1000 {SMALL}");
        (program, program.serve(&format!("node-{id}"), &format!("{identity} {options}")).await)
    }

    async fn status(&self, node: usize) -> NodeStatus {
        until("a status", async || self.admin.status(&self.addresses[node]).await).await
    }

    /// A linearizable read on a node returns once the node has caught up.
    async fn catch_up(&self, node: usize) {
        until("a node to catch up", async || self.admin.get_from(&self.addresses[node], "ready").await).await;
    }

    async fn lead(&self, node: usize) {
        let id = node as u64 + 1;
        until("a leadership transfer", async || match self.admin.transfer(Some(id)).await {
            Ok(leader) if leader == id => Ok(()),
            other => Err(other),
        })
        .await;
    }

    /// Stops `node` while it leads, and restarts its data directory with `program`.
    async fn switch(&mut self, node: usize, program: &'a Program, load: &Load) {
        self.lead(node).await;
        self.nodes[node].1.stop().await;
        load.advance().await;
        self.nodes[node] = self.serve(node, program).await;
        self.catch_up(node).await;
    }

    /// Kills `follower` and compacts the log of `leader`, so that the follower needs its snapshot.
    async fn send_snapshot(&mut self, leader: usize, follower: usize, load: &Load) {
        let third = 3 - leader - follower;
        // Otherwise a stall of the machine could let the third node send the snapshot.
        self.admin.pause_elections(&self.addresses[third], true).await.unwrap();
        self.lead(leader).await;
        self.nodes[follower].1.process.kill().await.unwrap();
        load.advance().await;
        let before = self.status(leader).await;
        until("log compaction", async || {
            self.admin.snapshot(&self.addresses[leader]).await.unwrap();
            self.admin.purge(&self.addresses[leader], None).await.unwrap();
            let purged = self.status(leader).await.purged_index;
            (before.last_index <= purged).ok_or(purged)
        })
        .await;
        self.nodes[follower] = self.serve(follower, self.nodes[follower].0).await;
        until("a snapshot transfer", async || {
            let sent = self.status(leader).await.counters.unwrap().snapshots_sent
                - before.counters.unwrap().snapshots_sent;
            let installed = self.status(follower).await.counters.unwrap().snapshots_installed;
            (0 < sent && 0 < installed).ok_or((sent, installed))
        })
        .await;
        self.catch_up(follower).await;
        self.admin.pause_elections(&self.addresses[third], false).await.unwrap();
    }

    /// Ends `load`, and checks with the commands of `program` that each node has exactly the acknowledged
    /// pairs.
    async fn assert_holds(&self, program: &Program, load: Load) {
        let expected = load.finish().await;
        let expected: String =
            expected.iter().map(|(key, value)| format!("{key}\t{}\n", value.escape_ascii())).collect();
        for (node, address) in self.addresses.iter().enumerate() {
            self.catch_up(node).await;
            let found = program
                .run(&format!("scan --local --prefix load/ --limit 100000000 --endpoints {address}"))
                .await;
            let (pairs, expected_pairs) = (found.lines().count(), expected.lines().count());
            assert!(found == expected, "node {} differs: {pairs} of {expected_pairs} pairs", node + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_and_rollback_fail_no_write_and_lose_none() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = ["RELEASED_KV", "KV"].map(|variable| Program::from_env(variable, directory.path()));
    let mut cluster = Cluster::start(&old).await;
    let endpoints = cluster.addresses.join(",");
    let load = Load::start(&cluster.addresses, &ClientOptions::default());
    load.advance().await;

    for (step, program) in [("upgraded", &new), ("rolled-back", &old)] {
        for node in 0..3 {
            cluster.switch(node, program, &load).await;
            // The last node still runs the other version.
            if node < 2 {
                cluster.send_snapshot(2, node, &load).await;
                cluster.send_snapshot(node, 2, &load).await;
            }
            // The load uses the current client; this is the released one.
            old.run(&format!("put step {step}-{node} --endpoints {endpoints}")).await;
            assert_eq!(
                old.run(&format!("get step --endpoints {endpoints}")).await,
                format!("{step}-{node}\n")
            );
            load.advance().await;
            println!("node {} {step}", node + 1);
        }
    }

    cluster.assert_holds(&old, load).await;
}

/// The writers outwait the stop, so their sessions span the upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_stop_upgrades_killed_nodes_and_loses_no_write() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = ["RELEASED_KV", "KV"].map(|variable| Program::from_env(variable, directory.path()));
    let mut cluster = Cluster::start(&old).await;
    let load =
        Load::start(&cluster.addresses, &ClientOptions { timeout: DEADLINE, ..ClientOptions::default() });
    load.advance().await;

    // An operator tries a rolling upgrade first. The other two serve on, and both sides say what to do.
    cluster.lead(0).await;
    cluster.nodes[0].1.process.kill().await.unwrap();
    cluster.nodes[0] = cluster.serve(0, &new).await;
    let before = cluster.status(0).await.last_index;
    load.advance().await;
    let is_told = |node: usize| cluster.nodes[node].1.process.read_log().unwrap().contains("stop all nodes");
    until("the remedy in the logs", async || (is_told(0) && (is_told(1) || is_told(2))).ok_or(())).await;
    assert_eq!(cluster.status(0).await.last_index, before, "it has accepted entries of the earlier release");

    for (_, server) in &mut cluster.nodes {
        server.process.kill().await.unwrap();
    }
    cluster.nodes = futures::future::join_all((0..3).map(|node| cluster.serve(node, &new))).await;
    load.advance().await;
    cluster.send_snapshot(1, 2, &load).await;
    cluster.assert_holds(&new, load).await;
}

//! Data directories and backups that releases wrote open intact, accept writes, and open again.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::program::{ACQUIRE, DEADLINE, Program, SMALL, golden, until};

/// The addresses that `record-data` stored in the memberships.
const ADDRESSES: [&str; 3] = ["127.0.0.1:19471", "127.0.0.1:19472", "127.0.0.1:19473"];
const ADDRESS: &str = ADDRESSES[0];
/// That of the node which autopilot has removed.
const EVICTED: &str = "127.0.0.1:19475";
/// A single host holds no elections, and a short timeout shortens its start wait.
const SINGLE_HOST: &str = "1 --election-timeout-ms 150";
/// Oldest first.
const RELEASES: [&str; 10] = [
    "ab677ea", "6790a9c", "df0c0f0", "c7a456d", "4aa9991", "5a74f3f", "d9c9af3", "207718a", "7e23658",
    "0fd09305",
];
/// The releases before and after these have all their formats and kinds of directories, so the default tier
/// omits these.
const SUPERSEDED: [&str; 3] = ["d9c9af3", "207718a", "7e23658"];

/// The releases from `first` on: the superseded ones if `SUPERSEDED_DATA` is set, and otherwise the rest.
fn since(first: &str) -> impl Iterator<Item = &'static str> {
    let start = RELEASES.iter().position(|release| *release == first).expect("a release");
    let wants_superseded = std::env::var_os("SUPERSEDED_DATA").is_some();
    RELEASES.into_iter().skip(start).filter(move |release| SUPERSEDED.contains(release) == wants_superseded)
}

async fn check(program: &Program, name: &str, serve: &str, client: &str, expected: &str) {
    let serve = format!("{serve} --listen {ADDRESS}");
    let run = async |args| program.run(&format!("{args} {client} {ADDRESS}")).await;
    let mut server = program.serve(name, &serve).await;
    assert_eq!(run("export").await, expected, "{name}");
    run("put later 1").await;
    server.process.kill().await.unwrap();
    let mut server = program.serve(name, &serve).await;
    assert_eq!(run("export").await, format!("{expected}later\t1\n"), "{name}, reopened");
    server.stop().await;
}

/// The data of a release, and the pairs that each of its stores has.
fn unpack(release: &str) -> (TempDir, String) {
    println!("the data of {release}");
    let (directory, archive) = (tempfile::tempdir().unwrap(), golden(release).join("data.tar.xz"));
    let tar = Command::new("tar").arg("-xJf").arg(archive).current_dir(&directory).status();
    assert!(tar.is_ok_and(|status| status.success()), "cannot unpack the golden data: tar and xz are needed");
    let expected = fs::read_to_string(directory.path().join("expected.tsv")).unwrap();
    (directory, expected)
}

#[tokio::test]
async fn released_data_opens_intact() {
    for release in since("ab677ea") {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        kv.run("log verify kv-wal-sigterm").await;
        kv.run("log verify kv-wal-sigkill").await;
        kv.run(&format!("restore kv-backup --id 1 --address {ADDRESS} --data-dir restored")).await;
        for name in ["kv-wal-sigterm", "kv-wal-sigkill", "kv-redb-sigterm", "kv-redb-sigkill", "restored"] {
            check(&kv, name, &format!("--id 1 {SMALL}"), "--endpoints", &expected).await;
        }
        let shards = Program::from_env("SHARDS", directory.path());
        for name in ["shards-sigterm", "shards-sigkill"] {
            check(&shards, name, SINGLE_HOST, "--hosts", &expected).await;
        }
    }
}

#[tokio::test]
async fn a_released_state_without_a_snapshot_file_opens_intact() {
    for release in since("4aa9991") {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        check(&kv, "kv-flushed", &format!("--id 1 {SMALL}"), "--endpoints", &expected).await;
    }
}

async fn assert_does_not_start(program: &Program, name: &str, args: &str, reason: &str) {
    let mut serve = program.command(&format!("serve --data-dir {name} {args} {SMALL}"));
    let output = tokio::time::timeout(DEADLINE, serve.output()).await.expect("the node exits").unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(5) && error.contains(reason), "{name}: {}: {error}", output.status);
}

#[tokio::test]
async fn released_fence_checks_keep_their_outcomes() {
    for release in since("4aa9991") {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        let beside = format!("--listen {0} --peers {ADDRESS},{0}", ADDRESSES[1]);
        assert_does_not_start(&kv, "kv-fence-refused", &beside, "an earlier start has found").await;

        let mut server = kv.serve("kv-fence-passed", &format!("--listen {ADDRESS} {SMALL}")).await;
        assert_eq!(kv.run(&format!("export --endpoints {ADDRESS}")).await, expected);
        assert_does_not_start(&kv, "kv-fence-pending", &beside, &format!("is serving at {ADDRESS}")).await;
        server.stop().await;
    }
}

/// Each directory is named after the field of `fence-history` that keeps its node from serving.
#[tokio::test]
async fn released_fence_histories_keep_their_nodes_from_serving() {
    for release in since("d9c9af3") {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        let beside = |own| format!("--listen {own} --peers {ADDRESS},{own}");
        let [_, rehearsal, separate] = ADDRESSES;

        // The other cluster is down, so only the file tells of it.
        assert_does_not_start(&kv, "kv-history-refused", &beside(rehearsal), "an earlier start has found")
            .await;
        let mut server =
            kv.serve("kv-history-foreign", &format!("--id 3 {} {SMALL}", beside(separate))).await;
        until("the node to refuse clients", async || {
            let log = server.process.read_log().unwrap();
            log.contains("its --peers leads to cluster").ok_or(log)
        })
        .await;
        server.stop().await;

        let mut source = kv.serve("kv-wal-sigterm", &format!("--id 1 --listen {ADDRESS} {SMALL}")).await;
        assert_eq!(kv.run(&format!("export --endpoints {ADDRESS}")).await, expected);
        let reason = format!("is serving at {ADDRESS}");
        assert_does_not_start(&kv, "kv-history-sources", &beside(rehearsal), &reason).await;
        source.stop().await;

        for (name, id, address) in [("kv-history-refused", 1, rehearsal), ("kv-history-foreign", 3, separate)]
        {
            let mut alone = kv.serve(name, &format!("--id {id} --listen {address} {SMALL}")).await;
            assert_eq!(kv.run(&format!("export --endpoints {address}")).await, expected, "{name}");
            alone.stop().await;
        }
    }
}

#[tokio::test]
async fn a_released_history_conflict_keeps_its_node_stopped_and_recoverable() {
    for release in since("4aa9991") {
        let (directory, expected) = unpack(release);
        let kv = Program::from_env("KV", directory.path());
        let serve = format!("--id 3 --listen {}", ADDRESSES[2]);
        assert_does_not_start(&kv, "kv-conflict", &serve, "conflicting histories").await;
        kv.run(&format!("recover kv-conflict --yes --address {ADDRESS} --data-dir recovered")).await;
        check(&kv, "recovered", SMALL, "--endpoints", &expected).await;
    }
}

#[tokio::test]
async fn a_released_history_of_subscriptions_is_served() {
    for release in since("0fd09305") {
        let (directory, _) = unpack(release);
        let lease = Program::from_env("LEASE", directory.path());
        let mut server = lease.serve("lease-sigterm", &format!("--id 1 --listen {ADDRESS} {SMALL}")).await;
        let mut subscribe = lease.command(&format!("subscribe --after 0 --endpoints {ADDRESS}"));
        let mut subscriber = subscribe.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(subscriber.stdout.take().unwrap()).lines();
        for expected in fs::read_to_string(directory.path().join("lease-subscription.txt")).unwrap().lines() {
            let line = tokio::time::timeout(DEADLINE, lines.next_line()).await.unwrap().unwrap();
            assert_eq!(line.as_deref(), Some(expected));
        }
        server.stop().await;
    }
}

#[tokio::test]
async fn a_node_that_a_released_autopilot_has_removed_returns() {
    for release in since("0fd09305") {
        let (directory, expected) = unpack(release);
        let (kv, peers) = (&Program::from_env("KV", directory.path()), ADDRESSES.join(","));
        let serve = async |(number, address): (u64, &str)| {
            let args = format!("--listen {address} --peers {peers} --election-timeout-ms 1000 {SMALL}");
            kv.serve(&format!("kv-autopilot-{number}"), &args).await
        };
        let nodes = (1..).zip(ADDRESSES.into_iter().chain([EVICTED]));
        let _servers = futures::future::join_all(nodes.map(serve)).await;
        until("the removed node to have the pairs again", async || {
            let members = kv.try_run(&format!("member list --endpoints {peers}")).await?;
            let pairs = kv.try_run(&format!("scan --local --limit 1000 --endpoints {EVICTED}")).await?;
            (members.contains(EVICTED) && pairs == expected).ok_or(members)
        })
        .await;
    }
}

#[tokio::test]
async fn a_released_deployment_of_shards_restarts_recovers_and_restores() {
    for release in since("6790a9c") {
        check_deployment(release).await;
    }
}

async fn check_deployment(release: &str) {
    let (directory, expected) = unpack(release);
    let shards = Program::from_env("SHARDS", directory.path());
    shards
        .run(&format!("recover shards-host-1 shards-host-2 --data-dir recovered --address {ADDRESS}"))
        .await;
    check(&shards, "recovered", SINGLE_HOST, "--hosts", &expected).await;

    let mut empty = shards.serve("restored", &format!("1 --listen {ADDRESS}")).await;
    shards.run(&format!("restore shards-backup --hosts {ADDRESS}")).await;
    assert_eq!(shards.run(&format!("export --hosts {ADDRESS}")).await, expected);
    empty.stop().await;

    let (shards, hosts) = (&shards, ADDRESSES.join(","));
    let serve = async |(id, address): (u64, &str)| {
        shards.serve(&format!("shards-host-{id}"), &format!("{id} --listen {address} --join {hosts}")).await
    };
    let mut servers = futures::future::join_all((1..).zip(ADDRESSES).map(serve)).await;
    let run =
        async |args| until(args, async || shards.try_run(&format!("{args} --hosts {hosts}")).await).await;
    assert_eq!(run("export").await, expected);
    // The hosts that joined form a quorum in every region.
    servers[0].process.kill().await.unwrap();
    run("txn a=1 z=2").await;
    assert_eq!(run("export").await, format!("a\t1\n{expected}z\t2\n"));
}

/// Checks the two replicas and the witness of the program `name`, and its plain and compressed backups. Each
/// of `reads` is a command and its output without white space.
async fn check_zones(directory: &Path, name: &str, reads: &[(String, String)], write: &str) {
    let (program, peers) = (&Program::from_env(&name.to_uppercase(), directory), ADDRESSES.join(","));
    let run = async |args: &str| {
        until(args, async || program.try_run(&format!("{args} --endpoints {ADDRESS}")).await).await
    };
    let read_and_write = async || {
        for (read, expected) in reads {
            assert_eq!(run(read).await.split_whitespace().collect::<String>(), *expected, "{read}");
        }
        run(write).await;
    };
    let recorded = |file: &str| fs::read_to_string(directory.join(format!("{name}-{file}.json"))).unwrap();
    // Without `--zone` and `--id`, so both come from the data.
    let serve = async |((zone, kind), address): ((&str, &str), &str)| {
        let args = format!("--listen {address} --peers {peers} --election-timeout-ms 1000 {SMALL} {kind}");
        program.serve(&format!("{name}-{zone}"), &args).await
    };
    let nodes = [("a", ""), ("b", ""), ("c", "--witness")].into_iter().zip(ADDRESSES);
    let mut servers = futures::future::join_all(nodes.map(serve)).await;
    read_and_write().await;
    run("compare").await;
    assert_eq!(
        placement(&run("member list --json").await, &run("zones show --json").await),
        placement(&recorded("members"), &recorded("zones"))
    );
    // The witness is needed for the quorum.
    run("zones require 1").await;
    servers[1].stop().await;
    read_and_write().await;
    drop(servers);

    for backup in [format!("{name}-zones-backup"), format!("{name}-zones-backup.zst")] {
        program.run(&format!("restore {backup} --address {ADDRESS} --data-dir {backup}-restored")).await;
        let mut server =
            program.serve(&format!("{backup}-restored"), &format!("--listen {ADDRESS} {SMALL}")).await;
        read_and_write().await;
        server.stop().await;
    }
}

/// The stored facts in the JSON of `member list` and `zones show`.
fn placement(members: &str, zones: &str) -> Vec<Value> {
    let [members, zones] = [members, zones].map(|text| text.parse::<Value>().unwrap());
    let mut facts = vec![members["index"].clone(), zones["commit_zones"].clone()];
    for member in members["members"].as_array().unwrap() {
        facts.extend(["id", "address", "kind"].map(|key| member[key].clone()));
    }
    for zone in zones["zones"].as_array().unwrap() {
        facts.extend(["name", "members"].map(|key| zone[key].clone()));
    }
    facts
}

#[tokio::test]
async fn released_witnesses_zones_and_generated_ids_open_intact() {
    for release in since("df0c0f0") {
        check_witnesses(release).await;
    }
}

async fn check_witnesses(release: &str) {
    let (directory, pairs) = unpack(release);
    let export = ("export --prefix key".into(), pairs.split_whitespace().collect());
    check_zones(directory.path(), "kv", &[export], "put later 1").await;

    let leases = fs::read_to_string(directory.path().join("leases.tsv")).unwrap();
    let leases = leases.lines().map(|line| line.split_once('\t').unwrap());
    let queries: Vec<_> = leases.map(|(name, lease)| (format!("query {name:?}"), lease.into())).collect();
    check_zones(directory.path(), "lease", &queries, &format!("write {ACQUIRE}")).await;
}

//! Several clusters at one list of addresses: after restores, recoveries, and volumes that mount late or
//! return.

mod pins;
mod rehearsals;
mod siblings;
mod stale_lists;

use std::fs;
use std::time::Duration;

use clap::Parser;
use openconsensus::MembershipChange::Remove;
use openconsensus_harness::poll;
use openconsensus_network_grpc::unstable::Listener;
use openconsensus_service::client::status::cluster_status;
use openconsensus_service::unstable::cli::{QueryArgs, query};
use openconsensus_service::{Admin, Client, ClientOptions, Exit, NodeBuilder};

use super::pods::Pods;
use crate::common::{Counters, INTERVAL, TIMEOUT, add, options};
use crate::repair::{run, text};
use crate::warnings::{await_any_warning, await_warning};

/// Directories that no node uses.
const BACKUP: usize = 10;
const ASIDE: usize = 20;

/// Three voters, whose counter `n` is 7 in the backup.
async fn backed_up(count: usize) -> Pods {
    let mut pods = Pods::new(count);
    pods.start(0..3).await;
    pods.await_voters().await;
    assert_eq!(pods.add("n", 7).await, 7);
    let endpoints = pods.addresses[..3].join(",");
    run(&["backup", text(&pods.dir(BACKUP)), "--endpoints", &endpoints, "--timeout", "60"]).await.unwrap();
    pods
}

async fn restore(pods: &Pods, pod: usize, address: usize) {
    restore_with(pods, pod, address, &[]).await;
}

async fn restore_with(pods: &Pods, pod: usize, address: usize, flags: &[&str]) {
    let (backup, dir) = (pods.dir(BACKUP), pods.dir(pod));
    let line = ["restore", text(&backup), "--address", &pods.addresses[address], "--data-dir", text(&dir)];
    run(&[&line, flags].concat()).await.unwrap();
}

async fn recover(pods: &Pods, survivor: usize, pod: usize, flags: &[&str]) {
    let (from, to) = (pods.dir(survivor), pods.dir(pod));
    let line = ["recover", text(&from), "--data-dir", text(&to), "--address", &pods.addresses[pod], "--yes"];
    run(&[&line, flags].concat()).await.unwrap();
}

async fn restart(pods: &mut Pods, pod: usize, list: &[usize]) {
    pods.stop([pod]).await;
    pods.spawn(pod, pods.builder(pod).peers(list.iter().map(|peer| &pods.addresses[*peer])));
}

/// Starts a node, and waits until it serves as a voter.
async fn serve(pods: &mut Pods, pod: usize, list: &[usize]) {
    restart(pods, pod, list).await;
    pods.await_status(pod, "/readyz", 200).await;
}

/// Rehearses a restore as the runbook says.
async fn rehearse(pods: &mut Pods, pod: usize) {
    restore_with(pods, pod, pod, &["--no-fence"]).await;
    pods.spawn(pod, pods.builder(pod).peers([&pods.addresses[pod]]));
    pods.await_status(pod, "/health", 200).await;
}

async fn await_targets(pods: &Pods, pod: usize) {
    poll(TIMEOUT, INTERVAL, async || fs::metadata(pods.dir(pod).join("fence-targets"))).await.unwrap();
}

async fn assert_does_not_start(node: NodeBuilder<Counters>) {
    let error = node.start().await.unwrap_err();
    assert!(error.exit == Exit::Refused && error.text.contains("is serving at"), "{error}");
}

/// Stops the nodes, and exchanges their directories with those that are set aside.
async fn swap_volumes(pods: &mut Pods, which: impl IntoIterator<Item = usize>) {
    for pod in which {
        pods.stop([pod]).await;
        let [own, aside, spare] = [pod, ASIDE + pod, 2 * ASIDE].map(|number| pods.dir(number));
        fs::create_dir_all(&aside).unwrap();
        for (from, to) in [(&own, &spare), (&aside, &own), (&spare, &aside)] {
            fs::rename(from, to).unwrap();
        }
    }
}

fn client(pods: &Pods, pod: usize) -> Client<Counters> {
    Client::with_options([&pods.addresses[pod]], options())
}

async fn assert_rejects_clients(pods: &Pods, pod: usize) {
    pods.await_text(pod, "/readyz", "serves no clients").await;
    assert_eq!(pods.get(pod, "/health").await, 503);
    let options = ClientOptions { timeout: Duration::from_millis(200), ..options() };
    let client = Client::<Counters>::with_options([&pods.addresses[pod]], options);
    let rejected = async || match client.write(&add("n", 100)).await {
        Ok(sum) => panic!("node {pod} has acknowledged a write: {sum}"),
        Err(error) if error.to_string().contains("serves no clients") => Ok(()),
        Err(error) => Err(error),
    };
    poll(TIMEOUT, INTERVAL, rejected).await.unwrap();
}

/// For a node without a quorum, which could serve only a local query.
async fn assert_member_rejects_clients(pods: &Pods, pod: usize) {
    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: QueryArgs<Counters>,
    }

    pods.await_text(pod, "/readyz", "serves no clients").await;
    assert_eq!(pods.get(pod, "/health").await, 503);
    let line = ["query", r#""n""#, "--local", "--timeout=1", "--endpoints", &pods.addresses[pod]];
    let rejected = async || {
        let error = query(Cli::try_parse_from(line).unwrap().args).await.unwrap_err();
        error.text.contains("serves no clients").ok_or(error)
    };
    poll(TIMEOUT, INTERVAL, rejected).await.unwrap();
}

#[tokio::test]
async fn restore_on_every_node_serves_nothing_until_one_cluster_is_left() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    // With the flag, each starts unchecked, as nodes do that start at the same moment.
    for pod in 0..3 {
        restore_with(&pods, pod, pod, &["--replace-live"]).await;
    }
    pods.start([0]).await;
    let (early, zero) = (client(&pods, 0), add("n", 0));
    early.write(&zero).await.unwrap();
    // Concurrent writes keep one stream open across the decision.
    let early = early.with_timeout(INTERVAL * 20);
    let writers = (0..16).map(async |_| while early.write(&zero).await.is_ok() {});
    let writers = tokio::time::timeout(TIMEOUT, futures::future::join_all(writers));
    let (ended, ()) = tokio::join!(writers, pods.start(1..3));
    ended.expect("the open stream still accepts writes");
    for pod in 0..3 {
        assert_rejects_clients(&pods, pod).await;
    }
    let status = cluster_status(&Admin::new(pods.addresses[..1].to_vec(), options()), TIMEOUT).await.unwrap();
    assert!(status.remarks().join("\n").contains("serves no clients"), "{:?}", status.remarks());

    for pod in 1..3 {
        pods.wipe(pod).await;
    }
    pods.start(1..3).await;
    pods.await_voters().await;
    pods.await_status(0, "/readyz", 200).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn old_volumes_are_fenced_after_every_node_of_the_new_cluster_was_replaced() {
    for is_recovered in [false, true] {
        let mut pods = backed_up(3).await;
        pods.await_status(0, "/readyz", 200).await;
        swap_volumes(&mut pods, 0..3).await;
        if is_recovered {
            let (survivor, dir, address) = (pods.dir(ASIDE), pods.dir(0), &pods.addresses[0]);
            run(&["recover", text(&survivor), "--data-dir", text(&dir), "--address", address, "--yes"])
                .await
                .unwrap();
        } else {
            restore(&pods, 0, 0).await;
        }
        pods.start(0..3).await;
        pods.await_voters().await;
        let remarks = pods.remarks().await;
        assert!(!remarks.contains("correct the address"), "{remarks}");
        for pod in [1, 2, 0] {
            await_targets(&pods, pod).await;
        }
        pods.wipe(0).await;
        pods.start([0]).await;
        pods.await_voters().await;
        await_targets(&pods, 0).await;

        // Node 1 finds its successor, and the successor finds node 2, which has no list.
        swap_volumes(&mut pods, 1..3).await;
        pods.spawn(1, pods.builder(1));
        pods.spawn(2, pods.builder(2).wait_to_be_added());
        for pod in 1..3 {
            let error = pods.await_failure(pod).await;
            assert!(error.exit == Exit::Refused && error.text.contains("is fenced"), "{error}");
        }
        swap_volumes(&mut pods, 1..3).await;
        pods.start(1..3).await;
        assert_eq!(pods.add("n", 1).await, 8);
        pods.stop(0..3).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn rehearsal_with_the_list_of_the_live_cluster_fences_nothing() {
    let mut pods = backed_up(4).await;
    // Even its --address is that of a live node.
    restore(&pods, 3, 0).await;
    assert_does_not_start(pods.builder(3)).await;

    // A restart loop must not succeed at the next outage.
    pods.stop(0..3).await;
    assert_does_not_start(pods.builder(3)).await;
    pods.wipe(3).await;
    restore(&pods, 3, 0).await;
    pods.start([3]).await;
    pods.await_status(3, "/health", 200).await;
    pods.start(0..3).await;
    assert_rejects_clients(&pods, 3).await;
    // Fencing makes an attempt each second.
    tokio::time::sleep(Duration::from_millis(2500)).await; // paces
    pods.stop([3]).await;
    assert_eq!(pods.add("n", 1).await, 8);

    // It has served, but not with this list.
    assert_does_not_start(pods.builder(3).peers(&pods.addresses)).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn rehearsal_on_a_retired_machine_only_causes_a_warning() {
    let mut pods = backed_up(3).await;
    let retired = [1, 2].map(|pod| pods.node(pod).id());
    pods.change(Remove(retired.into()), |members| members.nodes().len() == 1).await;
    pods.await_status(0, "/readyz", 200).await;
    swap_volumes(&mut pods, 1..3).await;
    rehearse(&mut pods, 1).await;
    await_warning(&format!("{} is in --peers, but runs the separate cluster", pods.addresses[1])).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);

    // With the list of the live cluster it would be a rival, although it has served.
    pods.stop([1]).await;
    assert_does_not_start(pods.builder(1)).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 9);
    pods.stop([0]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn machine_that_is_added_after_a_rehearsal_serves_nothing_until_it_is_emptied() {
    let mut pods = backed_up(4).await;
    rehearse(&mut pods, 3).await;
    pods.stop([3]).await;
    // Before 0.1.7, a rehearsal did not record its source.
    fs::remove_file(pods.dir(3).join("fence-history")).unwrap();
    pods.expected = 4;
    pods.start([3]).await;
    assert_rejects_clients(&pods, 3).await;
    pods.await_text(3, "/readyz", "restart the node with an empty one").await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);

    // After a power cut, it may be the first to start.
    pods.stop(0..4).await;
    pods.start([3]).await;
    assert_rejects_clients(&pods, 3).await;
    pods.start(0..3).await;

    pods.wipe(3).await;
    pods.start([3]).await;
    pods.await_voters().await;
    assert_eq!(client(&pods, 3).write(&add("n", 1)).await.unwrap(), 9);
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_has_joined_a_restored_cluster_fences_only_with_the_list_that_it_had() {
    let mut pods = backed_up(5).await;
    restore(&pods, 3, 3).await;
    let rehearsal = pods.addresses[3..].to_vec();
    (3..5).for_each(|pod| pods.spawn(pod, pods.builder(pod).peers(&rehearsal)));
    await_targets(&pods, 4).await;
    pods.stop(3..5).await;
    assert_does_not_start(pods.builder(4).peers(&pods.addresses)).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);

    // A restart loop must not succeed at the next outage.
    pods.stop(0..3).await;
    assert_does_not_start(pods.builder(4).peers(&pods.addresses)).await;

    // After a true restore, it fences a quorum that returns, even while the restored node is down.
    for pod in 3..5 {
        pods.wipe(pod).await;
    }
    restore(&pods, 3, 3).await;
    pods.expected = 5;
    pods.start(3..5).await;
    await_targets(&pods, 4).await;
    pods.stop(3..5).await;
    pods.start(0..3).await;
    assert_eq!(pods.add("n", 1).await, 9);
    pods.start([4]).await;
    for pod in 0..3 {
        assert!(pods.await_failure(pod).await.text.contains("is fenced"));
    }
    pods.stop([4]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_has_joined_a_restored_cluster_restarts_with_a_used_machine_in_its_list() {
    let mut pods = backed_up(4).await;
    swap_volumes(&mut pods, 0..3).await;
    restore(&pods, 0, 0).await;
    pods.start(0..3).await;
    pods.await_voters().await;
    await_targets(&pods, 1).await;
    rehearse(&mut pods, 3).await;
    pods.expected = 4;
    for pod in [3, 1] {
        pods.stop([pod]).await;
        pods.start([pod]).await;
    }
    pods.await_status(1, "/health", 200).await;
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn new_cluster_on_most_listed_machines_stops_a_single_node_only_at_its_restart() {
    let mut pods = backed_up(3).await;
    let retired = [1, 2].map(|pod| pods.node(pod).id());
    pods.change(Remove(retired.into()), |members| members.nodes().len() == 1).await;
    swap_volumes(&mut pods, 1..3).await;
    (1..3).for_each(|pod| pods.spawn(pod, pods.builder(pod).peers(&pods.addresses[1..])));
    for address in &pods.addresses[1..] {
        await_warning(&format!("{address} is in --peers, but runs the separate cluster")).await;
    }
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);

    pods.stop([0]).await;
    pods.start([0]).await;
    pods.await_text(0, "/readyz", "without those addresses in --peers").await;
    pods.stop([0]).await;
    pods.expected = 1;
    pods.start([0]).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 9);
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn restored_node_that_has_served_restarts_beside_a_rehearsal() {
    // Its list gains the rehearsal's address, or its first check was inconclusive.
    for first_expected in [1, 3] {
        let mut pods = backed_up(3).await;
        swap_volumes(&mut pods, 0..3).await;
        let other_program =
            if first_expected == 3 { Some(Listener::bind(&pods.addresses[2]).await.unwrap()) } else { None };
        restore(&pods, 0, 0).await;
        pods.expected = first_expected;
        pods.start([0]).await;
        assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);
        pods.stop([0]).await;
        drop(other_program);

        rehearse(&mut pods, 1).await;
        pods.expected = 3;
        pods.start([0]).await;
        assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 9);
        pods.stop(0..2).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn inconclusive_check_is_repeated_and_its_refusal_is_final() {
    let mut pods = backed_up(3).await;
    pods.stop(0..2).await;
    pods.wipe(2).await;
    restore(&pods, 2, 2).await;
    let never_responds = Listener::bind(&pods.addresses[0]).await.unwrap();
    pods.start([2]).await;
    pods.stop([2]).await;
    drop(never_responds);

    pods.start(0..2).await;
    assert_does_not_start(pods.builder(2)).await;
    pods.stop(0..2).await;
    assert_does_not_start(pods.builder(2)).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn restore_on_one_node_stops_the_quorum_only_with_the_flag() {
    let mut pods = backed_up(3).await;
    assert_eq!(pods.add("n", 1).await, 8);
    for flags in [&[][..], &["--no-fence"]] {
        pods.wipe(2).await;
        restore_with(&pods, 2, 2, flags).await;
        for _ in 0..2 {
            assert_does_not_start(pods.builder(2)).await;
        }
    }
    // The backup names the other members, if the list does not.
    pods.wipe(2).await;
    restore(&pods, 2, 2).await;
    assert_does_not_start(pods.builder(2).peers([&pods.addresses[2]])).await;
    pods.wipe(2).await;
    pods.start([2]).await;
    pods.await_voters().await;
    assert_eq!(client(&pods, 2).write(&add("n", 1)).await.unwrap(), 9);

    pods.wipe(2).await;
    restore_with(&pods, 2, 2, &["--replace-live"]).await;
    pods.start([2]).await;
    for pod in 0..2 {
        assert!(pods.await_failure(pod).await.text.contains("is fenced"));
    }
    assert_eq!(pods.add("n", 0).await, 7);
    pods.stop([2]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn recovered_node_starts_once_the_quorum_is_gone_and_then_fences_for_good() {
    let mut pods = backed_up(4).await;
    pods.await_status(2, "/readyz", 200).await;
    pods.stop([2]).await;
    let (survivor, dir, address) = (pods.dir(2), pods.dir(3), pods.addresses[3].clone());
    let recover = ["recover", text(&survivor), "--data-dir", text(&dir), "--address", &address, "--yes"];
    run(&recover).await.unwrap();
    let recovered = |pods: &Pods| pods.builder(3).peers([&address]);
    assert_does_not_start(recovered(&pods)).await;
    pods.wipe(3).await;
    run(&recover).await.unwrap();

    // Node 0 may still know a leader.
    pods.stop([1]).await;
    pods.spawn(3, recovered(&pods));
    assert!(pods.await_failure(0).await.text.contains("is fenced"));
    let record: serde_json::Value =
        serde_json::from_slice(&fs::read(dir.join("fence-check")).unwrap()).unwrap();
    assert_eq!(record["cluster_id"], format!("{:032x}", pods.membership(3).cluster().bits()));
    assert_eq!(record["last_check"], serde_json::json!({ "passed": [address, address] }));

    pods.stop([3]).await;
    pods.start(1..3).await;
    pods.add("n", 1).await;
    pods.spawn(3, recovered(&pods));
    for pod in 1..3 {
        assert!(pods.await_failure(pod).await.text.contains("is fenced"));
    }
    pods.stop([3]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn second_restored_node_does_not_start_beside_the_first() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    for pod in 0..2 {
        restore(&pods, pod, pod).await;
    }
    pods.start([0]).await;
    assert_does_not_start(pods.builder(1)).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);
    pods.stop([0]).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn node_that_restarts_beside_a_clone_without_a_list_is_not_fenced() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, [0]).await;
    restore_with(&pods, 0, 0, &["--replace-live"]).await;
    pods.spawn(0, pods.builder(0).wait_to_be_added());
    pods.await_status(0, "/health", 200).await;
    pods.stop([1]).await;
    pods.start([1]).await;
    pods.await_status(1, "/health", 200).await;
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn backup_of_a_lagging_node_does_not_replace_a_later_one() {
    let mut pods = backed_up(3).await;
    pods.await_status(2, "/readyz", 200).await;
    pods.stop([2]).await;
    pods.add("n", 1).await;
    let file = pods.dir(BACKUP);
    run(&["backup", text(&file), "--endpoints", &pods.addresses[..2].join(",")]).await.unwrap();
    pods.stop(0..2).await;
    pods.start([2]).await;
    let error =
        run(&["backup", text(&file), "--local", "--endpoints", &pods.addresses[2]]).await.unwrap_err();
    assert!(error.exit == Exit::Refused && error.text.contains("lags at entry"), "{error}");
    pods.stop([2]).await;
}

#[tokio::test]
async fn nodes_that_must_not_bootstrap_wait_for_their_volumes_and_still_join() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    // The founder itself lacks the flag.
    pods.start(0..2).await;
    pods.spawn(2, pods.builder(2).no_bootstrap());
    await_warning(&format!("{} runs with --no-bootstrap", pods.addresses[2])).await;
    pods.await_text(0, "/readyz", "--no-bootstrap").await;
    assert!(pods.membership(0).is_empty());

    swap_volumes(&mut pods, 0..2).await;
    pods.start(0..2).await;
    pods.await_voters().await;
    assert_eq!(pods.add("n", 1).await, 8);
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn volume_that_returns_to_an_empty_cluster_is_kept() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    pods.start(0..3).await;
    pods.await_voters().await;
    swap_volumes(&mut pods, [2]).await;
    pods.start([2]).await;
    // The warning names the first node that knows a leader, which an election can change.
    let cluster = pods.membership(0).cluster().bits();
    let warning = |address| format!("but {address} is in cluster {cluster:032x}. Keep this node's directory");
    await_any_warning(&[&warning(&pods.addresses[0]), &warning(&pods.addresses[1])]).await;
    swap_volumes(&mut pods, 0..2).await;
    pods.start(0..2).await;
    assert_eq!(pods.add("n", 1).await, 8);
    pods.stop(0..3).await;
}

#[tokio::test]
async fn recovery_does_not_choose_between_conflicting_histories() {
    let mut pods = Pods::new(3);
    pods.expected = 1;
    pods.start([0]).await;
    pods.add("n", 1).await;
    pods.stop([0]).await;
    let [stopped, other, new] = [0, 1, 2].map(|pod| pods.dir(pod));
    super::copy_directory(&stopped, &other);
    fs::write(stopped.join("history-conflict"), "").unwrap();
    let target = ["--data-dir", text(&new), "--address", &pods.addresses[2], "--yes"];
    let error = run(&[&["recover", text(&other), text(&stopped)][..], &target].concat()).await.unwrap_err();
    assert!(error.to_string().contains("Choose one history"), "{error}");
    run(&[&["recover", text(&stopped)][..], &target].concat()).await.unwrap();
}

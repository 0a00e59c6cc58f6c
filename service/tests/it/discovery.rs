//! Nodes that know only the expected addresses: bootstrap, join, rejoin and readiness.

mod clusters;
mod ids;
mod leadership;
mod life_cycle;
mod mistakes;
mod model;
mod pods;
mod readiness;

use std::fs;
use std::path::Path;

use openconsensus::MembershipChange::{Demote, Remove};
use openconsensus_service::{Tls, TlsConfig};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tonic::codegen::{Service, http};

use crate::common::TIMEOUT;
use crate::warnings::await_warning;
use pods::Pods;

#[tokio::test]
async fn ordered_start_works_from_nothing_and_from_all_down() {
    let mut pods = Pods::new(3);
    for (round, order) in [[2, 0, 1], [0, 1, 2]].into_iter().enumerate() {
        for pod in order {
            pods.start([pod]).await;
            pods.await_status(pod, "/ready", 200).await;
            assert_eq!(pods.get(pod, "/live").await, 200);
            if pod == order[0] {
                assert_eq!([pods.get(pod, "/health").await, pods.get(pod, "/readyz").await], [503, 503]);
            }
        }
        pods.await_voters().await;
        assert!((round as i64) < pods.add("rounds", 1).await);
        // A node that has seen a leader cannot tell a partition from this.
        pods.stop([1, 2]).await;
        pods.await_text(0, "/ready", "no leader").await;
        pods.stop([0]).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn ordered_restart_of_four_nodes_reaches_the_last() {
    let mut pods = Pods::new(4);
    pods.expected = 4;
    pods.start(0..4).await;
    pods.await_voters().await;
    pods.stop(0..4).await;
    pods.start(0..3).await;
    for pod in 0..3 {
        pods.await_text(pod, "/readyz", "tolerates no failure").await;
        pods.await_status(pod, "/ready", 200).await;
    }
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn ordered_restart_gets_past_a_listed_standby() {
    let mut pods = Pods::new(5);
    pods.expected = 5;
    pods.start(0..5).await;
    pods.await_voters().await;
    let id = pods.node(1).id();
    pods.change(Demote([id].into()), |members| !members.is_voter(id) && !members.is_joint()).await;
    for pod in 0..5 {
        pods.await_status(pod, "/readyz", 200).await;
    }
    pods.stop(0..5).await;
    pods.start(0..4).await;
    for pod in 0..4 {
        pods.await_status(pod, "/health", 200).await;
        pods.await_status(pod, "/ready", 200).await;
        assert_eq!(pods.get(pod, "/readyz").await, 503);
    }
    pods.stop(0..4).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn each_lost_volume_is_replaced_before_its_node_is_ready() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    let (cluster, sum) = (pods.membership(0).cluster(), pods.add("sum", 7).await);
    for pod in 0..3 {
        let old = pods.node(pod).id();
        pods.wipe(pod).await;
        pods.start([pod]).await;
        pods.await_status(pod, "/readyz", 200).await;
        let members = pods.membership(pod);
        assert!(members.is_voter(pods.node(pod).id()) && !members.is_member(old), "{members}");
        pods.await_voters().await;
        let remarks = pods.remarks().await;
        assert!(!remarks.contains("correct the address"), "{remarks}");
    }
    assert_eq!((pods.membership(0).cluster(), pods.add("sum", 0).await), (cluster, sum));
    pods.stop(0..3).await;
}

#[tokio::test]
async fn status_names_the_peer_that_a_bootstrap_awaits() {
    let mut pods = Pods::new(2);
    pods.expected = 2;
    pods.start([0]).await;
    let awaited = format!("waiting for {}", pods.addresses[1]);
    pods.await_text(0, "/readyz", &awaited).await;
    let remarks = pods.remarks().await;
    assert!(remarks.contains(&awaited), "{remarks}");
    pods.stop([0]).await;
}

#[tokio::test]
async fn wiped_majority_bootstraps_no_second_cluster() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    pods.stop([2]).await;
    for pod in 0..2 {
        pods.wipe(pod).await;
    }
    pods.start(0..3).await;
    let [a, b, c] = [0, 1, 2].map(|pod| &pods.addresses[pod]);
    await_warning(&format!("cluster at {c}; no data at {a}, {b}. Empty nodes cannot vote")).await;
    for pod in 0..2 {
        assert_eq!(pods.get(pod, "/ready").await, 503);
        assert!(pods.membership(pod).is_empty());
    }
    let remarks = pods.remarks().await;
    assert!(
        remarks.contains("an empty node has taken its place") && remarks.contains("`recover`"),
        "{remarks}"
    );
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn scales_from_three_to_five_to_three_to_five() {
    let mut pods = Pods::new(5);
    pods.start(0..3).await;
    pods.await_voters().await;
    let sum = pods.add("sum", 7).await;
    pods.expected = 5;
    pods.start(3..5).await;
    pods.await_voters().await;

    // Node 3 is removed while it runs, and node 4 while it is down.
    let old = [3, 4].map(|pod| pods.node(pod).id());
    pods.stop([4]).await;
    pods.change(Remove(old.into()), |members| members.nodes().len() == 3).await;
    pods.node(3).raft().wait(TIMEOUT).removed(old[0]).await.unwrap();
    pods.await_status(3, "/readyz", 503).await;
    assert_eq!(pods.add("sum", 0).await, sum);
    assert_eq!((pods.node(3).id(), pods.get(3, "/live").await), (old[0], 200));

    // They return while the cluster is down, and keep their data until an operator adds them.
    pods.stop(0..4).await;
    pods.start(3..5).await;
    pods.await_status(4, "/ready", 200).await;
    assert_eq!([3, 4].map(|pod| pods.node(pod).id()), old);
    pods.start(0..3).await;
    for (pod, id) in (3..5).zip(old) {
        pods.await_text(pod, "/readyz", "it stays out until").await;
        assert_eq!(pods.node(pod).id(), id);
        life_cycle::member_add(&pods, &pods.addresses[pod]).await.unwrap();
    }
    pods.await_voters().await;
    for pod in 3..5 {
        assert!(!old.contains(&pods.node(pod).id()));
        let retired = pods.dir(pod).join(format!("retired/{:032x}", pods.membership(0).cluster().bits()));
        assert!(retired.join("log").exists());
    }
    assert_eq!(pods.add("sum", 0).await, sum);
    pods.stop(0..5).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn demoted_node_stays_a_learner_also_after_a_lost_volume() {
    let mut pods = Pods::new(4);
    pods.expected = 4;
    pods.start(0..4).await;
    pods.await_voters().await;
    let id = pods.node(3).id();
    pods.stop([3]).await;
    pods.change(Demote([id].into()), |members| !members.is_voter(id)).await;
    for keeps_id in [true, false] {
        pods.start([3]).await;
        pods.await_status(3, "/readyz", 200).await;
        let members = pods.membership(3);
        assert_eq!(pods.node(3).id() == id, keeps_id);
        assert!(members.learners().eq([pods.node(3).id()]) && members.goal().is_empty(), "{members}");
        pods.wipe(3).await;
    }
    pods.stop(0..3).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn bootstrap_survives_the_wipe_of_any_node() {
    for wiped in 0..3 {
        let mut pods = interrupted_bootstrap().await;
        let first = pods.membership(0).cluster();
        pods.wipe(wiped).await;
        pods.start([wiped, 2].into_iter().collect::<std::collections::BTreeSet<_>>()).await;
        pods.await_voters().await;
        // Node 1 had caught up, so the founder may promote it in time, and replace it then.
        assert!(wiped == 1 || pods.membership(0).cluster() != first);
        pods.add("sum", 1).await;
        pods.stop(0..3).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn old_copy_of_a_volume_rejoins_under_a_new_id() {
    let mut pods = Pods::new(3);
    pods.start(0..3).await;
    pods.await_voters().await;
    // Only the leader that has the acknowledgement detects the loss, so an election spoils the attempt.
    loop {
        let before = pods.node(0).raft().metrics().latest();
        let pod = if before.leader == Some(pods.node(2).id()) { 1 } else { 2 };
        let (id, copy) = (pods.node(pod).id(), pods.dir(3));
        pods.stop([pod]).await;
        drop(fs::remove_dir_all(&copy));
        copy_directory(&pods.dir(pod), &copy);
        pods.start([pod]).await;
        pods.add("sum", 1).await;
        pods.await_status(pod, "/readyz", 200).await;
        pods.add("sum", 1).await;
        pods.wipe(pod).await;
        fs::rename(copy, pods.dir(pod)).unwrap();
        pods.start([pod]).await;
        pods.await_status(pod, "/readyz", 200).await;
        pods.await_voters().await;
        if pods.node(pod).id() != id {
            break;
        }
        assert_ne!(pods.node(0).raft().metrics().latest().term, before.term);
    }
    pods.stop(0..3).await;
}

#[tokio::test]
async fn single_node_serves_as_soon_as_its_start_wait_ends() {
    let mut pods = Pods::new(1);
    pods.expected = 1;
    pods.start([0]).await;
    pods.add("n", 1).await;
    pods.stop([0]).await;
    let config = openconsensus::Config {
        election_timeout_ms: 60_000,
        lease_clock_drift_ppm_max: Some(1000),
        ..Default::default()
    };
    pods.spawn(0, pods.builder(0).config(config));
    pods.await_text(0, "/readyz", "waiting for a leader").await;
    assert_eq!(pods.node(0).raft().metrics().latest().leader, None);
    pods.node(0).raft().skip_start_wait();
    pods.await_status(0, "/readyz", 200).await;
    pods.stop([0]).await;
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

/// Nodes 0 and 1 have the first entry, and node 2 has crashed before it could be promoted.
async fn interrupted_bootstrap() -> Pods {
    loop {
        let mut pods = Pods::new(3);
        pods.start([1, 2]).await;
        pods.start([0]).await;
        pods.node(0).raft().wait(TIMEOUT).until("an entry", |metrics| 0 < metrics.last.index).await.unwrap();
        openconsensus::unstable::abort(pods.node(2).raft()).await;
        drop(pods.try_stop(2).await);
        pods.node(1).raft().wait(TIMEOUT).applied(1).await.unwrap();
        let founder = pods.node(0).raft().metrics().latest();
        if founder.membership.log_id.index == 1 && founder.peers.values().any(|peer| peer.matched == 0) {
            return pods;
        }
        pods.stop(0..2).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn fixed_and_generated_ids_share_one_certificate_and_clients_cannot_join() {
    let dir = tempfile::tempdir().unwrap();
    let [node, client] = certificates(dir.path());
    let mut pods = Pods::new(3);
    pods.tls = Some(node);
    pods.spawn(0, pods.builder(0).id(7));
    pods.start(1..3).await;
    pods.await_voters().await;
    pods.stop([0]).await;
    pods.wipe(1).await;
    pods.start(0..2).await;
    pods.await_voters().await;
    assert_eq!(pods.node(0).id(), 7);

    let url = format!("http://{}", pods.addresses[0]);
    let mut channel = client.connect_client(&url.parse().unwrap()).await.unwrap();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let request = http::Request::post(format!("{url}/openconsensus.discovery.v1.Discovery/Join"));
    let request = request.header("content-type", "application/grpc").body(tonic::body::Body::empty());
    let response = channel.call(request.unwrap()).await.unwrap();
    let status = tonic::Status::from_header_map(response.headers()).unwrap();
    assert_eq!(status.code(), tonic::Code::PermissionDenied);
    drop((response, channel));
    pods.stop(0..3).await;
}

/// For all nodes, and for a client. Neither names a node id.
fn certificates(dir: &Path) -> [Tls; 2] {
    let (mut ca, ca_key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "test CA");
    fs::write(dir.join("ca"), ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    [&["node", "client"][..], &["client"]].map(|roles| {
        let names: Vec<String> = roles.iter().map(|role| format!("{role}.test.openconsensus")).collect();
        let (key, [cert_file, key_file]) = (
            KeyPair::generate().unwrap(),
            ["crt", "key"].map(|kind| dir.join(roles[0]).with_extension(kind)),
        );
        let cert = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
        fs::write(&cert_file, cert.pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        Tls::new(TlsConfig::new("test", cert_file, key_file, dir.join("ca"))).unwrap()
    })
}

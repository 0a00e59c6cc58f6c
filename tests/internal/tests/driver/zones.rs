//! Zone-aware commit: outages of a zone, and the operator's remedies.

use std::assert_matches;
use std::time::Duration;

use openconsensus::{ChangeMembershipError, LogId, MembershipChange, WriteError};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::put;
use openconsensus_tests::sim_runtime::{Sim, SimCluster, SimOptions, for_seeds};

use crate::witnesses::{App, TIMEOUT, start, write};

async fn change(
    cluster: &SimCluster<App>,
    change: MembershipChange<Kv>,
) -> Result<LogId, ChangeMembershipError<Kv>> {
    cluster.raft(cluster.leader().await).change_membership(change, None).await
}

/// One voter for each letter, which is its zone. A commit requires two zones.
async fn start_in_zones(sim: &Sim, letters: &str, witnesses: &[u64]) -> SimCluster<App> {
    let cluster = start(sim, letters.len() as u64, witnesses, SimOptions::default()).await;
    change(&cluster, MembershipChange::SetZones((1..).zip(letters.chars().map(String::from)).collect()))
        .await
        .unwrap();
    change(&cluster, MembershipChange::SetCommitZones(2)).await.unwrap();
    cluster
}

#[test]
fn writes_name_the_lost_zone_until_the_rule_is_relaxed() {
    for_seeds(
        "cargo test -p openconsensus-internal-tests --test driver writes_name_the_lost_zone",
        6,
        |sim| {
            sim.run(async {
                let cluster = start_in_zones(sim, "aab", &[]).await;
                cluster.kill(3);
                // This write may be appended before the leader notices.
                assert!(cluster.write_at(1, put("pending", "v"), Duration::from_secs(3)).await.is_err());
                if sim.seed() % 2 == 0 {
                    // A new leader cannot even commit its first entry.
                    for id in [1, 2] {
                        cluster.kill(id);
                        cluster.start(id).await;
                    }
                }
                cluster.world().let_pass(Duration::from_secs(5)).await;
                let leader = cluster.some_leader().expect("a quorum is up");
                let term = cluster.metrics(leader).term;
                for id in [1, 2] {
                    let error = cluster.write_at(id, put("rejected", "v"), TIMEOUT).await.unwrap_err();
                    assert_matches!(
                        &error,
                        WriteError::ZonesUnavailable { reason } if reason.contains(r#"{"b"}"#),
                        "{error}"
                    );
                }
                cluster.world().let_pass(Duration::from_secs(5)).await;
                assert_eq!(cluster.metrics(leader).term, term, "the leader stays");

                cluster
                    .raft(leader)
                    .change_membership(MembershipChange::SetCommitZones(1), None)
                    .await
                    .unwrap();
                write(&cluster, 1..3).await;
                let raised = change(&cluster, MembershipChange::SetCommitZones(2)).await;
                assert_matches!(raised, Err(ChangeMembershipError::Placement { .. }));

                cluster.start(3).await;
                cluster.converge().await;
                change(&cluster, MembershipChange::SetCommitZones(2)).await.unwrap();
            });
        },
    );
}

#[test]
fn changes_that_break_the_rule_are_rejected() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver changes_that_break", 1, |sim| {
        sim.run(async {
            let cluster = start_in_zones(sim, "aab", &[]).await;
            let assign = |zone: &str| MembershipChange::SetZones([(3, zone.to_owned())].into());
            let remove = MembershipChange::Remove([3].into());
            for bad in [
                assign("a"),
                assign(""),
                assign("b c"),
                remove,
                MembershipChange::SetCommitZones(0),
                MembershipChange::SetCommitZones(3),
            ] {
                let changed = change(&cluster, bad.clone()).await;
                assert_matches!(
                    changed,
                    Err(ChangeMembershipError::Placement { .. }),
                    "{bad:?}: {changed:?}"
                );
            }
        });
    });
}

#[test]
fn a_replacement_must_leave_enough_zones_up() {
    for_seeds(
        "cargo test -p openconsensus-internal-tests --test driver a_replacement_must_leave",
        1,
        |sim| {
            sim.run(async {
                let cluster = start_in_zones(sim, "aaabb", &[]).await;
                cluster.kill(5);
                cluster.start(6).await;
                cluster.world().let_pass(Duration::from_secs(2)).await;
                let replaced =
                    cluster.raft(cluster.leader().await).replace(4, 6, "node-6".into(), TIMEOUT).await;
                assert_matches!(replaced, Err(ChangeMembershipError::Placement { .. }));
                write(&cluster, 1..2).await;
            });
        },
    );
}

#[test]
fn the_first_zone_needs_only_a_quorum() {
    for_seeds("cargo test -p openconsensus-internal-tests --test driver the_first_zone", 1, |sim| {
        sim.run(async {
            let cluster = start(sim, 3, &[], SimOptions::default()).await;
            cluster.kill(1 + cluster.leader().await % 3);
            change(&cluster, MembershipChange::SetZones([(1, "a".to_owned())].into())).await.unwrap();
        });
    });
}

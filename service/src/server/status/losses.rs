//! What the loss of a node or zone would do, and the warnings that follow from where the members are.

use std::collections::BTreeSet;

use openconsensus::monitoring::PeerStatus;
use openconsensus::{Health, HealthFault, Membership, ZoneLoss};

use crate::NodeTypes;
use crate::proto::condition::Kind;
use crate::proto::{Condition, Losses, NodeLoss, Zone, ZonesResponse};

/// From this share of a witness's log on, a voter's lag is a warning. `alerts.yml` has the same threshold.
const WITNESS_LOG_PERCENT_MAX: u64 = 25;

/// The zones, and what the loss of each would do according to `loss`.
pub(in crate::server) fn zones<C: NodeTypes>(
    membership: &Membership<C>,
    loss: impl Fn(&str) -> ZoneLoss,
) -> ZonesResponse {
    let members =
        |zone| membership.nodes().keys().copied().filter(|id| membership.zone(*id) == zone).collect();
    let zones = membership.zones().into_iter().map(|name| {
        let loss = loss(name);
        Zone {
            name: name.into(),
            members: members(Some(name)),
            loss: loss.name().into(),
            description: loss.to_string(),
        }
    });
    ZonesResponse {
        commit_zones: membership.commit_zones(),
        zones: zones.collect(),
        unassigned: members(None),
    }
}

/// What each loss would do now. `None` unless the node leads.
pub(super) fn losses<C: NodeTypes>(membership: &Membership<C>, health: &Health<C>) -> Option<Losses> {
    let nodes = membership.nodes().keys().map(|&id| {
        let loss = health.loss(|lost| lost == id)?;
        Some(NodeLoss { id, loss: loss.name().into(), description: loss.to_string() })
    });
    let nodes = nodes.collect::<Option<Vec<_>>>().filter(|nodes| !nodes.is_empty())?;
    let of_zone =
        |zone: &str| health.loss(|id| membership.zone(id) == Some(zone)).unwrap_or(ZoneLoss::MayLoseWrites);
    Some(Losses { nodes, zones: Some(zones(membership, of_zone)) })
}

/// The warnings of a leader.
pub(super) fn conditions<C: NodeTypes>(membership: &Membership<C>, health: &Health<C>) -> Vec<Condition> {
    let (required, down) = (membership.commit_zones(), Vec::from_iter(health.zones_down()).join(", "));
    let zones_down = (1 < required && !down.is_empty()).then(|| {
        format!(
            "no member responds in zone {down}, or only one that needs a snapshot, and a write needs {required} zones: if writes \
             fail, lower that with `zones require`"
        )
    });
    let lagging =
        membership.full_voters().filter_map(|id| witness_log(id, health.witness_log_used_percent(id)?));
    let texts = lagging.chain(zones_down).map(|text| Condition { kind: Kind::Other.into(), text });
    texts.chain(pending_goal(membership, health)).collect()
}

fn witness_log(voter: u64, used_percent: u64) -> Option<String> {
    let (state, risk) = match used_percent {
        ..WITNESS_LOG_PERCENT_MAX => return None,
        100.. => {
            ("entries that no witness is known to have".into(), "Only another full replica can catch it up")
        }
        _ => (
            format!("{used_percent} % of the log that a witness retains"),
            "At 100 % the witness purges entries that it needs",
        ),
    };
    Some(format!(
        "node {voter} lacks {state}. {risk}, so losing the current replicas loses acknowledged writes: bring it back, or replace it"
    ))
}

/// What the leader waits for before it installs the voters of the goal.
fn pending_goal<C: NodeTypes>(membership: &Membership<C>, health: &Health<C>) -> Option<Condition> {
    let goal = membership.goal();
    if goal.is_empty() || health.peers().next().is_none() {
        return None;
    }
    let lags = |peer: PeerStatus| !peer.is_current() || peer.fault() == Some(HealthFault::ApplyStalled);
    let staying = || membership.nodes().keys().copied().filter(|id| !membership.retiring().contains(id));
    let lagging: BTreeSet<u64> = staying().filter(|id| health.condition(*id).is_some_and(lags)).collect();
    let learners = &(goal - membership.voters()) & &lagging;
    if !learners.is_empty() {
        let text = format!("the change to the voters {goal:?} waits for nodes {learners:?} to catch up");
        return Some(Condition { kind: Kind::InProgress.into(), text });
    }
    let zones = match membership.commit_zones() {
        0 | 1 => String::new(),
        required => {
            let unassigned: BTreeSet<u64> = staying().filter(|id| membership.zone(*id).is_none()).collect();
            format!(
                ". It also needs current replicas in {required} zones, and nodes {unassigned:?} have none: see `zones`"
            )
        }
    };
    let text = format!(
        "the change to the voters {goal:?} is blocked: it needs a quorum of them with a current full voter, and nodes {lagging:?} are \
         down or lag{zones}"
    );
    Some(Condition { kind: Kind::Other.into(), text })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openconsensus::MembershipChange;
    use openconsensus_tests::{Cluster, ClusterOptions, eventually, put};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn leader_says_what_a_replacement_waits_for_and_what_a_loss_would_do_meanwhile() {
        let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
        let (leader, wait) = (cluster.raft(1), Duration::from_mins(1));
        leader.write(put("k", "v")).await.unwrap();
        leader
            .wait(wait)
            .membership("three voters", |all| all.voters().len() == 3 && !all.is_joint())
            .await
            .unwrap();
        cluster.start(4).await;
        leader.add_learner(4, Cluster::address(4), Some(wait)).await.unwrap();
        let zones = [(1, "a"), (2, "b"), (3, "c")].map(|(id, zone)| (id, zone.to_owned()));
        for change in [MembershipChange::SetZones(zones.into()), MembershipChange::SetCommitZones(2)] {
            leader.change_membership(change, None).await.unwrap();
        }
        let current = || (leader.metrics().latest().membership.membership.clone(), leader.metrics().health());
        let says = async |phrase: &str| {
            eventually(phrase, || {
                let (membership, health) = current();
                let all = conditions(&membership, &health);
                all.iter().any(|condition| condition.text.contains(phrase)).ok_or(all)
            })
            .await;
        };

        cluster.stop(4).await;
        leader
            .wait(wait)
            .until("node 4 to be silent", |metrics| Some(30_000) < metrics.peers[&4].contact_ms)
            .await
            .unwrap();
        leader.replace(3, 4, Cluster::address(4), Duration::from_secs(1)).await.unwrap_err();
        says("waits for nodes {4} to catch up").await;
        cluster.stop(2).await;
        says("no member responds in zone b").await;
        cluster.start(4).await;
        says("is blocked").await;
        says("nodes {2} are down or lag. It also needs current replicas in 2 zones, and nodes {4} have none")
            .await;

        let (membership, health) = current();
        let Losses { nodes, zones } = losses(&membership, &health).unwrap();
        let of_nodes: Vec<_> = nodes.into_iter().map(|node| node.loss).collect();
        let of_zones: Vec<_> = zones.unwrap().zones.into_iter().map(|zone| zone.loss).collect();
        assert_eq!(of_nodes[1..], ["survives", "awaits_member", "survives"]);
        assert_eq!(of_zones, of_nodes[..3]);
        assert_eq!(losses(&membership, &cluster.raft(3).metrics().health()), None);
    }
}

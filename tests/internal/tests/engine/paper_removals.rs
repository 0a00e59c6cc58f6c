//! Removed nodes: how they learn of their removal, which notifications they trust, and how a removed leader
//! transfers leadership.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, LogId, MembershipChange, Message, RoleName, Standing, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome};

use super::known_bugs::common::{granted, heartbeats, ids, is_changed, with_learners};

fn standing(cluster: &Cluster, id: u64) -> Standing {
    cluster.metrics(id).standing
}

fn is_removed(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::Removed { .. }))
}

/// Three voters, of which node 3 was removed while partitioned.
fn removed_while_partitioned(config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    let request = cluster.change(1, MembershipChange::Remove(ids([3])));
    cluster.settle();
    assert!(is_changed(&cluster, request));
    // Wait until the leader stops replicating to node 3.
    cluster.run(5 * ELECTION_TIMEOUT_MS);
    cluster
}

#[test]
fn node_reports_membership_status() {
    let mut cluster = Cluster::of(3);
    cluster.add_fresh(4);
    assert_eq!(standing(&cluster, 4), Standing::Outsider);
    cluster.elect(1);
    cluster.change(1, MembershipChange::AddLearners(openconsensus_internal_tests::engines::nodes([4])));
    cluster.settle();
    cluster.run(heartbeats());
    assert_eq!(standing(&cluster, 4), Standing::Learner);
    cluster.change(1, MembershipChange::Promote(ids([4])));
    cluster.settle();
    assert_eq!((1..=4).map(|id| standing(&cluster, id)).collect::<BTreeSet<_>>(), [Standing::Voter].into());
    cluster.change(1, MembershipChange::Remove(ids([4])));
    cluster.settle();
    assert_eq!(standing(&cluster, 4), Standing::Removed);
    // The status is not persisted. After a restart, the node knows that it was a member only if its log still
    // shows that.
    cluster.crash(4);
    cluster.restart(4);
    assert_matches!(standing(&cluster, 4), Standing::Removed | Standing::Outsider);
}

/// A node that missed its removal requests votes, receives `Removed`, and stops campaigning, with or without
/// pre-vote. This repeats once after each restart.
#[test]
fn partitioned_node_learns_of_removal_and_stops_campaigning() {
    for (pre_vote, check_quorum) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut cluster = removed_while_partitioned(Config {
            tuning: Tuning { pre_vote, check_quorum, ..Tuning::default() },
            ..Config::default()
        });
        assert_eq!(standing(&cluster, 3), Standing::Voter, "node 3 has not learned of its removal");
        for _ in 0..2 {
            cluster.heal();
            cluster.run(2 * ELECTION_TIMEOUT_MS);
            assert_eq!((standing(&cluster, 3), cluster.role(3)), (Standing::Removed, RoleName::Follower));
            let (terms, elections): (Vec<u64>, u64) =
                ((1..=3).map(|id| cluster.term(id)).collect(), cluster.metrics(3).counters.elections_started);
            cluster.run(20 * ELECTION_TIMEOUT_MS);
            assert_eq!((1..=3).map(|id| cluster.term(id)).collect::<Vec<_>>(), terms);
            assert_eq!(cluster.metrics(3).counters.elections_started, elections);
            assert!([1, 2].contains(&cluster.leader().expect("no leader")));
            cluster.crash(3);
            cluster.restart(3);
        }
    }
}

/// `Removed` applies only to the campaign that it responds to. Followers, leaders and later campaigns ignore
/// it.
#[test]
fn removal_notice_applies_only_to_current_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let (term, membership) = (cluster.term(1), LogId::new(9, 9));
    let removed = |campaign| Message::new(term, Body::Removed { campaign: Some(campaign), membership });
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::Timeout);
    let early = cluster.campaign_of(3);
    cluster.lose_all();
    cluster.run(heartbeats());
    assert_eq!(cluster.role(3), RoleName::Follower);
    for id in 1..=3 {
        cluster.receive(id, 2, removed(early));
    }
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::Timeout);
    assert_eq!(cluster.role(3), RoleName::PreCandidate);
    let now = cluster.campaign_of(3);
    cluster.receive(3, 2, removed(early));
    assert_eq!((cluster.role(3), standing(&cluster, 3)), (RoleName::PreCandidate, Standing::Voter));
    cluster.receive(3, 2, removed(now));
    assert_eq!((cluster.role(3), standing(&cluster, 3)), (RoleName::Follower, Standing::Removed));
    // The notification was false. Node 3 still votes, so node 2 is elected, and its messages restore the
    // status of node 3.
    cluster.lose_all();
    cluster.run(5 * ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(2) && standing(&cluster, 3) == Standing::Voter, "{}", cluster.describe());
    cluster.recover();
}

/// An operator can override the notification.
#[test]
fn removed_node_obeys_forced_campaign() {
    let mut cluster = removed_while_partitioned(Config::default());
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(standing(&cluster, 3), Standing::Removed);
    cluster.step(3, Input::ForceCampaign);
    assert_eq!(cluster.role(3), RoleName::Candidate);
    cluster.settle();
    assert_eq!((cluster.role(3), standing(&cluster, 3)), (RoleName::Follower, Standing::Removed));
}

/// A lagging member has not seen the candidate's re-addition and reports it as removed, yet its vote is
/// needed. The candidate ignores the report, because it knows a later membership. The member grants the vote,
/// because that depends only on log and term. Without either rule, no leader could be elected here.
#[test]
fn lagging_member_cannot_block_only_electable_node() {
    let mut cluster = Cluster::of(4);
    cluster.elect(1);
    cluster.change(1, MembershipChange::Remove(ids([4])));
    cluster.settle();
    // Node 3 sees the removal, but no later entry.
    cluster.isolate(&[3]);
    cluster.change(1, MembershipChange::AddLearners(openconsensus_internal_tests::engines::nodes([4])));
    cluster.settle();
    cluster.run(heartbeats());
    let request = cluster.change(1, MembershipChange::Promote(ids([4])));
    cluster.settle();
    assert!(is_changed(&cluster, request) && standing(&cluster, 4) == Standing::Voter);
    // Only node 4 receives the last entry before the leader crashes.
    cluster.cut(1, 2);
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Open);
    cluster.crash(1);
    cluster.heal();
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(4, Input::ForceCampaign);
    let requests = cluster.intercept(|msg| msg.is_vote_request() && msg.to == 3);
    requests.into_iter().for_each(|msg| cluster.deliver(msg));
    assert!(cluster.letters().any(|msg| is_removed(msg) && (msg.from, msg.to) == (3, 4)));
    assert!(cluster.letters().any(|msg| msg.from == 3 && granted(msg) == Some(true)));
    cluster.settle();
    assert!(cluster.is_leader(4), "{}", cluster.describe());
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    cluster.recover();
}

/// A node that considers itself removed rejoins as soon as a leader replicates to it.
#[test]
fn readded_node_rejoins() {
    let mut cluster = removed_while_partitioned(Config::default());
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(standing(&cluster, 3), Standing::Removed);
    let leader = cluster.leader().expect("no leader");
    cluster.change(leader, MembershipChange::AddLearners(openconsensus_internal_tests::engines::nodes([3])));
    cluster.settle();
    assert_eq!(standing(&cluster, 3), Standing::Learner);
    cluster.run(heartbeats());
    cluster.change(leader, MembershipChange::Promote(ids([3])));
    cluster.settle();
    cluster.elect(3);
}

/// A candidate in the effective membership never receives `Removed`, whatever is committed.
#[test]
fn members_get_no_removal_notice() {
    let mut cluster = with_learners(3, [4]);
    let last = cluster.metrics(1).last;
    let term = cluster.term(1) + 1;
    for (from, is_notified) in [(1, false), (2, false), (4, false), (9, true)] {
        let body = Body::VoteRequest { kind: VoteKind::Pre, campaign: 5, last };
        cluster.receive(3, from, Message::new(term, body));
        let responses = cluster.intercept(|msg| msg.from == 3);
        assert_eq!(responses.iter().any(is_removed), is_notified, "node {from}: {responses:?}");
    }
}

/// A leader that removes or demotes itself transfers leadership instead of leaving it to an election timeout.
/// Writes pause for one round trip, plus a heartbeat interval for each lost `TimeoutNow`.
#[test]
fn departing_leader_is_replaced_within_a_heartbeat() {
    for voters in [2, 3, 4, 5, 7] {
        for is_demoted in [false, true] {
            for lost in 0..3_u64 {
                let mut cluster = Cluster::of(voters);
                cluster.elect(1);
                let change = if is_demoted { MembershipChange::Demote } else { MembershipChange::Remove };
                let request = cluster.change(1, change(ids([1])));
                let started = cluster.now;
                let mut losses = 0;
                while cluster.leader() == Some(1) {
                    while let Some(msg) = cluster.take_oldest() {
                        if matches!(msg.body(), Some(Body::TimeoutNow)) && losses < lost {
                            losses += 1;
                            continue;
                        }
                        cluster.deliver(msg);
                    }
                    if cluster.leader() == Some(1) {
                        cluster.run_timers(1);
                    }
                    assert!((cluster.now - started).as_millis() < 1000, "{}", cluster.describe());
                }
                let waited = (cluster.now - started).as_millis() as u64;
                let heartbeat = Config::default().heartbeat_interval_ms();
                assert!(waited <= lost * heartbeat, "{waited} ms with {lost} losses");
                assert!(waited < Config::default().election_timeout_ms);
                assert_matches!(cluster.reply(request), Some(Reply::MembershipChanged { .. }));
                let leader = cluster.leader().expect("no leader");
                let write = cluster.write(leader, 7);
                cluster.settle();
                assert_eq!(cluster.outcome(write), Outcome::Applied);
                // The old leader learns the result from the next heartbeat.
                cluster.run(heartbeats());
                assert_eq!(cluster.role(1), RoleName::Follower);
                let expected = if is_demoted { Standing::Learner } else { Standing::Removed };
                assert_eq!(standing(&cluster, 1), expected);
            }
        }
    }
}

/// The leader notifies a running node, and any member responds to one that was cut off.
#[test]
fn members_keep_the_address_of_a_removed_node() {
    let cluster = removed_while_partitioned(Config::default());
    for id in [1, 2] {
        assert!(cluster.node(id).engine().address(3).is_some(), "node {id}");
    }
}

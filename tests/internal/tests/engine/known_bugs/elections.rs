//! Known election bugs: votes that are cast twice, miscounted, or granted to the wrong node.

use std::collections::BTreeSet;

use openconsensus::engine::Input;
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{Config, Entries, HardState, LogId, MembershipChange, Message, RoleName, Term, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, nodes};

use super::common::{append, campaign_but, granted, ids, is_changed, purging, request_vote, with_learners};
use super::variations::in_all_variations;

const KINDS: [VoteKind; 3] = [VoteKind::Pre, VoteKind::Normal, VoteKind::Transfer];

/// A voter responded from memory and persisted its vote later, or never. After a restart it voted again in
/// the same term, and both candidates won. Here a grant is sent only once the vote is durable.
///
/// `bakwc/PySyncObj#202`, `bakwc/PySyncObj#201`, `bakwc/PySyncObj#98`, `ongardie/raft.tla#5`,
/// `camunda/camunda#19290`; Raft paper, figure 2 (persistent state).
#[test]
fn vote_is_not_sent_before_it_is_durable() {
    let mut cluster = Cluster::of(3);
    cluster.cut(1, 2);
    cluster.slow_disk(3);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle();
    cluster.crash(3);
    cluster.restart(3);
    cluster.step(2, Input::ForceCampaign);
    cluster.settle();
    assert_eq!([1, 2].map(|id| cluster.role(id)), [RoleName::Candidate; 2], "no vote is durable yet");
    cluster.complete_write(3);
    cluster.settle();
    assert_eq!([1, 2].map(|id| cluster.is_leader(id)), [false, true]);
    cluster.recover();
}

/// Nodes lost their term file but kept their logs, and restarted in term 0 with entries of term 5. A leader
/// of term 1 committed entries that the next candidate, whose log ended in term 5, overwrote. Here a node
/// whose term is lower than its last entry's does not start.
///
/// `bakwc/PySyncObj#98`, `NodeDB-Lab/nodedb#165`
#[test]
fn node_with_term_below_last_entry_fails_to_start() {
    let log: &[Term] = &[1, 5, 5];
    for term in 0..=5 {
        let mut cluster = Cluster::with_logs(3, &[(1, log), (2, log), (3, log)]);
        let config = Config::default().validate().expect("the default is valid");
        for id in 1..=3 {
            cluster.crash(id);
            let now = cluster.now;
            cluster.node_mut(id).disk.hard_state =
                HardState { term, voted_for: None, commit: 1, ..HardState::default() };
            let started = cluster.node_mut(id).start(&config, now);
            assert_eq!(started.is_ok(), term == 5, "term {term}: {started:?}");
        }
    }
}

/// Becoming a follower cleared the vote even if the term did not change. Voters that heard from the leader
/// they had elected then voted for a second candidate of that term. Here only a term change clears the vote.
///
/// `ktoso/akka-raft#56`; Raft paper 5.2.
#[test]
fn becoming_follower_keeps_vote_of_same_term() {
    let begin = || Cluster::of(5);
    in_all_variations(begin, |sim| {
        for id in [1, 2, 3] {
            sim.step(id, Input::ForceCampaign);
        }
        let of_3 = sim.intercept(|msg| msg.from == 3);
        sim.settle_but(|msg| msg.from == 2 && msg.is_vote_request());
        sim.check_baseline(|cluster| {
            assert!(cluster.is_leader(1));
            assert!((2..=5).all(|id| cluster.metrics(id).leader == Some(1)));
        });
        // Wait, so that leader stickiness is not the reason for the rejections.
        sim.skip(ELECTION_TIMEOUT_MS);
        for msg in of_3 {
            sim.deliver_varied(msg);
        }
        sim.check_baseline(|cluster| {
            assert!(cluster.letters().filter_map(granted).all(|is_granted| !is_granted));
        });
        sim.settle();
    });
}

/// Starting a pre-vote cleared the vote of the current term, so the node voted twice. Here a pre-vote changes
/// neither term nor vote, on either side.
///
/// `canonical/raft#196`; thesis 9.6.
#[test]
fn pre_vote_keeps_vote_of_current_term() {
    let mut cluster = Cluster::of(3);
    let (term, last) = (cluster.term(2) + 1, cluster.metrics(2).last);
    assert_eq!(request_vote(&mut cluster, 2, 1, term, VoteKind::Normal, last), Some(true));
    cluster.time_out(2);
    assert_eq!(cluster.role(2), RoleName::PreCandidate);
    assert_eq!(request_vote(&mut cluster, 2, 3, term, VoteKind::Normal, last), Some(false));
    assert_eq!(
        request_vote(&mut cluster, 2, 3, term, VoteKind::Pre, last),
        Some(true),
        "a pre-vote is not binding"
    );
    assert_eq!(request_vote(&mut cluster, 2, 3, term, VoteKind::Normal, last), Some(false));
    assert_eq!(cluster.metrics(2).voted_for, Some(1));
}

/// A candidate counted its own vote without recording it, then voted for a rival in the same term, and both
/// won. Here a self-vote is recorded like any other.
///
/// `vesoft-inc/nebula#3415`; Raft paper 5.2.
#[test]
fn candidate_does_not_vote_for_rival_of_same_term() {
    let mut cluster = Cluster::of(5);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_vote_request() && 4 <= msg.to || msg.is_vote_response());
    let (term, campaign) = (cluster.term(1), cluster.campaign_of(1));
    cluster.step(5, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_vote_request() && ![1, 4].contains(&msg.to));
    assert_eq!(
        (cluster.term(5), cluster.role(5)),
        (term, RoleName::Candidate),
        "with its own vote and that of 4"
    );
    // The grants of nodes 2 and 3 finally arrive.
    for id in [2, 3] {
        let body = Body::VoteResponse { kind: VoteKind::Normal, campaign, granted: true, clock: None };
        cluster.receive(1, id, Message::new(term, body));
    }
    assert!(cluster.is_leader(1));
    cluster.settle();
    cluster.recover();
}

/// A candidate requested votes before its own was durable, restarted without it, and voted for a rival. Here
/// vote requests wait until the self-vote is durable.
///
/// `vesoft-inc/nebula#3415`; thesis 3.8.
#[test]
fn candidate_persists_own_vote_before_requesting_votes() {
    for write_is_done in [false, true] {
        let mut cluster = Cluster::of(5);
        cluster.slow_disk(1);
        cluster.step(1, Input::ForceCampaign);
        let (term, last) = (cluster.term(1), cluster.metrics(1).last);
        if write_is_done {
            cluster.complete_write(1);
        }
        let has_asked = cluster.intercept(Letter::is_vote_request).len() == 4;
        assert_eq!(has_asked, write_is_done);
        cluster.crash(1);
        cluster.restart(1);
        cluster.speed_up(1);
        let is_granted = request_vote(&mut cluster, 1, 5, term, VoteKind::Normal, last);
        assert_eq!(is_granted, Some(!has_asked));
    }
}

/// The up-to-date check compared term and index separately. Of two survivors, one with a higher last term and
/// one with a longer log, neither could ever win. Here last log ids are compared by term, then by index.
///
/// openraft, commit `a48a3282`; Raft paper 5.4.1.
#[test]
fn higher_last_term_beats_longer_log() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 2]), (2, &[1, 1, 1]), (3, &[1])]);
    cluster.crash(3);
    let (short, long) = (cluster.metrics(1).last, cluster.metrics(2).last);
    for kind in KINDS {
        assert_eq!(request_vote(&mut cluster, 1, 2, 3, kind, long), Some(false), "{kind:?}");
    }
    for kind in KINDS {
        assert_eq!(request_vote(&mut cluster, 2, 1, 4, kind, short), Some(true), "{kind:?}");
    }
    cluster.lose_all();
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |cluster| cluster.is_leader(1));
}

/// Only log lengths were compared, so a long log of an old term won and erased entries committed in a later
/// term. The comparison must also hold when the voter's log is fully compacted.
///
/// `hydro-project/hydro#3082`; Raft paper 5.4.1.
#[test]
fn longer_log_of_older_term_loses_against_snapshot() {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.elect(2);
    cluster.isolate(&[2]);
    cluster.write_many(2, &[7; 20]);
    cluster.elect(1);
    cluster.write(1, 8);
    cluster.settle();
    cluster.build_snapshot(3);
    let committed = cluster.metrics(3).last;
    assert_eq!(cluster.metrics(3).purged, committed, "its log is empty");
    let long = cluster.metrics(2).last;
    assert!(long.term < committed.term && committed.index < long.index);
    cluster.skip(ELECTION_TIMEOUT_MS);
    let term = cluster.term(3) + 1;
    for (voter, kind) in KINDS.iter().flat_map(|kind| [(1, kind), (3, kind)]) {
        let is_granted = request_vote(&mut cluster, voter, 2, term, *kind, long);
        assert_eq!(is_granted, Some(false), "{kind:?} of {voter}");
    }
    assert_eq!(request_vote(&mut cluster, 3, 1, term, VoteKind::Normal, committed), Some(true));
    cluster.lose_all();
    cluster.recover();
}

/// Two concurrent requests both found the vote unused and were both granted. Here one step decides and
/// records the vote, the next step sees it, and no grant is sent before it is durable. This also holds during
/// a role change.
///
/// `camunda/camunda#5356`, `camunda/camunda#1068`; Raft paper 5.2.
#[test]
fn only_one_vote_is_granted_while_write_is_pending() {
    for was_candidate in [false, true] {
        let mut cluster = Cluster::of(5);
        if was_candidate {
            cluster.step(3, Input::ForceCampaign);
        }
        cluster.lose_all();
        cluster.slow_disk(3);
        let last = cluster.metrics(3).last;
        let request = |from| {
            let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 1, last };
            Input::Receive { from, message: Message::new(9, body) }
        };
        cluster.step_all(3, [request(1), request(2), request(1)]);
        cluster.step(3, request(2));
        cluster.step(3, request(4));
        let is_granted = |msg: &Letter| granted(msg) == Some(true);
        assert_eq!(cluster.letters().filter(|msg| is_granted(msg)).count(), 0);
        cluster.speed_up(3);
        let to: BTreeSet<u64> = cluster.letters().filter(|msg| is_granted(msg)).map(|msg| msg.to).collect();
        assert_eq!(to, ids([1]));
    }
}

/// The opposite bug: the term advanced but the old vote was kept, so the voter rejected every candidate of
/// the new term. Here a higher term clears the vote, whichever message carries it.
///
/// `camunda/camunda#5356`
#[test]
fn higher_term_always_clears_vote() {
    let carriers: [fn(Term) -> Body<openconsensus_internal_tests::engines::Test>; 4] = [
        |_| Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
        |_| Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        |_| Body::AppendResponse { result: AppendResult::StaleTerm },
        |_| Body::VoteRequest { kind: VoteKind::Normal, campaign: 3, last: LogId::ZERO },
    ];
    for body in carriers {
        let mut cluster = Cluster::of(3);
        let last = cluster.metrics(3).last;
        assert_eq!(request_vote(&mut cluster, 3, 1, 9, VoteKind::Normal, last), Some(true));
        cluster.receive(3, 2, Message::new(10, body(10)));
        cluster.lose_all();
        assert_eq!((cluster.term(3), cluster.metrics(3).voted_for), (10, None));
        cluster.skip(ELECTION_TIMEOUT_MS);
        assert_eq!(request_vote(&mut cluster, 3, 2, 10, VoteKind::Normal, last), Some(true));
    }
}

/// A pre-candidate kept the previous round's responses and won the next round without a new vote. Here
/// campaigns are numbered, and responses to another campaign are dropped.
///
/// `tikv/raft-rs#83`; thesis 9.6.
#[test]
fn stale_pre_vote_responses_are_ignored() {
    let mut cluster = Cluster::of(5);
    let term = cluster.term(1);
    cluster.time_out(1);
    cluster.settle_but(|msg| msg.is_vote_request() && 3 < msg.to || msg.is_vote_response());
    let campaign = cluster.campaign_of(1);
    let grant = |cluster: &mut Cluster, from| {
        let body = Body::VoteResponse { kind: VoteKind::Pre, campaign, granted: true, clock: None };
        cluster.receive(1, from, Message::new(term, body));
    };
    grant(&mut cluster, 2);
    cluster.time_out(1);
    cluster.lose_all();
    grant(&mut cluster, 2);
    grant(&mut cluster, 3);
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::PreCandidate, term));
}

/// Votes were tallied in a counter: a duplicated response counted twice, a late one counted in the next term,
/// and a pre-vote counted as a vote. Here each campaign tracks a set of nodes.
///
/// `ktoso/akka-raft#47`; Raft paper 5.2.
#[test]
fn duplicate_stale_and_pre_vote_grants_are_not_counted() {
    let mut cluster = Cluster::of(5);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_vote_request() && msg.to != 2);
    assert_eq!(cluster.role(1), RoleName::Candidate, "two of five");
    let (term, campaign) = (cluster.term(1), cluster.campaign_of(1));
    let grant = |cluster: &mut Cluster, from, term, kind, campaign| {
        let body = Body::VoteResponse { kind, campaign, granted: true, clock: None };
        cluster.receive(1, from, Message::new(term, body));
    };
    grant(&mut cluster, 2, term, VoteKind::Normal, campaign);
    assert_eq!(cluster.role(1), RoleName::Candidate, "a duplicate grant");
    for from in [3, 4, 5] {
        grant(&mut cluster, from, term, VoteKind::Pre, campaign);
        grant(&mut cluster, from, term, VoteKind::Normal, campaign - 1);
    }
    assert_eq!(cluster.role(1), RoleName::Candidate, "grants of another kind or campaign");
    cluster.step(1, Input::ForceCampaign);
    for from in [2, 3, 4, 5] {
        grant(&mut cluster, from, term, VoteKind::Normal, campaign);
        grant(&mut cluster, from, term + 1, VoteKind::Normal, campaign);
    }
    assert_eq!(
        (cluster.role(1), cluster.term(1)),
        (RoleName::Candidate, term + 1),
        "votes of the term before"
    );
}

/// Learners' votes were counted, so one of three voters and two learners elected a leader. Here a candidate
/// counts only the voters of the effective membership.
///
/// `eBay/HomeStore#764`; thesis 4.2.1 and 4.2.2.
#[test]
fn votes_of_learners_and_non_members_are_not_counted() {
    let mut cluster = with_learners(3, [4, 5]);
    cluster.isolate(&[1, 3]);
    campaign_but(&mut cluster, 2, |_| false);
    let (term, campaign) = (cluster.term(2), cluster.campaign_of(2));
    for from in [4, 5, 8, 9] {
        let body = Body::VoteResponse { kind: VoteKind::Normal, campaign, granted: true, clock: None };
        cluster.receive(2, from, Message::new(term, body));
    }
    assert_eq!(cluster.role(2), RoleName::Candidate);
}

/// A restarted learner came up as an ordinary follower and campaigned when the leader went silent. Here a
/// node always derives its status from the membership in its log and snapshot.
///
/// openraft, commit `39690593`; `eBay/HomeStore#764`
#[test]
fn restarted_learner_does_not_campaign() {
    let mut cluster = with_learners(3, [4]);
    for has_snapshot in [false, true] {
        if has_snapshot {
            cluster.build_snapshot(4);
        }
        cluster.crash(4);
        cluster.restart(4);
        let term = cluster.term(4);
        cluster.isolate(&[4]);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        cluster.step(4, Input::ForceCampaign);
        assert_eq!((cluster.role(4), cluster.term(4)), (RoleName::Follower, term));
        cluster.heal();
        cluster.recover();
    }
}

/// The same bug for a demoted voter whose snapshot predates the demotion. The log after the snapshot takes
/// precedence.
///
/// openraft, commit `39690593`
#[test]
fn voter_demoted_after_snapshot_does_not_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.build_snapshot(3);
    let request = cluster.change(1, MembershipChange::Demote(ids([3])));
    cluster.settle();
    assert!(is_changed(&cluster, request));
    cluster.crash(3);
    cluster.node_mut(3).lose_state();
    cluster.node_mut(3).disk.hard_state.commit = 0;
    cluster.restart(3);
    assert!(!cluster.membership(3).is_voter(3));
    // Node 3 knows only its snapshot to be committed, so it may still request votes. It cannot win without
    // the voters of its latest membership, and they still hear from their leader.
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    assert_eq!(cluster.role(3), RoleName::Follower);
    let term = cluster.term(3);
    cluster.isolate(&[3]);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.role(3), cluster.term(3)), (RoleName::Follower, term));
}

/// A leader's disk was rolled back. When it campaigned after the restart, a rejection named this same node as
/// the term's leader. It took that for a win and reused indexes. Here a response carries only a term and a
/// verdict, and only counted votes elect a leader.
///
/// `databendlabs/openraft#1385`; Raft paper 5.2.
#[test]
fn vote_rejection_does_not_restore_leadership() {
    for pre_vote in [false, true] {
        let mut cluster = Cluster::with_config(
            3,
            Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
        );
        cluster.elect(2);
        cluster.write_many(2, &[1; 10]);
        cluster.settle();
        let (disk, machine) = (cluster.node(1).disk.clone(), cluster.node(1).machine.clone());
        cluster.elect(1);
        cluster.isolate(&[3]);
        cluster.write_many(1, &[2; 10]);
        cluster.settle();
        let (term, committed) = (cluster.term(1), cluster.committed(1));
        assert_eq!(cluster.metrics(2).leader, Some(1));
        cluster.crash(1);
        (cluster.node_mut(1).disk, cluster.node_mut(1).machine) = (disk, machine);
        cluster.oracle.loses_disk(1);
        cluster.restart(1);
        assert!(cluster.term(1) < term);
        for _ in 0..5 {
            campaign_but(&mut cluster, 1, |_| false);
            assert_ne!(cluster.role(1), RoleName::Leader);
        }
        cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a leader with the full log", |c| c.is_leader(2));
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(committed < cluster.committed(1));
    }
}

/// A node lost its disk, rejoined empty under its old id, and crashed repeatedly on a commit index far beyond
/// its log. Here it commits only what messages prove. The leader reports what the node had acknowledged, so
/// it detects the data loss and stops participating. A node with a new id replaces it.
///
/// `lni/dragonboat#256`, `matrixorigin/matrixone#25029`, `nats-io/nats-server#7567`
#[test]
fn wiped_node_survives_leader_commit_index_and_is_replaced() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write_many(1, &[1; 10]);
    cluster.settle();
    cluster.crash(2);
    cluster.nodes.remove(&2);
    cluster.add_fresh(2);
    cluster.write(1, 2);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).peers[&2].replaced, "the metrics report the data loss");
    cluster.add_fresh(4);
    for change in [
        MembershipChange::AddLearners(nodes([4])),
        MembershipChange::Promote(ids([4])),
        MembershipChange::Remove(ids([2])),
    ] {
        let request = cluster.change(1, change.clone());
        cluster.run(ELECTION_TIMEOUT_MS);
        assert!(is_changed(&cluster, request), "{change:?}: {:?}", cluster.reply(request));
    }
    assert_eq!(cluster.commands(4), cluster.commands(1));
    cluster.crash(2);
    cluster.recover();
}

/// Elections and replication tracked separate terms. A node that had campaigned in term 195 followed a leader
/// of term 185 and truncated its log. Here every kind of message is checked against a single term.
///
/// `vesoft-inc/nebula#685`; Raft paper 5.1.
#[test]
fn voter_in_higher_term_rejects_stale_leader() {
    for is_candidate in [false, true] {
        let mut cluster = Cluster::with_logs(3, &[(1, &[1, 179, 179]), (2, &[1, 179]), (3, &[1])]);
        if is_candidate {
            for _ in 180..=195 {
                cluster.step(1, Input::ForceCampaign);
            }
            cluster.lose_all();
        } else {
            let last = cluster.metrics(1).last;
            assert_eq!(request_vote(&mut cluster, 1, 3, 195, VoteKind::Normal, last), Some(true));
        }
        let before = cluster.metrics(1);
        assert_eq!(before.term, 195);
        let commit = LogId::new(185, 3);
        for body in [
            Body::Append { prev: LogId::new(179, 2), entries: Entries::empty(), commit: 3 },
            Body::Heartbeat { round: 1, commit, matched: LogId::ZERO, epoch: 0 },
            Body::Commit { commit },
            Body::TimeoutNow,
        ] {
            cluster.receive(1, 2, Message::new(185, body));
        }
        cluster.receive(1, 2, append(185, 1, &[1, 185], 2));
        let after = cluster.metrics(1);
        assert_eq!((after.term, after.voted_for, after.role), (195, before.voted_for, before.role));
        assert_eq!((after.last, after.committed, after.leader), (before.last, before.committed, None));
        let responses = cluster.intercept(|msg| msg.from == 1);
        assert!(!responses.is_empty() && responses.iter().all(|msg| msg.term() == Some(195)));
        assert!(
            responses.iter().all(|msg| msg.is_append_response() && super::common::matched(msg).is_none())
        );
    }
}

/// Memberships took effect when applied. After two voters were added, a node that had applied neither entry
/// won with two of the three old voters, while the five had another leader. Here a membership takes effect
/// when appended, regardless of what is applied or what triggers the campaign.
///
/// `etcd-io/etcd#7280`, `etcd-io/etcd#12133`, `etcd-io/etcd#11284`, `etcd-io/raft#456`, `etcd-io/raft#469`;
/// thesis 4.1.
#[test]
fn candidate_needs_quorum_of_unapplied_membership() {
    let triggers: [fn(&mut Cluster); 3] = [
        |cluster| cluster.time_out(3),
        |cluster| cluster.step(3, Input::ForceCampaign),
        |cluster| {
            let term = cluster.term(3);
            cluster.receive(3, 1, Message::new(term, Body::TimeoutNow));
        },
    ];
    let begin = || {
        let mut cluster = with_learners(3, [4, 5]);
        cluster.node_mut(3).is_machine_slow = true;
        let before = cluster.metrics(3).applied;
        for id in [4, 5] {
            let request = cluster.change(1, MembershipChange::Promote(ids([id])));
            cluster.settle();
            assert!(is_changed(&cluster, request));
        }
        assert_eq!((cluster.metrics(3).applied, cluster.membership(3).voters()), (before, &ids(1..=5)));
        cluster
    };
    for campaign in triggers {
        in_all_variations(begin, |sim| {
            sim.skip(ELECTION_TIMEOUT_MS);
            sim.step(1, Input::Timeout);
            campaign(sim);
            sim.settle_but(|msg| ![1, 3].contains(&msg.to));
            sim.check_baseline(|cluster| assert_ne!(cluster.role(3), RoleName::Leader, "two of five"));
            for _ in 0..2 {
                sim.campaign_but(2, |msg| ![2, 4, 5].contains(&msg.to));
            }
            sim.check_baseline(|cluster| assert!(cluster.is_leader(2), "three of five"));
        });
    }
}

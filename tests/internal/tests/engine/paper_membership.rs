//! Membership changes: Raft paper section 6; thesis 4.1 to 4.3. Leadership transfer: thesis 3.10.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply};
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::Body;
use openconsensus::{
    ChangeMembershipError, Config, InitializeError, LogId, Membership, MembershipChange, Message, RoleName,
    Tuning,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes};

use super::known_bugs::common::{change_error, ids, is_changed, is_commit, with_learners};

// ---- 4.1: the effective configuration ----

/// Section 6, thesis 4.1: a server uses the latest configuration in its log, whether or not it is committed.
#[test]
fn section_6_configuration_takes_effect_when_appended() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.change(1, MembershipChange::Remove(ids([3])));
    assert_eq!(cluster.membership(1).voters(), &ids([1, 2]));
    assert!(cluster.committed(1) < cluster.metrics(1).membership.log_id.index);
    let to_2 = cluster.intercept(|msg| msg.is_append() && msg.to == 2);
    to_2.into_iter().for_each(|msg| cluster.deliver(msg));
    assert_eq!(cluster.membership(2).voters(), &ids([1, 2]));
    cluster.settle();
}

/// Thesis 4.1: truncating a configuration entry restores the previous configuration.
#[test]
fn thesis_4_1_truncation_restores_previous_configuration() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.isolate(&[1, 2]);
    cluster.change(1, MembershipChange::Remove(ids([3])));
    cluster.settle();
    assert_eq!(cluster.membership(2).voters(), &ids([1, 2, 4, 5]));
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert!(cluster.is_leader(3));
    cluster.recover();
    for id in 1..=5 {
        assert_eq!(cluster.membership(id).voters(), &ids(1..=5), "node {id}");
    }
}

/// 4.1: the previous configuration is restored even after its entry was purged and the node restarted.
#[test]
fn truncation_restores_configuration_after_purge_and_restart() {
    let config = Config {
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.settle();
    for id in 1..=3 {
        cluster.build_snapshot(id);
        assert_eq!(cluster.metrics(id).purged.index, 3);
    }
    cluster.isolate(&[1]);
    cluster.change(1, MembershipChange::Remove(ids([3])));
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.membership(1).voters(), &ids([1, 2]));
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(2, Input::ForceCampaign);
    cluster.settle();
    cluster.recover();
    assert_eq!(cluster.membership(1).voters(), &ids([1, 2, 3]));
}

/// Thesis 4.1: a change is rejected until the previous one is committed, whichever leader started it.
#[test]
fn thesis_4_1_one_change_at_a_time() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.isolate(&[1, 2]);
    cluster.change(1, MembershipChange::Remove(ids([5])));
    cluster.settle();
    let pending = cluster.metrics(1).membership.log_id;
    for change in [MembershipChange::Remove(ids([4])), MembershipChange::AddLearners(nodes([9]))] {
        let request = cluster.change(1, change);
        assert_eq!(change_error(&cluster, request), &ChangeMembershipError::InProgress { pending });
    }
    // The next leader finds the pending change in its log.
    cluster.crash(1);
    cluster.heal();
    cluster.elect_until(2);
    let request = cluster.change(2, MembershipChange::Remove(ids([4])));
    cluster.settle();
    assert!(is_changed(&cluster, request), "the new leader's first commit covers the inherited change");
    assert_eq!(cluster.membership(2).voters(), &ids([1, 2, 3]));
}

/// 4.1: a new leader rejects changes while an inherited one is uncommitted.
#[test]
fn inherited_change_counts_as_pending() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(1, 3);
    cluster.change(1, MembershipChange::AddLearners(nodes([9])));
    cluster.settle_but(Letter::is_append_response);
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(2, Input::ForceCampaign);
    cluster.settle_but(Letter::is_append);
    assert!(cluster.is_leader(2));
    let request = cluster.change(2, MembershipChange::Remove(ids([3])));
    assert_matches!(
        change_error(&cluster, request),
        ChangeMembershipError::NotReady | ChangeMembershipError::InProgress { .. }
    );
    assert_eq!(cluster.node(2).view.entries().len(), 4, "nothing was appended");
}

// ---- 4.3: joint consensus ----

/// Section 6: while the configuration is joint, an entry needs a majority of the old *and* of the new voters.
#[test]
fn section_6_joint_commit_needs_both_majorities() {
    // The old voters are 1, 2, 3 and the new ones 3, 4, 5. Each case lists the reachable followers and
    // whether they complete a quorum.
    let cases: &[(&[u64], bool)] = &[
        (&[2], false),
        (&[4, 5], false),
        (&[2, 4], false),
        (&[2, 3], false),
        (&[2, 4, 5], true),
        (&[3, 4], true),
    ];
    for (reachable, is_enough) in cases {
        let mut cluster = with_learners(3, [4, 5]);
        let before = cluster.committed(1);
        let unreachable: Vec<u64> = (2..=5).filter(|id| !reachable.contains(id)).collect();
        cluster.isolate(&unreachable);
        cluster.change(1, MembershipChange::SetVoters(ids([3, 4, 5])));
        cluster.settle();
        assert_eq!(before < cluster.committed(1), *is_enough, "{reachable:?}");
        assert_eq!(!cluster.membership(1).is_joint(), *is_enough, "{reachable:?}");
    }
}

/// Section 6: an election in a joint configuration needs a majority of each set. A majority of the union
/// would allow two leaders.
#[test]
fn section_6_joint_election_needs_both_majorities() {
    let cases: &[(&[u64], bool)] =
        &[(&[1, 4], false), (&[4, 5], false), (&[1, 2], false), (&[1, 4, 5], true), (&[3, 4], true)];
    for (granting, is_enough) in cases {
        let mut cluster = with_learners(3, [4, 5]);
        cluster.change(1, MembershipChange::SetVoters(ids([3, 4, 5])));
        // Every node has the joint entry, but it is not committed.
        cluster.settle_but(Letter::is_append_response);
        assert!((1..=5).all(|id| cluster.membership(id).is_joint()));
        cluster.crash(1);
        cluster.restart(1);
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.step(2, Input::ForceCampaign);
        cluster.settle_but(|msg| msg.to != 2 && !granting.contains(&msg.to));
        // Check the counter, not the role: once elected, node 2 completes the change, which demotes it, and
        // transfers leadership.
        let is_elected = cluster.metrics(2).counters.elections_won == 1;
        assert_eq!(is_elected, *is_enough, "votes of 2 and {granting:?}");
    }
}

/// Thesis 4.2.2: a server may be needed until its removal is committed. Here only node 1 has the removal
/// entry, so node 2 cannot win its vote, although node 2 is the only voter of the new configuration.
#[test]
fn thesis_4_2_2_server_is_electable_until_removal_commits() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.cut(1, 2);
    cluster.change(1, MembershipChange::Remove(ids([1])));
    cluster.lose_all();
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!((cluster.membership(1).voters(), cluster.membership(2).voters()), (&ids([2]), &ids([1, 2])));
    cluster.heal();
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "the removal of node 1", |cluster| {
        cluster.is_leader(2) && cluster.membership(2).voters() == &ids([2])
    });
}

// ---- 4.2.1: learners ----

/// Section 6, thesis 4.2.1: a new server receives the log before it becomes a voter. Until then it is in no
/// quorum.
#[test]
fn thesis_4_2_1_learner_replicates_but_is_not_in_quorum() {
    let mut cluster = with_learners(3, [4, 5]);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(4), [7]);
    cluster.crash(2);
    cluster.crash(3);
    let request = cluster.write(1, 8);
    cluster.settle();
    assert_eq!(cluster.metrics(4).last.index, cluster.metrics(1).last.index);
    assert_eq!(cluster.outcome(request), Outcome::Open, "the leader and two learners are not a quorum");
}

/// 4.2.1: a membership change preserves the replication progress of every peer.
#[test]
fn progress_survives_membership_change() {
    let mut cluster = with_learners(1, [2, 3, 4]);
    for command in 0..20 {
        cluster.write(1, command);
    }
    cluster.settle();
    let last = cluster.metrics(1).last.index;
    cluster.change(1, MembershipChange::Promote(ids([2, 3])));
    for (id, peer) in &cluster.metrics(1).peers {
        assert_eq!((peer.matched, peer.progress), (last, ProgressName::Replicate), "peer {id}");
    }
    cluster.settle();
    cluster.write(1, 99);
    cluster.settle();
    assert_eq!(cluster.commands(4).last(), Some(&99), "the remaining learner still receives entries");
}

/// Thesis 4.2.2: a server decides on a vote request by term and log alone, because it may be needed before it
/// learns of its promotion.
#[test]
fn promoted_learner_votes_before_learning_of_promotion() {
    let mut cluster = with_learners(2, [3]);
    cluster.change(1, MembershipChange::Promote(ids([3])));
    cluster.settle_but(|msg| msg.to == 3 || is_commit(msg));
    assert!(!cluster.membership(3).is_voter(3));
    cluster.crash(1);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(2, Input::ForceCampaign);
    cluster.settle();
    assert!(cluster.is_leader(2), "with its own vote and that of node 3");
}

// ---- 4.2.3: removed servers ----

/// 4.2.3: a response from a non-member never raises the leader's term.
#[test]
fn non_member_response_does_not_depose_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    let result = openconsensus::wire::AppendResult::StaleTerm;
    cluster.receive(1, 9, Message::new(term + 100, Body::AppendResponse { result }));
    cluster.receive(
        1,
        9,
        Message::new(
            term + 100,
            Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        ),
    );
    assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
}

// ---- invalid requests ----

/// Bootstrap requires a node with an empty log that is among the initial voters.
#[test]
fn cluster_is_initialized_once() {
    let mut cluster = Cluster::of(3);
    cluster.add_fresh(8);
    let mut try_to = |id: u64, voters: &[u64]| {
        let request = cluster.request();
        cluster.step(
            id,
            Input::Initialize {
                cluster: openconsensus::ClusterId::NONE,
                request,
                nodes: nodes(voters.iter().copied()),
            },
        );
        match cluster.reply(request) {
            Some(Reply::InitializeFailed(error)) => error.clone(),
            other => panic!("not rejected: {other:?}"),
        }
    };
    assert_matches!(
        try_to(1, &[1]),
        InitializeError::AlreadyInitialized { last } if last == LogId::new(1, 1)
    );
    assert_eq!(try_to(8, &[]), InitializeError::Empty);
    assert_eq!(try_to(8, &[1, 2]), InitializeError::NotAMember { id: 8 });
}

// ---- 3.10: leadership transfer ----

/// 3.10: `TimeoutNow` is ignored by learners, and unless it comes from the current leader.
#[test]
fn only_voters_obey_timeout_now_from_leader() {
    let mut cluster = with_learners(3, [4]);
    let term = cluster.term(1);
    cluster.receive(4, 1, Message::new(term, Body::TimeoutNow));
    cluster.receive(2, 3, Message::new(term, Body::TimeoutNow));
    cluster.receive(2, 1, Message::new(term - 1, Body::TimeoutNow));
    assert_eq!([2, 4].map(|id| (cluster.role(id), cluster.term(id))), [(RoleName::Follower, term); 2]);
}

#[test]
fn every_voter_must_be_a_member() {
    assert!(Membership::<Test>::new(ids([1, 2]), nodes([1])).is_none());
    assert!(Membership::<Test>::new(ids([1]), nodes([1, 2])).is_some());
}

/// Thesis 4.2.1: a learner counts as inactive after two election timeouts without a response.
#[test]
fn inactive_learner_is_not_promoted() {
    let silence = 2 * Config::default().election_timeout_ms_max();
    for (ms, is_promoted) in [(silence - 1, true), (silence, false)] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        cluster.settle();
        cluster.skip(ms);
        let request = cluster.change(1, MembershipChange::Promote(BTreeSet::from([4])));
        let is_rejected = matches!(
            cluster.reply(request),
            Some(Reply::ChangeMembershipFailed(ChangeMembershipError::NotActive { id: 4 }))
        );
        assert_eq!(is_rejected, !is_promoted, "after {ms} ms: {:?}", cluster.reply(request));
    }
}

/// Thesis 4.2.1: a change is rejected if the reachable voters of the new membership would not be a quorum,
/// and the error lists the unreachable ones. It is accepted if there is no quorum now either, or dead nodes
/// could never be removed.
#[test]
fn change_that_loses_quorum_is_rejected() {
    let silence = 2 * Config::default().election_timeout_ms_max();
    let to = |voters: &[u64]| MembershipChange::SetVoters(ids(voters.iter().copied()));
    // Voters 4 and 5 are unreachable. Each case is the duration, the new voters, and the nodes that the error
    // lists.
    for (ms, voters, silent) in [
        (silence, vec![1, 2, 4], None),
        (silence, vec![1, 4, 5], Some(vec![4, 5])),
        (silence, vec![1, 2, 4, 5], Some(vec![4, 5])),
        (silence - 1, vec![1, 2, 4, 5], None),
        (silence, vec![1, 2, 3, 4], None),
        (silence, vec![1, 2, 3], None),
        (silence, vec![1], None),
        (silence, vec![4], Some(vec![4])),
        (silence, vec![2], None),
    ] {
        let mut cluster = Cluster::with_config(
            5,
            Config { tuning: Tuning { check_quorum: false, ..Tuning::default() }, ..Config::default() },
        );
        cluster.elect(1);
        let last_heard = cluster.now;
        cluster.isolate(&[4, 5]);
        while cluster.now < last_heard + std::time::Duration::from_millis(ms) {
            cluster.settle();
            cluster.step(1, Input::Timeout);
            cluster.settle();
            cluster.skip(1);
        }
        let request = cluster.change(1, to(&voters));
        let rejected = match cluster.reply(request) {
            Some(Reply::ChangeMembershipFailed(ChangeMembershipError::QuorumSilent {
                silent,
                voters: named,
            })) => {
                assert_eq!(*named, ids(voters.iter().copied()));
                Some(silent.iter().copied().collect::<Vec<_>>())
            }
            None => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(rejected, silent, "to {voters:?} after {ms} ms");
    }
    // There is no quorum before or after the change, so it is accepted.
    let mut cluster = Cluster::with_config(
        3,
        Config { tuning: Tuning { check_quorum: false, ..Tuning::default() }, ..Config::default() },
    );
    cluster.elect(1);
    cluster.isolate(&[1]);
    cluster.skip(silence);
    let request = cluster.change(1, MembershipChange::Remove(ids([3])));
    assert!(cluster.reply(request).is_none(), "{:?}", cluster.reply(request));
    cluster.heal();
    cluster.run(10 * Config::default().heartbeat_interval_ms());
    assert!(is_changed(&cluster, request), "{}", cluster.describe());
}

//! Leader election: Raft paper 5.1, 5.2 and 5.4.1; thesis 4.2.3, 6.2 and 9.6.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{Config, Entries, ForgetLeaderError, MembershipChange, Message, RoleName, Tuning};
use openconsensus_internal_tests::engines::{self, Cluster, ELECTION_TIMEOUT_MS, Letter, nodes};

use super::known_bugs::common::granted;

fn vote_request(cluster: &Cluster, from: u64, term: u64, kind: VoteKind) -> Message<engines::Test> {
    let last = cluster.metrics(from).last;
    Message::new(term, Body::VoteRequest { kind, campaign: 77, last })
}

/// 5.1: a candidate or leader that finds its term to be out of date becomes a follower at once.
#[test]
fn section_5_1_stale_leader_or_candidate_steps_down() {
    for role in [RoleName::Leader, RoleName::Candidate] {
        let mut cluster = Cluster::of(3);
        match role {
            RoleName::Leader => cluster.elect(1),
            _ => cluster.step(1, Input::ForceCampaign),
        }
        assert_eq!(cluster.role(1), role);
        let term = cluster.term(1) + 1;
        let body = Body::AppendResponse { result: AppendResult::StaleTerm };
        cluster.receive(1, 2, Message::new(term, body));
        assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Follower, term));
    }
}

/// 5.2: a candidate wins with the votes of a majority of the whole cluster, its own among them, and not with
/// fewer.
#[test]
fn section_5_2_majority_wins_election() {
    for voters in 1..=7_u64 {
        for granting in 0..voters {
            let mut cluster = Cluster::of(voters);
            cluster.step(1, Input::ForceCampaign);
            let unreachable: Vec<u64> = (2 + granting..=voters).collect();
            cluster.settle_but(|msg| unreachable.contains(&msg.to));
            let is_majority = 2 * (granting + 1) > voters;
            assert_eq!(cluster.is_leader(1), is_majority, "{} of {voters} votes", granting + 1);
        }
    }
}

/// 5.2: of two requests that are stepped before the effects are collected, only one is granted.
#[test]
fn batched_requests_get_one_vote() {
    let mut cluster = Cluster::of(3);
    let term = cluster.term(3) + 1;
    let receive = |cluster: &Cluster, from| Input::Receive {
        from,
        message: vote_request(cluster, from, term, VoteKind::Normal),
    };
    let inputs = [receive(&cluster, 1), receive(&cluster, 2)];
    cluster.step_all(3, inputs);
    let granted: Vec<bool> = cluster.letters().filter_map(granted).collect();
    assert_eq!(granted.iter().filter(|granted| **granted).count(), 1);
}

/// 5.2: a candidate rejects a leader from a lower term and remains a candidate.
#[test]
fn section_5_2_candidate_rejects_leader_of_lower_term() {
    let mut cluster = Cluster::of(3);
    cluster.step(1, Input::ForceCampaign);
    cluster.lose_all();
    let (term, prev) = (cluster.term(1) - 1, cluster.metrics(1).last);
    let body = Body::Append { prev, entries: Entries::empty(), commit: 0 };
    cluster.receive(1, 2, Message::new(term, body));
    assert_eq!(cluster.role(1), RoleName::Candidate);
    let responses = cluster.intercept(Letter::is_append_response);
    assert_eq!(responses.iter().map(Letter::term).collect::<Vec<_>>(), [Some(term + 1)]);
}

/// 5.2: when votes are split, each candidate times out and begins another election in a higher term.
#[test]
fn section_5_2_split_vote_starts_new_term() {
    let mut cluster = Cluster::with_config(
        4,
        Config { tuning: Tuning { pre_vote: false, ..Tuning::default() }, ..Config::default() },
    );
    cluster.cut(1, 4);
    cluster.cut(1, 3);
    cluster.cut(2, 3);
    cluster.step(1, Input::ForceCampaign);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert_eq!([1, 3].map(|id| cluster.role(id)), [RoleName::Candidate; 2], "each has two of four votes");
    let term = cluster.term(1);
    cluster.time_out(1);
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Candidate, term + 1));
    cluster.lose_all();
    cluster.heal();
    cluster.elect_any();
}

/// 5.2: election timeouts are drawn at random from an interval, per server and per election.
#[test]
fn section_5_2_election_timeouts_are_randomized() {
    let config = Config::default();
    let mut cluster = Cluster::of(5);
    let mut timeouts = BTreeSet::new();
    for id in 1..=5 {
        let started = cluster.now;
        for _ in 0..20 {
            let started = cluster.now;
            cluster.time_out(id);
            cluster.lose_all();
            timeouts.insert(cluster.now - started);
        }
        cluster.now = started + Duration::from_mins(1);
        cluster.step(id, Input::Timeout);
        cluster.lose_all();
    }
    // A node's first timeout may appear short, because the clock advanced for another node while it was
    // running.
    let longest = *timeouts.last().expect("timeouts were drawn");
    assert!(longest <= Duration::from_millis(config.election_timeout_ms_max()));
    assert!(timeouts.len() > 80, "{} different timeouts in 100 draws", timeouts.len());
    let short =
        timeouts.iter().filter(|timeout| **timeout < Duration::from_millis(config.election_timeout_ms));
    assert!(short.count() <= 5, "no election timeout is shorter than the interval allows");
}

/// 5.2: split votes are resolved quickly, whatever the timeouts that were drawn.
#[test]
fn section_5_2_random_timeouts_resolve_split_votes() {
    for round in 0..50 {
        let mut cluster = Cluster::of(5);
        // Each restart reseeds the node.
        for _ in 0..round {
            cluster.crash(round % 5 + 1);
            cluster.restart(round % 5 + 1);
        }
        let started = cluster.now;
        cluster.elect_any();
        assert!(cluster.now - started < Duration::from_millis(5 * ELECTION_TIMEOUT_MS), "round {round}");
    }
}

/// Thesis 3.10 and 5.2: a leader ignores a request to campaign.
#[test]
fn leader_ignores_campaign_request() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle();
    assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
}

// ---- counting votes ----

/// 5.2: a duplicate vote counts once, and a vote from an earlier campaign does not count.
#[test]
fn duplicate_or_stale_vote_is_not_counted() {
    let mut cluster = Cluster::of(5);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_vote_request() && msg.to != 2 || msg.is_vote_response());
    assert_eq!(cluster.role(1), RoleName::Candidate);
    let (term, campaign) = (cluster.term(1), cluster.campaign_of(1));
    let response = |term, campaign, kind| {
        Message::new(term, Body::VoteResponse { kind, campaign, granted: true, clock: None })
    };
    for _ in 0..3 {
        cluster.receive(1, 2, response(term, campaign, VoteKind::Normal));
    }
    assert_eq!(cluster.role(1), RoleName::Candidate, "the same vote three times");
    cluster.receive(1, 3, response(term, campaign, VoteKind::Pre));
    assert_eq!(cluster.role(1), RoleName::Candidate, "a pre-vote is not a vote");
    cluster.time_out(1);
    let (term, late) = (cluster.term(1), campaign);
    cluster.receive(1, 3, response(term, late, VoteKind::Pre));
    cluster.receive(1, 4, response(term, late, VoteKind::Pre));
    assert_eq!(cluster.role(1), RoleName::PreCandidate, "votes from an earlier campaign do not count");
}

/// 5.2: a candidate that steps down within a term keeps its vote. Otherwise it could grant a delayed request
/// a second one.
#[test]
fn vote_survives_step_down_within_term() {
    let mut cluster = Cluster::of(5);
    for id in [1, 2, 3] {
        cluster.step(id, Input::ForceCampaign);
    }
    let mut requests = cluster.intercept(Letter::is_vote_request);
    let of_3 = requests.extract_if(.., |msg| msg.from == 3).collect::<Vec<_>>();
    requests.into_iter().filter(|msg| msg.from == 1).for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    assert!(cluster.is_leader(1));
    assert_eq!((cluster.role(2), cluster.metrics(2).voted_for), (RoleName::Follower, Some(2)));
    of_3.into_iter().for_each(|msg| cluster.deliver(msg));
    let responses = cluster.intercept(Letter::is_vote_response);
    assert_eq!(responses.iter().map(granted).collect::<Vec<_>>(), [Some(false); 4]);
    cluster.settle();
}

/// Thesis 9.6: starting a pre-vote does not clear the vote of the current term.
#[test]
fn pre_candidate_keeps_its_vote() {
    let mut cluster = Cluster::of(3);
    let request = vote_request(&cluster, 1, cluster.term(2) + 1, VoteKind::Normal);
    cluster.receive(2, 1, request);
    cluster.lose_all();
    cluster.time_out(2);
    assert_eq!((cluster.role(2), cluster.metrics(2).voted_for), (RoleName::PreCandidate, Some(1)));
    let request = vote_request(&cluster, 3, cluster.term(2), VoteKind::Normal);
    cluster.receive(2, 3, request);
    let responses = cluster.intercept(Letter::is_vote_response);
    assert_eq!(responses.iter().map(granted).collect::<Vec<_>>(), [Some(false)]);
}

/// 5.2: a rejection may raise the term, but never counts as a vote.
#[test]
fn rejection_is_not_counted_as_vote() {
    let mut cluster = Cluster::of(3);
    cluster.step(1, Input::ForceCampaign);
    cluster.lose_all();
    let (term, campaign) = (cluster.term(1), cluster.campaign_of(1));
    for id in [2, 3] {
        let body = Body::VoteResponse { kind: VoteKind::Normal, campaign, granted: false, clock: None };
        cluster.receive(1, id, Message::new(term + 3, body));
    }
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Follower, term + 3));
}

// ---- 4.2.3, 6.2: stickiness and check-quorum ----

/// Thesis 4.2.3: stickiness ends one minimum election timeout after the last message from the leader.
#[test]
fn thesis_4_2_3_stickiness_expires_after_election_timeout() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(1);
    cluster.skip(Config::default().election_timeout_ms);
    let request = vote_request(&cluster, 3, cluster.term(3) + 1, VoteKind::Normal);
    cluster.receive(2, 3, request);
    let responses = cluster.intercept(Letter::is_vote_response);
    assert_eq!(responses.iter().map(granted).collect::<Vec<_>>(), [Some(true)]);
}

/// 4.2.3: stickiness does not apply to the leader itself, which may have stepped down without the voter's
/// knowledge.
#[test]
fn stickiness_does_not_block_known_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    cluster.crash(1);
    cluster.restart(1);
    let request = vote_request(&cluster, 1, cluster.term(1), VoteKind::Pre);
    cluster.receive(2, 1, request);
    let responses = cluster.intercept(Letter::is_vote_response);
    assert_eq!(responses.iter().map(granted).collect::<Vec<_>>(), [Some(true)]);
}

// ---- 9.6: pre-vote ----

/// Thesis 9.6: a pre-vote requires an up-to-date log, as a vote does, and a voter that has not heard from a
/// leader recently.
#[test]
fn thesis_9_6_pre_vote_follows_voting_rules() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1, 2]), (2, &[1, 1, 1]), (3, &[1, 1, 2])]);
    let ask = |cluster: &mut Cluster, from: u64, to: u64| {
        let request = vote_request(cluster, from, cluster.term(to), VoteKind::Pre);
        cluster.receive(to, from, request);
        granted(&cluster.intercept(Letter::is_vote_response)[0])
    };
    assert_eq!(ask(&mut cluster, 2, 1), Some(false), "the candidate's log is behind");
    assert_eq!(ask(&mut cluster, 3, 1), Some(true));
    assert_eq!(ask(&mut cluster, 2, 1), Some(false));
    cluster.elect(1);
    assert_eq!(ask(&mut cluster, 3, 2), Some(false), "a leader is alive");
}

/// Thesis 9.6: granting a pre-vote changes neither the voter's term, vote nor timer, so it may grant several.
#[test]
fn thesis_9_6_pre_vote_does_not_change_voter_state() {
    let mut cluster = Cluster::of(3);
    let before = (cluster.term(3), cluster.metrics(3).voted_for, cluster.node(3).engine().next_deadline());
    for from in [1, 2] {
        let request = vote_request(&cluster, from, cluster.term(from), VoteKind::Pre);
        cluster.receive(3, from, request);
        assert_eq!(granted(&cluster.intercept(Letter::is_vote_response)[0]), Some(true));
    }
    let after = (cluster.term(3), cluster.metrics(3).voted_for, cluster.node(3).engine().next_deadline());
    assert_eq!(before, after);
    assert!(!cluster.has_writes(3));
}

/// 9.6: a candidate that does not win returns to pre-vote before it raises its term again.
#[test]
fn thesis_9_6_every_election_starts_with_pre_vote() {
    let mut cluster = Cluster::of(3);
    cluster.time_out(1);
    cluster.settle_but(|msg| {
        msg.body().is_some_and(|body| matches!(body, Body::VoteRequest { kind: VoteKind::Normal, .. }))
    });
    assert_eq!(cluster.role(1), RoleName::Candidate);
    let term = cluster.term(1);
    cluster.isolate(&[1]);
    for _ in 0..10 {
        cluster.time_out(1);
        assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::PreCandidate, term));
    }
}

/// 9.6: the survivor with the lower term and the better log learns the higher term from the response to its
/// pre-vote. Otherwise neither survivor could win.
#[test]
fn pre_candidate_learns_higher_term_from_rejection() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1]), (2, &[1]), (3, &[1, 1])]);
    // Node 2 has seen later terms, but its log is behind that of node 1.
    cluster.crash(2);
    cluster.node_mut(2).disk.hard_state.term = 5;
    cluster.restart(2);
    cluster.crash(3);
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |cluster| cluster.is_leader(1));
    assert!(5 < cluster.term(1));
}

/// 9.6: pre-candidates respond to each other, and the one with the better log wins.
#[test]
fn pre_candidate_grants_votes() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1, 1, 1]), (2, &[1]), (3, &[1, 1, 1])]);
    cluster.crash(3);
    cluster.time_out(2);
    cluster.lose_all();
    assert_eq!(cluster.role(2), RoleName::PreCandidate);
    cluster.time_out(1);
    cluster.settle();
    assert!(cluster.is_leader(1));
}

// ---- eligibility ----

/// Thesis 4.2.1: a learner never campaigns. After a restart it recovers its role from the log.
#[test]
fn learner_does_not_campaign_after_restart() {
    let mut cluster = Cluster::of(3);
    cluster.add_fresh(4);
    cluster.elect(1);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.settle();
    assert!(!cluster.metrics(4).is_voter());
    cluster.crash(4);
    cluster.restart(4);
    cluster.isolate(&[4]);
    let term = cluster.term(4);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    cluster.step(4, Input::ForceCampaign);
    assert_eq!((cluster.role(4), cluster.term(4)), (RoleName::Follower, term));
}

/// 5.2: a node that knows no membership never campaigns, and a cluster of one elects itself.
#[test]
fn fresh_node_campaigns_only_after_bootstrap() {
    let mut cluster = Cluster::empty(Config::default());
    cluster.add_fresh(1);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Follower, 0));
    let request = cluster.request();
    cluster
        .step(1, Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: nodes([1]) });
    assert_matches!(cluster.reply(request), Some(Reply::Initialized));
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    assert_eq!(cluster.committed(1), 2);
}

/// Thesis 3.10: a candidate retries after a lost pre-vote or vote, so message loss never stops elections
/// permanently.
#[test]
fn elections_continue_under_message_loss() {
    let mut cluster = Cluster::of(3);
    let lost = std::cell::Cell::new(0);
    cluster.run_but(6 * ELECTION_TIMEOUT_MS, |msg| {
        lost.set(lost.get() + 1);
        msg.is_vote_response()
    });
    assert_eq!(cluster.leader(), None);
    assert!(lost.get() > 10);
    cluster.elect_any();
}

/// 4.2.3 and 6.4.1: with leases, a follower has promised not to vote for another node. `ForgetLeader` must
/// fail rather than suggest that the follower may vote.
#[test]
fn section_6_4_1_forget_leader_is_rejected_with_leases() {
    let config = Config { lease_clock_drift_ppm_max: Some(1000), ..Config::default() };
    let mut cluster = Cluster::with_config(3, config);
    let leader = cluster.elect_any();
    let follower = 1 + leader % 3;
    let request = cluster.request();
    cluster.step(follower, Input::ForgetLeader { request });
    let reply = cluster.reply(request);
    assert_matches!(reply, Some(Reply::ForgetLeaderFailed(ForgetLeaderError::Leases)));
    assert_eq!(cluster.metrics(follower).leader, Some(leader));
}

/// Node 1 has timed out twice. Returns the vote of node 2, which is still in flight, and its campaign.
fn with_late_vote() -> (Cluster, Letter, u64) {
    let mut cluster = Cluster::of(3);
    cluster.step(1, Input::ForceCampaign);
    let campaign = cluster.campaign_of(1);
    let request = cluster.intercept(|msg| msg.is_vote_request() && msg.to == 2).remove(0);
    cluster.deliver(request);
    let vote = cluster.intercept(Letter::is_vote_response).remove(0);
    cluster.time_out(1);
    cluster.time_out(1);
    cluster.lose_all();
    assert_eq!(cluster.role(1), RoleName::PreCandidate);
    (cluster, vote, campaign)
}

#[test]
fn late_vote_elects_pre_candidate_in_same_term() {
    let (mut cluster, vote, _) = with_late_vote();
    let term = cluster.term(1);
    cluster.deliver(vote);
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Leader, term));
}

#[test]
fn vote_of_earlier_term_resumes_no_campaign() {
    let (mut cluster, vote, campaign) = with_late_vote();
    let term = cluster.term(1) + 1;
    cluster.step(1, Input::ForceCampaign);
    cluster.time_out(1);
    cluster.deliver(vote);
    // With the current term, only the campaign id rejects it.
    let body = Body::VoteResponse { kind: VoteKind::Normal, campaign, granted: true, clock: None };
    cluster.receive(1, 2, Message::new(term, body));
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::PreCandidate, term));
}

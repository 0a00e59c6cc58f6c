//! Preferences and timeouts delay a connected quorum, but do not stop it. The model checker covers this in
//! every state.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::Body;
use openconsensus::{Config, HealthFault, MembershipChange, TransferError, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Outcome, nodes, sized_command,
};

const STALL: u64 = 1000;

fn voters(count: u64) -> Cluster {
    let tuning = Tuning { write_stall_timeout_ms: STALL, ..Tuning::default() };
    let mut cluster = Cluster::with_config(count, Config { tuning, ..Config::default() });
    cluster.sends_advisories = true;
    cluster
}

/// Leader 1 has crashed, and only the paused node 2 has its last entry.
fn paused_voter_with_newest_log(count: u64) -> Cluster {
    let mut cluster = voters(count);
    cluster.elect(1);
    cluster.step(2, Input::PauseElections { paused: true });
    cluster.write(1, 7);
    cluster.settle_but(|letter| 2 < letter.to);
    cluster.crash(1);
    cluster
}

#[test]
fn paused_voter_that_alone_can_win_campaigns_and_hands_over() {
    let mut cluster = paused_voter_with_newest_log(3);
    cluster.run_until(8 * TIMEOUT, "a leader", |cluster| cluster.is_leader(3));
    cluster.run(20 * TIMEOUT);
    assert_eq!((cluster.leader(), cluster.commands(3)), (Some(3), vec![7]));
    assert_eq!(cluster.metrics(2).counters.elections_won, 1);

    // The pause is in force again.
    cluster.crash(3);
    cluster.restart(1);
    cluster.step(1, Input::PauseElections { paused: true });
    cluster.run(20 * TIMEOUT);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn paused_voter_stays_out_if_another_can_win() {
    let mut cluster = paused_voter_with_newest_log(5);
    cluster.run(20 * TIMEOUT);
    assert!(cluster.leader().is_some());
    assert_eq!(cluster.metrics(2).counters.elections_started, 0);
}

/// Its own vote becomes durable, and the other vote arrives, only after an election timeout each.
#[test]
fn paused_voter_finishes_a_transfer_on_slow_disks() {
    let mut cluster = voters(2);
    cluster.elect(1);
    cluster.step(2, Input::PauseElections { paused: true });
    cluster.settle();
    cluster.slow_disk(2);
    cluster.transfer(1, Some(2));
    cluster.settle();
    let term = cluster.term(2);
    cluster.time_out(2);
    cluster.slow_disk(1);
    cluster.speed_up(2);
    cluster.settle();
    cluster.time_out(2);
    cluster.settle();
    cluster.speed_up(1);
    cluster.run(20 * TIMEOUT);
    assert_eq!((cluster.leader(), cluster.term(2)), (Some(2), term));
}

/// If it won a second election, it would hand leadership on, although the transfer had reported success.
#[test]
fn paused_voter_does_not_repeat_a_transfer_whose_votes_are_lost() {
    let mut cluster = voters(3);
    cluster.elect(1);
    cluster.step(2, Input::PauseElections { paused: true });
    cluster.settle();
    cluster.slow_disk(2);
    cluster.transfer(1, Some(2));
    cluster.settle();
    cluster.isolate(&[2]);
    cluster.speed_up(2);
    cluster.settle();
    cluster.heal();
    cluster.time_out(2);
    cluster.run(20 * TIMEOUT);
    assert_matches!(cluster.leader(), Some(1 | 3));
    assert_eq!(cluster.metrics(2).counters.elections_started, 1);
}

#[test]
fn paused_leader_backs_off_from_a_successor_that_cannot_win() {
    let mut cluster = paused_voter_with_newest_log(5);
    cluster.crash(5);
    [3, 4].into_iter().for_each(|id| cluster.cut(id, 7 - id));
    let mut led_ms = 0;
    for _ in 0..6000 {
        cluster.run(10);
        led_ms += if cluster.is_leader(2) { 10 } else { 0 };
    }
    assert!(50_000 < led_ms, "it led for {led_ms} ms of a minute");
}

#[test]
fn paused_leader_hands_over_to_a_returning_voter_after_a_failed_attempt() {
    let mut cluster = paused_voter_with_newest_log(3);
    let is_lost = |letter: &Letter| letter.to == 3 && matches!(letter.body(), Some(Body::TimeoutNow));
    cluster.run_but(4 * STALL, is_lost);
    let counters = cluster.metrics(2).counters;
    assert_eq!((cluster.leader(), counters.transfers_begun, counters.transfers_failed), (Some(2), 1, 1));
    cluster.restart(1);
    cluster.run_but(2 * TIMEOUT, is_lost);
    assert_eq!(cluster.leader(), Some(1));
}

/// Runs for `ms`, while each write of the `slow` nodes takes `append_ms`, or `vote_ms` if it has no entries.
fn run_on_slow_disks(cluster: &mut Cluster, slow: &[u64], [vote_ms, append_ms]: [u64; 2], ms: u64) {
    let mut busy_ms = vec![0; slow.len()];
    slow.iter().for_each(|id| cluster.slow_disk(*id));
    for _ in 0..ms / 10 {
        cluster.run(10);
        for (id, busy_ms) in slow.iter().zip(&mut busy_ms) {
            *busy_ms = if cluster.has_writes(*id) { *busy_ms + 10 } else { 0 };
            let is_append = cluster.node(*id).writes.front().is_some_and(|write| !write.append.is_empty());
            if if is_append { append_ms } else { vote_ms } <= *busy_ms {
                cluster.complete_write(*id);
                *busy_ms = 0;
            }
        }
    }
}

#[test]
fn disks_that_all_exceed_the_stall_timeout_elect_a_leader_that_commits() {
    for times in [[3 * STALL; 2], [STALL / 4, 2 * STALL]] {
        elect_and_commit_on_slow_disks(times);
    }
}

fn elect_and_commit_on_slow_disks(times: [u64; 2]) {
    let mut cluster = voters(3);
    run_on_slow_disks(&mut cluster, &[1, 2, 3], times, 60 * STALL);
    let leader = cluster.leader().expect("a leader");
    let (term, write) = (cluster.term(leader), cluster.write(leader, 7));
    run_on_slow_disks(&mut cluster, &[1, 2, 3], times, 9 * STALL);
    assert_eq!((cluster.outcome(write), cluster.term(leader)), (Outcome::Applied, term));

    // One fast write restores the stall timeout.
    (1..=3).for_each(|id| cluster.speed_up(id));
    cluster.write(leader, 8);
    cluster.run(TIMEOUT);
    cluster.slow_disk(leader);
    cluster.write(leader, 9);
    cluster.run(STALL + TIMEOUT);
    assert!(!cluster.is_leader(leader));
    assert_eq!(cluster.node(leader).engine().health(cluster.now).own().fault, Some(HealthFault::DiskStalled));
}

#[test]
fn node_that_has_idled_since_a_slow_election_reports_a_hung_disk_in_time() {
    for hangs_on_leader in [true, false] {
        let mut cluster = voters(3);
        run_on_slow_disks(&mut cluster, &[1, 2, 3], [3 * STALL; 2], 60 * STALL);
        let leader = cluster.leader().expect("a leader");
        let hung = if hangs_on_leader { leader } else { leader % 3 + 1 };
        (1..=3).filter(|id| *id != hung).for_each(|id| cluster.speed_up(id));
        cluster.write(leader, 7);
        cluster.run(STALL + TIMEOUT);
        assert_eq!(
            cluster.node(hung).engine().health(cluster.now).own().fault,
            Some(HealthFault::DiskStalled)
        );
    }
}

#[test]
fn voter_on_a_slow_disk_replaces_a_leader_that_is_cut_off_from_a_zone() {
    for fsync_ms in [200, 900] {
        let mut cluster = Cluster::with_layout("aab", 2, Config::default());
        cluster.sends_advisories = true;
        cluster.elect(1);
        cluster.cut(1, 3);
        let write = cluster.write(1, 7);
        run_on_slow_disks(&mut cluster, &[1, 2, 3], [fsync_ms; 2], 30_000);
        assert_eq!((cluster.leader(), cluster.outcome(write)), (Some(2), Outcome::Applied), "{fsync_ms} ms");
    }
}

/// Node 2 hears its leader, so it ignores the term of node 3's campaign.
#[test]
fn member_in_a_later_term_does_not_keep_a_stuck_leader_in_place() {
    let mut cluster = Cluster::with_layout("aab", 2, Config::default());
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.cut(1, 3);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert!(cluster.is_leader(1) && cluster.term(2) < cluster.term(3));
    cluster.write(1, 7);
    cluster.run_until(30_000, "a commit", |cluster| cluster.commands(3) == [7]);
}

#[test]
fn new_learner_is_not_promoted_while_its_backlog_is_in_flight() {
    let mut cluster = voters(3);
    cluster.elect(1);
    cluster.write_many(1, &[sized_command(7, 1000); 5000]);
    cluster.settle();
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    while cluster.metrics(4).last.index == 0 {
        cluster.deliver_oldest();
    }
    cluster.run_but(TIMEOUT / 2, |letter| letter.to == 4 && letter.is_append());
    assert!(cluster.metrics(4).last.index + 1000 < cluster.committed(1), "{}", cluster.describe());
    let promotion = cluster.change(1, MembershipChange::Promote([4].into()));
    assert_matches!(cluster.reply(promotion), Some(Reply::ChangeMembershipFailed(_)));
}

#[test]
fn entries_in_flight_do_not_count_against_a_promotion() {
    let mut cluster = voters(3);
    cluster.elect(1);
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.run(TIMEOUT);
    cluster.write_many(1, &[7; 3000]);
    let in_flight = cluster.intercept(|letter: &Letter| letter.to == 4);
    cluster.settle();
    let promotion = cluster.change(1, MembershipChange::Promote([4].into()));
    in_flight.into_iter().for_each(|letter| cluster.deliver(letter));
    cluster.run(TIMEOUT);
    assert!(!matches!(cluster.reply(promotion), Some(Reply::ChangeMembershipFailed(_))));
    assert!(cluster.membership(4).is_voter(4));
}

#[test]
fn transfer_to_a_voter_that_lacks_few_but_large_entries_is_rejected() {
    let mut cluster = voters(3);
    cluster.elect(1);
    cluster.write_many(1, &[sized_command(7, 60_000); 400]);
    cluster.settle_but(|letter| letter.to == 3 && letter.is_append());
    let request = cluster.transfer(1, Some(3));
    let (reply, expected) =
        (cluster.reply(request), TransferError::TooFarBehind { target: 3, behind: 400, limit: 1000 });
    assert_matches!(reply, Some(Reply::TransferFailed(error)) if *error == expected);
    assert!(!cluster.node(1).engine().holds_writes());
}

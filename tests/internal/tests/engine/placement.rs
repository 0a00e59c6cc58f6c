//! Who leads beside witnesses, zones and full disks, and what a leader serves while it cannot commit.

use std::assert_matches;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::Body;
use openconsensus::{
    ChangeMembershipError, ClusterId, Config, HardState, HealthFault, MembershipChange, Message,
    SnapshotPolicy, StoreId, Tuning, ZoneLoss,
};
use openconsensus_internal_tests::engines::{
    Cluster, Disk, ELECTION_TIMEOUT_MS as TIMEOUT, Letter, Outcome, nodes, sized_command,
};

const STALL: u64 = 1500;

fn config() -> Config {
    let tuning = Tuning { write_stall_timeout_ms: STALL, read_timeout_ms: 2 * TIMEOUT, ..Tuning::default() };
    Config { tuning, ..Config::default() }
}

fn led_by_1(mut cluster: Cluster) -> Cluster {
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(4 * TIMEOUT);
    cluster
}

fn layout(letters: &str, zones: u32) -> Cluster {
    led_by_1(Cluster::with_layout(letters, zones, config()))
}

/// The cluster itself checks that a read index covers every committed entry.
fn serves_read(cluster: &mut Cluster, id: u64) -> bool {
    let read = cluster.read(id);
    cluster.run(3 * TIMEOUT);
    match cluster.reply(read) {
        Some(Reply::ReadReady { index }) => *index <= cluster.committed(id),
        Some(Reply::ReadFailed { .. }) => false,
        reply => panic!("{reply:?}"),
    }
}

fn announces_commit(letter: &Letter) -> bool {
    matches!(letter.body(), Some(Body::Commit { .. }))
}

/// Node `leader` commits a write that no other node knows to be committed. Then `last_of_zone` crashes.
fn commit_just_before_outage(cluster: &mut Cluster, leader: u64, last_of_zone: u64) {
    let write = cluster.write(leader, 7);
    cluster.settle_but(announces_commit);
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    cluster.crash(last_of_zone);
}

fn transfer(cluster: &mut Cluster, from: u64, to: u64) {
    cluster.transfer(from, Some(to));
    cluster.settle_but(announces_commit);
    assert!(cluster.is_leader(to), "{}", cluster.describe());
}

fn rejection(cluster: &Cluster, request: RequestId) -> String {
    match cluster.reply(request) {
        Some(Reply::ChangeMembershipFailed(error)) => error.to_string(),
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn reads_survive_transfers_in_a_zone_outage_and_expose_no_pending_write() {
    let mut cluster = layout("aab", 2);
    cluster.crash(3);
    let pending = cluster.write(1, 8);
    for (from, to) in [(1, 2), (2, 1), (1, 2)] {
        transfer(&mut cluster, from, to);
        assert!(serves_read(&mut cluster, 1) && serves_read(&mut cluster, 2));
    }
    assert_eq!(cluster.outcome(pending), Outcome::Open);
}

#[test]
fn successor_learns_of_the_last_commit_before_a_zone_outage() {
    let mut cluster = layout("aab", 2);
    commit_just_before_outage(&mut cluster, 1, 3);
    transfer(&mut cluster, 1, 2);
    assert!(serves_read(&mut cluster, 2));
    assert_eq!(cluster.commands(2), [7]);
}

#[test]
fn leader_that_is_elected_again_in_a_zone_outage_serves_reads() {
    let mut cluster = layout("aab", 2);
    cluster.crash(3);
    cluster.write(1, 8);
    cluster.isolate(&[1]);
    cluster.run(3 * TIMEOUT);
    cluster.heal();
    assert_eq!(cluster.elect_any(), 1);
    assert!(serves_read(&mut cluster, 1));
}

#[test]
fn reads_survive_a_crash_in_a_zone_outage_only_if_no_entry_is_in_doubt() {
    for is_in_doubt in [false, true] {
        let mut cluster = layout("aaaab", 2);
        commit_just_before_outage(&mut cluster, 1, 5);
        cluster.run(if is_in_doubt { 0 } else { TIMEOUT });
        cluster.crash(1);
        let leader = cluster.elect_any();
        assert_eq!(serves_read(&mut cluster, leader), !is_in_doubt);
    }
}

#[test]
fn earlier_leader_does_not_vouch_for_the_commits_of_a_later_one() {
    for next in [1, 3] {
        let mut cluster = layout("aaaab", 2);
        transfer(&mut cluster, 1, 2);
        commit_just_before_outage(&mut cluster, 2, 5);
        cluster.crash(2);
        cluster.elect_until(next);
        assert!(!serves_read(&mut cluster, next));
    }
}

/// A witness that wins must transfer leadership, which prolongs the failover.
#[test]
fn witness_waits_longer_than_any_election_timeout_of_a_full_voter() {
    let mut cluster = layout("abC", 0);
    [1, 2].into_iter().for_each(|id| cluster.crash(id));
    let mut campaigns = Vec::new();
    for ms in 0..30 * TIMEOUT {
        cluster.run_timers(1);
        campaigns.extend(cluster.letters().any(Letter::is_vote_request).then_some(ms));
        cluster.lose_all();
    }
    let is_late = |[one, next]: &[u64; 2]| one + TIMEOUT <= *next;
    assert!(15 <= campaigns.len() && campaigns.array_windows().all(is_late), "{campaigns:?}");
}

#[test]
fn deposed_leader_responds_to_no_read_request_or_commit_query_of_its_own_term() {
    let mut cluster = layout("aab", 2);
    let term = cluster.term(1);
    cluster.isolate(&[1]);
    cluster.run(3 * TIMEOUT);
    cluster.heal();
    cluster.receive(1, 2, Message::new(term, Body::ReadRequest { read: 9, by_lease: false }));
    cluster.receive(1, 2, Message::new(term, Body::CommitQuery { request_id: 9 }));
    let is_response =
        |body: &Body<_>| matches!(body, Body::ReadResponse { .. } | Body::CommitQueryResponse { .. });
    assert!(!cluster.letters().filter_map(Letter::body).any(is_response));
}

#[test]
fn reads_in_a_zone_outage_wait_for_an_inherited_membership() {
    let mut cluster = layout("aab", 2);
    cluster.crash(3);
    cluster.change(1, MembershipChange::Demote([3].into()));
    assert!(!cluster.membership(1).is_voter(3));
    transfer(&mut cluster, 1, 2);
    assert!(!serves_read(&mut cluster, 2));
}

#[test]
fn calls_end_while_nothing_commits() {
    let limits = Config { command_bytes_max: 4096, uncommitted_bytes_max: 4096, ..config() };
    let mut cluster = led_by_1(Cluster::with_layout("aab", 2, limits));
    cluster.crash(3);
    let change = cluster.change(1, MembershipChange::SetZones([(3, "c".into())].into()));
    cluster.write(1, sized_command(7, 4096));
    cluster.run(STALL - TIMEOUT);
    assert!(cluster.node(1).engine().holds_writes() && !cluster.node(1).engine().is_commit_blocked());
    cluster.run(4 * TIMEOUT);
    assert!(!cluster.node(1).engine().holds_writes() && cluster.node(1).engine().is_commit_blocked());
    let reply = cluster.reply(change);
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Unknown { .. })));
}

#[test]
fn change_ends_although_its_leader_is_reelected_while_nothing_commits() {
    let mut cluster = layout("aab", 2);
    cluster.crash(3);
    let change = cluster.change(1, MembershipChange::SetZones([(3, "c".into())].into()));
    transfer(&mut cluster, 1, 2);
    transfer(&mut cluster, 2, 1);
    assert!(cluster.reply(change).is_none());
    cluster.run(3 * TIMEOUT);
    let reply = cluster.reply(change);
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Unknown { .. })));
}

#[test]
fn leader_gives_way_for_a_zone_only_if_another_voter_reaches_it() {
    for is_dead in [false, true] {
        let mut cluster = layout("aab", 2);
        let term = cluster.term(1);
        cluster.cut(1, 3);
        is_dead.then(|| cluster.crash(3));
        cluster.run(3 * STALL);
        let expected = if is_dead { (Some(1), term) } else { (Some(2), term + 1) };
        assert_eq!((cluster.leader(), cluster.term(2)), expected);
    }
}

#[test]
fn leader_without_a_zone_gives_way_to_a_voter_that_gets_none_of_its_entries() {
    let mut cluster = Cluster::with_layout("aab", 2, config());
    let is_lost = |letter: &Letter| letter.from == 1 && letter.is_append();
    cluster.cut(1, 3);
    cluster.step(1, Input::Campaign);
    cluster.settle_but(is_lost);
    assert!(cluster.is_leader(1));
    cluster.run_but(STALL + 10 * TIMEOUT, is_lost);
    assert!(cluster.leader().is_some_and(|leader| 1 < cluster.committed(leader)), "{}", cluster.describe());
}

/// The learner is alone in its zone, and would accept entries. It gets none while no other voter has one of
/// the new term.
#[test]
fn sick_learner_does_not_excuse_a_new_leader_whose_entries_are_lost() {
    let mut cluster = layout("aaab", 2);
    cluster.change(1, MembershipChange::Demote([4].into()));
    cluster.run(TIMEOUT);
    cluster.node_mut(4).is_machine_slow = true;
    cluster.write(1, 7);
    cluster.run(2 * STALL);

    let is_lost = |letter: &Letter| letter.from == 2 && letter.to != 4 && letter.is_append();
    cluster.transfer(1, Some(2));
    cluster.settle_but(is_lost);
    assert!(cluster.is_leader(2));
    cluster.run_but(STALL + 10 * TIMEOUT, is_lost);
    let leader = cluster.leader().unwrap();
    cluster.write(leader, 8);
    cluster.run_but(TIMEOUT, is_lost);
    assert_eq!(cluster.commands(leader), [7, 8], "{}", cluster.describe());
}

/// Node 2 lacks a committed entry, and node 3 hears nothing from the leader.
#[test]
fn leader_that_cannot_commit_gives_way_although_it_is_alone_in_its_zone() {
    let mut cluster = layout("baa", 2);
    let term = cluster.term(1);
    let is_lost = |letter: &Letter| (letter.from, letter.to) == (1, 2) && letter.is_append();
    cluster.write(1, 7);
    cluster.settle_but(is_lost);
    cluster.cut(1, 3);
    cluster.write(1, 8);
    cluster.run_but(2 * STALL + 20 * TIMEOUT, is_lost);
    assert!(term < cluster.term(2), "{}", cluster.describe());
    assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7]));
}

/// Node 3 responds to trial elections, but to no leader.
#[test]
fn invitations_back_off_if_no_claimant_does_better() {
    let mut cluster = layout("aab", 2);
    let term = cluster.term(1);
    let is_lost = |letter: &Letter| letter.from == 3 && !letter.is_vote_response();
    cluster.run_but(20 * STALL, is_lost);
    assert!((3..=10).contains(&(cluster.term(1) - term)), "{}", cluster.describe());
}

#[test]
fn invited_voter_claims_only_with_a_quorum_and_a_working_disk() {
    for (letters, has_slow_disk) in [("aaaab", false), ("aab", true)] {
        let mut cluster = layout(letters, 2);
        let last = letters.len() as u64;
        // Only node 2 reaches the last zone, and it reaches no other follower.
        (1..last).filter(|id| *id != 2).for_each(|id| cluster.cut(id, last));
        (3..last).for_each(|id| cluster.cut(2, id));
        has_slow_disk.then(|| cluster.slow_disk(2));
        cluster.run_but(STALL - TIMEOUT, |letter| letter.from == 1 && letter.is_vote_response());
        assert_eq!((cluster.leader(), cluster.metrics(1).counters.transfers_begun), (Some(1), 0));
    }
}

#[test]
fn witness_is_no_bridge_to_a_dead_voter() {
    for trouble in [Input::DiskFull { is_full: true }, Input::Moved { has_moved: true }] {
        let mut cluster = layout("abC", 0);
        let term = cluster.term(1);
        cluster.crash(2);
        cluster.write(1, 7);
        cluster.step(1, trouble);
        cluster.run(2 * STALL);
        assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term));
        cluster.cut(1, 2);
        cluster.restart(2);
        cluster.run(4 * TIMEOUT);
        assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7]));
    }
}

#[test]
fn moved_leader_stays_if_the_other_full_voter_has_moved_too() {
    let mut cluster = layout("abC", 0);
    let term = cluster.term(1);
    [1, 2].into_iter().for_each(|id| cluster.step(id, Input::Moved { has_moved: true }));
    cluster.cut(1, 2);
    cluster.run(2 * STALL);
    assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term));
}

#[test]
fn moved_leader_stays_once_the_membership_has_its_address() {
    let mut cluster = layout("abC", 0);
    let term = cluster.term(1);
    [true, false].into_iter().for_each(|has_moved| cluster.step(1, Input::Moved { has_moved }));
    cluster.cut(1, 2);
    cluster.run(2 * STALL);
    assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term));
}

/// Node 2 lacks a committed entry that only the witness can send it.
#[test]
fn leader_that_cannot_commit_gives_way_to_a_witness_that_it_does_not_reach() {
    let mut cluster = layout("abC", 0);
    let is_lost = |letter: &Letter| (letter.from, letter.to) == (1, 2) && letter.is_append();
    cluster.write(1, 7);
    cluster.settle_but(is_lost);
    cluster.cut(1, 3);
    cluster.write(1, 8);
    cluster.run_but(STALL + 10 * TIMEOUT, is_lost);
    assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7]));
}

/// The leader's messages wait in a long queue, and none reaches node 2, which lacks an entry. Only the
/// witness can catch it up, and campaigns later than the leader would.
#[test]
fn leader_with_congested_links_lets_the_witness_win() {
    let mut cluster = layout("abC", 0);
    cluster.cut_one_way(1, 2);
    cluster.write(1, 7);
    cluster.settle();
    cluster.congest(1, &[3]);
    cluster.run(4 * TIMEOUT);
    assert_eq!(cluster.commands(2), [7], "{}", cluster.describe());
}

/// Witness 5 alone gets the leader's entries, and so wins. The former leader is then the first full voter
/// that is up to date.
#[test]
fn witness_does_not_hand_back_to_a_leader_with_congested_links() {
    let mut cluster = layout("abcDE", 0);
    cluster.crash(3);
    cluster.write(1, 7);
    cluster.congest(1, &[2, 4]);
    // The witness campaigns before node 1 may, and node 2 gets its entries a little later than node 1.
    for _ in 0..10 * TIMEOUT {
        if cluster.is_leader(5) {
            break;
        }
        cluster.run_but(1, |letter| letter.to == 2 && letter.is_append());
        assert!(!cluster.is_leader(1), "{}", cluster.describe());
    }
    assert!(cluster.is_leader(5), "{}", cluster.describe());
    cluster.run(2 * TIMEOUT);
    assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7]), "{}", cluster.describe());
}

/// Only witness 3 gets the leader's entries, and the heir, node 5, has faulty links too. Node 2 then needs
/// the witness to win.
#[test]
fn healthy_voter_leads_after_two_leaders_have_failed_to_commit() {
    let mut cluster = layout("abCDe", 0);
    let is_lost = |letter: &Letter| {
        letter.is_append() && (letter.from == 1 && letter.to != 3 || letter.from == 5 || letter.to == 5)
    };
    cluster.write(1, 7);
    cluster.run_but(12 * STALL, is_lost);
    assert_eq!((cluster.leader(), cluster.commands(2)), (Some(2), vec![7]), "{}", cluster.describe());
}

#[test]
fn leader_with_a_full_disk_hands_over_once_a_voter_has_space() {
    for cluster in [Cluster::with_config(3, config()), Cluster::of_hosts(3, config())] {
        let mut cluster = led_by_1(cluster);
        let term = cluster.term(1);
        for id in [3, 2, 1] {
            cluster.step(id, Input::DiskFull { is_full: true });
            cluster.run(TIMEOUT);
        }
        cluster.run(2 * STALL);
        assert_eq!((cluster.leader(), cluster.term(1)), (Some(1), term));
        cluster.step(2, Input::DiskFull { is_full: false });
        cluster.run(TIMEOUT);
        assert_eq!(cluster.leader(), Some(2));
        assert_eq!(
            cluster.node(2).engine().health(cluster.now).peer(1).unwrap().fault,
            Some(HealthFault::DiskFull)
        );
    }
}

#[test]
fn leader_with_a_full_disk_gives_way_to_voters_that_get_none_of_its_entries() {
    for is_dead in [false, true] {
        let mut cluster = layout("abc", 0);
        let is_lost = |letter: &Letter| (letter.from, letter.to) == (1, 2) && letter.is_append();
        cluster.write(1, 7);
        cluster.settle_but(is_lost);
        cluster.cut(1, 3);
        is_dead.then(|| cluster.crash(3));
        cluster.run_but(4 * TIMEOUT, is_lost);
        cluster.step(1, Input::DiskFull { is_full: true });
        cluster.run_but(STALL + 10 * TIMEOUT, is_lost);
        assert_eq!(cluster.leader(), Some(if is_dead { 1 } else { 3 }), "{}", cluster.describe());
    }
}

#[test]
fn removal_beside_witnesses_commits_only_once_a_remaining_full_voter_has_it() {
    let mut cluster = layout("abCD", 0);
    let before = cluster.committed(1);
    cluster.change(1, MembershipChange::Remove([1].into()));
    cluster.run_but(TIMEOUT, |letter| letter.to == 2 && letter.is_append());
    assert_eq!((cluster.committed(1), cluster.metrics(3).last.index), (before, before + 1));
    cluster.run(4 * TIMEOUT);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn outgoing_full_voter_keeps_serving_while_the_incoming_one_is_down() {
    let mut cluster = layout("abCDe", 0);
    cluster.crash(2);
    cluster.change(1, MembershipChange::Remove([1, 5].into()));
    cluster.run(4 * TIMEOUT);
    let write = cluster.write(1, 7);
    cluster.run(TIMEOUT);
    assert!(cluster.outcome(write) == Outcome::Applied && cluster.membership(1).is_joint());
    cluster.restart(2);
    cluster.run(4 * TIMEOUT);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn witnesses_alone_commit_nothing() {
    let mut cluster = layout("aBC", 0);
    cluster.slow_disk(1);
    let write = cluster.write(1, 7);
    cluster.run(TIMEOUT);
    assert_eq!(cluster.outcome(write), Outcome::Open);
    cluster.speed_up(1);
    cluster.run(TIMEOUT);
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

#[test]
fn voter_that_lacks_few_but_large_entries_is_not_current() {
    let mut cluster = layout("abC", 1);
    let is_lost = |letter: &Letter| letter.to == 2 && letter.is_append();
    for command in 0..5 {
        cluster.write(1, sized_command(command, 4 << 20));
        cluster.run_but(10, is_lost);
    }
    let removal = cluster.change(1, MembershipChange::Remove([1].into()));
    assert!(rejection(&cluster, removal).contains("up to date"));
    let raise = cluster.change(1, MembershipChange::SetCommitZones(2));
    assert!(rejection(&cluster, raise).contains("lagging"));
}

#[test]
fn voter_is_not_current_once_the_network_has_reported_it() {
    let mut cluster = layout("abC", 1);
    cluster.crash(2);
    cluster.step(1, Input::Unreachable { peer: 2 });
    let removal = cluster.change(1, MembershipChange::Remove([1].into()));
    assert!(rejection(&cluster, removal).contains("up to date"));
    let raise = cluster.change(1, MembershipChange::SetCommitZones(2));
    assert!(rejection(&cluster, raise).contains("down"));
}

#[test]
fn lower_zone_rule_that_cannot_be_met_either_is_rejected_at_once() {
    let mut cluster = layout("aaabc", 3);
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    let pending = cluster.write(1, 7);
    cluster.change(1, MembershipChange::SetZones([(5, "d".into())].into()));
    cluster.run(2 * TIMEOUT);
    let request = cluster.change(1, MembershipChange::SetCommitZones(2));
    rejection(&cluster, request);
    cluster.change(1, MembershipChange::SetCommitZones(1));
    cluster.run(TIMEOUT);
    assert_eq!((cluster.outcome(pending), cluster.membership(1).commit_zones()), (Outcome::Applied, 1));
}

#[test]
fn lower_zone_rule_that_unblocks_nothing_gets_a_response() {
    let mut cluster = layout("aab", 2);
    // Node 2 lacks a committed entry, so it cannot take over.
    cluster.write(1, 7);
    cluster.run_but(1, |letter| letter.to == 2);
    cluster.crash(3);
    cluster.change(1, MembershipChange::SetZones([(3, "c".into())].into()));
    let request = cluster.change(1, MembershipChange::SetCommitZones(1));
    cluster.run_but(STALL + TIMEOUT, Letter::is_append);
    assert!(cluster.is_leader(1));
    rejection(&cluster, request);
}

#[test]
fn founding_witness_replaces_a_voter_that_never_caught_up() {
    let tuning = Tuning { log_keep_bytes: 0, ..config().tuning };
    let mut cluster = Cluster::empty(Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(1),
        tuning,
        ..config()
    });
    for (id, store) in [(1, StoreId::of_witness(1)), (2, StoreId::new(2)), (3, StoreId::new(3))] {
        cluster.place(id, Disk::new(HardState { store, ..HardState::default() }, Vec::new()));
        cluster.restart(id);
    }
    let request = cluster.request();
    cluster.step(1, Input::Initialize { request, cluster: ClusterId::new(7), nodes: nodes([1, 2]) });
    cluster.run_but(2 * STALL, |letter| letter.is_append());
    cluster.crash(2);
    let (request, change) =
        (cluster.request(), MembershipChange::Set { voters: [1, 3].into(), nodes: nodes([1, 3]) });
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    cluster.run(4 * TIMEOUT);
    assert_eq!(cluster.leader(), Some(3), "{}", cluster.describe());
}

#[test]
fn witness_keeps_its_retained_log_despite_a_request_to_purge() {
    let mut cluster = layout("abC", 0);
    cluster.write(1, 7);
    cluster.run(TIMEOUT);
    for id in [2, 3] {
        cluster.build_snapshot(id);
        cluster.purge_log(id, cluster.committed(id));
    }
    assert_eq!([2, 3].map(|id| cluster.metrics(id).purged.index), [cluster.committed(2), 0]);
}

#[test]
fn leader_knows_when_the_witness_no_longer_covers_a_voter() {
    let tuning = Tuning { log_hold_entries_max: 20, ..config().tuning };
    let limits = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(5),
        log_keep_entries: 2,
        tuning,
        ..config()
    };
    let mut cluster = led_by_1(Cluster::with_layout("abC", 1, limits));
    cluster.crash(2);
    let mut seen = Vec::new();
    for _ in 0..3 {
        cluster.write_many(1, &[7; 9]);
        cluster.run(2 * TIMEOUT);
        let health = cluster.node(1).engine().health(cluster.now);
        seen.push((health.witness_log_used_percent(2).unwrap(), health.loss(|id| id == 1).unwrap()));
    }
    assert_eq!(
        seen,
        [(45, ZoneLoss::AwaitsMember), (90, ZoneLoss::AwaitsMember), (100, ZoneLoss::MayLoseWrites)]
    );

    // The witness wins the elections, and has nothing to send to node 2.
    cluster.crash(1);
    cluster.restart(2);
    cluster.run(2 * STALL);
    assert!(0 < cluster.metrics(3).counters.elections_won && cluster.commands(2).is_empty());
    cluster.restart(1);
    cluster.run(2 * STALL);
    assert_eq!(cluster.commands(2).len(), 27);
}

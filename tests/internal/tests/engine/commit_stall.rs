//! A leader that gets heartbeat responses but cannot commit steps down. If no other node can commit either,
//! leaders back off instead of stepping down repeatedly.

use std::assert_matches;
use std::cell::RefCell;
use std::collections::VecDeque;

use openconsensus::monitoring::ProgressName;
use openconsensus::{Config, HealthFault, MembershipChange, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

/// Shorter than the default, to keep the tests fast.
const STALL_MS: u64 = 1_000;

fn led_by_node_1(voters: u64) -> Cluster {
    let tuning = Tuning { write_stall_timeout_ms: STALL_MS, ..Tuning::default() };
    let config = Config { tuning, ..Config::default() };
    let mut cluster = Cluster::with_config(voters, config);
    cluster.elect(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    cluster
}

/// The deadline for a new leader: the stall timeout plus an election.
const FAILOVER_MS: u64 = STALL_MS + 4 * ELECTION_TIMEOUT_MS;

/// The bulk connection hangs while the control connection works. Heartbeats alone would keep the leader in
/// place forever, although the two followers could commit.
#[test]
fn leader_steps_down_if_appends_are_lost() {
    let mut cluster = led_by_node_1(3);
    let is_lost = |msg: &Letter| msg.from == 1 && msg.is_append();
    let stuck = cluster.write(1, 7);
    cluster.run_but(FAILOVER_MS, is_lost);
    assert_eq!(cluster.outcome(stuck), Outcome::Dropped);
    let leader = cluster.leader().expect("no leader");
    assert_ne!(leader, 1, "{}", cluster.describe());
    let write = cluster.write(leader, 8);
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    // Leadership moves only once.
    let term = cluster.term(leader);
    cluster.run_but(20 * STALL_MS, is_lost);
    assert_eq!((cluster.is_leader(leader), cluster.term(leader)), (true, term));
}

/// An entry that is too large for every follower blocks all later entries until the leader steps down.
#[test]
fn undeliverable_entry_blocks_writes_only_temporarily() {
    let mut cluster = led_by_node_1(3);
    let is_lost = |msg: &Letter| match msg.body() {
        Some(openconsensus::wire::Body::Append { entries, .. }) => {
            entries.iter().any(|entry| entry.payload == openconsensus::Payload::Command(666))
        }
        _ => false,
    };
    let poison = cluster.write(1, 666);
    let blocked = cluster.write(1, 7);
    cluster.run_but(FAILOVER_MS, is_lost);
    let leader = cluster.leader().expect("no leader");
    let write = cluster.write(leader, 8);
    cluster.run_but(100, is_lost);
    assert_eq!(cluster.outcome(write), Outcome::Applied, "{}", cluster.describe());
    assert_eq!([poison, blocked].map(|write| cluster.outcome(write)), [Outcome::Dropped; 2]);
}

/// The leader reaches two of four followers, and the disk of one hangs. The other three followers form a
/// quorum.
#[test]
fn leader_steps_down_if_disk_in_its_quorum_hangs() {
    let mut cluster = led_by_node_1(5);
    cluster.cut(1, 4);
    cluster.cut(1, 5);
    cluster.slow_disk(3);
    cluster.write(1, 7);
    cluster.run(FAILOVER_MS + 4 * ELECTION_TIMEOUT_MS);
    let leader = cluster.leader().expect("no leader");
    let write = cluster.write(leader, 8);
    cluster.run(100);
    assert_eq!(cluster.outcome(write), Outcome::Applied, "{}", cluster.describe());
}

#[test]
fn leader_that_returns_soon_waits_twice_as_long_until_it_has_led_without_trouble() {
    let mut cluster = led_by_node_1(3);
    // In stall timeouts: how long node 1 follows, leads without trouble, and then tolerates a stall.
    for (follows, leads, tolerates) in [(0, 0, 1), (9, 0, 1), (1, 0, 2), (1, 0, 4), (1, 4, 1)] {
        cluster.run(follows * STALL_MS);
        cluster.transfer(1, Some(1));
        cluster.run(leads * STALL_MS + 10);
        cluster.write(1, 7);
        let is_lost = |msg: &Letter| msg.from == 1 && msg.is_append();
        cluster.run_but(tolerates * STALL_MS - 100, is_lost);
        assert!(cluster.is_leader(1), "{}", cluster.describe());
        cluster.run_but(200, is_lost);
        let fault = cluster.node(1).engine().health(cluster.now).own().fault;
        assert_eq!((cluster.is_leader(1), fault), (false, Some(HealthFault::CommitSlow)));
    }
}

/// All appends are lost, so no leader can commit. Ten minutes of that cause only a few elections, at growing
/// intervals, and the cluster recovers soon after the network does.
#[test]
fn step_downs_back_off_if_no_leader_can_commit() {
    let mut cluster = led_by_node_1(3);
    let is_lost = |msg: &Letter| msg.is_append();
    cluster.write(1, 7);
    let mut elections = Vec::new();
    for _ in 0..10 {
        let before = cluster.alive().map(|id| cluster.term(id)).max();
        cluster.run_but(60_000, is_lost);
        let after = cluster.alive().map(|id| cluster.term(id)).max();
        elections.push(after.unwrap_or_default() - before.unwrap_or_default());
    }
    assert!(elections[0] <= 24 && elections[5..].iter().sum::<u64>() <= 10, "{elections:?}");
    let leader = cluster.elect_any();
    let write = cluster.write(leader, 8);
    cluster.run(100);
    assert_eq!(cluster.outcome(write), Outcome::Applied, "{}", cluster.describe());
}

/// The disks of both followers hang, so neither campaigns. The cluster recovers when the disks do.
#[test]
fn stalled_quorum_does_not_inflate_term() {
    let mut cluster = led_by_node_1(3);
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    cluster.write(1, 7);
    cluster.run(2 * FAILOVER_MS);
    let term = cluster.term(1);
    cluster.run(60_000);
    assert!(cluster.term(1) <= term + 1, "{}", cluster.describe());
    cluster.speed_up(2);
    cluster.speed_up(3);
    let leader = cluster.elect_any();
    let write = cluster.write(leader, 8);
    cluster.run(100);
    assert_eq!(cluster.outcome(write), Outcome::Applied, "{}", cluster.describe());
}

/// A 4 MiB entry on a 1 MiB/s link takes longer than the stall timeout for small entries, but is making
/// progress.
#[test]
fn slow_large_entry_is_not_a_stall() {
    let mut cluster = led_by_node_1(3);
    let large = cluster.write(1, openconsensus_internal_tests::engines::sized_command(7, 4 << 20));
    let in_flight = cluster.intercept(Letter::is_append);
    // Later appends queue up after it.
    cluster.run_but(4_000, |msg| msg.from == 1 && msg.is_append());
    assert!(cluster.is_leader(1));
    in_flight.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.run(100);
    assert_eq!(cluster.outcome(large), Outcome::Applied, "{}", cluster.describe());
}

#[test]
fn failed_transfers_do_not_hide_a_stall() {
    let mut cluster = led_by_node_1(3);
    let term = cluster.term(1);
    cluster.write(1, 7);
    for _ in 0..6 {
        if cluster.is_leader(1) {
            cluster.transfer(1, Some(2));
        }
        cluster.run_but(STALL_MS / 2, |msg| msg.from == 1 && msg.is_append());
    }
    assert!(term < cluster.term(2), "{}", cluster.describe());
}

/// The leader's links carry one append per 200 ms, and it gets a write every 50 ms, so each write waits
/// longer.
#[test]
fn leader_with_thin_links_stays_while_it_commits() {
    let mut cluster = led_by_node_1(3);
    let mut queue = VecDeque::new();
    for ms in (0..3 * STALL_MS).step_by(50) {
        cluster.write(1, ms);
        queue.extend(cluster.intercept(Letter::is_append));
        if ms % 200 == 0 {
            // One for each follower.
            queue.drain(..2).for_each(|msg| cluster.deliver(msg));
        }
        // Probes would overtake the queue.
        cluster.run_but(50, Letter::is_append);
        assert!(cluster.is_leader(1), "{}", cluster.describe());
    }
    assert_eq!(cluster.commands(1).len(), 15);
}

/// The leader's messages wait in a long queue, so it loses its quorum while the followers still get its
/// heartbeats. Its election timer would expire long before theirs.
#[test]
fn leader_with_congested_links_is_not_reelected() {
    let mut cluster = led_by_node_1(3);
    cluster.congest(1, &[2, 3]);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert!(cluster.leader().is_some_and(|leader| leader != 1), "{}", cluster.describe());
}

/// The heartbeats that queue on the leader's uplink outlast the delay of its campaign, and its vote requests
/// follow them.
#[test]
fn former_leader_campaigns_only_after_its_queued_heartbeats() {
    let mut cluster = led_by_node_1(3);
    let queue = RefCell::new(VecDeque::new());
    while cluster.is_leader(1) || !queue.borrow().is_empty() {
        cluster.run_but(120, |msg| {
            assert!(msg.from != 1 || !msg.is_vote_request(), "node 1 campaigns first");
            queue.borrow_mut().extend(msg.is_heartbeat().then(|| msg.clone()));
            msg.from == 1
        });
        // One for each follower.
        queue.borrow_mut().drain(..2).for_each(|msg| cluster.deliver(msg));
    }
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_matches!(cluster.leader(), Some(2 | 3), "{}", cluster.describe());
}

/// The leader has appended its own removal, so no voter asks for its vote.
#[test]
fn removed_leader_with_congested_links_is_not_reelected() {
    let mut cluster = led_by_node_1(4);
    cluster.crash(4);
    cluster.change(1, MembershipChange::Remove([1].into()));
    let term = cluster.term(1);
    cluster.congest(1, &[3]);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert!(cluster.leader().is_some_and(|leader| leader != 1), "{}", cluster.describe());
    assert_eq!(cluster.term(2), term + 1, "{}", cluster.describe());
}

#[test]
fn former_leader_returns_within_three_election_timeouts_if_no_other_can_win() {
    let mut cluster = led_by_node_1(3);
    cluster.crash(3);
    cluster.write(1, 7);
    let held = RefCell::new(Vec::new());
    while cluster.is_leader(1) {
        cluster.run_but(10, |msg| {
            held.borrow_mut().extend(msg.is_heartbeat_response().then(|| msg.clone()));
            msg.is_append() || msg.is_heartbeat_response()
        });
    }
    held.take().into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.run(3 * ELECTION_TIMEOUT_MS + 10);
    assert!(cluster.is_leader(1), "{}", cluster.describe());
}

/// Three voters with a purged log on the leader, and a new learner that therefore needs a snapshot.
fn with_a_learner_that_needs_a_snapshot() -> Cluster {
    let mut cluster = led_by_node_1(3);
    cluster.write(1, 1);
    cluster.settle();
    cluster.build_snapshot(1);
    cluster.settle();
    cluster.purge_log(1, 2);
    cluster.settle();
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster
}

/// That voter is the last one.
fn with_an_isolated_voter_that_needs_a_snapshot(voters: u64) -> Cluster {
    let mut cluster = led_by_node_1(voters);
    cluster.isolate(&[voters]);
    cluster.write(1, 1);
    cluster.settle();
    cluster.build_snapshot(1);
    cluster.settle();
    cluster.purge_log(1, cluster.committed(1));
    cluster.settle();
    cluster
}

/// Runs until node 1 sends a snapshot, and intercepts it.
fn intercept_snapshot(cluster: &mut Cluster) -> Letter {
    for _ in 0..1_000 {
        if let Some(snapshot) = cluster.intercept(Letter::is_snapshot).pop() {
            return snapshot;
        }
        match cluster.take_oldest() {
            Some(msg) => cluster.deliver(msg),
            None => cluster.time_out(1),
        }
    }
    panic!("no snapshot is sent:\n{}", cluster.describe());
}

/// No quorum needs a learner, so a snapshot to one must not suppress stall detection, whether it hangs or
/// fails repeatedly.
#[test]
fn snapshot_to_learner_does_not_mask_stall() {
    for is_rejected in [false, true] {
        let mut cluster = with_a_learner_that_needs_a_snapshot();
        let snapshot = intercept_snapshot(&mut cluster);
        if is_rejected {
            cluster.lose(snapshot);
        }
        cluster.write(1, 7);
        cluster.run_but(FAILOVER_MS, |msg| msg.is_snapshot() || msg.from == 1 && msg.is_append());
        assert!(
            cluster.leader().is_some_and(|leader| leader != 1),
            "rejected: {is_rejected}\n{}",
            cluster.describe()
        );
    }
}

/// One of three voters is down, and the other follower needs a snapshot that takes a minute. No leader could
/// commit before it arrives.
#[test]
fn snapshot_needed_for_quorum_is_not_a_stall() {
    let mut cluster = with_an_isolated_voter_that_needs_a_snapshot(3);
    cluster.crash(2);
    cluster.heal();
    cluster.write(1, 7);
    let snapshot = intercept_snapshot(&mut cluster);
    cluster.run(60_000);
    assert!(cluster.is_leader(1), "{}", cluster.describe());
    assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Snapshot);
    cluster.deliver(snapshot);
    cluster.run(100);
    assert_eq!(cluster.commands(3), [1, 7], "{}", cluster.describe());
}

/// The snapshot would complete the leader's quorum, but hangs. Another leader could commit without it. With
/// three voters, that successor needs the acknowledgement of the old leader.
#[test]
fn hung_snapshot_to_voter_does_not_mask_stall() {
    for voters in [3, 5] {
        let mut cluster = with_an_isolated_voter_that_needs_a_snapshot(voters);
        cluster.heal();
        intercept_snapshot(&mut cluster);
        cluster.write(1, 7);
        cluster.run_but(FAILOVER_MS, |msg| {
            msg.is_snapshot() || msg.from == 1 && voters / 2 < msg.to && msg.is_append()
        });
        assert!(cluster.leader().is_some_and(|leader| leader != 1), "{}", cluster.describe());
    }
}

/// Nothing shows the fault of the first successor before it leads.
#[test]
fn two_sick_leaders_in_a_row_cost_one_stall_timeout_each() {
    const STALL_MS: u64 = 5_000;
    let mut cluster = Cluster::of(5);
    cluster.sends_advisories = true;
    cluster.elect(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.write(1, 7);
    cluster
        .run_but(2 * STALL_MS + 2 * ELECTION_TIMEOUT_MS, |msg| [1, 5].contains(&msg.from) && msg.is_append());
    assert_eq!(cluster.metrics(5).counters.elections_won, 1, "{}", cluster.describe());
    assert_matches!(cluster.leader(), Some(2..=4), "{}", cluster.describe());
}

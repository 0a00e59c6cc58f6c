//! Replication over links that lose and reorder messages, and recovery once they heal.

use std::assert_matches;
use std::cell::RefCell;
use std::time::Duration;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{AppendResult, Body, Recipient};
use openconsensus::{Config, Entries, Entry, InstallSnapshot, LogId, Message, Payload, Tuning};
use openconsensus_internal_tests::engines::{
    Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes, number_of, sized_command,
};

const INTERVAL_MS: u64 = 30;

fn led_by_node_1(voters: u64, config: Config) -> Cluster {
    let mut cluster = Cluster::with_config(voters, config);
    cluster.elect(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.is_leader(1));
    cluster
}

/// Runs until the write is applied, and returns the elapsed milliseconds.
fn committed_after(cluster: &mut Cluster, write: openconsensus::engine::RequestId) -> u64 {
    for ms in 0..2_000 {
        if cluster.outcome(write) == Outcome::Applied {
            return ms;
        }
        cluster.run(1);
    }
    panic!("not committed within 2 s:\n{}", cluster.describe());
}

/// Retries must not back off so far that a write stalls long after its link has recovered.
#[test]
fn write_commits_within_three_heartbeats_after_link_recovers() {
    for lost_ms in [40, 200, 950, 3_000] {
        let mut cluster = led_by_node_1(3, Config::default());
        cluster.crash(3);
        let write = cluster.write(1, 7);
        cluster.lose_all();
        cluster.step(1, Input::Unreachable { peer: 2 });
        cluster.run_but(lost_ms, |msg| msg.is_append());
        assert_eq!(cluster.outcome(write), Outcome::Open);
        let ms = committed_after(&mut cluster, write);
        assert!(ms <= 3 * INTERVAL_MS, "{ms} ms after {lost_ms} ms of loss");
    }
}

/// One of three nodes is down, so every commit needs the one remaining link, which loses 20% of its messages.
/// Backing off after each loss would stall writes for more than a second.
#[test]
#[ignore = "needs a long run"]
fn lossy_link_pauses_writes_only_briefly() {
    let longest_pause = |seed| {
        let mut cluster = led_by_node_1(3, Config::default());
        cluster.crash(3);
        let rng = RefCell::new(fastrand::Rng::with_seed(seed));
        let (mut since, mut longest) = (0, 0);
        let mut write = cluster.write(1, 0);
        for ms in 1..=3_000 {
            cluster.run_but(1, |_| rng.borrow_mut().u8(0..5) == 0);
            if cluster.outcome(write) == Outcome::Applied {
                since = ms;
            }
            if cluster.outcome(write) != Outcome::Open {
                write = cluster.write(cluster.leader().unwrap_or(1), ms);
            }
            longest = longest.max(ms - since);
        }
        longest
    };
    let mut pauses: Vec<u64> = (0..100).map(longest_pause).collect();
    pauses.sort_unstable();
    assert!(pauses[94] <= 400, "{pauses:?} ms");
}

/// `TimeoutNow` is repeated with the periodic heartbeats. Read rounds must not postpone those, or the
/// transfer would time out.
#[test]
fn lost_timeout_now_is_repeated_under_read_load() {
    let mut cluster = led_by_node_1(3, Config::default());
    let transfer = cluster.transfer(1, Some(2));
    let lost = cluster.intercept(|msg| matches!(msg.body(), Some(Body::TimeoutNow)));
    assert_eq!(lost.len(), 1);
    for _ in 0..3 * INTERVAL_MS {
        cluster.read(1);
        cluster.run(1);
    }
    assert!(cluster.is_leader(2), "{}", cluster.describe());
    assert_matches!(cluster.reply(transfer), Some(Reply::Transferred { leader: 2 }));
}

/// During a rollout of longer timeouts, a leader that skips heartbeats according to its own timeout would
/// make followers with the old timeout campaign.
#[test]
fn followers_with_shorter_timeouts_keep_busy_leader() {
    let long = Config { election_timeout_ms: 1_500, ..Config::default() };
    let mut cluster = Cluster::of(3);
    cluster.crash(1);
    cluster.restart_with(1, &long.validate().unwrap());
    cluster.elect(1);
    for command in 0..100 {
        // Write once early and once late in the heartbeat interval.
        cluster.run(1);
        cluster.write(1, command);
        cluster.run(198);
        cluster.write(1, command);
        cluster.run(1);
    }
    let vote_requests = [2, 3].map(|id| cluster.metrics(id).counters.sent.vote_requests);
    assert_eq!(vote_requests, [0, 0], "{}", cluster.describe());
}

/// A network that delivers each message in its own task reorders appends, and the follower rejects those that
/// arrive early. If every stale rejection restarted replication, a 128 MiB backlog would cost 4 GiB, and with
/// small appends it would never finish.
#[test]
fn reordered_appends_have_bounded_retransmission() {
    const COMMANDS: u64 = 4_000;
    const BYTES: u64 = 1_024;
    for seed in 0..4 {
        let config = Config {
            tuning: Tuning { append_bytes_max: 4 * BYTES, ..Tuning::default() },
            ..Config::default()
        };
        let limit = config.tuning.inflight_appends_max as usize;
        let mut cluster = led_by_node_1(3, config);
        cluster.crash(3);
        cluster.cut(1, 2);
        for number in 0..COMMANDS {
            cluster.write(1, sized_command(number, BYTES));
        }
        cluster.lose_all();
        cluster.heal();
        let before = cluster.metrics(1).counters.sent.bytes;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut inflight_max = 0;
        for _ in 0..2_000 {
            let so_far = cluster.metrics(1).counters.sent.bytes - before;
            assert!(so_far <= 5 * COMMANDS * BYTES, "seed {seed}: {so_far} bytes");
            // Deliver a random one of the 16 oldest messages.
            while let Some(first) = cluster.take_oldest() {
                cluster.put_back(first);
                let in_flight: Vec<Letter> = cluster.intercept(|_| true);
                inflight_max = inflight_max.max(in_flight.iter().filter(|msg| msg.is_append()).count());
                let position = rng.usize(0..in_flight.len().min(16));
                let mut chosen = None;
                for (at, msg) in in_flight.into_iter().enumerate() {
                    if at == position { chosen = Some(msg) } else { cluster.put_back(msg) }
                }
                cluster.deliver(chosen.expect("the position is in range"));
            }
            if cluster.commands(2).len() as u64 == COMMANDS {
                break;
            }
            cluster.time_out(1);
        }
        let commands = cluster.commands(2);
        assert_eq!(commands.len() as u64, COMMANDS, "{}", cluster.describe());
        assert!(commands.iter().map(|command| number_of(*command)).eq(0..COMMANDS));
        let sent = cluster.metrics(1).counters.sent.bytes - before;
        let backlog = COMMANDS * BYTES;
        assert!(sent <= 5 * backlog, "seed {seed}: {sent} bytes for {backlog}");
        // With each heartbeat, the leader may also send an empty append to probe for a lost one.
        assert!(
            inflight_max <= limit + limit / 8,
            "seed {seed}: {inflight_max} appends in flight, limit {limit}"
        );
    }
}

/// The leader detects a dead target well before the transfer timeout, and resumes writes.
#[test]
fn dead_transfer_target_blocks_writes_for_one_election_timeout() {
    let mut cluster = led_by_node_1(3, Config::default());
    cluster.crash(2);
    let transfer = cluster.transfer(1, Some(2));
    assert!(cluster.node(1).engine().holds_writes());
    cluster.run(Config::default().election_timeout_ms + INTERVAL_MS);
    assert_matches!(cluster.reply(transfer), Some(Reply::TransferFailed(_)));
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

/// `Input::Campaign` respects pre-vote; only `Input::ForceCampaign` skips it.
#[test]
fn only_forced_campaign_deposes_leader() {
    let mut cluster = led_by_node_1(3, Config::default());
    let term = cluster.term(1);
    cluster.step(2, Input::Campaign);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
    cluster.step(2, Input::ForceCampaign);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(term < cluster.term(1), "{}", cluster.describe());
    let leader = cluster.elect_any();
    cluster.crash(leader);
    cluster.skip(ELECTION_TIMEOUT_MS);
    let next = if leader == 2 { 3 } else { 2 };
    cluster.step(next, Input::Campaign);
    cluster.settle();
    assert!(cluster.is_leader(next), "the campaign succeeds without a live leader");
}

/// A catch-up read that races with a truncation may return entries of both the old and the new log. Checking
/// only the last entry would send the peer a sequence that no leader ever had.
#[test]
fn entries_read_across_truncation_are_not_sent() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let mut cluster = led_by_node_1(3, Config { tuning, ..Config::default() });
    cluster.cut(1, 3);
    cluster.write_many(1, &[1; 4]);
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.heal();
    // Step the engine directly, so that the test supplies the result of the read.
    let (now, engine) = (cluster.now, cluster.node_mut(1).engine.as_mut().expect("node 1 is running"));
    let conflict = AppendResult::Conflict { rejected: 6, hint: LogId::new(2, 2) };
    for result in [conflict, AppendResult::Matched { matched: 2 }] {
        let message = Message::new(2, Body::AppendResponse { result });
        engine.step(now, Input::Receive { from: 3, message });
    }
    let read = engine.take_effects(now).reads.pop().expect("no catch-up read for node 3");
    let entry = |term, index| Entry::new(LogId::new(term, index), Payload::Command(9));
    let mixed: Vec<_> =
        read.range.clone().map(|index| entry(if index == read.range.start { 1 } else { 2 }, index)).collect();
    engine.step(now, Input::LogRead { read: read.id, entries: mixed.into() });
    let sent = engine.take_effects(now).messages;
    let has_entries = |message: &Message<Test>| matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty());
    assert!(!sent.iter().any(|(to, message)| *to == 3 && has_entries(message)), "{sent:?}");
}

/// The log has a bad sector, and no new snapshot can replace the entries while another peer is receiving one.
/// Retrying immediately would spin, building a snapshot each time.
#[test]
fn failed_log_read_is_retried_with_backoff() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let mut cluster = led_by_node_1(3, Config { tuning, ..Config::default() });
    cluster.cut(1, 3);
    cluster.write_many(1, &[1; 4]);
    cluster.run(ELECTION_TIMEOUT_MS);
    let (mut now, engine) = (cluster.now, cluster.node_mut(1).engine.as_mut().expect("node 1 is running"));
    let conflict = AppendResult::Conflict { rejected: 6, hint: LogId::new(2, 2) };
    for result in [conflict, AppendResult::Matched { matched: 2 }] {
        let message = Message::new(2, Body::AppendResponse { result });
        engine.step(now, Input::Receive { from: 3, message });
    }
    let mut read = engine.take_effects(now).reads.pop().expect("no catch-up read for node 3");
    for wait_ms in [1, 2].map(|times| times * Config::default().election_timeout_ms) {
        engine.step(now, Input::LogRead { read: read.id, entries: Entries::empty() });
        assert_eq!(engine.take_effects(now).reads, []);
        now += Duration::from_millis(wait_ms - 1);
        assert_eq!(engine.take_effects(now).reads, []);
        now += Duration::from_millis(1);
        read = engine.take_effects(now).reads.pop().expect("the read is retried");
    }
}

/// Retrying each forwarded read separately would flood the leader when the link recovers, and delay its
/// heartbeats.
#[test]
fn forwarded_read_retries_are_coalesced() {
    let mut cluster = led_by_node_1(3, Config::default());
    let is_lost = |msg: &Letter| matches!(msg.body(), Some(Body::ReadRequest { .. }));
    let mut reads = Vec::new();
    for _ in 0..100 {
        reads.push(cluster.read(3));
        cluster.run_but(1, is_lost);
    }
    cluster.run_but(1_000, is_lost);
    let sent = cluster.metrics(3).counters.sent.read_requests;
    assert!(sent <= 100 + 25, "{sent} requests");
    cluster.run(3 * INTERVAL_MS);
    for read in reads {
        assert_matches!(cluster.reply(read), Some(Reply::ReadReady { .. }));
    }
}

/// Pending snapshot, purge and bootstrap requests must get a reply from the engine itself, because a custom
/// driver has no other way to complete them.
#[test]
fn storage_failure_fails_pending_requests() {
    let mut cluster = led_by_node_1(3, Config::default());
    cluster.write(1, 7);
    cluster.run(100);
    cluster.build_snapshot(1);
    cluster.node_mut(1).is_building_slow = true;
    cluster.write(1, 8);
    cluster.run(100);
    cluster.slow_disk(1);
    let purge = cluster.purge_log(1, 2);
    let build = cluster.build_snapshot(1);
    assert!(cluster.reply(purge).is_none() && cluster.reply(build).is_none());
    cluster.step(1, Input::StorageFailed);
    assert_matches!(cluster.reply(purge), Some(Reply::PurgeFailed(_)));
    assert_matches!(cluster.reply(build), Some(Reply::SnapshotFailed(_)));
    let mut cluster = led_by_node_1(3, Config::default());
    cluster.cut(1, 3);
    cluster.write(1, 7);
    cluster.run(100);
    cluster.node_mut(3).is_installing_slow = true;
    let (install, meta) = (cluster.request(), cluster.node(1).machine.meta());
    let (recipient, term) = (Recipient::default(), cluster.term(1));
    let snapshot = InstallSnapshot { recipient, term, leader: 1, meta, part: Default::default() };
    cluster.step(3, Input::InstallSnapshot { request: install, snapshot });
    assert!(cluster.reply(install).is_none());
    cluster.step(3, Input::StorageFailed);
    assert_matches!(cluster.reply(install), Some(Reply::InstallFinished(_)));
    let mut cluster = Cluster::empty(Config::default());
    cluster.add_fresh(1);
    cluster.slow_disk(1);
    let request = cluster.request();
    cluster
        .step(1, Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: nodes([1]) });
    cluster.step(1, Input::StorageFailed);
    assert_matches!(cluster.reply(request), Some(Reply::InitializeFailed(_)));
}

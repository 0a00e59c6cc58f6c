//! What a leader does about links that lose, reorder, and come back; and what its followers hear of it meanwhile.

use std::cell::RefCell;
use std::time::Duration;

use openconsensus::engine::{Input, Reply};
use openconsensus::{
    AppendResult, Body, Config, Entries, Entry, InstallSnapshot, LogId, Message, Payload, Recipient, Tuning,
};
use openconsensus_tests::engines::{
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

/// For how many ms the write stays open.
fn committed_after(cluster: &mut Cluster, write: openconsensus::engine::RequestId) -> u64 {
    for ms in 0..2_000 {
        if cluster.outcome(write) == Outcome::Applied {
            return ms;
        }
        cluster.run(1);
    }
    panic!("not committed within 2 s:\n{}", cluster.describe());
}

/// A link lost all appends for a second, and was whole again. The leader had made the distance between two attempts longer
/// and longer, so the write that needed this link stood still for almost another second.
#[test]
fn a_write_commits_within_three_heartbeats_after_its_link_is_whole_again() {
    for lost_ms in [40, 200, 950, 3_000] {
        let mut cluster = led_by_node_1(3, Config::default());
        cluster.crash(3);
        let write = cluster.write(1, 7);
        cluster.lose_all();
        cluster.step(1, Input::Unreachable { peer: 2 });
        cluster.run_but(lost_ms, |letter| letter.is_append());
        assert_eq!(cluster.outcome(write), Outcome::Open);
        let ms = committed_after(&mut cluster, write);
        assert!(ms <= 3 * INTERVAL_MS, "{ms} ms after {lost_ms} ms of loss");
    }
}

/// A fifth of all messages was lost, and one of three nodes was dead, so that each commit needed one link. The leader made the distance
/// between two attempts longer with each loss: writes stood still for more than a second.
#[test]
#[ignore = "needs a long run"]
fn writes_pause_for_no_longer_than_a_few_heartbeats_on_a_link_that_loses_a_fifth() {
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

/// The order to take over was lost. It should have been repeated with the next heartbeats, but each round of reads put them
/// off, so that a leader with many readers never said it again, and the transfer failed.
#[test]
fn an_order_to_take_over_that_is_lost_is_repeated_while_clients_read() {
    let mut cluster = led_by_node_1(3, Config::default());
    let transfer = cluster.transfer(1, Some(2));
    let lost = cluster.intercept(|letter| matches!(letter.body(), Some(Body::TimeoutNow)));
    assert_eq!(lost.len(), 1);
    for _ in 0..3 * INTERVAL_MS {
        cluster.read(1);
        cluster.run(1);
    }
    assert!(cluster.is_leader(2), "{}", cluster.describe());
    assert!(matches!(cluster.reply(transfer), Some(Reply::Transferred { leader: 2 })));
}

/// New, longer timeouts were being rolled out. The leader had them already and left out heartbeats that it deemed
/// unnecessary by its own timeout; followers that still had the shorter one missed it and asked for votes.
#[test]
fn followers_with_shorter_timeouts_do_not_miss_a_busy_leader() {
    let long = Config { election_timeout_ms: 1_500, ..Config::default() };
    let mut cluster = Cluster::of(3);
    cluster.crash(1);
    cluster.restart_with(1, &long.validate().unwrap());
    cluster.elect(1);
    for command in 0..100 {
        // Once early and once late between two heartbeats.
        cluster.run(1);
        cluster.write(1, command);
        cluster.run(198);
        cluster.write(1, command);
        cluster.run(1);
    }
    let asked = [2, 3].map(|id| cluster.metrics(id).counters.sent.vote_requests);
    assert_eq!(asked, [0, 0], "{}", cluster.describe());
}

/// A network that hands over each message in a task of its own lets them overtake each other. Each append that came too
/// early was refused, and each refusal, however late it was, made the leader begin again: 128 MiB of backlog cost 4 GiB, and
/// with small appends it never came to an end.
#[test]
fn appends_that_overtake_each_other_cost_a_small_multiple_of_the_backlog() {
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
        let mut most = 0;
        for _ in 0..2_000 {
            let so_far = cluster.metrics(1).counters.sent.bytes - before;
            assert!(so_far <= 5 * COMMANDS * BYTES, "seed {seed}: {so_far} bytes");
            // Whatever is among the next few may come first.
            while let Some(first) = cluster.take_oldest() {
                cluster.put_back(first);
                let under_way: Vec<Letter> = cluster.intercept(|_| true);
                most = most.max(under_way.iter().filter(|letter| letter.is_append()).count());
                let place = rng.usize(0..under_way.len().min(16));
                let mut chosen = None;
                for (at, letter) in under_way.into_iter().enumerate() {
                    if at == place { chosen = Some(letter) } else { cluster.put_back(letter) }
                }
                cluster.deliver(chosen.expect("there is one"));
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
        // With each heartbeat the leader may also ask whether a lost one has arrived, by an append without entries.
        assert!(most <= limit + limit / 8, "seed {seed}: {most} appends under way where {limit} are allowed");
    }
}

/// The target of a transfer died. Writes were held back for it until the time for transfers was over, half a second, though
/// the leader could have known much sooner.
#[test]
fn writes_wait_no_longer_than_an_election_timeout_for_a_target_that_has_died() {
    let mut cluster = led_by_node_1(3, Config::default());
    cluster.crash(2);
    let transfer = cluster.transfer(1, Some(2));
    assert!(cluster.node(1).engine().holds_writes());
    cluster.run(Config::default().election_timeout_ms + INTERVAL_MS);
    assert!(matches!(cluster.reply(transfer), Some(Reply::TransferFailed(_))));
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

/// Somebody asked a node to campaign, and it deposed a leader that was well, though it was configured to ask first.
#[test]
fn a_campaign_that_is_asked_for_deposes_no_leader_unless_it_is_forced() {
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
    assert!(cluster.is_leader(next), "nobody leads, and it could win");
}

/// Old entries were read for a peer while the log was cut and written anew. What came was half of one log and half of the
/// other, and only its last entry was looked at: the peer then had entries that no leader had ever had in this order.
#[test]
fn entries_that_are_read_from_two_logs_are_not_sent() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let mut cluster = led_by_node_1(3, Config { tuning, ..Config::default() });
    cluster.cut(1, 3);
    cluster.write_many(1, &[1; 4]);
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.heal();
    // The read is answered by the test.
    let (now, engine) = (cluster.now, cluster.node_mut(1).engine.as_mut().expect("it lives"));
    let conflict = AppendResult::Conflict { rejected: 6, hint: LogId::new(2, 2) };
    for result in [conflict, AppendResult::Matched { matched: 2 }] {
        let message = Message::new(2, Body::AppendResponse { result });
        engine.step(now, Input::Receive { from: 3, message });
    }
    let read = engine.take_effects(now).reads.pop().expect("old entries are read for node 3");
    let entry = |term, index| Entry::new(LogId::new(term, index), Payload::Command(9));
    let mixed: Vec<_> =
        read.range.clone().map(|index| entry(if index == read.range.start { 1 } else { 2 }, index)).collect();
    engine.step(now, Input::LogRead { read: read.id, entries: mixed.into() });
    let sent = engine.take_effects(now).messages;
    let has_entries = |message: &Message<Test>| matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty());
    assert!(!sent.iter().any(|(to, message)| *to == 3 && has_entries(message)), "{sent:?}");
}

/// A sector of the leader's log was bad, and no snapshot could take its place while another peer was still being sent one. The
/// entries were asked for again as soon as they had not been found, and each time a snapshot was built.
#[test]
fn entries_that_cannot_be_read_are_not_asked_for_again_at_once() {
    let tuning = Tuning { tail_bytes_max: 0, ..Tuning::default() };
    let mut cluster = led_by_node_1(3, Config { tuning, ..Config::default() });
    cluster.cut(1, 3);
    cluster.write_many(1, &[1; 4]);
    cluster.run(ELECTION_TIMEOUT_MS);
    let (mut now, engine) = (cluster.now, cluster.node_mut(1).engine.as_mut().expect("it lives"));
    let conflict = AppendResult::Conflict { rejected: 6, hint: LogId::new(2, 2) };
    for result in [conflict, AppendResult::Matched { matched: 2 }] {
        let message = Message::new(2, Body::AppendResponse { result });
        engine.step(now, Input::Receive { from: 3, message });
    }
    let mut read = engine.take_effects(now).reads.pop().expect("old entries are read for node 3");
    for wait_ms in [1, 2].map(|times| times * Config::default().election_timeout_ms) {
        engine.step(now, Input::LogRead { read: read.id, entries: Entries::empty() });
        assert_eq!(engine.take_effects(now).reads, []);
        now += Duration::from_millis(wait_ms - 1);
        assert_eq!(engine.take_effects(now).reads, []);
        now += Duration::from_millis(1);
        read = engine.take_effects(now).reads.pop().expect("it is tried again");
    }
}

/// Many clients read from a follower whose requests to the leader were lost. It repeated all of them twenty times in a second,
/// and when the link was whole again the leader had so many to look through that it was missed.
#[test]
fn reads_that_are_not_answered_are_repeated_as_one() {
    let mut cluster = led_by_node_1(3, Config::default());
    let is_lost = |letter: &Letter| matches!(letter.body(), Some(Body::ReadRequest { .. }));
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
        assert!(matches!(cluster.reply(read), Some(Reply::ReadReady { .. })), "{:?}", cluster.reply(read));
    }
}

/// The storage failed while an operator waited for a snapshot, a purge or the first membership. Whoever drives an engine
/// without the driver of this crate was never told what became of it.
#[test]
fn whoever_waits_for_the_storage_is_answered_when_it_fails() {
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
    assert!(matches!(cluster.reply(purge), Some(Reply::PurgeFailed(_))), "{:?}", cluster.reply(purge));
    assert!(matches!(cluster.reply(build), Some(Reply::SnapshotFailed(_))), "{:?}", cluster.reply(build));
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
    assert!(matches!(cluster.reply(install), Some(Reply::InstallFinished(_))));
    let mut cluster = Cluster::empty(Config::default());
    cluster.add_fresh(1);
    cluster.slow_disk(1);
    let request = cluster.request();
    cluster
        .step(1, Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: nodes([1]) });
    cluster.step(1, Input::StorageFailed);
    assert!(matches!(cluster.reply(request), Some(Reply::InitializeFailed(_))));
}

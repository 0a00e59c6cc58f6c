//! Known storage, crash and restart bugs that concern the engine.

use std::assert_matches;

use openconsensus::engine::{Input, Reply, WriteId};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{
    AppliedState, Config, Entries, HardState, Index, LogId, MembershipAt, Message, RoleName, Term, Tuning,
};
use openconsensus_internal_tests::engines::{
    Cluster, Disk, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, log_of,
};

use super::common::matched;
use super::network::{Network, in_all_delivery_modes};
use super::standalone::Standalone;

/// An append from the leader of `term`, with entries of these `terms` from index 2 on.
fn append(term: Term, terms: &[Term]) -> Message<Test> {
    let entries: Entries<Test> = log_of(3, &[&[1], terms].concat()).into();
    let entries = entries.slice(2..Index::MAX);
    Message::new(term, Body::Append { prev: LogId::new(1, 1), entries, commit: 1 })
}

// ---- completions ----

/// databendlabs/openraft#1960 (#1964), #1423 and #1252.
///
/// An old write and a new leader's first write were in flight. Their completions were reordered or coalesced,
/// and the one that arrived was discarded for its old term. The leader's durable index never advanced, and
/// the idle cluster hung at startup. Here writes are numbered, a completion covers all earlier writes, and
/// older numbers are ignored.
#[test]
fn coalesced_or_reordered_completions_lose_nothing() {
    for order in [vec![1, 2, 3], vec![3], vec![2, 1, 3, 2, 1], vec![3, 2, 1], vec![1, 3, 3]] {
        let mut standalone = Standalone::follower(3, Config::default());
        standalone.is_disk_slow = true;
        standalone.step(Input::ForceCampaign);
        // The vote; then the first entry of the term; then a command.
        let vote = standalone.writes.last().expect("the vote is written").id;
        standalone.step(Input::Persisted { write: vote });
        standalone.writes.clear();
        let Some(Body::VoteRequest { kind, campaign, .. }) =
            standalone.messages.last().map(|(_, m)| m.body.clone())
        else {
            panic!("{:?}", standalone.messages)
        };
        let term = standalone.term();
        standalone.receive(2, term, Body::VoteResponse { kind, campaign, granted: true, clock: None });
        for request in 1..=2 {
            let request = openconsensus::engine::RequestId(request);
            standalone.step(Input::Write { request, commands: vec![7].into() });
        }
        let first = standalone.writes[0].id.0;
        assert_eq!(standalone.writes.len(), 3);
        for place in &order {
            standalone.step(Input::Persisted { write: WriteId(first - 1 + place) });
        }
        let metrics = standalone.engine.metrics(standalone.now);
        assert_eq!((metrics.stable, metrics.last.index), (6, 6), "completed {order:?}");
        standalone.receive(3, term, Body::AppendResponse { result: AppendResult::Matched { matched: 6 } });
        assert_eq!(standalone.engine.metrics(standalone.now).committed, 6, "completed {order:?}");
    }
    // A stale completion does not make a durable write pending again.
    let mut standalone = Standalone::follower(3, Config::default());
    standalone.is_disk_slow = true;
    for index in 4..6 {
        let entries: Entries<Test> = log_of(3, &[1; 5]).into();
        let entries = entries.slice(index..index + 1);
        standalone.receive(2, 1, Body::Append { prev: LogId::new(1, index - 1), entries, commit: 3 });
    }
    let vote = Body::VoteRequest { kind: VoteKind::Transfer, campaign: 1, last: LogId::new(1, 9) };
    standalone.receive(3, 2, vote.clone());
    let writes: Vec<WriteId> = standalone.writes.iter().map(|write| write.id).collect();
    assert_eq!(writes.len(), 3);
    standalone.step(Input::Persisted { write: writes[2] });
    standalone.step(Input::Persisted { write: writes[0] });
    standalone.messages.clear();
    standalone.receive(3, 2, vote);
    assert_matches!(
        standalone.messages[..],
        [(3, Message { body: Body::VoteResponse { granted: true, .. }, .. })]
    );
}

/// tikv/tikv#9349, tikv/raft-rs#417 and #410.
///
/// A second snapshot was accepted before the first was written. The first completion no longer matched the
/// log and was discarded, and the applied index later overtook the durable one. Here a completion is matched
/// by its write id alone.
#[test]
fn completions_after_snapshot_still_count() {
    for (held, all_at_once) in [(1, false), (2, false), (5, true)] {
        let config = Config {
            log_keep_entries: 0,
            tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
            ..Config::default()
        };
        let mut cluster = Cluster::with_config(3, config);
        cluster.elect(1);
        cluster.isolate(&[3]);
        cluster.write_many(1, &[1, 2, 3]);
        cluster.settle();
        cluster.build_snapshot(1);
        cluster.slow_disk(3);
        cluster.heal();
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        for _ in 0..held {
            if cluster.has_writes(3) && !all_at_once {
                cluster.complete_write(3);
                cluster.run(40);
            }
        }
        cluster.write_many(1, &[4, 5, 6]);
        cluster.run(40);
        cluster.build_snapshot(1);
        cluster.build_snapshot(2);
        cluster.run(40);
        while cluster.has_writes(3) {
            cluster.complete_all_writes_at_once(3);
            cluster.run(40);
        }
        let metrics = cluster.metrics(3);
        assert_eq!((metrics.stable, metrics.applied), (metrics.last.index, cluster.metrics(1).last));
        cluster.recover();
        assert_eq!(cluster.commands(3), [1, 2, 3, 4, 5, 6]);
    }
}

/// baidu/braft#119, sofastack/sofa-jraft#1188, rabbitmq/ra#557 and #558, nats-io/nats-server#3870 and #3911.
///
/// Truncation and append were separate steps, and only the append survived a crash. The old entries
/// reappeared after the new ones, or after a gap. Here one write truncates and then appends, an older
/// completion does not vouch for truncated entries, and no crash leaves a gap.
#[test]
fn truncated_entries_do_not_reappear_after_crash() {
    for completed in 0..5 {
        let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1]), (3, &[1])]);
        cluster.slow_disk(2);
        cluster.receive(2, 1, append(2, &[2, 2, 2, 2]));
        cluster.receive(2, 3, append(3, &[3]));
        cluster.receive(2, 1, append(4, &[3, 4, 4]));
        for _ in 0..completed {
            if cluster.has_writes(2) {
                cluster.complete_write(2);
            }
        }
        let sent = cluster.letters().filter_map(matched).max().unwrap_or(0);
        let sent_term = cluster.letters().filter(|msg| matched(msg).is_some());
        let sent_term = sent_term.filter_map(Letter::term).max();
        cluster.crash(2);
        cluster.restart(2);
        let terms = cluster.terms(2);
        assert!([&[1][..], &[1, 2, 2, 2, 2], &[1, 3], &[1, 3, 4, 4]].contains(&&terms[..]), "{terms:?}");
        assert!(sent <= terms.len() as Index, "acknowledged {sent}, but the log is {terms:?}");
        assert!(sent_term.is_none_or(|term| term <= cluster.term(2)));
        cluster.lose_all();
    }
}

/// tikv/raft-rs#417, databendlabs/openraft#1423.
///
/// A follower's first write completes after two later leaders have each replaced entries. None of the
/// truncated entries may be acknowledged.
#[test]
fn completion_after_truncation_acknowledges_no_truncated_entry() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1]), (3, &[1])]);
    cluster.slow_disk(2);
    cluster.receive(2, 1, append(2, &[2, 2, 2, 2, 2]));
    cluster.receive(2, 3, append(3, &[3, 3, 3]));
    cluster.receive(2, 1, append(4, &[3, 4]));
    let mut stable = Vec::new();
    while cluster.has_writes(2) {
        cluster.complete_write(2);
        stable.push(cluster.metrics(2).stable);
        let sent: Vec<_> = cluster.letters().filter_map(|msg| Some((msg.term()?, matched(msg)?))).collect();
        assert!(sent.iter().all(|(term, _)| *term == 4), "{sent:?}");
        assert!(sent.is_empty() || !cluster.has_writes(2), "{sent:?}");
    }
    assert_eq!(stable, [1, 2, 3]);
    assert_eq!(cluster.node(2).disk.terms(), [1, 3, 4]);
}

// ---- durability before sending ----

/// databendlabs/openraft#1410, #1252 and #1180.
///
/// The vote and the log were stored separately, and one's completion was taken to cover the other. An entry
/// was acknowledged before its term was durable, or vice versa, and lost in a crash. Here a message waits for
/// every write that it depends on, and writes complete in order.
#[test]
fn messages_wait_for_both_vote_and_entry_writes() {
    let orders = ["entries, then a vote", "a vote, then entries", "a term, and nothing else"];
    for (order, completed) in (0..4).flat_map(|count| orders.map(|order| (order, count))) {
        let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1]), (3, &[1])]);
        cluster.slow_disk(2);
        let vote = |term, candidate| {
            let last = LogId::new(9, 9);
            (candidate, Message::new(term, Body::VoteRequest { kind: VoteKind::Normal, campaign: 7, last }))
        };
        let inputs = match order {
            // Appends of term 2, then a vote in term 3 after an election timeout.
            "entries, then a vote" => vec![(1, append(2, &[2, 2])), vote(3, 3)],
            // A vote in term 2, then appends from the winner.
            "a vote, then entries" => vec![vote(2, 3), (3, append(2, &[2, 2]))],
            // The log is already durable, but the term is not.
            _ => vec![(1, append(2, &[]))],
        };
        for (from, message) in inputs {
            cluster.receive(2, from, message);
            cluster.skip(ELECTION_TIMEOUT_MS);
        }
        for _ in 0..completed {
            if cluster.has_writes(2) {
                cluster.complete_write(2);
            }
        }
        let sent: Vec<Letter> = cluster.letters().cloned().collect();
        cluster.crash(2);
        cluster.restart(2);
        let state = cluster.node(2).disk.hard_state;
        for msg in sent {
            let term = msg.term().expect("only messages are sent");
            if let Some(matched) = matched(&msg) {
                assert!(matched <= cluster.metrics(2).last.index, "{msg:?}");
                assert!(term <= state.term, "acknowledged in {term}, starts in {}", state.term);
            }
            if matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. })) {
                assert_eq!((state.term, state.voted_for), (term, Some(msg.to)));
            }
        }
        // It does not vote for another in the same term.
        let term = state.term;
        if let Some(voted_for) = state.voted_for {
            let (other, message) = vote(term, 4 - voted_for);
            cluster.lose_all();
            cluster.receive(2, other, message);
            let is_granted =
                |msg: &Letter| matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. }));
            cluster.speed_up(2);
            assert_eq!(cluster.letters().filter(|msg| is_granted(msg)).count(), 0);
        }
        cluster.lose_all();
    }
}

/// rabbitmq/ra#562.
///
/// A follower applied committed entry 9, and persisted that fact, while its own write of the entry was
/// pending. After a crash its log ended at 8, so it failed to start or applied a different entry 9. Here a
/// node applies an entry only once it is locally durable.
#[test]
fn only_durable_entries_are_applied() {
    in_all_delivery_modes(|network| {
        for slow in [vec![3], vec![1], vec![1, 3]] {
            let mut cluster = Cluster::of(5);
            network.elect(&mut cluster, 1);
            for id in &slow {
                cluster.slow_disk(*id);
            }
            let write = cluster.write(1, 7);
            network.settle(&mut cluster);
            network.run(&mut cluster, 100);
            assert_eq!(cluster.outcome(write), Outcome::Applied, "three of five have it");
            for id in slow {
                assert_eq!(cluster.metrics(id).committed, 3);
                assert_eq!(cluster.commands(id), [0_u64; 0], "the entry is not durable on node {id}");
                cluster.crash(id);
                cluster.restart(id);
                assert_eq!(cluster.metrics(id).last.index, 2);
            }
            cluster.recover();
            assert_eq!(cluster.commands(3), [7]);
        }
    });
}

// ---- disks that fail or hang ----

/// tarantool/tarantool#9399 and #9606, canonical/dqlite#589, apache/celeborn#1402, bakwc/PySyncObj#164,
/// OpenNebula/one#4336.
///
/// A leader's writes all failed or hung. Its heartbeats need no disk, so they suppressed elections while
/// nothing committed. Here a failed write ends leadership and silences the node. A stalled write ends
/// leadership and blocks campaigns until it completes.
#[test]
fn leader_with_failed_or_stalled_disk_is_replaced() {
    in_all_delivery_modes(|network| {
        for fails in [true, false] {
            let mut cluster = Cluster::of(3);
            network.elect(&mut cluster, 1);
            let write = if fails {
                cluster.slow_disk(1);
                let write = cluster.write(1, 7);
                cluster.lose_all();
                cluster.step(1, Input::StorageFailed);
                write
            } else {
                (1..=3).for_each(|id| {
                    if id == 1 {
                        cluster.slow_disk(id)
                    }
                });
                cluster.cut(1, 2);
                cluster.cut(1, 3);
                let write = cluster.write(1, 7);
                network.settle(&mut cluster);
                cluster.heal();
                write
            };
            let timeout_ms = Config::default().tuning.write_stall_timeout_ms + 10 * ELECTION_TIMEOUT_MS;
            // Heartbeats still arrive, so the followers would not time out on their own.
            let term = cluster.term(2);
            network.run_but(&mut cluster, timeout_ms, |msg| msg.from == 1 && msg.is_append());
            let leader = cluster.leader().expect("another node leads");
            assert!(leader != 1 && term < cluster.term(leader), "{}", cluster.describe());
            assert_eq!(cluster.role(1), RoleName::Follower);
            let next = cluster.write(leader, 8);
            network.run(&mut cluster, 100);
            assert_eq!(cluster.outcome(next), Outcome::Applied);
            // Node 1 is not re-elected until its disk recovers.
            cluster.crash(5 - leader);
            network.run(&mut cluster, 10 * ELECTION_TIMEOUT_MS);
            assert!(!cluster.is_leader(1));
            if fails {
                cluster.crash(1);
            }
            cluster.speed_up(1);
            cluster.recover();
            assert_ne!(cluster.outcome(write), Outcome::NotLeader);
        }
    });
}

/// lavinmq/lavinmq#2151, tarantool/tarantool#12292.
///
/// A failed write was retried and seemed to succeed, because the first attempt had discarded the data. Here a
/// node sends nothing after a failed write, whatever completes later.
#[test]
fn completions_after_failed_write_are_ignored() {
    let mut cluster = Cluster::with_logs(3, &[(1, &[1]), (2, &[1]), (3, &[1])]);
    cluster.slow_disk(2);
    cluster.receive(2, 1, append(2, &[2]));
    cluster.receive(2, 1, append(2, &[2, 2]));
    let writes: Vec<WriteId> = cluster.node(2).writes.iter().map(|write| write.id).collect();
    assert_eq!(writes.len(), 2);
    cluster.lose_all();
    cluster.step(2, Input::StorageFailed);
    for write in writes {
        cluster.step(2, Input::Persisted { write });
    }
    cluster.receive(2, 1, append(2, &[2]));
    cluster.run_timers(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.letters().filter(|msg| msg.from == 2).count(), 0);
    assert_eq!(cluster.metrics(2).stable, 1);
}

// ---- cached and stored entries ----

/// databendlabs/openraft (fix 8cd24ba0), RedisLabs/redisraft#189 and #53, vesoft-inc/nebula#3415 and #2419.
///
/// The store was truncated but the entry cache was not, so a leader sent stale entries as successors of the
/// entry that had replaced their predecessor. Here cache and log are truncated together. Covers catching up a
/// lagging peer from memory and from disk.
#[test]
fn truncated_entries_are_never_sent() {
    in_all_delivery_modes(|network| {
        for tail_bytes_max in [0, 1 << 20] {
            let config =
                Config { tuning: Tuning { tail_bytes_max, ..Tuning::default() }, ..Config::default() };
            let mut cluster = Cluster::with_config(5, config);
            network.elect(&mut cluster, 1);
            // Node 1 appends entries that reach no peer, and node 2 commits others at the same indexes.
            cluster.isolate(&[1]);
            cluster.write_many(1, &[60, 61, 62, 63, 64]);
            network.settle(&mut cluster);
            cluster.isolate(&[1, 5]);
            network.elect(&mut cluster, 2);
            cluster.write_many(2, &[7, 8]);
            network.settle(&mut cluster);
            // Node 1 adopts node 2's entries, is elected, and catches up node 5, which has none of them.
            cluster.heal();
            cluster.isolate(&[5]);
            network.run(&mut cluster, ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.metrics(1).counters.truncations, 1);
            cluster.elect_until(1);
            cluster.heal();
            cluster.write(1, 9);
            network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(5), [7, 8, 9], "tail of {tail_bytes_max} bytes");
            assert_eq!(cluster.terms(5), cluster.terms(1));
        }
    });
}

/// cockroachdb/cockroach#98721, vesoft-inc/nebula#3415.
///
/// Entries read for a peer were sent although the log had been truncated during the read, or a different
/// leadership had requested them. Here a read id belongs to one leadership, and the result is checked against
/// the log before sending. Either check would suffice.
#[test]
fn log_read_from_earlier_leadership_is_dropped() {
    let mut standalone = Standalone::leader(
        10,
        Config { tuning: Tuning { tail_bytes_max: 0, ..Tuning::default() }, ..Config::default() },
    );
    let old = standalone.term();
    let lags = |standalone: &mut Standalone, last| {
        standalone
            .receive_append_response(2, AppendResult::Conflict { rejected: last, hint: LogId::new(1, 1) });
        standalone.receive_append_response(2, AppendResult::Matched { matched: 1 });
        standalone.reads.pop().expect("old entries are read from the disk")
    };
    let request = openconsensus::engine::RequestId(5);
    standalone.step(Input::Write { request, commands: vec![66, 67].into() });
    let read = lags(&mut standalone, 10);
    let found = standalone.disk.read(2..13, u64::MAX);
    assert_eq!(found.last(), Some(LogId::new(old, 12)));
    // Another leader overwrites the new entries. This node is then re-elected and starts another read.
    let replaced: Entries<Test> = log_of(3, &[[1; 10].as_slice(), &[old + 1, old + 1]].concat()).into();
    let body = Body::Append { prev: LogId::new(1, 10), entries: replaced.slice(11..13), commit: 10 };
    standalone.receive(3, old + 1, body);
    assert_eq!(standalone.engine.metrics(standalone.now).last, LogId::new(old + 1, 12));
    standalone.campaign();
    let again = lags(&mut standalone, 12);
    assert_ne!(read.id, again.id);
    standalone.messages.clear();
    standalone.step(Input::LogRead { read: read.id, entries: found });
    assert_eq!(standalone.messages.len(), 0, "{:?}", standalone.messages);
    assert!(standalone.reads.is_empty(), "the stale result has replaced the read in flight");
    standalone.step(Input::LogRead { read: again.id, entries: standalone.disk.read(again.range, u64::MAX) });
    let Some(Body::Append { entries, .. }) = standalone.messages.last().map(|(_, message)| &message.body)
    else {
        panic!("{:?}", standalone.messages)
    };
    assert_eq!(entries.last(), Some(LogId::new(standalone.term(), 13)));
}

// ---- restarts ----

/// goraft/raft#69, RedisLabs/redisraft#14 and #18.
///
/// A node applied its whole log on startup, including an uncommitted suffix that was later overwritten. Here
/// it starts as a follower and applies only what it knows to be committed.
#[test]
fn restart_applies_only_committed_entries() {
    in_all_delivery_modes(|network| {
        for hint in [1, 2, 3] {
            let terms = [1, 1, 1, 2, 2, 2];
            let mut cluster = Cluster::with_logs(3, &[(1, &terms[..3]), (2, &terms[..3]), (3, &terms)]);
            for id in 1..=3 {
                cluster.crash(id);
                let state = &mut cluster.node_mut(id).disk.hard_state;
                state.term = 2;
                if id == 3 {
                    state.commit = hint;
                }
                cluster.restart(id);
            }
            assert_eq!(cluster.role(3), RoleName::Follower);
            assert_eq!(cluster.metrics(3).applied.index, hint);
            assert_eq!(cluster.commands(3).len() as Index, hint - 1);
            // The other nodes overwrite node 3's uncommitted suffix.
            cluster.isolate(&[3]);
            cluster.elect_until(1);
            for command in 0..6 {
                cluster.write(1, command);
            }
            network.settle(&mut cluster);
            cluster.heal();
            network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
            cluster.recover();
            assert_eq!(cluster.commands(3), cluster.commands(2));
        }
    });
}

/// databendlabs/openraft#1246 and #607, RedisLabs/raft#22.
///
/// A restarted single voter did not know its commit index and applied nothing until the next write. Or it
/// resumed as leader immediately and skipped a leader's initialization. Here it holds a normal election, and
/// its first entry commits the log.
#[test]
fn restarted_single_voter_applies_log_without_new_write() {
    for (hint, loses_state) in [(0, false), (1, true), (4, false), (4, true), (99, true)] {
        let mut cluster = Cluster::of(1);
        cluster.elect(1);
        cluster.write_many(1, &[1, 2, 3]);
        cluster.crash(1);
        cluster.node_mut(1).disk.hard_state.commit = hint;
        if loses_state {
            cluster.node_mut(1).lose_state();
        }
        cluster.restart(1);
        assert_eq!(cluster.role(1), RoleName::Follower);
        let term = cluster.term(1);
        cluster.run(2 * ELECTION_TIMEOUT_MS);
        assert!(cluster.is_leader(1) && cluster.term(1) == term + 1);
        assert_eq!(cluster.commands(1), [1, 2, 3], "hint {hint}");
        assert_eq!(cluster.metrics(1).applied, cluster.metrics(1).last);
    }
}

/// etcd-io/etcd#10508, #13766 and its report #13967; rabbitmq/ra#562.
///
/// A node started although its applied state did not match its log. Here startup fails if the state is ahead
/// of the log, ends at a different entry, or has a membership newer than itself: the node has lost data that
/// it had to keep.
#[test]
fn state_inconsistent_with_log_fails_startup() {
    let disk = Disk::new(
        HardState { term: 2, voted_for: None, commit: 4, ..HardState::default() },
        log_of(3, &[1, 1, 2, 2]),
    );
    let start = |applied: LogId, membership: LogId| {
        let membership = MembershipAt { log_id: membership, ..MembershipAt::default() };
        let applied = AppliedState { last_applied: applied, time: Default::default(), membership };
        let config = Config::default().validate().expect("the configuration is valid");
        openconsensus::engine::Engine::new(
            config,
            disk.recover(1, 1, applied, LogId::ZERO),
            std::time::Instant::now(),
        )
    };
    let first = LogId::new(1, 1);
    for applied in [LogId::new(1, 1), LogId::new(1, 2), LogId::new(2, 4)] {
        assert!(start(applied, first).is_ok(), "{applied}");
    }
    for applied in [LogId::new(2, 5), LogId::new(1, 3), LogId::new(2, 2), LogId::new(3, 4)] {
        assert!(start(applied, first).is_err(), "{applied}");
    }
    assert!(start(LogId::new(1, 2), LogId::new(2, 3)).is_err(), "the membership is newer than the state");
    // A lost term fails startup too.
    let mut without_term = disk.clone();
    without_term.hard_state = HardState::default();
    let recovered = without_term.recover(1, 1, AppliedState::default(), LogId::ZERO);
    let config = Config::default().validate().expect("the configuration is valid");
    assert!(openconsensus::engine::Engine::new(config, recovered, std::time::Instant::now()).is_err());
}

/// Without an id, a wiped node would pass for the member that it was.
#[test]
fn empty_store_without_an_id_fails_startup() {
    let recovered = Disk::default().recover(1, 1, AppliedState::default(), LogId::ZERO);
    let config = Config::default().validate().expect("the configuration is valid");
    let error = openconsensus::engine::Engine::new(config, recovered, std::time::Instant::now()).unwrap_err();
    assert!(error.contains("no store id"), "{error}");
}

/// databendlabs/openraft (fix 89bb48f8).
///
/// A restart lost the in-memory state, but the last snapshot's index was taken as applied, so all keys were
/// gone. Here the state is restored from the snapshot, and the log after it is replayed.
#[test]
fn volatile_state_is_rebuilt_from_snapshot_and_log() {
    in_all_delivery_modes(|network: &mut Network| {
        let mut cluster = Cluster::of(3);
        network.elect(&mut cluster, 1);
        for command in 0..10 {
            cluster.write(1, command);
            if command == 5 {
                network.settle(&mut cluster);
                cluster.build_snapshot(1);
            }
        }
        network.settle(&mut cluster);
        cluster.crash(1);
        cluster.node_mut(1).lose_state();
        assert_eq!(cluster.commands(1).len(), 6);
        cluster.restart(1);
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(1), (0..10).collect::<Vec<_>>());
        let reply = cluster.build_snapshot(1);
        assert_matches!(cluster.reply(reply), Some(Reply::SnapshotBuilt(_)));
    });
}

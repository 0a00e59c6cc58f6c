//! Known bugs in linearizable reads, including lease bugs. Leases are off here, so every read needs a
//! heartbeat round.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{Body, VoteKind};
use openconsensus::{Config, LogId, MembershipChange, Message};
use openconsensus_internal_tests::engines::{self, Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

use super::common::{is_read_failed, read_index};
use super::network::{Network, in_all_delivery_modes};

/// Node 1 leads three voters and has committed one command.
fn led_by_node_1(network: &mut Network) -> Cluster {
    let mut cluster = Cluster::of(3);
    network.elect(&mut cluster, 1);
    cluster.write(1, 1);
    network.settle(&mut cluster);
    cluster.time_out(1);
    network.settle(&mut cluster);
    cluster
}

/// Partitions node 1, which still believes that it leads, then elects node 2 and commits a command.
fn depose_node_1(network: &mut Network, cluster: &mut Cluster) {
    cluster.isolate(&[1]);
    network.elect(cluster, 2);
    let request = cluster.write(2, 2);
    network.settle(cluster);
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    assert!(cluster.is_leader(1), "node 1 still believes that it leads");
}

// ---- reads ----

/// etcd-io/etcd#741, RedisLabs/redisraft#19.
///
/// A partitioned leader served reads from its local state and returned values that its successor had
/// overwritten. Here a read completes only after a quorum has confirmed leadership, in a round that began
/// after the read arrived (thesis 6.4).
#[test]
fn deposed_leader_serves_no_read() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        depose_node_1(network, &mut cluster);
        let reads = [cluster.read(1), cluster.read(1)];
        network.settle(&mut cluster);
        assert_eq!(reads.map(|read| read_index(&cluster, read)), [None; 2]);
        // Once the partition heals, the new leader supplies the read index.
        cluster.heal();
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        let new = cluster.committed(2);
        assert_eq!(reads.map(|read| read_index(&cluster, read).is_some_and(|index| new <= index)), [true; 2]);
    });
}

/// deventlab/d-engine#381.
///
/// Reads that were batched with heartbeat responses were confirmed by them, although the responses were
/// older. Here a read waits for a round that starts after it, even within one step.
#[test]
fn read_is_not_confirmed_by_responses_in_same_step() {
    let mut cluster = led_by_node_1(&mut Network::once());
    cluster.time_out(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    let responses = cluster.intercept(Letter::is_heartbeat_response);
    assert_eq!(responses.len(), 2);
    depose_node_1(&mut Network::once(), &mut cluster);
    for read_first in [true, false] {
        let read = cluster.read_later();
        let mut inputs: Vec<Input<engines::Test>> = responses
            .iter()
            .filter_map(|msg| {
                let body = msg.body()?.clone();
                let message = Message::new(msg.term()?, body);
                Some(Input::Receive { from: msg.from, message })
            })
            .collect();
        inputs.insert(if read_first { 0 } else { 2 }, Input::Read { request: read });
        cluster.step_all(1, inputs);
        assert_eq!(read_index(&cluster, read), None);
    }
}

/// etcd-io/etcd#7331 and #12762, tikv/tikv#6340 and #9239, RedisLabs/redisraft#18, #22 and #316,
/// jmsadair/raft#65.
///
/// A new leader did not know that its predecessor's last write was committed and acknowledged. It used its
/// own commit index for a read, which missed the write. Here a read waits for the first entry of the leader's
/// term (thesis 6.4), however leadership is confirmed.
#[test]
fn new_leader_read_waits_for_first_commit() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        let write = cluster.write(1, 2);
        // The followers have the entry but do not learn that it is committed.
        network.settle_but(&mut cluster, |msg| matches!(msg.body(), Some(Body::Commit { .. })));
        assert_eq!(cluster.outcome(write), Outcome::Applied);
        let acknowledged = cluster.committed(1);
        cluster.crash(1);
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.step(2, Input::ForceCampaign);
        network.settle_but(&mut cluster, Letter::is_append);
        assert!(cluster.is_leader(2) && cluster.committed(2) < acknowledged);
        let reads = [cluster.read(2), cluster.read(3)];
        network.run_but(&mut cluster, 100, Letter::is_append);
        for read in reads {
            let index = read_index(&cluster, read).expect("the leadership is confirmed");
            assert!(acknowledged < index, "a read at {index} misses {acknowledged}");
            assert!(cluster.metrics(2).applied.index < index, "the read must not be servable yet");
        }
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(2), [1, 2]);
    });
}

/// redpanda-data/redpanda#5025, RedisLabs/redisraft#22.
///
/// A new leader exposed its log tail as final, so an entry was read that no quorum had and that was later
/// overwritten. Here the state machine holds only committed entries.
#[test]
fn uncommitted_entry_is_never_read() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        cluster.isolate(&[1]);
        let lost = cluster.write(1, 66);
        let read = cluster.read(1);
        network.settle(&mut cluster);
        assert_eq!(cluster.commands(1), [1], "the leader must not apply an uncommitted entry");
        assert_eq!(read_index(&cluster, read), None);
        depose_node_1(network, &mut cluster);
        cluster.heal();
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.outcome(lost), Outcome::Dropped);
        assert_eq!(cluster.commands(1), [1, 2]);
        assert!(read_index(&cluster, read).is_some());
    });
}

/// rabbitmq/ra#340.
///
/// Followers remembered the last query round they had acknowledged. The next leader counted from 1, received
/// "50", and took it as confirmation of rounds that it had never run. Here rounds are per term, a response
/// echoes its heartbeat's round, and a round that has not been started is ignored.
#[test]
fn rounds_of_earlier_term_confirm_no_read() {
    let mut cluster = led_by_node_1(&mut Network::once());
    // Many rounds.
    cluster.run(3_000);
    let old_term = cluster.term(1);
    cluster.time_out(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    let old_responses = cluster.intercept(Letter::is_heartbeat_response);
    cluster.elect(2);
    cluster.run(100);
    let read = cluster.read(2);
    cluster.lose_all();
    let term = cluster.term(2);
    for msg in old_responses {
        let Some(Body::HeartbeatResponse { round, .. }) = msg.body() else { panic!("{msg:?}") };
        assert!(90 < *round, "the old leader ran many rounds: {round}");
        for term in [old_term, term] {
            let body = Body::HeartbeatResponse {
                round: *round,
                promise_ms: 0,
                election_timeout_ms: 0,
                log_time: None,
            };
            cluster.receive(2, 3, Message::new(term, body));
            let body = Body::HeartbeatResponse {
                round: *round,
                promise_ms: 0,
                election_timeout_ms: 0,
                log_time: None,
            };
            cluster.receive(2, 1, Message::new(term, body));
        }
    }
    assert_eq!(read_index(&cluster, read), None);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(read_index(&cluster, read).is_some());
}

/// etcd-io/etcd#11483, #10589, #13464 and #3879, tikv/tikv#4071, RedisLabs/redisraft#30.
///
/// A read that arrived before the term's first commit, or during a step-down, was silently dropped and its
/// caller hung. Here every read completes with an error or an index, from the next leader if necessary.
#[test]
fn reads_are_never_dropped_silently() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(3);
        // Read without a leader, then with a leader that has committed nothing and steps down.
        let mut reads = vec![cluster.read(1), cluster.read(3)];
        cluster.step(1, Input::ForceCampaign);
        network.settle_but(&mut cluster, |msg| msg.is_append() || msg.is_heartbeat());
        assert!(cluster.is_leader(1));
        reads.extend([cluster.read(1), cluster.read(3)]);
        cluster.lose_all();
        let term = cluster.term(1) + 1;
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
        cluster.receive(1, 2, Message::new(term, body));
        assert!(!cluster.is_leader(1));
        cluster.lose_all();
        network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
        assert!(reads.iter().all(|read| read_index(&cluster, *read).is_some()), "{}", cluster.describe());
        // Without a quorum, reads fail.
        cluster.isolate(&[1]);
        cluster.isolate(&[2]);
        let reads = [1, 2, 3].map(|id| cluster.read(id));
        network.run(&mut cluster, 2 * Config::default().tuning.read_timeout_ms);
        assert_eq!(reads.map(|read| is_read_failed(&cluster, read)), [true; 3]);
    });
}

/// tikv/raft-rs#220.
///
/// With one voter and a learner, the leader completed a forwarded read locally and the learner hung. Here a
/// read records the node that requested it.
#[test]
fn single_voter_responds_to_learner_read() {
    in_all_delivery_modes(|network| {
        let mut cluster = Cluster::of(1);
        network.elect(&mut cluster, 1);
        cluster.add_fresh(2);
        cluster.change(1, MembershipChange::AddLearners(nodes([2])));
        cluster.write(1, 7);
        network.run(&mut cluster, 100);
        let read = cluster.read(2);
        network.settle(&mut cluster);
        assert_matches!(
            cluster.node(2).replies.get(&read),
            Some(Reply::ReadReady { index }) if *index == cluster.committed(1)
        );
        assert!(!cluster.node(1).replies.contains_key(&read));
    });
}

/// scylladb/scylladb#10379, etcd-io/etcd#13464.
///
/// A follower that was told to wait for index 9 served the read at 6, and a restarted node served reads
/// before replaying its log. Here the engine returns an index to wait for, which always comes from a leader.
#[test]
fn follower_read_uses_leader_index() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        cluster.node_mut(3).is_machine_slow = true;
        for command in 2..5 {
            cluster.write(1, command);
            network.settle(&mut cluster);
        }
        let read = cluster.read(3);
        network.settle(&mut cluster);
        let index = read_index(&cluster, read).expect("the leader has responded");
        assert!(cluster.metrics(3).applied.index < index && index == cluster.committed(1));
        cluster.crash(3);
        cluster.restart(3);
        let read = cluster.read(3);
        assert_eq!(read_index(&cluster, read), None, "it has heard of no leader yet");
        network.run(&mut cluster, 100);
        assert!(read_index(&cluster, read).is_some_and(|read| index <= read));
    });
}

// ---- lease bugs ----

/// tikv/tikv#964, sofastack/sofa-jraft#15, #24, #25 and #26.
///
/// A leader derived its lease from its role and a tick count. It was suspended, another leader was elected,
/// and on resuming it served a stale read before its first tick. Here a read needs a round, however recent
/// the last responses are.
#[test]
fn suspended_leader_serves_no_read() {
    in_all_delivery_modes(|network| {
        for suspended_ms in [0, 1, 3 * ELECTION_TIMEOUT_MS] {
            let mut cluster = led_by_node_1(network);
            network.run(&mut cluster, 100);
            cluster.isolate(&[1]);
            if suspended_ms > 0 {
                cluster.skip(suspended_ms);
                cluster.step(2, Input::ForceCampaign);
                network.settle(&mut cluster);
            }
            if suspended_ms > 1 {
                assert!(cluster.is_leader(2));
                cluster.write(2, 2);
                network.settle(&mut cluster);
            }
            let read = cluster.read(1);
            network.settle(&mut cluster);
            assert_eq!(read_index(&cluster, read), None);
        }
    });
}

/// sofastack/sofa-jraft#34.
///
/// The lease ran from the arrival of a response instead of from the sending of the heartbeat, so it outlasted
/// the next election. Here a late response confirms nothing.
#[test]
fn late_responses_do_not_confirm_deposed_leader() {
    let mut cluster = led_by_node_1(&mut Network::once());
    cluster.time_out(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    let late = cluster.intercept(Letter::is_heartbeat_response);
    depose_node_1(&mut Network::once(), &mut cluster);
    cluster.heal();
    let before = cluster.read(1);
    cluster.lose_all();
    for msg in late {
        cluster.deliver(msg.clone());
        let between = cluster.read(1);
        cluster.lose_all();
        cluster.deliver(msg);
        assert_eq!([before, between].map(|read| read_index(&cluster, read)), [None; 2]);
    }
}

/// databendlabs/openraft#2085.
///
/// The opposite bug: a leader whose appends were acknowledged but whose heartbeats were not lost its lease
/// and stepped down. Here an append response also proves contact, unless it is a repeat, which the network
/// could have duplicated.
#[test]
fn append_response_counts_for_check_quorum() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        let term = cluster.term(1);
        cluster.crash(3);
        for command in 0..60 {
            cluster.write(1, command);
            network.run_but(&mut cluster, 20, Letter::is_heartbeat_response);
        }
        assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term));
        // Deliver only the same rejection, repeatedly.
        for _ in 0..60 {
            let result = openconsensus::wire::AppendResult::Conflict { rejected: 1, hint: LogId::ZERO };
            cluster.receive(1, 2, Message::new(term, Body::AppendResponse { result }));
            network.run_but(&mut cluster, 20, |msg| msg.from == 2);
        }
        assert!(!cluster.is_leader(1));
    });
}

/// tikv/tikv#1593, #1595 and #4680, databendlabs/openraft#1747 and #1749, etcd-io/etcd#12704.
///
/// A transfer target was elected despite the old leader's lease. An in-flight batch of reads renewed that
/// lease, and the old leader served stale data. Here a read that arrives after the successor has committed
/// needs a new round, which the old leader cannot complete.
#[test]
fn transferring_leader_read_needs_new_round() {
    let mut cluster = led_by_node_1(&mut Network::once());
    cluster.run(100);
    let early = cluster.read(1);
    let heartbeats = cluster.intercept(Letter::is_heartbeat);
    heartbeats.into_iter().for_each(|msg| cluster.deliver(msg));
    let responses = cluster.intercept(Letter::is_heartbeat_response);
    assert_eq!(responses.len(), 2, "sent before the transfer");
    cluster.transfer(1, Some(2));
    let timeout_now = cluster.intercept(|msg| matches!(msg.body(), Some(Body::TimeoutNow)));
    timeout_now.into_iter().for_each(|msg| cluster.deliver(msg));
    // Node 1 does not hear of the election.
    let away = |msg: &Letter| msg.to == 1 || msg.from == 1;
    cluster.settle_but(away);
    assert!(cluster.is_leader(2) && cluster.is_leader(1));
    let write = cluster.write(2, 2);
    cluster.settle_but(away);
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    let joined = cluster.read(1);
    cluster.lose_all();
    for msg in responses {
        cluster.deliver(msg);
    }
    assert!(
        read_index(&cluster, early).is_some(),
        "the read predates the transfer, so the old state is valid"
    );
    assert_eq!(read_index(&cluster, joined), None, "the read was confirmed by an earlier round");
    cluster.run_but(100, away);
    assert_eq!(read_index(&cluster, joined), None);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(read_index(&cluster, joined).is_some_and(|index| cluster.committed(2) <= index));
}

/// databendlabs/openraft#1215, bakwc/PySyncObj#98, and the test data forget_leader_read_only_lease_based of
/// etcd-io/raft.
///
/// A voter that had promised not to vote was restarted, or told to forget its leader. It voted for another
/// node while the leader was still serving lease reads. With leases off, a voter may forget, because no
/// leader relies on its promise.
#[test]
fn voter_forgetting_leader_causes_no_stale_read() {
    in_all_delivery_modes(|network| {
        let mut cluster = led_by_node_1(network);
        network.run(&mut cluster, 100);
        // Node 2 is up to date but partitioned from node 1.
        cluster.cut(1, 2);
        cluster.skip(Config::default().election_timeout_ms / 2);
        cluster.step(1, Input::Timeout);
        network.settle(&mut cluster);
        assert!(cluster.metrics(1).peers[&3].active, "node 3 has just responded to node 1");
        cluster.crash(3);
        cluster.restart(3);
        let term = cluster.term(2) + 1;
        let last = cluster.metrics(2).last;
        let body = Body::VoteRequest { kind: VoteKind::Normal, campaign: 4_711, last };
        cluster.receive(3, 2, Message::new(term, body));
        let granted = |msg: &Letter| matches!(msg.body(), Some(Body::VoteResponse { granted: true, .. }));
        assert_eq!(
            cluster.letters().filter(|msg| granted(msg)).count(),
            1,
            "node 3 has forgotten its leader"
        );
        cluster.lose_all();
        cluster.isolate(&[1]);
        cluster.skip(ELECTION_TIMEOUT_MS);
        cluster.step(2, Input::ForceCampaign);
        network.settle(&mut cluster);
        if !cluster.is_leader(2) {
            cluster.skip(ELECTION_TIMEOUT_MS);
            cluster.step(2, Input::ForceCampaign);
            network.settle(&mut cluster);
        }
        cluster.write(2, 2);
        network.settle(&mut cluster);
        let read = cluster.read(1);
        network.settle(&mut cluster);
        assert_eq!(read_index(&cluster, read), None);
    });
}

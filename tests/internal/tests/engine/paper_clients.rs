//! Client interaction: Raft paper section 8; thesis 6.2 to 6.4.

use std::assert_matches;

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::{Body, Recipient};
use openconsensus::{ClusterId, Config, InstallSnapshot, LogId, Message, RoleName, Tuning};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes};

use super::known_bugs::common::{is_read_failed, read_index};

// ---- writes ----

/// Section 8, thesis 6.2: a follower rejects a write and returns the leader, if it knows one.
#[test]
fn section_8_follower_returns_leader_hint() {
    let mut cluster = Cluster::with_config(3, Config { forward_writes: false, ..Config::default() });
    let request = cluster.write(2, 1);
    assert_matches!(cluster.reply(request), Some(Reply::NotLeader { leader: None }));
    cluster.elect(1);
    let request = cluster.write(2, 1);
    assert_matches!(cluster.reply(request), Some(Reply::NotLeader { leader: Some(hint) }) if hint.id == 1);
    assert_eq!(cluster.outcome(request), Outcome::NotLeader);
    assert_eq!(cluster.metrics(2).last, cluster.metrics(1).last, "nothing was appended");
}

/// Requests that arrive together are batched into one append per peer and one disk write.
#[test]
fn concurrent_requests_are_batched() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.slow_disk(1);
    let requests: Vec<RequestId> = (0..50).map(|_| cluster.request()).collect();
    let inputs: Vec<Input<Test>> = requests
        .iter()
        .map(|request| Input::Write { request: *request, commands: vec![request.0].into() })
        .collect();
    cluster.step_all(1, inputs);
    assert_eq!(cluster.node(1).writes.len(), 1);
    assert_eq!(cluster.letters().filter(|msg| msg.is_append()).count(), 2);
    cluster.speed_up(1);
    cluster.settle();
    assert!(requests.into_iter().all(|request| cluster.outcome(request) == Outcome::Applied));
}

/// Figure 8, as a client sees it: a later leader may commit an entry that one node has truncated, so
/// truncation does not imply failure.
#[test]
fn locally_truncated_write_may_still_commit() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    // The entry is on 1 and 2; node 3 leads next, without it, and overwrites it on node 1 only.
    cluster.isolate(&[1, 2]);
    let request = cluster.write(1, 7);
    cluster.settle();
    cluster.heal();
    cluster.isolate(&[2]);
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle_but(|msg| msg.is_append());
    assert!(cluster.is_leader(3));
    cluster.settle_but(|msg| msg.is_append());
    cluster.cut(3, 4);
    cluster.cut(3, 5);
    cluster.run_until(2 * ELECTION_TIMEOUT_MS, "truncation on node 1", |cluster| {
        cluster.metrics(1).counters.truncations == 1
    });
    assert_eq!(cluster.outcome(request), Outcome::Open);
    // Nodes 1 and 3 crash. Node 2 has the entry and the most up-to-date log of the survivors.
    cluster.crash(3);
    cluster.crash(1);
    cluster.heal();
    cluster.elect_until(2);
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    cluster.recover();
    assert_eq!(cluster.commands(1), [7]);
}

// ---- start of a term ----

// ---- reads ----

/// Thesis 6.4: only a heartbeat round that starts after the read confirms it. Leadership may have been lost
/// since an earlier round.
#[test]
fn thesis_6_4_earlier_heartbeat_round_does_not_confirm_read() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.time_out(1);
    cluster.intercept(Letter::is_heartbeat).into_iter().for_each(|msg| cluster.deliver(msg));
    let early = cluster.intercept(Letter::is_heartbeat_response);
    assert_eq!(early.len(), 2);
    let read = cluster.read(1);
    let own_round = cluster.intercept(Letter::is_heartbeat);
    for msg in early {
        cluster.deliver(msg.clone());
        cluster.deliver(msg);
    }
    assert_eq!(read_index(&cluster, read), None);
    let term = cluster.term(1);
    cluster.receive(
        1,
        2,
        Message::new(
            term,
            Body::HeartbeatResponse { round: 0, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        ),
    );
    assert_eq!(read_index(&cluster, read), None);
    own_round.into_iter().for_each(|msg| cluster.deliver(msg));
    cluster.settle();
    cluster.run(2 * Config::default().heartbeat_interval_ms());
    assert!(read_index(&cluster, read).is_some());
}

/// Thesis 6.4: round numbers restart in each term, so responses from an earlier term confirm nothing.
#[test]
fn stale_term_response_does_not_confirm_read() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let old = cluster.term(1);
    cluster.elect(2);
    let read = cluster.read(2);
    cluster.lose_all();
    for from in [1, 3] {
        cluster.receive(
            2,
            from,
            Message::new(
                old,
                Body::HeartbeatResponse {
                    round: 1_000,
                    promise_ms: 0,
                    election_timeout_ms: 0,
                    log_time: None,
                },
            ),
        );
        let term = cluster.term(2);
        cluster.receive(
            2,
            from,
            Message::new(
                term,
                Body::HeartbeatResponse {
                    round: 1_000,
                    promise_ms: 0,
                    election_timeout_ms: 0,
                    log_time: None,
                },
            ),
        );
    }
    assert_eq!(read_index(&cluster, read), None, "responses to unsent rounds confirm nothing either");
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(read_index(&cluster, read).is_some());
}

/// Thesis 6.4: one heartbeat round confirms all pending reads.
#[test]
fn thesis_6_4_one_round_confirms_many_reads() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.run(Config::default().heartbeat_interval_ms() / 2);
    let requests: Vec<RequestId> = (0..100).map(|_| cluster.read_later()).collect();
    let inputs: Vec<Input<Test>> = requests.iter().map(|request| Input::Read { request: *request }).collect();
    cluster.step_all(1, inputs);
    assert_eq!(cluster.letters().filter(|msg| msg.is_heartbeat()).count(), 2, "one to each peer");
    cluster.settle();
    assert!(requests.iter().all(|request| read_index(&cluster, *request).is_some()));
}

/// 6.4: a lagging follower returns the leader's read index, not its own.
#[test]
fn lagging_follower_waits_for_leader_index() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.settle_but(|msg| msg.to == 3);
    let read = cluster.read(3);
    cluster.settle_but(|msg| {
        msg.to == 3 && (msg.is_append() || matches!(msg.body(), Some(Body::Commit { .. })))
    });
    let index = read_index(&cluster, read).expect("no read index from the leader");
    assert_eq!(index, cluster.committed(1));
    assert!(cluster.metrics(3).applied.index < index);
}

/// 6.4: each read has its own deadline.
#[test]
fn each_read_has_its_own_deadline() {
    let config = Config { tuning: Tuning { check_quorum: false, ..Tuning::default() }, ..Config::default() };
    let timeout = config.tuning.read_timeout_ms;
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[1]);
    let early = cluster.read(1);
    cluster.run(timeout / 2);
    let late = cluster.read(1);
    cluster.run(timeout / 2 + 10);
    assert!(is_read_failed(&cluster, early));
    assert!(!is_read_failed(&cluster, late), "the second read has half of its timeout left");
    cluster.run(timeout / 2);
    assert!(is_read_failed(&cluster, late));
}

/// 6.4: a forwarded read times out even while the leader's heartbeats arrive.
#[test]
fn forwarded_read_times_out_if_response_is_lost() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let read = cluster.read(3);
    cluster.run_but(2 * Config::default().tuning.read_timeout_ms, |msg| {
        matches!(msg.body(), Some(Body::ReadResponse { .. }))
    });
    assert_eq!(cluster.metrics(3).leader, Some(1));
    assert!(is_read_failed(&cluster, read));
}

/// 6.4: a lost request or response is retried, and a duplicate response completes the read only once.
#[test]
fn forwarded_read_survives_loss_and_duplication() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let read = cluster.read(2);
    let read_requests = cluster.intercept(|msg| matches!(msg.body(), Some(Body::ReadRequest { .. })));
    assert_eq!(read_requests.len(), 1);
    let stray = Message::new(cluster.term(2), Body::ReadResponse { read: 4_711, index: 1 });
    cluster.receive(2, 1, stray);
    assert_eq!(read_index(&cluster, read), None, "the response belongs to another request");
    cluster.run(4 * Config::default().heartbeat_interval_ms());
    assert!(read_index(&cluster, read).is_some(), "the request was retried");
    let late = read_requests.into_iter().next().expect("the request was intercepted");
    cluster.deliver(late.clone());
    cluster.deliver(late);
    cluster.run(4 * Config::default().heartbeat_interval_ms());
}

/// 6.4: a restarted node needs a read index from a leader, whatever it knew before.
#[test]
fn restarted_node_needs_leader_to_serve_reads() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.settle();
    for id in 1..=3 {
        cluster.crash(id);
        cluster.restart(id);
    }
    let read = cluster.read(2);
    cluster.settle();
    assert_eq!(read_index(&cluster, read), None);
    cluster.elect_any();
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(read_index(&cluster, read).is_some());
}

/// 6.4: after a storage failure, every request fails immediately.
#[test]
fn storage_failure_fails_every_request() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let pending = cluster.read(1);
    cluster.lose_all();
    cluster.step(1, Input::StorageFailed);
    assert!(is_read_failed(&cluster, pending));
    let read = cluster.read(1);
    assert!(is_read_failed(&cluster, read));
    let transfer = cluster.transfer(1, Some(2));
    assert_matches!(cluster.reply(transfer), Some(Reply::TransferFailed(_)));
    assert_eq!(cluster.role(1), RoleName::Follower);
    assert_eq!(cluster.metrics(1).applied, LogId::new(2, 2));

    let initialize = cluster.request();
    let bootstrap = Input::Initialize { cluster: ClusterId::new(7), request: initialize, nodes: nodes([1]) };
    cluster.step(1, bootstrap);
    assert_matches!(cluster.reply(initialize), Some(Reply::InitializeFailed(_)));
    let (build, purge) = (cluster.build_snapshot(1), cluster.purge_log(1, 2));
    assert_matches!(cluster.reply(build), Some(Reply::SnapshotFailed(_)));
    assert_matches!(cluster.reply(purge), Some(Reply::PurgeFailed(_)));
    let install = cluster.request();
    let meta = cluster.node(2).machine.meta();
    let snapshot = InstallSnapshot {
        recipient: Recipient::default(),
        term: 3,
        leader: 2,
        meta,
        part: Default::default(),
    };
    cluster.step(1, Input::InstallSnapshot { request: install, snapshot });
    assert_matches!(cluster.reply(install), Some(Reply::InstallFinished(_)));
}

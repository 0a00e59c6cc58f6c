//! Log compaction: Raft paper section 7; thesis chapter 5.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply, SnapshotId};
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{AppendResult, Body, SnapshotPart};
use openconsensus::{
    Config, Entries, InstallSnapshot, InstallSnapshotResponse, LogId, MembershipChange, Message,
    SnapshotError, SnapshotMeta, SnapshotPolicy, Term, Tuning,
};
use openconsensus_internal_tests::engines::{
    self, Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, Test, nodes,
};

use super::known_bugs::common::{meta, purging};

/// Three voters led by node 1, with `count` commands applied on all but the `isolated` nodes.
fn with_commands(count: u64, isolated: &[u64]) -> Cluster {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.elect(1);
    cluster.isolate(isolated);
    for command in 0..count {
        cluster.write(1, command);
        cluster.settle();
    }
    cluster
}

/// Offers node `id` a snapshot from `leader` in `term`, and returns its immediate response, if any.
fn offer(
    cluster: &mut Cluster,
    id: u64,
    leader: u64,
    term: Term,
    last: LogId,
) -> Option<InstallSnapshotResponse> {
    offer_part(cluster, id, (leader, term), last, SnapshotPart::default())
}

fn offer_part(
    cluster: &mut Cluster,
    id: u64,
    (leader, term): (u64, Term),
    last: LogId,
    part: SnapshotPart,
) -> Option<InstallSnapshotResponse> {
    let request = cluster.request();
    let snapshot = InstallSnapshot {
        recipient: openconsensus::wire::Recipient::default(),
        term,
        leader,
        meta: meta(last),
        part,
    };
    cluster.step(id, Input::InstallSnapshot { request, snapshot });
    match cluster.reply(request) {
        Some(Reply::InstallFinished(response)) => Some(*response),
        Some(other) => panic!("{other:?}"),
        None => None,
    }
}

/// Section 7: each server independently snapshots its applied state and purges the log that the snapshot
/// covers.
#[test]
fn section_7_each_server_snapshots_and_purges_independently() {
    let mut cluster = with_commands(20, &[]);
    let last = cluster.metrics(2).last;
    let request = cluster.build_snapshot(2);
    assert_matches!(cluster.reply(request), Some(Reply::SnapshotBuilt(built)) if built.last == last);
    assert_eq!((cluster.metrics(2).snapshot, cluster.metrics(2).purged), (last, last));
    assert_eq!(cluster.metrics(1).snapshot, LogId::ZERO, "other nodes are unaffected");
    assert_eq!(cluster.node(2).disk.terms(), [0_u64; 0]);
}

/// Section 7: a snapshot is taken automatically when the log has grown by a fixed amount.
#[test]
fn section_7_log_growth_triggers_snapshot() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(10),
        tuning: Tuning { snapshot_jitter_percent: 0, ..purging().tuning },
        ..purging()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    for command in 0..35 {
        cluster.write(1, command);
        cluster.settle();
    }
    for id in 1..=3 {
        let metrics = cluster.metrics(id);
        assert!(30 <= metrics.snapshot.index, "node {id} has a snapshot at {}", metrics.snapshot);
        assert!((2..=4).contains(&metrics.counters.snapshots_built));
    }
}

/// Section 7: a snapshot records the index and term of its last entry, for the consistency check of the next
/// append, and the membership as of that entry.
#[test]
fn section_7_snapshot_records_last_entry_and_membership() {
    let mut cluster = with_commands(5, &[]);
    cluster.add_fresh(4);
    cluster.node_mut(1).is_building_slow = true;
    let request = cluster.build_snapshot(1);
    let last = cluster.metrics(1).last;
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.settle();
    cluster.speed_up(1);
    let Some(Reply::SnapshotBuilt(built)) = cluster.reply(request) else { panic!("not built") };
    assert_eq!(built.last, last);
    assert!(!built.membership.membership.is_member(4), "node 4 was added after the snapshot");
    assert!(built.membership.log_id <= built.last);
}

/// Section 7: with everything purged, the consistency check of the next append is against the snapshot's last
/// entry.
#[test]
fn section_7_append_is_checked_against_snapshot() {
    let mut cluster = with_commands(10, &[]);
    let last = cluster.metrics(2).last;
    cluster.build_snapshot(2);
    let term = cluster.term(1);
    let mut ask = |prev| {
        cluster.receive(
            2,
            1,
            Message::new(term, Body::Append { prev, entries: Entries::empty(), commit: 0 }),
        );
        let responses = cluster.intercept(Letter::is_append_response);
        match responses[0].body() {
            Some(Body::AppendResponse { result }) => *result,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask(last), AppendResult::Matched { matched: last.index });
    assert_matches!(ask(LogId::new(last.term, last.index + 1)), AppendResult::Conflict { .. });
}

/// Section 7: the index and term of the last purged entry survive a restart.
#[test]
fn section_7_server_restarts_from_snapshot_and_log() {
    for loses_state in [false, true] {
        let mut cluster = with_commands(10, &[]);
        cluster.build_snapshot(1);
        for command in 10..15 {
            cluster.write(1, command);
        }
        cluster.settle();
        cluster.crash(1);
        if loses_state {
            cluster.node_mut(1).lose_state();
            assert_eq!(cluster.commands(1).len(), 10);
        }
        cluster.restart(1);
        cluster.recover();
        assert_eq!(cluster.commands(1), (0..15).collect::<Vec<_>>());
    }
}

/// Section 7: a leader whose log is fully purged appends after the snapshot's last entry.
#[test]
fn leader_appends_after_full_purge() {
    let mut cluster = with_commands(10, &[]);
    for id in 1..=3 {
        cluster.build_snapshot(id);
        assert_eq!(cluster.terms(id), [0_u64; 0]);
    }
    let request = cluster.write(1, 99);
    cluster.settle();
    assert_eq!(cluster.outcome(request), Outcome::Applied);
    cluster.elect(2);
    assert_eq!(cluster.commands(3).last(), Some(&99));
}

/// 5.4.1 and section 7: a node with an empty log compares candidates against its snapshot's last entry.
#[test]
fn empty_log_is_as_up_to_date_as_snapshot() {
    let mut cluster = with_commands(10, &[3]);
    cluster.build_snapshot(2);
    cluster.crash(1);
    cluster.heal();
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    cluster.settle();
    assert!(!cluster.is_leader(3), "node 3 lacks entries in the snapshot of node 2");
    cluster.elect_until(2);
}

/// Section 7: purged entries are committed, so they match by definition. An append that starts among them is
/// not a conflict: nothing is truncated, and its new entries are appended.
#[test]
fn append_starting_in_purged_prefix_is_not_a_conflict() {
    let mut cluster = with_commands(10, &[]);
    cluster.build_snapshot(2);
    assert_eq!(cluster.metrics(2).purged.index, 12);
    cluster.cut(1, 2);
    cluster.write_many(1, &[10, 11]);
    cluster.settle();
    cluster.heal();
    let log: Entries<Test> = cluster.node(1).view.entries().to_vec().into();
    let term = cluster.term(1);
    for (prev, entries) in [(7, log.slice(8..14)), (0, log.slice(1..4)), (3, log.slice(4..15))] {
        let prev =
            if prev == 0 { LogId::ZERO } else { cluster.node(1).view.id_at(prev).expect("node 1 has it") };
        cluster.receive(2, 1, Message::new(term, Body::Append { prev, entries, commit: 12 }));
    }
    let responses = cluster.intercept(Letter::is_append_response);
    let matched: Vec<_> = responses
        .iter()
        .map(|msg| match msg.body() {
            Some(Body::AppendResponse { result: AppendResult::Matched { matched } }) => *matched,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(matched, [13, 12, 14]);
    assert_eq!((cluster.metrics(2).last.index, cluster.metrics(2).counters.truncations), (14, 0));
}

// ---- sending ----

/// Section 7: a follower that has the entries gets no snapshot, however old its acknowledgement.
#[test]
fn section_7_up_to_date_follower_gets_no_snapshot() {
    let mut cluster = with_commands(30, &[]);
    cluster.build_snapshot(1);
    cluster.elect(1);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!([2, 3].map(|id| cluster.metrics(id).counters.snapshots_installed), [0, 0]);
}

/// Section 7: a new server gets the snapshot even if the log is fully purged and the cluster is idle.
#[test]
fn fresh_learner_gets_snapshot_from_idle_leader() {
    let mut cluster = with_commands(10, &[]);
    cluster.add_fresh(4);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.settle_but(|msg| msg.to == 4);
    cluster.build_snapshot(1);
    assert_eq!(cluster.metrics(1).purged, cluster.metrics(1).last);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), (0..10).collect::<Vec<_>>());
    assert!(cluster.membership(4).is_member(4), "the membership comes with the snapshot");
}

/// Section 7: covers combinations of the purge point and the follower's last index.
#[test]
fn follower_catches_up_from_any_purge_point() {
    for had in [0, 3, 9, 10] {
        for snapshot_at in [1, 5, 10] {
            let mut cluster = with_commands(had, &[]);
            cluster.isolate(&[3]);
            for command in had..10 {
                cluster.write(1, command);
                cluster.settle();
                if command + 1 == snapshot_at {
                    cluster.build_snapshot(1);
                }
            }
            cluster.heal();
            cluster.run(2 * ELECTION_TIMEOUT_MS);
            assert_eq!(
                cluster.commands(3),
                (0..10).collect::<Vec<_>>(),
                "had {had}, snapshot at {snapshot_at}"
            );
        }
    }
}

/// While a snapshot is in flight, appends to that follower pause and the leader retains the entries after the
/// snapshot. Otherwise the follower would need one snapshot after another.
#[test]
fn log_is_retained_while_snapshot_is_in_flight() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(5),
        tuning: Tuning { log_hold_entries_max: 1_000, ..purging().tuning },
        ..purging()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    for command in 0..20 {
        cluster.write(1, command);
        cluster.settle();
    }
    // Node 3 becomes inactive and needs a snapshot, so the leader retains no entries for it.
    cluster.purge_log(1, 10);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    cluster.write(1, 20);
    cluster.run(ELECTION_TIMEOUT_MS);
    cluster.heal();
    cluster.node_mut(3).is_installing_slow = true;
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Snapshot);
    let sent = cluster.metrics(1).purged.index;
    for command in 21..60 {
        cluster.write(1, command);
        cluster.run(10);
    }
    assert!(cluster.metrics(1).snapshot.index > sent + 20, "snapshots are taken meanwhile");
    cluster.speed_up(3);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1, "one snapshot was enough");
    assert_eq!(cluster.commands(3), (0..60).collect::<Vec<_>>());
    cluster.write(1, 60);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).purged.index > sent + 20, "purging resumes after the catch-up");
}

/// A log that is larger than the snapshot is retained only for active peers. A peer that has not responded
/// for two election timeouts gets the snapshot when it returns.
#[test]
fn log_is_not_retained_for_inactive_follower() {
    let config = Config {
        snapshot_after_entries: None,
        tuning: Tuning { log_hold_entries_max: 1_000_000, ..purging().tuning },
        ..purging()
    };
    let mut cluster = Cluster::with_config(3, config);
    cluster.elect(1);
    cluster.isolate(&[3]);
    cluster.write_many(1, &[7; 100]);
    cluster.settle();
    cluster.node_mut(1).is_building_slow = true;
    cluster.build_snapshot(1);
    let (id, image) = cluster.node_mut(1).to_build.pop_front().unwrap();
    let meta = SnapshotMeta { size_bytes: Some(1000), ..image.meta() };
    cluster.node_mut(1).replace_snapshot(image);
    cluster.step(1, Input::SnapshotBuilt { id, meta });
    cluster.settle();
    let metrics = cluster.metrics(1);
    assert!(metrics.purged.index + 100 <= metrics.snapshot.index, "node 3 still counts as active");
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    let metrics = cluster.metrics(1);
    assert_eq!(metrics.purged, metrics.snapshot);
    cluster.heal();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3).len(), 100);
}

#[test]
fn stale_transfer_result_is_ignored() {
    let mut cluster = with_commands(10, &[]);
    let before = cluster.metrics(1);
    let response = InstallSnapshotResponse { term: before.term, installed: Some(12), received: None };
    for response in [Some(response), None] {
        cluster.step(1, Input::SnapshotSent { id: SnapshotId(12_345), response });
    }
    assert_eq!(cluster.metrics(1), before);
}

// ---- receiving ----

/// Section 7: a snapshot that goes beyond the receiver's log, or contradicts it, replaces the whole log.
#[test]
fn section_7_conflicting_snapshot_replaces_log() {
    // Node 3 has stale entries from term 2, while the others continue in term 3.
    for tail in [2, 9, 15] {
        let stale: Vec<Term> = std::iter::once(1).chain([2; 30]).take(1 + tail).collect();
        let mut cluster = Cluster::with_config(3, purging());
        for id in 1..=3 {
            cluster.crash(id);
        }
        let entries = engines::log_of(3, &stale);
        let state = openconsensus::HardState { term: 2, commit: 1, ..Default::default() };
        cluster.node_mut(3).disk = engines::Disk::new(state, entries);
        for id in 1..=3 {
            cluster.node_mut(id).disk.hard_state.term = 2;
            cluster.restart(id);
        }
        cluster.isolate(&[3]);
        cluster.elect(1);
        for command in 0..9 {
            cluster.write(1, command);
            cluster.settle();
        }
        cluster.build_snapshot(1);
        cluster.heal();
        cluster.run(4 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(3), (0..9).collect::<Vec<_>>(), "{tail} leftovers");
        assert!(!cluster.terms(3).contains(&2), "stale entries remain: {:?}", cluster.terms(3));
        assert_eq!(cluster.metrics(3).last, cluster.metrics(1).last);
        cluster.crash(3);
        cluster.restart(3);
        assert!(!cluster.terms(3).contains(&2), "stale entries remain on disk");
        cluster.recover();
    }
}

/// A delayed snapshot rolls back neither the log nor the state.
#[test]
fn snapshot_below_commit_index_is_ignored() {
    let mut cluster = with_commands(10, &[]);
    let before = (cluster.metrics(2).last, cluster.metrics(2).applied, cluster.terms(2));
    let term = cluster.term(1);
    let response = offer(&mut cluster, 2, 1, term, LogId::new(term, 5)).expect("no immediate response");
    assert_eq!(response.installed, Some(before.0.index), "the response reports the node's progress");
    assert_eq!((cluster.metrics(2).last, cluster.metrics(2).applied, cluster.terms(2)), before);
}

/// A restarted node has no partial data from an interrupted transfer, but can still report whether it has
/// installed the snapshot.
#[test]
fn continuation_of_unknown_transfer_is_rejected() {
    let mut cluster = with_commands(3, &[]);
    let (term, last) = (cluster.term(2), cluster.metrics(2).last);
    let continuation = SnapshotPart { transfer: 7, start: 100, is_offset_probe: false };
    let offset_probe = SnapshotPart { transfer: 7, start: 0, is_offset_probe: true };
    for part in [continuation, offset_probe] {
        for (last, installed) in [(LogId::new(term, 50), None), (last, Some(last.index))] {
            let response = offer_part(&mut cluster, 2, (1, term), last, part).expect("no immediate response");
            assert_eq!((response.installed, response.received), (installed, None));
        }
    }
    assert!(!cluster.metrics(2).is_installing_snapshot);
}

/// Section 7: the snapshot's membership is authoritative, so a voter installs a snapshot in which it is a
/// learner.
#[test]
fn snapshot_that_demotes_receiver_is_installed() {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.elect(1);
    cluster.isolate(&[3]);
    let request = cluster.change(1, MembershipChange::Demote(BTreeSet::from([3])));
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::MembershipChanged { .. }));
    cluster.write(1, 7);
    cluster.settle();
    cluster.build_snapshot(1);
    assert!(cluster.metrics(3).is_voter());
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3), [7]);
    assert!(!cluster.metrics(3).is_voter());
}

/// Section 7: installing and applying are serialized, so each entry is applied exactly once, even if applies
/// were in flight.
#[test]
fn install_waits_for_pending_applies() {
    let mut cluster = with_commands(5, &[]);
    cluster.node_mut(3).is_machine_slow = true;
    cluster.write(1, 5);
    cluster.settle();
    assert_eq!(cluster.node(3).to_do.len(), 1, "the entry is queued for the state machine");
    cluster.isolate(&[3]);
    for command in 6..20 {
        cluster.write(1, command);
        cluster.settle();
    }
    cluster.build_snapshot(1);
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.node(3).to_do.len(), 2, "the snapshot is queued after the entry");
    cluster.speed_up(3);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(3), (0..20).collect::<Vec<_>>());
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1);
}

/// Section 7: a node does not campaign while its state is being replaced.
#[test]
fn node_does_not_campaign_during_install() {
    let mut cluster = with_commands(10, &[3]);
    cluster.build_snapshot(1);
    cluster.node_mut(3).is_installing_slow = true;
    cluster.heal();
    cluster.run(ELECTION_TIMEOUT_MS);
    assert!(cluster.node(3).installing.is_some());
    cluster.isolate(&[3]);
    let term = cluster.term(3);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    cluster.step(3, Input::ForceCampaign);
    assert_eq!(cluster.term(3), term);
}

/// A request fails if there is nothing to snapshot. Concurrent requests share one build.
#[test]
fn every_snapshot_request_gets_a_reply() {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.add_fresh(4);
    let request = cluster.build_snapshot(4);
    assert_matches!(cluster.reply(request), Some(Reply::SnapshotFailed(SnapshotError::Empty)));
    cluster.node_mut(1).is_building_slow = true;
    let (first, second) = (cluster.build_snapshot(1), cluster.build_snapshot(1));
    assert_eq!(cluster.node(1).to_build.len(), 1);
    cluster.speed_up(1);
    for request in [first, second] {
        assert_matches!(cluster.reply(request), Some(Reply::SnapshotBuilt(_)));
    }
}

//! Known bugs in snapshots and log compaction.

use std::assert_matches;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply, SnapshotEffect, SnapshotId};
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{
    Config, Entries, HardState, Index, InstallSnapshot, InstallSnapshotResponse, LogId, MembershipAt,
    MembershipChange, Message, Payload, SnapshotMeta, SnapshotPolicy, Term, Tuning,
};
use openconsensus_internal_tests::engines::{
    Cluster, Disk, ELECTION_TIMEOUT_MS, Image, Letter, Outcome, Test, What, command_at, log_of, nodes,
};

use super::common::{append_response, meta, purging};
use super::network::{Network, in_all_delivery_modes};
use super::standalone::Standalone;

/// A cluster led by node 1, with `count` commands applied on all but the `isolated` nodes.
fn with_commands(
    network: &mut Network,
    voters: u64,
    config: Config,
    count: u64,
    isolated: &[u64],
) -> Cluster {
    let mut cluster = Cluster::with_config(voters, config);
    network.elect(&mut cluster, 1);
    cluster.isolate(isolated);
    for command in 0..count {
        cluster.write(1, command);
        network.settle(&mut cluster);
    }
    cluster
}

/// A snapshot message from node 1 for a `log_of` log whose entries from index 2 on have the term of `last`.
fn snapshot_message(to: u64, term: Term, last: LogId) -> Letter {
    let commands = (2..=last.index).map(|index| LogId::new(last.term, index));
    let mut image = Image { commands: commands.map(|id| (id, command_at(id))).collect(), ..Image::default() };
    image.applied.last_applied = last;
    image.applied.membership = meta(last).membership;
    image_message(to, term, image, 1)
}

/// A snapshot message from node 1 that carries `image`.
fn image_message(to: u64, term: Term, image: Image, id: u64) -> Letter {
    let request = InstallSnapshot {
        recipient: openconsensus::wire::Recipient::default(),
        term,
        leader: 1,
        meta: image.meta(),
        part: Default::default(),
    };
    Letter { from: 1, to, what: What::Snapshot { id: SnapshotId(id), request, image: Box::new(image) } }
}

/// Runs until a snapshot is sent, and intercepts it. All other messages are delivered.
fn catch_snapshot(cluster: &mut Cluster) -> Letter {
    for _ in 0..100 {
        if let Some(msg) = cluster.intercept(Letter::is_snapshot).pop() {
            return msg;
        }
        cluster.time_out(1);
        for _ in 0..10 {
            let others = cluster.intercept(|msg| !msg.is_snapshot());
            others.into_iter().for_each(|msg| cluster.deliver(msg));
        }
    }
    panic!("no snapshot is sent:\n{}", cluster.describe());
}

/// Offers a snapshot to node `id` and returns its immediate response.
fn offer(cluster: &mut Cluster, id: u64, snapshot: InstallSnapshot<Test>) -> InstallSnapshotResponse {
    let request = cluster.request();
    cluster.step(id, Input::InstallSnapshot { request, snapshot });
    match cluster.reply(request) {
        Some(Reply::InstallFinished(response)) => *response,
        other => panic!("expected an immediate response, got {other:?}"),
    }
}

// ---- entries that conflict with a snapshot ----

/// Node 3 has uncommitted entries of term 1 up to `leftover`. Nodes 1 and 2 diverge from it after index 5.
/// Node 1 leads, with an empty log and a snapshot up to index 11.
fn with_leftovers(leftover: usize) -> Cluster {
    let mut cluster = Cluster::with_config(3, purging());
    for id in 1..=3 {
        cluster.crash(id);
        let (term, terms) = match id {
            3 => (1, vec![1; leftover]),
            _ => (2, [[1; 5], [2; 5]].concat()),
        };
        let state = HardState { term, voted_for: None, commit: 1, ..HardState::default() };
        cluster.node_mut(id).disk = Disk::new(state, log_of(3, &terms));
        cluster.restart(id);
    }
    cluster.isolate(&[3]);
    cluster.elect(1);
    cluster.build_snapshot(1);
    assert_eq!((cluster.metrics(1).purged.index, cluster.terms(1)), (11, vec![]));
    cluster
}

/// hashicorp/raft#697, databendlabs/openraft#559 and #753, RedisLabs/raft#49, etcd-io/etcd#10358.
///
/// A follower installed a snapshot but kept its conflicting entries at and after the snapshot's index. The
/// next append did not match, so the leader resent the snapshot forever. Here a log that conflicts with the
/// snapshot's last entry is discarded entirely (Raft paper, section 7).
#[test]
fn snapshot_discards_conflicting_log() {
    in_all_delivery_modes(|network| {
        for leftover in [5, 8, 10, 11, 12, 20] {
            let mut cluster = with_leftovers(leftover);
            cluster.heal();
            network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.metrics(3).last, cluster.metrics(1).last, "{leftover} entries before");
            assert_eq!(cluster.terms(3), [0_u64; 0], "{leftover} entries before");
            assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1, "one is enough");
            cluster.recover();
        }
    });
}

/// hashicorp/raft#704, RedisLabs/raft#49.
///
/// The same bug with a crash: the snapshot was installed while the conflicting entries were still on disk.
/// After a restart, the node campaigned with them and replicated them. Here they are durably removed before
/// the install starts.
#[test]
fn conflicting_log_stays_discarded_after_crash_during_install() {
    for leftover in [8, 11, 20] {
        for completed in 0..6 {
            let mut cluster = with_leftovers(leftover);
            cluster.slow_disk(3);
            cluster.heal();
            cluster.run(ELECTION_TIMEOUT_MS);
            for _ in 0..completed {
                if cluster.has_writes(3) {
                    cluster.complete_write(3);
                }
            }
            let node = cluster.node(3);
            let is_cut = node.disk.last().index < 11 || node.disk.purged.index == 11;
            assert!(is_cut || node.snapshot_index() == 0, "installed over {:?}", node.disk.terms());
            cluster.crash(3);
            cluster.restart(3);
            let is_installed = cluster.node(3).snapshot_index() > 0;
            assert!(!is_installed || cluster.terms(3).is_empty(), "{:?}", cluster.terms(3));
            cluster.speed_up(3);
            cluster.recover();
            assert!(!cluster.terms(3).contains(&1));
        }
    }
}

// ---- snapshots that come late or early ----

/// etcd-io/etcd#1763, camunda/zeebe#6092, databendlabs/openraft#560, rabbitmq/ra#508.
///
/// A delayed snapshot reached a follower that had moved past it. The follower rolled back its log and state,
/// losing acknowledged entries. Here a snapshot at or below the commit index changes nothing, and the
/// response reports the commit index.
#[test]
fn stale_snapshot_changes_nothing() {
    in_all_delivery_modes(|network| {
        let mut cluster = with_commands(network, 3, Config::default(), 3, &[]);
        cluster.build_snapshot(1);
        let old = cluster.node(1).snapshot.clone().expect("it was built");
        cluster.node_mut(2).is_machine_slow = true;
        for command in 3..7 {
            cluster.write(1, command);
            network.settle(&mut cluster);
        }
        let before = cluster.metrics(2);
        assert!(before.applied.index < before.committed, "some of it is not applied yet");
        let term = cluster.term(1);
        for id in [71, 72] {
            cluster.deliver(image_message(2, term, old.clone(), id));
            let responses = cluster.intercept(|msg| matches!(msg.what, What::SnapshotAnswer { .. }));
            let What::SnapshotAnswer { response: Some(response), .. } = responses[0].what else {
                panic!("{responses:?}")
            };
            assert_eq!(response.installed, Some(before.committed), "the response reports the commit index");
        }
        let after = cluster.metrics(2);
        assert_eq!(
            (after.last, after.committed, after.applied),
            (before.last, before.committed, before.applied)
        );
        assert_eq!(after.counters.snapshots_installed, 0);
        cluster.speed_up(2);
        network.settle(&mut cluster);
        assert_eq!(cluster.commands(2), (0..7).collect::<Vec<_>>());
    });
}

/// databendlabs/openraft#560.
///
/// The same bug with a snapshot that ends after the commit index but within the log: the acknowledged suffix
/// was truncated. Here entries after a matching snapshot are kept (Raft paper, section 7).
#[test]
fn matching_snapshot_keeps_log_suffix() {
    let terms = [1, 2, 2, 2, 2, 2];
    for end in 2..=6 {
        let mut cluster = Cluster::with_logs(3, &[(1, &terms), (2, &terms), (3, &terms)]);
        let last = LogId::new(2, end);
        cluster.deliver(snapshot_message(3, 2, last));
        let metrics = cluster.metrics(3);
        assert_eq!((metrics.purged, metrics.last, metrics.stable), (last, LogId::new(2, 6), 6));
        cluster.crash(3);
        cluster.restart(3);
        assert_eq!(cluster.metrics(3).last, LogId::new(2, 6), "also on the disk");
        cluster.lose_all();
        cluster.recover();
    }
}

/// camunda/zeebe#10202 and #4451, RATIS-2056, RATIS-1305, RATIS-2507, RedisLabs/redisraft#43.
///
/// The log ended at 50 and the snapshot at 65. The log was kept, so an append at 66 left a gap. The append
/// was rejected, or the node crashed on its next start, or as leader it could not send 51 to 65. Here the log
/// is emptied and restarts after the snapshot, even if a crash separates the two steps.
#[test]
fn snapshot_beyond_log_leaves_no_gap() {
    in_all_delivery_modes(|network| {
        for completed in [None, Some(0), Some(1), Some(2)] {
            let mut cluster = with_commands(network, 5, purging(), 50, &[]);
            cluster.isolate(&[4, 5]);
            for command in 50..65 {
                cluster.write(1, command);
                network.settle(&mut cluster);
            }
            cluster.build_snapshot(1);
            let snapshot = cluster.metrics(1).snapshot;
            // Node 5 keeps lagging; node 4 gets the snapshot.
            cluster.heal();
            cluster.isolate(&[5]);
            if let Some(completed) = completed {
                cluster.slow_disk(4);
                network.run(&mut cluster, ELECTION_TIMEOUT_MS);
                for _ in 0..completed {
                    if cluster.has_writes(4) {
                        cluster.complete_write(4);
                    }
                }
                cluster.crash(4);
                cluster.restart(4);
                cluster.speed_up(4);
            }
            network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
            assert_eq!((cluster.metrics(4).purged, cluster.metrics(4).last), (snapshot, snapshot));
            let next = cluster.write(1, 65);
            network.settle(&mut cluster);
            assert_eq!(cluster.outcome(next), Outcome::Applied);
            assert_eq!(cluster.node(4).view.id_at(snapshot.index + 1), Some(cluster.metrics(1).last));
            // As leader, node 4 catches up node 5.
            cluster.crash(4);
            cluster.restart(4);
            cluster.crash(1);
            cluster.heal();
            cluster.elect_until(4);
            network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(5), (0..66).collect::<Vec<_>>());
        }
    });
}

/// databendlabs/openraft (fix eed681d5), eBay/NuRaft#407, RedisLabs/redisraft#449.
///
/// A snapshot was installed while entries were being applied. The apply task then reset the applied index, or
/// reapplied entries on top of the restored state. Here both go through one queue, and nothing is queued
/// after a pending snapshot, whatever commits meanwhile.
#[test]
fn install_does_not_race_with_apply() {
    let terms: Vec<Term> = std::iter::once(1).chain([2; 19]).collect();
    let mut cluster = Cluster::with_logs(3, &[(1, &terms), (2, &terms), (3, &terms)]);
    cluster.node_mut(3).is_machine_slow = true;
    let commit = |cluster: &mut Cluster, commit: Index| {
        let body = Body::Append { prev: LogId::new(2, 20), entries: Entries::empty(), commit };
        cluster.receive(3, 1, Message::new(2, body));
        cluster.lose_all();
    };
    commit(&mut cluster, 8);
    assert_eq!(cluster.node(3).to_do.len(), 1, "being applied");
    cluster.deliver(snapshot_message(3, 2, LogId::new(2, 15)));
    assert_eq!(cluster.node(3).to_do.len(), 2, "the snapshot is queued after the entries");
    commit(&mut cluster, 20);
    assert_eq!(cluster.node(3).to_do.len(), 2, "nothing is queued after the snapshot");
    cluster.speed_up(3);
    let expected: Vec<u64> = (2..=20).map(|index| command_at(LogId::new(2, index))).collect();
    assert_eq!(cluster.commands(3), expected, "each command is applied once");
    assert_eq!(cluster.metrics(3).applied, LogId::new(2, 20));
    cluster.lose_all();
}

// ---- sending ----

/// databendlabs/openraft#1828 (#1830).
///
/// An idle leader had purged its whole log and did not know a follower's progress. It had no entry to probe
/// with, an off-by-one comparison ruled out a snapshot, and its heartbeats suppressed elections. Here probing
/// ends at the purge point and falls back to a snapshot.
#[test]
fn fully_purged_leader_sends_snapshot_to_unprobed_peer() {
    in_all_delivery_modes(|network| {
        // Purged to the last entry, to those right before it, and not at all.
        for kept in [0, 1, 2, 11, 12, 100] {
            let config = Config {
                log_keep_entries: kept,
                tuning: Tuning { log_hold_entries_max: kept, ..Tuning::default() },
                ..Config::default()
            };
            let mut cluster = with_commands(network, 3, config, 10, &[]);
            cluster.add_fresh(4);
            cluster.change(1, MembershipChange::AddLearners(nodes([4])));
            network.settle_but(&mut cluster, |msg| msg.to == 4);
            cluster.build_snapshot(1);
            let last = cluster.metrics(1).last.index;
            assert_eq!(cluster.metrics(1).purged.index, last.saturating_sub(kept));
            network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(4), (0..10).collect::<Vec<_>>(), "{kept} entries kept");
            // Repeat with a peer that is reported unreachable.
            cluster.isolate(&[3]);
            cluster.write(1, 10);
            network.settle(&mut cluster);
            cluster.build_snapshot(1);
            cluster.step(1, Input::Unreachable { peer: 3 });
            cluster.heal();
            network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(3), (0..=10).collect::<Vec<_>>(), "{kept} entries kept");
        }
    });
}

/// databendlabs/openraft#1706, RATIS-1241, RATIS-1305, vesoft-inc/nebula#1241 and #5240.
///
/// While a follower installed a snapshot, the leader purged the entries after it, so the follower needed
/// another one, indefinitely. Here the entries after an in-flight snapshot are retained.
#[test]
fn slow_install_needs_no_second_snapshot() {
    in_all_delivery_modes(|network| {
        let config = Config {
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(5),
            tuning: Tuning { log_hold_entries_max: 1_000, ..purging().tuning },
            ..purging()
        };
        let mut cluster = with_commands(network, 3, config, 20, &[3]);
        // The leader retains nothing for a silent peer that needs a snapshot anyway.
        cluster.purge_log(1, 10);
        network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
        cluster.write(1, 20);
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        let snapshot = {
            cluster.heal();
            catch_snapshot(&mut cluster)
        };
        let purged = cluster.metrics(1).purged;
        for command in 21..60 {
            cluster.write(1, command);
            network.run(&mut cluster, 20);
        }
        assert!(cluster.metrics(1).snapshot.index > purged.index + 30, "later ones were built");
        assert_eq!(cluster.metrics(1).purged, purged, "the log was not purged further");
        cluster.deliver(snapshot);
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(3), (0..60).collect::<Vec<_>>());
        assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1);
    });
}

/// databendlabs/openraft (fix 1a781e1b), vesoft-inc/nebula#5240.
///
/// The latest snapshot was older than the purge point, so neither it nor the log could catch up a follower.
/// Here only entries covered by a snapshot are purged, and a node that starts in that state builds a snapshot
/// first.
#[test]
fn leader_rebuilds_snapshot_older_than_purge_point() {
    in_all_delivery_modes(|network| {
        let mut cluster = with_commands(network, 3, purging(), 10, &[]);
        cluster.build_snapshot(1);
        assert_eq!(cluster.metrics(1).purged, cluster.metrics(1).last);
        cluster.crash(1);
        cluster.node_mut(1).snapshot = None;
        cluster.restart(1);
        cluster.elect_until(1);
        assert!(cluster.metrics(1).purged.index <= cluster.metrics(1).snapshot.index);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(4), (0..10).collect::<Vec<_>>());
    });
}

/// databendlabs/openraft (fix cf4badd0), etcd-io/etcd#2624.
///
/// Entries were purged between the decision to send them and the read. The "not found" error killed the
/// replication task, or a short read was taken for the end of the log. Here the leader re-evaluates and sends
/// a snapshot. Entries read before the purge are not sent once their predecessor is gone.
#[test]
fn purge_during_log_read_falls_back_to_snapshot() {
    for finds in [0, 3, 19] {
        let mut standalone = Standalone::leader(
            20,
            Config { tuning: Tuning { tail_bytes_max: 0, ..purging().tuning }, ..purging() },
        );
        let term = standalone.term();
        standalone
            .receive_append_response(2, AppendResult::Conflict { rejected: 20, hint: LogId::new(1, 1) });
        standalone.receive_append_response(2, AppendResult::Matched { matched: 1 });
        let read = standalone.reads.pop().expect("old entries are read from the disk");
        assert_eq!(read.range.start, 2);
        let found = standalone.disk.read(2..2 + finds, u64::MAX);
        // The other peer acknowledges everything, so the entries are applied, snapshotted and purged.
        standalone.receive_append_response(3, AppendResult::Matched { matched: 21 });
        standalone.build_snapshot();
        assert_eq!(standalone.disk.purged, LogId::new(term, 21));
        standalone.messages.clear();
        standalone.step(Input::LogRead { read: read.id, entries: found });
        let is_append = |(peer, message): &(u64, Message<Test>)| {
            *peer == 2 && matches!(message.body, Body::Append { .. })
        };
        assert!(!standalone.messages.iter().any(is_append), "{:?}", standalone.messages);
        let is_sent = |effect: &SnapshotEffect<Test>| matches!(effect, SnapshotEffect::Send { peer: 2, .. });
        assert!(standalone.snapshots.iter().any(is_sent), "found {finds}: {:?}", standalone.snapshots);
    }
}

/// etcd-io/etcd#10225, dgraph-io/dgraph#2707, tikv/tikv#2341, RedisLabs/raft#162.
///
/// A follower was killed during a snapshot transfer, or failed to install it. The leader stayed in the
/// snapshot state although the follower responded to heartbeats. Here the driver reports the end of every
/// transfer, and the next one starts over.
#[test]
fn interrupted_snapshot_is_resent() {
    in_all_delivery_modes(|network| {
        for fails_first in [false, true] {
            let mut cluster = with_commands(network, 3, purging(), 10, &[3]);
            cluster.build_snapshot(1);
            cluster.heal();
            let snapshot = catch_snapshot(&mut cluster);
            cluster.node_mut(3).is_installing_slow = true;
            cluster.deliver(snapshot.clone());
            if fails_first {
                cluster.fail_installing(3);
            } else {
                cluster.crash(3);
                cluster.restart(3);
            }
            cluster.node_mut(3).is_installing_slow = false;
            assert!(cluster.commands(3).is_empty(), "a partial install leaves no state");
            network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(3), (0..10).collect::<Vec<_>>());
            assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Replicate);
            // The first one arrives once more.
            cluster.deliver(snapshot);
            network.settle(&mut cluster);
            assert_eq!(cluster.commands(3), (0..10).collect::<Vec<_>>());
        }
    });
}

/// etcd-io/raft#110, and its test data snapshot_succeed_via_app_resp and
/// snapshot_succeed_via_app_resp_behind.
///
/// A follower obtained a snapshot at index 11 elsewhere. The leader kept waiting for its own at 12, although
/// it still had entry 12. Here any acknowledgement that the log can continue from ends the snapshot state,
/// and the rest is sent without waiting for a write.
#[test]
fn ack_within_log_ends_snapshot_state() {
    for lacks in [0, 1, 2] {
        let config = Config {
            log_keep_entries: 2,
            tuning: Tuning { log_hold_entries_max: 2, ..Tuning::default() },
            ..Config::default()
        };
        let mut cluster = Cluster::with_config(3, config);
        cluster.elect(1);
        cluster.isolate(&[3]);
        let mut other_snapshot = None;
        for command in 0..10 {
            cluster.write(1, command);
            cluster.settle();
            if command + lacks == 9 {
                cluster.build_snapshot(2);
                other_snapshot = cluster.node(2).snapshot.clone();
            }
        }
        cluster.build_snapshot(1);
        assert_eq!((cluster.metrics(1).snapshot.index, cluster.metrics(1).purged.index), (12, 10));
        cluster.heal();
        let _dropped = catch_snapshot(&mut cluster);
        assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Snapshot);
        let term = cluster.term(1);
        cluster.deliver(image_message(3, term, other_snapshot.expect("it was built"), 99));
        cluster.lose_all();
        let result = AppendResult::Matched { matched: 12 - lacks };
        cluster.receive(1, 3, Message::new(term, Body::AppendResponse { result }));
        cluster.settle();
        assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Replicate, "lacks {lacks}");
        assert_eq!(cluster.commands(3), (0..10).collect::<Vec<_>>(), "lacks {lacks}");
    }
}

// ---- receiving ----

/// databendlabs/openraft (fixes 2eccb9e1 and eee8e534), logcabin/logcabin#174, camunda/zeebe#19862.
///
/// A snapshot's last chunk was redelivered after the install. It opened a new, empty snapshot, which
/// overwrote the state. Here a snapshot is one stream, and a repeated offer gets a response without its data
/// being read.
#[test]
fn repeated_snapshot_is_not_reinstalled() {
    let mut cluster = with_leftovers(5);
    cluster.heal();
    let snapshot = catch_snapshot(&mut cluster);
    let What::Snapshot { request, .. } = snapshot.what.clone() else { panic!("{snapshot:?}") };
    cluster.deliver(snapshot);
    cluster.settle();
    let state = cluster.commands(3);
    assert!(!state.is_empty());
    for _ in 0..2 {
        // Offer the metadata only.
        let response = offer(&mut cluster, 3, request.clone());
        assert_eq!(response.installed, Some(request.meta.last.index));
    }
    assert_eq!(cluster.metrics(3).counters.snapshots_installed, 1);
    assert_eq!(cluster.commands(3), state);
}

/// camunda/zeebe#19862, logcabin/logcabin#174.
///
/// Chunks of two snapshots, from one leader or two, were written to the same file. Here the second snapshot
/// is rejected while the first is being installed, and its leader retries later.
#[test]
fn concurrent_snapshots_do_not_mix() {
    in_all_delivery_modes(|network| {
        for changes_leader in [false, true] {
            let mut cluster = with_commands(network, 5, purging(), 10, &[5]);
            for id in 1..=4 {
                cluster.build_snapshot(id);
            }
            cluster.heal();
            let first = catch_snapshot(&mut cluster);
            cluster.node_mut(5).is_installing_slow = true;
            cluster.deliver(first);
            assert!(cluster.node(5).installing.is_some());
            let next = if changes_leader {
                cluster.isolate(&[1]);
                cluster.skip(ELECTION_TIMEOUT_MS);
                cluster.step(2, Input::ForceCampaign);
                network.settle(&mut cluster);
                2
            } else {
                1
            };
            for command in 10..20 {
                cluster.write(next, command);
                network.settle(&mut cluster);
            }
            cluster.build_snapshot(next);
            // The current leader offers a newer snapshot during the first install.
            let image = cluster.node(next).snapshot.clone().expect("it was built");
            let request = InstallSnapshot {
                recipient: openconsensus::wire::Recipient::default(),
                term: cluster.term(next),
                leader: next,
                meta: image.meta(),
                part: Default::default(),
            };
            let response = offer(&mut cluster, 5, request);
            assert_eq!(response.installed, None, "rejected until the first install ends");
            cluster.speed_up(5);
            network.run(&mut cluster, 4 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(5), (0..20).collect::<Vec<_>>());
        }
    });
}

/// etcd-io/etcd#10864 and #9498, tikv/raft-rs#269.
///
/// A voter demoted during a partition rejected every snapshot because "a voter cannot become a learner". Or a
/// new node rejected a snapshot whose membership was new to it. Here the membership in a leader's snapshot is
/// authoritative.
#[test]
fn snapshot_membership_overrides_local_one() {
    in_all_delivery_modes(|network| {
        let learner = |cluster: &Cluster| {
            let membership = cluster.membership(3);
            membership.is_member(3) && !membership.is_voter(3)
        };
        // Node 3 is demoted; or removed and re-added; or the same, and a new node 4 is added.
        for changes in [
            vec![MembershipChange::Demote(BTreeSet::from([3]))],
            vec![MembershipChange::Remove(BTreeSet::from([3])), MembershipChange::AddLearners(nodes([3]))],
            vec![
                MembershipChange::Remove(BTreeSet::from([3])),
                MembershipChange::AddLearners(nodes([3])),
                MembershipChange::AddLearners(nodes([4])),
            ],
        ] {
            let mut cluster = with_commands(network, 3, purging(), 1, &[3]);
            cluster.add_fresh(4);
            cluster.isolate(&[3]);
            for change in changes {
                let request = cluster.change(1, change);
                network.settle_but(&mut cluster, |msg| msg.to == 4);
                assert_matches!(cluster.reply(request), Some(Reply::MembershipChanged { .. }));
            }
            cluster.write(1, 7);
            network.settle_but(&mut cluster, |msg| msg.to == 4);
            cluster.build_snapshot(1);
            assert!(cluster.metrics(3).is_voter(), "node 3 still considers itself a voter");
            cluster.heal();
            network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
            assert_eq!(cluster.commands(3), [0, 7]);
            assert!(learner(&cluster), "{}", cluster.membership(3));
            let fresh = if cluster.membership(1).is_member(4) { vec![0, 7] } else { vec![] };
            assert_eq!(cluster.commands(4), fresh);
        }
    });
}

// ---- purge boundaries ----

/// sofastack/sofa-jraft#1156 and #1128, databendlabs/openraft (fix cc8af8cd).
///
/// Purging the whole log lost the last entry's term, so the next append referred to "index 50002 of term 0",
/// which no follower had. Here the last purged log id is kept, in memory and on disk.
#[test]
fn last_purged_term_is_kept() {
    in_all_delivery_modes(|network| {
        for restarts in [false, true] {
            let mut cluster = with_commands(network, 3, purging(), 10, &[]);
            for id in 1..=3 {
                cluster.build_snapshot(id);
                assert_eq!(cluster.terms(id), [0_u64; 0]);
                if restarts {
                    cluster.crash(id);
                    cluster.restart(id);
                }
                assert_ne!(cluster.metrics(id).purged.term, 0);
                assert_eq!(cluster.metrics(id).purged, cluster.metrics(id).last);
            }
            cluster.elect_until(2);
            let request = cluster.write(2, 99);
            network.settle(&mut cluster);
            assert_eq!(cluster.outcome(request), Outcome::Applied);
            assert_eq!(cluster.metrics(1).last, cluster.metrics(2).last);
            let counters = [1, 2, 3].map(|id| cluster.metrics(id).counters.snapshots_installed);
            assert_eq!(counters, [0; 3], "no node needed a snapshot");
        }
    });
}

/// databendlabs/openraft (fixes cc8af8cd and b390356f).
///
/// "Nothing purged" and "purged up to the first entry" had the same value, so the first entry was never sent.
/// Here the log starts at index 1, and `LogId::ZERO` stands for the position before it.
#[test]
fn unpurged_log_keeps_first_entry() {
    in_all_delivery_modes(|network| {
        let config = Config {
            log_keep_entries: 0,
            tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
            ..Config::default()
        };
        let mut cluster = Cluster::with_config(3, config);
        network.elect(&mut cluster, 1);
        assert_eq!(cluster.metrics(1).purged, LogId::ZERO);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        network.run(&mut cluster, ELECTION_TIMEOUT_MS);
        let first = cluster.node(4).view.at(1).expect("the first entry was sent");
        assert_matches!(first.payload, Payload::Membership(_));
        assert_eq!(cluster.metrics(4).counters.snapshots_installed, 0);
        // An empty node matches an append at `LogId::ZERO`.
        cluster.add_fresh(5);
        let body = Body::Append { prev: LogId::ZERO, entries: Entries::empty(), commit: 0 };
        let append = Message::new(cluster.term(1), body);
        assert_eq!(append_response(&mut cluster, 5, 1, append), AppendResult::Matched { matched: 0 });
        cluster.crash(5);
        cluster.restart(5);
    });
}

// ---- invalid snapshots ----

/// databendlabs/openraft#1892, #1894 and #1930.
///
/// A snapshot left over from an earlier cluster was accepted, although its last term exceeded its sender's,
/// or it had a higher index but a lower term than the committed entry. The log's terms were then out of
/// order, and a probe crashed much later. Here a snapshot is validated first: terms of committed entries
/// never decrease.
#[test]
fn impossible_snapshot_is_rejected() {
    let terms = [1, 3, 3, 3];
    let mut cluster = Cluster::with_logs(3, &[(1, &terms), (2, &terms), (3, &terms)]);
    cluster.elect(1);
    let (term, committed) = (cluster.term(1), cluster.metrics(2).last);
    assert_eq!((term, committed, cluster.committed(2)), (4, LogId::new(4, 5), 5));
    let impossible = [
        // A term that the sender has not reached.
        LogId::new(term + 1, 50),
        // A higher index but a lower term than the committed entry.
        LogId::new(2, 50),
        LogId::new(term - 1, 6),
        // A conflict with a committed entry, or a higher term at a lower index.
        LogId::new(3, 5),
        LogId::new(4, 4),
        LogId::new(4, 0),
    ];
    for last in impossible {
        for leader in [1, 9] {
            let before = (cluster.metrics(2).last, cluster.metrics(2).applied, cluster.terms(2));
            let membership = MembershipAt { log_id: LogId::new(1, 1), ..meta(last).membership };
            let request = InstallSnapshot {
                recipient: openconsensus::wire::Recipient::default(),
                term,
                leader,
                meta: SnapshotMeta { membership, ..meta(last) },
                part: Default::default(),
            };
            let response = offer(&mut cluster, 2, request);
            assert_eq!(response.installed, None, "{last} of {leader}");
            let after = (cluster.metrics(2).last, cluster.metrics(2).applied, cluster.terms(2));
            assert_eq!(after, before, "{last} of {leader}");
        }
    }
    let own = InstallSnapshot {
        recipient: openconsensus::wire::Recipient::default(),
        term: term + 1,
        leader: 2,
        meta: meta(LogId::new(term, 50)),
        part: Default::default(),
    };
    assert_eq!(offer(&mut cluster, 2, own).installed, None, "a snapshot from the node itself is rejected");
    cluster.recover();
}

/// matrixorigin/matrixone#24966 and #24920.
///
/// The membership of index 40 was stored in a snapshot at 900 and labelled 900, so it overrode later ones.
/// Here a membership keeps its own log id, a snapshot holds the one effective at its last entry, and a
/// snapshot with a later one is rejected.
#[test]
fn snapshot_membership_keeps_its_log_id() {
    in_all_delivery_modes(|network| {
        let mut cluster = with_commands(network, 3, purging(), 2, &[3]);
        cluster.add_fresh(4);
        cluster.change(1, MembershipChange::AddLearners(nodes([4])));
        network.settle(&mut cluster);
        let membership_id = cluster.metrics(1).membership.log_id;
        for command in 2..10 {
            cluster.write(1, command);
            network.settle(&mut cluster);
        }
        cluster.build_snapshot(1);
        cluster.heal();
        network.run(&mut cluster, 2 * ELECTION_TIMEOUT_MS);
        let installed = cluster.node(3).snapshot.clone().expect("it was installed");
        assert_eq!(installed.applied.membership.log_id, membership_id, "the membership keeps its own log id");
        assert_eq!(cluster.metrics(3).membership.log_id, membership_id);
        cluster.crash(3);
        cluster.restart(3);
        assert_eq!(cluster.metrics(3).membership.log_id, membership_id);
        let term = cluster.term(1);
        for log_id in [LogId::new(term, 60), LogId::new(term + 1, 2)] {
            let last = LogId::new(term, 50);
            let membership = MembershipAt { log_id, ..meta(last).membership };
            let request = InstallSnapshot {
                recipient: openconsensus::wire::Recipient::default(),
                term,
                leader: 1,
                meta: SnapshotMeta { membership, ..meta(last) },
                part: Default::default(),
            };
            assert_eq!(offer(&mut cluster, 3, request).installed, None, "{log_id}");
        }
    });
}

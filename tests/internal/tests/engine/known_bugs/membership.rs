//! Known membership bugs: changes that split a cluster, stall it, or are left unfinished.

use std::assert_matches;

use openconsensus::engine::{Input, Reply};
use openconsensus::monitoring::ProgressName;
use openconsensus::wire::{AppendResult, Body};
use openconsensus::{
    ChangeMembershipError, Config, InitializeError, LogId, MembershipChange, Message, RoleName,
    TransferError, Tuning,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, Outcome, nodes};

use super::common::{
    campaign_but, change_error, granted, heartbeats, ids, is_changed, is_commit, purging, request_vote,
    with_learners,
};
use super::variations::in_all_variations;

/// The single-server membership change bug found in 2015. One leader's addition reached only a minority. The
/// next leader immediately committed a removal, and the first then returned and committed its addition with a
/// disjoint quorum. Here a leader starts no change until it has committed an entry of its own term.
///
/// raft-dev, "bug in single-server membership changes" (2015); `hydro-project/hydro#3192`,
/// `atomix/copycat#23`, `AxonIQ/axon-server-se#120`, `databendlabs/openraft#2051`, `baidu/braft#182`; thesis
/// 4.1 with its correction.
#[test]
fn leader_commits_in_own_term_before_changing_membership() {
    in_all_variations(
        || with_learners(4, [5]),
        |sim| {
            sim.change(1, MembershipChange::Promote(ids([5])));
            sim.settle_but(|msg| msg.is_append() && msg.to != 5);
            sim.check_baseline(|cluster| assert_eq!(cluster.membership(1).voters(), &ids(1..=5)));
            sim.skip(ELECTION_TIMEOUT_MS);
            sim.step(1, Input::Timeout);
            // Node 2 is elected by 2, 3 and 4 and immediately tries to remove node 1.
            let is_far = |msg: &Letter| [1, 5].contains(&msg.to) || [1, 5].contains(&msg.from);
            sim.campaign_but(2, |msg| is_far(msg) || msg.is_append());
            let request = sim.change(2, MembershipChange::Remove(ids([1])));
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(2));
                assert_eq!(change_error(cluster, request), &ChangeMembershipError::NotReady);
            });
            sim.settle_but(|msg| is_far(msg) || msg.to == 4);
            // Node 1 is re-elected with the votes of 4 and 5, and resumes its addition.
            sim.isolate(&[2, 3]);
            for _ in 0..2 {
                sim.campaign(1);
            }
            sim.write(1, 7);
            sim.settle();
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(1));
                assert_eq!(cluster.commands(1), [7]);
            });
        },
    );
}

/// A partitioned leader removed voters one by one until its minority could commit alone, while the three
/// removed voters elected their own leader. Here each change waits for the previous one to commit.
///
/// `etcd-io/etcd#12133`, `eBay/NuRaft#67`, `eBay/NuRaft#107`, `RedisLabs/raft#62`; thesis 4.1.
#[test]
fn partitioned_leader_cannot_shrink_cluster() {
    in_all_variations(
        || Cluster::of(5),
        |sim| {
            sim.campaign(1);
            sim.isolate(&[1, 2]);
            let pending = sim.metrics(1).last.index + 1;
            for (count, id) in [4, 5, 3].into_iter().enumerate() {
                let request = sim.change(1, MembershipChange::Remove(ids([id])));
                sim.settle();
                sim.check_baseline(|cluster| match cluster.reply(request) {
                    None => assert_eq!(count, 0),
                    Some(Reply::ChangeMembershipFailed(ChangeMembershipError::InProgress {
                        pending: at,
                    })) => {
                        assert_eq!((at.index, 0 < count), (pending, true));
                    }
                    other => panic!("{other:?}"),
                });
            }
            let write = sim.write(1, 7);
            sim.settle();
            sim.check_baseline(|cluster| assert_eq!(cluster.outcome(write), Outcome::Open));
            sim.campaign(3);
            sim.write(3, 8);
            sim.settle();
            sim.check_baseline(|cluster| assert_eq!(cluster.commands(3), [8]));
        },
    );
}

/// Only the leader that began a change flagged it as pending, so its successor began a second one. Another
/// implementation's check was off by one. Here the log decides: a change is pending while its entry is beyond
/// the commit index.
///
/// `andrewjstone/rafter#34`, `RedisLabs/redisraft#17`, `eBay/NuRaft#107`, `andy-yx-chen/jraft#1`
#[test]
fn inherited_change_blocks_new_change() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.change(1, MembershipChange::AddLearners(nodes([9])));
    cluster.settle_but(|msg| 2 < msg.to || msg.is_append_response());
    cluster.crash(1);
    let pending = cluster.metrics(2).membership.log_id;
    let mut rejected = Vec::new();
    let mut try_to_change = |cluster: &mut Cluster| {
        let request = cluster.change(2, MembershipChange::Remove(ids([5])));
        if let Some(Reply::ChangeMembershipFailed(error)) = cluster.reply(request) {
            rejected.push(error.clone());
        }
    };
    campaign_but(&mut cluster, 2, Letter::is_append);
    assert!(cluster.is_leader(2) && cluster.committed(2) < pending.index);
    try_to_change(&mut cluster);
    cluster.run_but(heartbeats(), |msg| msg.is_append_response());
    try_to_change(&mut cluster);
    assert_eq!(rejected, [ChangeMembershipError::NotReady, ChangeMembershipError::NotReady]);
    cluster.run(heartbeats());
    assert!(pending.index < cluster.committed(2));
    let request = cluster.change(2, MembershipChange::Remove(ids([5])));
    let second = cluster.change(2, MembershipChange::Remove(ids([4])));
    assert_matches!(change_error(&cluster, second), ChangeMembershipError::InProgress { .. });
    cluster.settle();
    assert!(is_changed(&cluster, request));
}

/// A learner that had not heard of its promotion declined to vote, and the remaining voter could not win
/// without it. Here every node responds by term and log, and the candidate decides whose vote counts.
///
/// `etcd-io/etcd#10998`, `tikv/raft-rs#57`, `tikv/raft-rs#58`; thesis 4.2.2.
#[test]
fn learner_unaware_of_promotion_votes() {
    let mut cluster = with_learners(2, [3]);
    let request = cluster.change(1, MembershipChange::Promote(ids([3])));
    cluster.settle_but(|msg| msg.to == 3);
    assert!(is_changed(&cluster, request) && !cluster.membership(3).is_voter(3));
    cluster.crash(1);
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |cluster| cluster.is_leader(2));
    cluster.recover();
}

/// The leader crashed after the joint membership was applied everywhere, but before it replicated the entry
/// that leaves it. The next leader waited for an apply event that had already happened, so the cluster stayed
/// joint and rejected all changes. Here a leader leaves any joint membership that is committed.
///
/// `etcd-io/etcd#12136`; thesis 4.3.
#[test]
fn new_leader_leaves_applied_joint_membership() {
    in_all_variations(
        || with_learners(3, [4, 5]),
        |sim| {
            let joint = sim.metrics(1).last.index + 1;
            sim.change(1, MembershipChange::SetVoters(ids([2, 3, 4, 5])));
            // Drop every entry after the joint membership.
            let is_after_joint = |msg: &Letter| match msg.body() {
                Some(Body::Append { entries, .. }) => entries.iter().any(|entry| joint < entry.log_id.index),
                _ => false,
            };
            sim.settle_but(is_after_joint);
            sim.run_but(heartbeats(), is_after_joint);
            sim.check_baseline(|cluster| {
                for id in [2, 3, 4, 5] {
                    assert!(cluster.membership(id).is_joint());
                    assert_eq!(cluster.metrics(id).applied.index, joint);
                }
            });
            sim.crash(1);
            for _ in 0..3 {
                sim.campaign(3);
            }
            sim.check_baseline(|cluster| {
                assert!([2, 3, 4, 5].iter().all(|id| !cluster.membership(*id).is_joint()));
            });
            let request = sim.change(3, MembershipChange::Demote(ids([5])));
            sim.settle();
            sim.check_baseline(|cluster| assert!(is_changed(cluster, request), "later changes are accepted"));
        },
    );
}

/// The joint membership took effect when applied. One voter knew of the commit but had a short log; the new
/// voter had the longer log but still considered itself a learner. Majorities of both sets were up, yet no
/// node could win. Here the new voter campaigns as soon as it has the entry.
///
/// `etcd-io/etcd#12359`; thesis 4.1.
#[test]
fn new_voter_is_elected_before_learning_of_commit() {
    in_all_variations(
        || with_learners(3, [4]),
        |sim| {
            sim.crash(2);
            sim.change(1, MembershipChange::SetVoters(ids([1, 2, 4])));
            let joint = sim.metrics(1).membership.log_id;
            let is_beyond = |msg: &Letter| match msg.body() {
                Some(Body::Append { entries, .. }) => {
                    entries.iter().any(|entry| joint.index < entry.log_id.index)
                }
                _ => false,
            };
            sim.settle_but(|msg| msg.to == 3 && is_beyond(msg) || msg.to == 4 && !msg.is_append());
            sim.write_many(1, &[7; 5]);
            sim.settle_but(|msg| msg.to == 3 || msg.to == 4 && !msg.is_append());
            sim.check_baseline(|cluster| {
                assert!(joint.index <= cluster.committed(1), "{}", cluster.describe());
                assert!(cluster.metrics(3).last < cluster.metrics(4).last);
            });
            sim.crash(1);
            sim.restart(2);
            if sim.is_baseline() {
                sim.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |cluster| cluster.leader().is_some());
                let leader = sim.leader().expect("there is a leader");
                let write = sim.write(leader, 8);
                sim.run(ELECTION_TIMEOUT_MS);
                sim.check_baseline(|cluster| assert_eq!(cluster.outcome(write), Outcome::Applied));
            }
        },
    );
}

/// A promotion reached no node but its leader. The next leader's entry reached only the learner, which then
/// denied the first leader a vote that it needed, and did not campaign itself. Majorities of both sets were
/// up, yet no node could win. Here a leader sends no entries to learners until a quorum has an entry of its
/// term.
#[test]
fn learner_does_not_block_elections_after_an_uncommitted_promotion() {
    for change in [MembershipChange::Promote(ids([4])), MembershipChange::SetVoters(ids([1, 2, 4]))] {
        // In a second term, the leader inherits the uncommitted entry of its first.
        for terms in 1..=2 {
            let mut cluster = with_learners(3, [4]);
            cluster.change(1, change.clone());
            cluster.settle_but(Letter::is_append);
            assert!(cluster.membership(1).is_voter(4));
            cluster.crash(1);
            for _ in 0..terms {
                cluster.crash(2);
                cluster.restart(2);
                campaign_but(&mut cluster, 2, |msg| msg.to == 3 && msg.is_append());
                assert!(cluster.is_leader(2));
            }
            assert_recovers_without_node_2(&mut cluster);
        }
    }
}

/// The same deadlock, but the learner has written the later entry itself, before it knew that its demotion
/// was committed.
#[test]
fn demoted_leader_does_not_block_elections_after_an_uncommitted_promotion() {
    let mut cluster = with_learners(4, []);
    cluster.change(1, MembershipChange::Demote(ids([4])));
    cluster.settle_but(|msg| msg.to == 4 && !msg.is_append());
    cluster.change(1, MembershipChange::Promote(ids([4])));
    cluster.settle_but(|_| true);
    assert!(cluster.membership(1).is_voter(4) && !cluster.membership(4).is_voter(4));
    cluster.crash(1);
    for id in [4, 2] {
        campaign_but(&mut cluster, id, Letter::is_append);
        assert!(cluster.is_leader(id), "{}", cluster.describe());
    }
    assert_recovers_without_node_2(&mut cluster);
}

fn assert_recovers_without_node_2(cluster: &mut Cluster) {
    cluster.crash(2);
    cluster.restart(1);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    let leader = cluster.leader().unwrap_or_else(|| panic!("no leader:\n{}", cluster.describe()));
    cluster.write(leader, 7);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.commands(4), [7]);
}

/// The next leader overwrote an uncommitted membership whose predecessor had been purged. With nothing to
/// revert to, the node stopped or kept the overwritten one. Here the last applied membership is always known,
/// from the snapshot if necessary, and later ones are tracked by index.
///
/// `canonical/raft#250`, `canonical/raft#323`, `canonical/raft#354`, openraft, commit `c8fccb22`;
/// `databendlabs/openraft#346`; thesis 4.1.
#[test]
fn truncated_membership_reverts_to_purged_one() {
    let begin = || {
        let mut cluster = Cluster::with_config(5, purging());
        cluster.elect(1);
        cluster.write(1, 7);
        cluster.settle();
        for id in 1..=5 {
            cluster.build_snapshot(id);
        }
        cluster
    };
    for (restarted, state_lost) in [(false, false), (true, false), (true, true)] {
        in_all_variations(begin, |sim| {
            sim.isolate(&[1, 2]);
            sim.change(1, MembershipChange::Remove(ids([5])));
            sim.settle();
            let overwritten = (vec![2], ids(1..=4));
            sim.check_baseline(|cluster| {
                assert_eq!((cluster.terms(2), cluster.membership(2).voters().clone()), overwritten);
            });
            if restarted {
                sim.crash(2);
                if state_lost {
                    sim.node_mut(2).lose_state();
                }
                sim.restart(2);
                sim.check_baseline(|cluster| {
                    assert_eq!(cluster.membership(2).voters(), &ids(1..=4), "effective but uncommitted");
                });
            }
            sim.crash(1);
            sim.campaign(3);
            sim.heal();
            sim.run(2 * ELECTION_TIMEOUT_MS);
            sim.check_baseline(|cluster| {
                assert_eq!(cluster.membership(2).voters(), &ids(1..=5));
                assert_eq!(cluster.terms(2), [3]);
            });
        });
    }
}

/// A snapshot stored the latest membership, which was uncommitted. The change was overwritten, but the
/// snapshot restored it. Here a snapshot stores the membership as of its last entry.
///
/// `canonical/raft#250`; Raft paper, section 7.
#[test]
fn snapshot_excludes_uncommitted_membership() {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.elect(1);
    cluster.write(1, 7);
    cluster.settle();
    cluster.isolate(&[1]);
    cluster.change(1, MembershipChange::Remove(ids([3])));
    let request = cluster.build_snapshot(1);
    let Some(Reply::SnapshotBuilt(meta)) = cluster.reply(request) else { panic!("no snapshot was built") };
    assert_eq!((meta.last.index, meta.membership.log_id), (3, LogId::new(1, 1)));
    assert_eq!(meta.membership.membership.voters(), &ids([1, 2, 3]));
    cluster.crash(1);
    cluster.node_mut(1).lose_state();
    cluster.restart(1);
    campaign_but(&mut cluster, 2, |_| false);
    cluster.recover();
    assert_eq!(cluster.membership(1).voters(), &ids([1, 2, 3]));
}

/// After a restart, the latest membership in the log was treated as committed. Here nothing beyond the commit
/// index is, so a voter that the entry removes still campaigns: it may be the only node that has the entry.
///
/// `canonical/raft#323`; thesis 4.2.2.
#[test]
fn restart_does_not_commit_latest_membership() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.isolate(&[1]);
    cluster.change(1, MembershipChange::Remove(ids([1])));
    cluster.lose_all();
    let at = cluster.metrics(1).membership.log_id;
    cluster.crash(1);
    cluster.restart(1);
    assert!(cluster.committed(1) < at.index);
    cluster.heal();
    cluster.run_until(20 * ELECTION_TIMEOUT_MS, "the end of the change", |cluster| {
        cluster.is_leader(2) && at.index <= cluster.committed(2)
    });
}

/// Replication to a node stopped as soon as its removal was appended, so it never learned of it and kept
/// deposing the leader. Here the leader replicates to it for a limited time, until it knows. If it is
/// unreachable, it later gets no vote and raises no term while the others hear from their leader.
///
/// `PikaLabs/floyd#25`, `RedisLabs/redisraft#136`, `hashicorp/raft#524`, `hashicorp/raft#525`,
/// `hashicorp/raft#526`, `hashicorp/raft#235`; thesis 4.2.3.
#[test]
fn removed_node_is_notified_and_cannot_disrupt() {
    for (pre_vote, reachable) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster = Cluster::with_config(
            3,
            Config { tuning: Tuning { pre_vote, ..Tuning::default() }, ..Config::default() },
        );
        cluster.elect(1);
        if !reachable {
            cluster.isolate(&[3]);
        }
        let request = cluster.change(1, MembershipChange::Remove(ids([3])));
        cluster.settle();
        assert!(is_changed(&cluster, request));
        assert_eq!(cluster.membership(3).is_member(3), !reachable);
        let removed_at = cluster.metrics(1).membership.log_id.index;
        assert_eq!(removed_at <= cluster.committed(3), reachable, "a reachable node learns of the commit");
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        let term = cluster.term(1);
        cluster.heal();
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.is_leader(1), cluster.term(1)), (true, term), "{pre_vote} {reachable}");
        // No message from the removed node changes a term.
        let last = cluster.metrics(3).last;
        for kind in [openconsensus::wire::VoteKind::Pre, openconsensus::wire::VoteKind::Normal] {
            assert_eq!(request_vote(&mut cluster, 2, 3, term + 50, kind, last), Some(false));
        }
        for body in [
            Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0, log_time: None },
            Body::AppendResponse { result: AppendResult::StaleTerm },
            Body::AppendResponse { result: AppendResult::Matched { matched: 1 } },
            Body::ReadRequest { read: 1, by_lease: false },
        ] {
            cluster.receive(1, 3, Message::new(term + 50, body));
        }
        assert_eq!((cluster.is_leader(1), cluster.term(1), cluster.term(2)), (true, term, term));
    }
}

/// A node raised its term while partitioned, rejoined as a learner, and deposed the leader with every
/// response. Here it costs at most one election, after which the leader's term exceeds its own.
///
/// `hashicorp/raft#524`
#[test]
fn learner_with_high_term_costs_at_most_one_election() {
    let mut cluster = Cluster::with_config(
        4,
        Config { tuning: Tuning { pre_vote: false, ..Tuning::default() }, ..Config::default() },
    );
    cluster.elect(1);
    cluster.isolate(&[4]);
    let removed = cluster.change(1, MembershipChange::Remove(ids([4])));
    cluster.settle();
    assert!(is_changed(&cluster, removed));
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert!(cluster.term(1) + 5 < cluster.term(4));
    cluster.heal();
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    let leader = cluster.leader().expect("there is a leader");
    let elections: u64 = (1..=3).map(|id| cluster.metrics(id).counters.elections_won).sum();
    assert!(elections <= 2, "{elections} elections");
    let term = cluster.term(leader);
    cluster.run(20 * ELECTION_TIMEOUT_MS);
    assert_eq!((1..=4).map(|id| cluster.term(id)).collect::<Vec<_>>(), [term; 4]);
}

/// A leader that had removed or demoted itself kept sending heartbeats, which suppressed elections, while it
/// rejected every write. Or it left before the others knew that its removal was committed. Here it leads
/// until the change commits, propagates the commit, and transfers leadership to the best voter.
///
/// openraft, commit `0023cff1`; `microsoft/CCF#5973`, `microsoft/CCF#1713`, `microsoft/CCF#2547`; thesis
/// 4.2.2.
#[test]
fn self_removing_leader_transfers_and_steps_down() {
    for change in [MembershipChange::Remove(ids([1])), MembershipChange::Demote(ids([1]))] {
        in_all_variations(
            || Cluster::of(3),
            |sim| {
                sim.campaign(1);
                let request = sim.change(1, change.clone());
                let at = sim.metrics(1).membership.log_id;
                sim.check_baseline(|cluster| {
                    assert!(cluster.is_leader(1), "it leads until the change commits")
                });
                sim.settle();
                // It leads until the response to its next heartbeat reveals the successor.
                sim.run(heartbeats());
                sim.check_baseline(|cluster| {
                    assert!(is_changed(cluster, request));
                    assert_ne!(cluster.role(1), RoleName::Leader);
                    assert!([2, 3].iter().all(|id| at.index <= cluster.committed(*id)), "{change:?}");
                });
                if sim.is_baseline() {
                    let leader = sim.leader().expect("a successor is elected without a timeout");
                    let write = sim.write(leader, 7);
                    sim.run(heartbeats());
                    sim.check_baseline(|cluster| assert_eq!(cluster.outcome(write), Outcome::Applied));
                }
            },
        );
    }
}

/// The same change with the leader's last messages lost, or with another voter down. The leader stays for at
/// most the transfer timeout and keeps responding to requests afterwards, so the remaining voters can finish
/// the change.
///
/// `canonical/raft#235`, `microsoft/CCF#1713`
#[test]
fn removed_leader_still_votes() {
    in_all_variations(
        || Cluster::of(3),
        |sim| {
            sim.campaign(1);
            sim.change(1, MembershipChange::Remove(ids([1])));
            let at = sim.metrics(1).membership.log_id.index;
            // Drop the commit notifications and the `TimeoutNow`.
            sim.settle_but(|msg| is_commit(msg) || matches!(msg.body(), Some(Body::TimeoutNow)));
            sim.check_baseline(|cluster| {
                assert!(cluster.is_leader(1) && cluster.node(1).engine().holds_writes());
                assert!(at <= cluster.committed(1) && cluster.committed(2) < at);
            });
            sim.skip(Config::default().tuning.transfer_timeout_ms);
            sim.time_out(1);
            sim.check_baseline(|cluster| assert_eq!(cluster.role(1), RoleName::Follower));
            sim.lose_all();
            let term = sim.term(1) + 1;
            let last = sim.metrics(2).last;
            sim.skip(ELECTION_TIMEOUT_MS);
            let body = Body::VoteRequest { kind: openconsensus::wire::VoteKind::Normal, campaign: 1, last };
            sim.receive(1, 2, Message::new(term, body));
            sim.check_baseline(|cluster| {
                assert!(cluster.letters().filter_map(granted).any(|is_granted| is_granted));
            });
            sim.lose_all();
            sim.campaign(2);
            sim.campaign(2);
        },
    );
    // With one of the other two voters down, the removal cannot commit, so the leader stays.
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    let request = cluster.change(1, MembershipChange::Remove(ids([1])));
    cluster.run(ELECTION_TIMEOUT_MS / 2);
    assert!(cluster.is_leader(1) && !is_changed(&cluster, request));
    cluster.restart(3);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert!(is_changed(&cluster, request));
    assert!(cluster.leader().is_some_and(|leader| leader != 1));
}

/// A removed node's id was reused for an empty node, which replayed "its" removal and shut down. Or the
/// leader applied the removal late and dropped the new node's progress. Here a removal is not a command: a
/// node's status follows from the latest membership in its log.
///
/// `RedisLabs/redisraft#2`, `cockroachdb/cockroach#756`, `willemt/raft#119`, `goraft/raft#108`,
/// `etcd-io/raft#94`
#[test]
fn reused_id_survives_its_earlier_removal() {
    for is_reachable in [true, false] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.write(1, 7);
        cluster.settle();
        cluster.crash(3);
        cluster.nodes.remove(&3);
        for change in [MembershipChange::Remove(ids([3])), MembershipChange::AddLearners(nodes([3]))] {
            let request = cluster.change(1, change);
            cluster.settle();
            assert!(is_changed(&cluster, request));
        }
        if is_reachable {
            cluster.add_fresh(3);
        }
        // Outlast the period for notifying removed nodes. The re-added node must not be dropped when it ends.
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        if !is_reachable {
            cluster.add_fresh(3);
            cluster.run(ELECTION_TIMEOUT_MS);
        }
        assert_eq!(cluster.commands(3), [7]);
        let request = cluster.change(1, MembershipChange::Promote(ids([3])));
        cluster.settle();
        assert!(is_changed(&cluster, request));
        cluster.recover();
    }
}

/// A related bug in this library. The leader keeps a removed node's progress for a while, to notify it. A
/// node added under the same id in that period inherited the progress, so it was eligible for promotion and
/// never got the start of the log. Its progress must start from zero.
#[test]
fn reused_id_does_not_inherit_progress() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write_many(1, &[7; 10]);
    cluster.settle();
    cluster.crash(3);
    cluster.nodes.remove(&3);
    cluster.add_fresh(3);
    cluster.isolate(&[3]);
    for change in [MembershipChange::Remove(ids([3])), MembershipChange::AddLearners(nodes([3]))] {
        let request = cluster.change(1, change);
        cluster.settle();
        assert!(is_changed(&cluster, request));
    }
    let peer = &cluster.metrics(1).peers[&3];
    assert_eq!((peer.matched, peer.progress), (0, ProgressName::Probe));
    let promotion = cluster.change(1, MembershipChange::Promote(ids([3])));
    assert_eq!(change_error(&cluster, promotion), &ChangeMembershipError::NotActive { id: 3 });
    cluster.heal();
    cluster.run(heartbeats());
    assert_eq!(cluster.commands(3), [7; 10]);
}

/// With one of three voters down, a fourth was added that did not exist yet. The quorum became three of four,
/// so not even a repair could commit. Here a node joins as a learner and is promoted only once it responds
/// and has caught up.
///
/// `f-rustrated/EastGuard#150`, `async-raft/async-raft#113`; thesis 4.2.1.
#[test]
fn unreachable_node_is_not_promoted() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    let added = cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.settle();
    assert!(is_changed(&cluster, added));
    cluster.run(ELECTION_TIMEOUT_MS);
    for change in [
        MembershipChange::Promote(ids([4])),
        MembershipChange::SetVoters(ids([1, 2, 3, 4])),
        MembershipChange::SetVoters(ids([1, 2, 4])),
    ] {
        let request = cluster.change(1, change);
        assert_eq!(change_error(&cluster, request), &ChangeMembershipError::NotActive { id: 4 });
    }
    let transfer = cluster.transfer(1, Some(4));
    assert_matches!(
        cluster.reply(transfer),
        Some(Reply::TransferFailed(TransferError::NotAVoter { target: 4, .. }))
    );
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
    let removed = cluster.change(1, MembershipChange::Remove(ids([4])));
    cluster.settle();
    assert!(is_changed(&cluster, removed), "the learner can be removed");
}

/// Removing a dead node waited for its replication stream, which retried a snapshot forever. Here the
/// remaining voters commit the removal, whatever is being sent to the removed node.
///
/// `databendlabs/openraft#808`
#[test]
fn removal_does_not_wait_for_removed_node() {
    let mut cluster = Cluster::with_config(3, purging());
    cluster.elect(1);
    cluster.cut_one_way(1, 3);
    cluster.write_many(1, &[7; 5]);
    cluster.settle();
    cluster.build_snapshot(1);
    cluster.node_mut(3).is_installing_slow = true;
    cluster.heal();
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).peers[&3].progress, ProgressName::Snapshot, "{}", cluster.describe());
    cluster.isolate(&[3]);
    let request = cluster.change(1, MembershipChange::Remove(ids([3])));
    cluster.settle();
    assert!(is_changed(&cluster, request));
    cluster.run(6 * ELECTION_TIMEOUT_MS);
    assert!(!cluster.metrics(1).peers.contains_key(&3), "replication to the removed node stops");
}

/// Two nodes each bootstrapped a cluster and added the same third node, which then saw two leaders in one
/// term and different entries with equal log ids. Or a node with data was bootstrapped again. Here only an
/// empty node can bootstrap, once, regardless of partitions and restarts. Cluster ids in stores and
/// connections keep two *new* clusters apart.
///
/// `eBay/NuRaft#233`, `hashicorp/raft#114`, `hashicorp/raft#122`, `hashicorp/raft#336`,
/// `seaweedfs/seaweedfs#10880`, `microsoft/CCF#4582`, `databendlabs/openraft#1557`
#[test]
fn initialized_node_rejects_bootstrap() {
    let initialize = |cluster: &mut Cluster, id: u64| {
        let request = cluster.request();
        cluster.step(
            id,
            Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: nodes([id]) },
        );
        match cluster.reply(request) {
            Some(Reply::InitializeFailed(error)) => Some(error.clone()),
            _ => None,
        }
    };
    let mut cluster = Cluster::with_config(3, purging());
    cluster.add_fresh(4);
    cluster.elect(1);
    cluster.change(1, MembershipChange::AddLearners(nodes([4])));
    cluster.settle();
    for id in 1..=4 {
        cluster.isolate(&[id]);
        let last = cluster.metrics(id).last;
        assert_eq!(initialize(&mut cluster, id), Some(InitializeError::AlreadyInitialized { last }));
        // A fully compacted log still counts as initialized.
        cluster.build_snapshot(id);
        cluster.crash(id);
        cluster.restart(id);
        let last = cluster.metrics(id).last;
        assert_eq!(cluster.metrics(id).purged, last);
        assert_eq!(initialize(&mut cluster, id), Some(InitializeError::AlreadyInitialized { last }));
        cluster.heal();
    }
    cluster.recover();
    // Repeat on one node, before and after the first bootstrap is durable.
    let mut fresh = Cluster::empty(Config::default());
    fresh.add_fresh(1);
    fresh.slow_disk(1);
    assert_eq!(initialize(&mut fresh, 1), None);
    assert_matches!(initialize(&mut fresh, 1), Some(InitializeError::AlreadyInitialized { .. }));
    fresh.speed_up(1);
    assert_matches!(initialize(&mut fresh, 1), Some(InitializeError::AlreadyInitialized { .. }));
}

/// A node had heard from a leader but received no entries yet. It bootstrapped its own cluster, so two
/// different entries had index 1 and term 1.
#[test]
fn follower_with_empty_log_rejects_bootstrap() {
    let mut cluster = Cluster::of(3);
    cluster.add_fresh(4);
    let commit = LogId::new(1, 1);
    cluster.receive(
        4,
        1,
        Message::new(2, Body::Heartbeat { round: 1, commit, matched: LogId::ZERO, epoch: 0 }),
    );
    let request = cluster.request();
    cluster
        .step(4, Input::Initialize { cluster: openconsensus::ClusterId::NONE, request, nodes: nodes([4]) });
    let Some(Reply::InitializeFailed(error)) = cluster.reply(request) else {
        panic!("expected a failed bootstrap, got {:?}", cluster.reply(request))
    };
    assert_eq!(*error, InitializeError::AlreadyInitialized { last: LogId::ZERO });
    assert!(error.to_string().contains("the node follows a leader"), "{error}");
    assert_eq!(cluster.metrics(4).last, LogId::ZERO);
}

/// A node was removed while partitioned and never told. Without pre-vote, it kept deposing the leader
/// whenever the term check allowed. Here a member notifies it and it stops campaigning, which costs at most
/// one election.
///
/// `PikaLabs/floyd#25`, `RedisLabs/redisraft#136`, `hashicorp/raft#524`; thesis 4.2.3.
#[test]
fn node_removed_while_partitioned_disrupts_at_most_once() {
    for (pre_vote, check_quorum) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster = Cluster::with_config(
            3,
            Config { tuning: Tuning { pre_vote, check_quorum, ..Tuning::default() }, ..Config::default() },
        );
        cluster.elect(1);
        cluster.isolate(&[3]);
        cluster.change(1, MembershipChange::Remove(ids([3])));
        cluster.settle();
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        let won = |cluster: &Cluster| -> u64 {
            [1, 2].map(|id| cluster.metrics(id).counters.elections_won).iter().sum()
        };
        let before = won(&cluster);
        cluster.heal();
        cluster.run(40 * ELECTION_TIMEOUT_MS);
        let elections = won(&cluster) - before;
        assert!(elections <= 1, "{elections} elections with {pre_vote} {check_quorum}");
        assert_eq!(cluster.metrics(3).standing, openconsensus::Standing::Removed);
    }
}

#[test]
fn new_leader_counts_only_on_voters_that_have_responded() {
    for is_down in [true, false] {
        let mut cluster = Cluster::of(3);
        cluster.elect(2);
        cluster.isolate(&[3]);
        cluster.elect(1);
        let request = cluster.change(1, MembershipChange::Remove(ids([2])));
        cluster.settle();
        if !is_down {
            cluster.heal();
        }
        cluster.run(5 * ELECTION_TIMEOUT_MS);
        if is_down {
            let expected = ChangeMembershipError::QuorumSilent { silent: ids([3]), voters: ids([1, 3]) };
            assert_eq!(change_error(&cluster, request), &expected);
        } else {
            assert!(is_changed(&cluster, request));
        }
    }
}

/// A voter was removed while another was down, leaving one live voter of two. Nothing could commit, not even
/// a repair. Here the removal is rejected, with an error that names the dead voter, until that voter is
/// removed.
///
/// `f-rustrated/EastGuard#150`; thesis 4.2.1.
#[test]
fn removal_that_loses_quorum_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    let request = cluster.change(1, MembershipChange::Remove(ids([2])));
    let expected = ChangeMembershipError::QuorumSilent { silent: ids([3]), voters: ids([1, 3]) };
    assert_eq!(change_error(&cluster, request), &expected);
    for gone in [3, 2] {
        let request = cluster.change(1, MembershipChange::Remove(ids([gone])));
        cluster.settle();
        assert!(is_changed(&cluster, request), "{gone}");
    }
    let write = cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.outcome(write), Outcome::Applied);
}

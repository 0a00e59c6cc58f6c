//! Messages that no correct peer sends. Implausible terms and indexes are rejected or ignored. A leader that
//! contradicts committed entries stops the node.

use openconsensus::engine::Input;
use openconsensus::wire::{AppendResult, Body, Quiesce};
use openconsensus::{
    Config, Entries, Entry, Index, InstallSnapshot, LogId, MembershipAt, Message, Payload, RoleName,
    SnapshotMeta, Term,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Test};
use openconsensus_tests::panics;

use super::known_bugs::common::append_response;

/// A node that adopted `u64::MAX` would overflow in its next campaign, so one faulty peer could stop every
/// node it reaches.
#[test]
fn maximum_term_is_not_adopted() {
    let mut cluster = Cluster::of(3);
    let bodies: [Body<Test>; 3] = [
        Body::Heartbeat { round: 1, commit: LogId::new(1, 1), matched: LogId::ZERO, epoch: 0 },
        Body::Append { prev: LogId::new(1, 1), entries: Entries::empty(), commit: 1 },
        Body::TimeoutNow,
    ];
    for body in bodies {
        cluster.receive(1, 2, Message::new(u64::MAX, body));
    }
    let meta = SnapshotMeta {
        last: LogId::new(9, 9),
        time: Default::default(),
        membership: MembershipAt::default(),
        size_bytes: None,
    };
    let snapshot = InstallSnapshot {
        recipient: openconsensus::wire::Recipient::default(),
        term: u64::MAX,
        leader: 2,
        meta,
        part: Default::default(),
    };
    let request = cluster.request();
    cluster.step(1, Input::InstallSnapshot { request, snapshot });
    cluster.skip(ELECTION_TIMEOUT_MS);
    cluster.step(1, Input::ForceCampaign);
    cluster.settle();
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Leader, 2));
}

/// The leader adds one to a conflict index, which must not overflow.
#[test]
fn maximum_index_does_not_overflow() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.step(1, Input::Unreachable { peer: 2 });
    let far = LogId::new(1, u64::MAX);
    let bodies: [Body<Test>; 4] = [
        Body::AppendResponse { result: AppendResult::Conflict { rejected: u64::MAX, hint: far } },
        Body::AppendResponse { result: AppendResult::Matched { matched: u64::MAX } },
        Body::AppendResponse { result: AppendResult::Conflict { rejected: 1, hint: far } },
        Body::VoteRequest { kind: openconsensus::wire::VoteKind::Transfer, campaign: 1, last: far },
    ];
    for body in bodies {
        cluster.receive(1, 2, Message::new(2, body));
    }
    let follower = Message::new(2, Body::Append { prev: far, entries: Entries::empty(), commit: 9 });
    cluster.receive(3, 1, follower);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(3), [7]);
}

/// A follower must not assume that everything up to its commit index matches the leader. If it has committed
/// 3(t2) and accepts entries that follow 3(t1), the histories diverge silently.
#[test]
fn leader_contradicting_committed_entry_stops_node() {
    let id = LogId::new;
    let append = |prev: LogId, terms: &[Term]| {
        let entry = |(index, term): (Index, &Term)| Entry::new(id(*term, index), Payload::Blank);
        let entries: Vec<Entry<Test>> = (prev.index + 1..).zip(terms).map(entry).collect();
        Body::Append { prev, entries: entries.into(), commit: 3 }
    };
    // The committed entries are 1(t1), 2(t2) and 3(t2).
    let contradictions: [(Body<Test>, LogId); 12] = [
        // The leader counts on entries that this node lacks, but the loss is not this node's.
        (Body::Heartbeat { round: 1, commit: id(3, 9), matched: id(3, 3), epoch: 0 }, id(3, 3)),
        (Body::Heartbeat { round: 1, commit: id(3, 3), matched: id(3, 9), epoch: 0 }, id(3, 3)),
        (Body::Quiesce(Quiesce::Request { round: 1, last: id(3, 3) }), id(3, 3)),
        (Body::Heartbeat { round: 1, commit: id(1, 3), matched: LogId::ZERO, epoch: 0 }, id(1, 3)),
        (Body::Commit { commit: id(1, 2) }, id(1, 2)),
        // An older term follows a newer one.
        (Body::Heartbeat { round: 1, commit: id(1, 7), matched: LogId::ZERO, epoch: 0 }, id(1, 7)),
        (append(id(1, 3), &[3]), id(1, 3)),
        (append(id(1, 2), &[]), id(1, 2)),
        (append(id(1, 7), &[3]), id(1, 7)),
        (append(id(2, 2), &[3]), id(3, 3)),
        (append(id(1, 1), &[1, 2, 2]), id(1, 2)),
        (append(id(0, 0), &[1, 1, 1, 3]), id(1, 2)),
    ];
    for (body, contradicting) in contradictions {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.write(1, 7);
        cluster.settle();
        assert_eq!((cluster.committed(3), cluster.terms(3)), (3, vec![1, 2, 2]));
        let text = format!("{body:?}");
        let caught = panics::catch(|| {
            cluster.receive(3, 2, Message::new(3, body));
            cluster.settle();
        });
        let message = caught.expect_err(&text).message;
        let expected =
            format!("node 2 leads in term 3 and says that its log has {contradicting}, which contradicts");
        assert!(message.contains(&expected), "{text}: {message}");
        assert_eq!(cluster.node(3).disk.hard_state.commit, 3, "a restart would forget the conflict");
    }
}

/// A leader that has lost later entries would count this node as a copy of its own.
#[test]
fn probe_below_the_commit_index_is_acknowledged_only_as_far_as_it_was_compared() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.write_many(1, &[7, 8, 9]);
    cluster.settle();
    assert_eq!(cluster.committed(3), 5);
    let probe = Body::Append { prev: LogId::new(2, 2), entries: Entries::empty(), commit: 2 };
    let response = append_response(&mut cluster, 3, 2, Message::new(3, probe));
    assert_eq!(response, AppendResult::Matched { matched: 2 });
}

/// Purged entries cannot be compared, and a correct leader's delayed append may start among them.
#[test]
fn append_starting_in_purged_prefix_is_accepted() {
    let mut cluster = Cluster::with_config(3, Config { log_keep_entries: 0, ..Config::default() });
    cluster.elect(1);
    cluster.write_many(1, &[7, 8, 9]);
    cluster.settle();
    let entries = cluster.node(1).disk.entries().to_vec();
    cluster.build_snapshot(3);
    cluster.settle();
    assert_eq!(cluster.metrics(3).purged.index, 5);
    for first in 1..entries.len() {
        let body = Body::Append {
            prev: entries[first - 1].log_id,
            entries: entries[first..].to_vec().into(),
            commit: 5,
        };
        cluster.receive(3, 1, Message::new(2, body));
    }
    cluster.write(1, 10);
    cluster.settle();
    assert_eq!((cluster.committed(3), cluster.commands(3)), (6, vec![7, 8, 9, 10]));
}

/// An adopted term spreads through responses, so a faulty peer could push every node close to the maximum
/// term.
#[test]
fn huge_term_jump_is_rejected_and_reported() {
    let leap_max = 1 << 32;
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let last = cluster.metrics(1).last;
    let far = cluster.term(1) + leap_max + 1;
    let bodies: [Body<Test>; 4] = [
        Body::Heartbeat { round: 1, commit: last, matched: LogId::ZERO, epoch: 0 },
        Body::VoteRequest { kind: openconsensus::wire::VoteKind::Transfer, campaign: 1, last },
        Body::AppendResponse { result: AppendResult::StaleTerm },
        Body::TimeoutNow,
    ];
    for (rejected, body) in (1..).zip(bodies) {
        cluster.receive(1, 2, Message::new(far, body));
        assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Leader, 2));
        let metrics = cluster.metrics(1);
        assert_eq!(metrics.counters.messages_refused, rejected);
        assert!(metrics.stranger.is_some_and(|sender| sender.id == 2 && sender.is_impossible));
    }
    let request = cluster.request();
    let membership = MembershipAt { log_id: LogId::new(1, 1), membership: cluster.membership(3) };
    let meta =
        SnapshotMeta { last: LogId::new(9, 9), time: Default::default(), membership, size_bytes: None };
    let recipient = openconsensus::wire::Recipient::default();
    let snapshot = InstallSnapshot { recipient, term: far, leader: 2, meta, part: Default::default() };
    cluster.step(3, Input::InstallSnapshot { request, snapshot });
    let metrics = cluster.metrics(3);
    assert_eq!((metrics.term, metrics.leader), (2, Some(1)));
    assert_eq!((metrics.counters.messages_refused, metrics.counters.snapshots_refused), (1, 1));
    assert!(metrics.stranger.is_some_and(|sender| sender.id == 2 && sender.is_impossible));

    // The limit still lets a node rejoin after years of downtime.
    let heartbeat = Body::Heartbeat { round: 1, commit: last, matched: LogId::ZERO, epoch: 0 };
    cluster.receive(3, 2, Message::new(far - 1, heartbeat));
    assert_eq!(cluster.term(3), far - 1);
}

/// A non-member's heartbeat in the current term must not trigger the check for two leaders.
#[test]
fn non_member_claiming_leadership_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    for id in 1..=3 {
        let heartbeat =
            Body::Heartbeat { round: 1, commit: LogId::new(1, 1), matched: LogId::ZERO, epoch: 0 };
        cluster.receive(id, 9, Message::new(term, heartbeat));
        let metrics = cluster.metrics(id);
        assert_eq!((metrics.leader, metrics.counters.messages_refused), (Some(1), 1));
        assert!(metrics.stranger.is_some_and(|sender| sender.id == 9 && sender.is_impossible));
    }
}

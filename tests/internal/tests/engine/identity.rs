//! Cluster and store identity: nodes of another cluster, and nodes that lost their disk.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::wire::{Body, NodeIdentity, Recipient};
use openconsensus::{
    ChangeMembershipError, ClusterId, Config, HardState, HealthFault, InitializeError, JoinError, LogId,
    MembershipChange, Message, RoleName, Standing, StoreId,
};
use openconsensus_internal_tests::engines::{Cluster, Disk, ELECTION_TIMEOUT_MS, Letter, Test, What, nodes};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::known_bugs::common::purging;

/// Nodes with empty stores and distinct store ids.
fn with_empty_stores(ids: impl IntoIterator<Item = u64>) -> Cluster {
    let mut cluster = Cluster::empty(Config::default());
    ids.into_iter().for_each(|id| place_store(&mut cluster, id, id));
    cluster
}

/// Node `id` starts with an empty store.
pub(super) fn place_store(cluster: &mut Cluster, id: u64, store: u64) {
    let hard_state = HardState { store: StoreId::new(store.into()), ..HardState::default() };
    cluster.place(id, Disk::new(hard_state, Vec::new()));
    cluster.restart(id);
}

pub(super) fn initialize(
    cluster: &mut Cluster,
    id: u64,
    number: u128,
    voters: impl IntoIterator<Item = u64>,
) -> RequestId {
    let request = cluster.request();
    let cluster_id = ClusterId::new(number);
    cluster.step(id, Input::Initialize { request, cluster: cluster_id, nodes: nodes(voters) });
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    request
}

/// Three voters, bootstrapped through `Input::Initialize`.
pub(super) fn bootstrapped() -> Cluster {
    let mut cluster = with_empty_stores(1..=3);
    let request = initialize(&mut cluster, 1, 70, 1..=3);
    assert_matches!(cluster.reply(request), Some(Reply::Initialized));
    assert_eq!(cluster.membership(3).voters(), &BTreeSet::from([1, 2, 3]));
    cluster
}

/// Adds a learner as the driver does: the harness does not respond to the identity request on the new node's
/// behalf.
pub(super) fn add(cluster: &mut Cluster, leader: u64, id: u64) -> RequestId {
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([id])));
    cluster.step(leader, Input::ChangeMembership { request, change, expected: None });
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    request
}

pub(super) fn join_error(cluster: &Cluster, request: RequestId) -> JoinError<Test> {
    match cluster.reply(request) {
        Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Join(error))) => error.clone(),
        Some(Reply::InitializeFailed(InitializeError::Join(error))) => error.clone(),
        other => panic!("the request was not rejected: {other:?}"),
    }
}

/// The bootstrap node starts as the only voter, so no empty store has to vote. The others are promoted
/// automatically.
#[test]
fn bootstrap_starts_with_one_voter_and_promotes_the_others() {
    let cluster = bootstrapped();
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.membership(2).goal().is_empty());
    assert_eq!(cluster.membership(2).cluster(), ClusterId::new(70));
    assert_eq!(cluster.membership(2).store(3), Some(StoreId::new(3)));
}

/// The bootstrap node crashes while only it has the first entry. That entry records the remaining steps, so
/// the request need not be repeated.
#[test]
fn bootstrap_resumes_after_crash() {
    let mut cluster = with_empty_stores(1..=3);
    let request = cluster.request();
    cluster.step(1, Input::Initialize { request, cluster: ClusterId::new(70), nodes: nodes(1..=3) });
    cluster.settle();
    assert_matches!(cluster.reply(request), Some(Reply::Initialized));
    cluster.crash(1);
    assert_eq!(cluster.leader(), None);
    cluster.restart(1);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.membership(3).voters(), &BTreeSet::from([1, 2, 3]));
}

/// Nodes 1 and 2 are down. They have acknowledged a write that node 3 lacks.
fn with_a_write_that_node_3_lacks() -> Cluster {
    let mut cluster = bootstrapped();
    cluster.isolate(&[3]);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(1), [7]);
    cluster.crash(1);
    cluster.crash(2);
    cluster
}

/// Node 2 restarts with an empty disk while node 1 is down. Nodes 2 and 3 must not elect a leader that lacks
/// the write.
#[test]
fn node_with_lost_disk_does_not_vote() {
    let mut cluster = with_a_write_that_node_3_lacks();
    place_store(&mut cluster, 2, 20);
    cluster.heal();
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), None, "{}", cluster.describe());
    cluster.restart(1);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.commands(3), [7]);
}

/// Node 2 restarts on a copy of the directory of node 3. It is a voter in that membership, so it campaigns,
/// but the vote of node 3 is addressed to the original store of node 2.
#[test]
fn node_on_copied_directory_neither_wins_nor_votes() {
    let mut cluster = with_a_write_that_node_3_lacks();
    let copy = cluster.node(3).disk.clone();
    cluster.place(2, copy);
    cluster.restart(2);
    cluster.heal();
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.leader(), None, "{}", cluster.describe());
    cluster.restart(1);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.leader(), cluster.commands(3)), (Some(1), vec![7]));
    assert!(cluster.metrics(1).peers[&2].replaced);
}

/// Node 2 acknowledges an entry and restarts with an empty disk before the entry is durable on the leader.
/// Counting both copies would commit an entry that only one disk has. A late response from the lost store
/// must not make node 2 count again.
#[test]
fn acknowledgement_from_lost_disk_does_not_commit() {
    let mut cluster = bootstrapped();
    cluster.isolate(&[3]);
    cluster.slow_disk(1);
    cluster.write(1, 7);
    cluster.settle();
    let is_response = |msg: &Letter| matches!(msg.body(), Some(Body::HeartbeatResponse { .. }));
    cluster.time_out(1);
    let late = loop {
        if let Some(late) = cluster.intercept(|msg| msg.from == 2 && is_response(msg)).pop() {
            break late;
        }
        let msg = cluster.take_oldest().expect("no heartbeat response from node 2");
        cluster.deliver(msg);
    };
    cluster.crash(2);
    place_store(&mut cluster, 2, 20);
    cluster.run(2 * Config::default().heartbeat_interval_ms());
    cluster.deliver(late);
    assert!(cluster.is_leader(1) && cluster.metrics(1).peers[&2].replaced);
    cluster.speed_up(1);
    cluster.settle();
    assert!(cluster.commands(1).is_empty(), "{}", cluster.describe());
    cluster.heal();
    cluster.run(2 * Config::default().heartbeat_interval_ms());
    assert_eq!(cluster.commands(1), [7], "node 3 completes the quorum");
}

/// The bootstrap node restarts on an early copy of the directory of node 3, in whose membership it is the
/// only voter. Electing itself would create a second leader.
#[test]
fn bootstrap_node_on_copied_directory_does_not_elect_itself() {
    let mut cluster = bootstrapped();
    let early = cluster.node(3).disk.entries()[..2].to_vec();
    let hard_state = HardState { term: 2, store: StoreId::new(3), ..HardState::default() };
    cluster.crash(1);
    cluster.place(1, Disk::new(hard_state, early));
    cluster.restart(1);
    assert_eq!(cluster.membership(1).voters(), &BTreeSet::from([1]));
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(1).counters.elections_started, 0);
    assert!(cluster.leader().is_some_and(|leader| leader != 1), "{}", cluster.describe());
}

/// The store id matches, so the loss of votes and entries is not immediately visible. The leader that counted
/// those entries detects it with the next heartbeat. From then on the node is in no quorum and does not vote,
/// even after a restart. If the leader fails first, entries that only these two nodes had are lost; no
/// identity check can prevent that.
#[test]
fn leader_detects_store_restored_from_backup() {
    for (before, after) in (0..4).flat_map(|before| (1..6).map(move |after| (before, after))) {
        let mut cluster = bootstrapped();
        let write = |cluster: &mut Cluster, command| {
            cluster.write(1, command);
            cluster.settle();
        };
        (0..before).for_each(|command| write(&mut cluster, command));
        let copy = cluster.node(2).disk.clone();
        cluster.isolate(&[3]);
        (0..after).for_each(|command| write(&mut cluster, 10 + command));
        let committed = cluster.committed(1);
        cluster.crash(2);
        cluster.place(2, copy);
        cluster.restart(2);
        write(&mut cluster, 20);
        cluster.run(2 * Config::default().heartbeat_interval_ms());
        let text = format!("{before} entries in the copy, {after} after it:\n{}", cluster.describe());
        assert!(cluster.is_leader(1) && cluster.metrics(1).peers[&2].replaced, "{text}");
        assert_eq!(cluster.committed(1), committed, "node 2 must not count towards a quorum: {text}");
        cluster.crash(1);
        cluster.crash(2);
        cluster.restart(2);
        cluster.heal();
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.leader(), None, "node 2 must not vote: {text}");
        cluster.restart(1);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(3).len(), before as usize + after as usize + 1, "{text}");
    }
}

/// Replicating to the new store would let it vote again. The leader reports the data loss and sends it no
/// entries, so that an operator adds the node under a new id.
#[test]
fn member_with_new_store_is_reported_and_excluded_from_quorum() {
    let mut cluster = bootstrapped();
    cluster.crash(2);
    place_store(&mut cluster, 2, 20);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).peers[&2].replaced);
    assert!(!cluster.metrics(1).peers[&3].replaced);
    assert_eq!(cluster.metrics(2).last, LogId::ZERO);
    let sender = cluster.metrics(2).stranger.expect("the leader still addresses the old store");
    assert_eq!((sender.id, sender.recipient.store), (1, StoreId::new(2)));
    cluster.crash(3);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(1), [0; 0], "a quorum has lost its data or is down");
}

/// A wrong address must not be reported as data loss, and the report must clear once the address is
/// corrected.
#[test]
fn address_of_another_cluster_is_not_data_loss() {
    let mut cluster = bootstrapped();
    let who =
        NodeIdentity { store: StoreId::new(99), cluster: ClusterId::new(80), ..NodeIdentity::default() }
            .into();
    cluster.receive(
        1,
        2,
        Message::new(7, Body::IdentityResponse { request_id: None, who, deployment: Default::default() }),
    );
    let peer_status = |cluster: &Cluster| {
        let peer = &cluster.metrics(1).peers[&2];
        (peer.replaced, peer.other_cluster)
    };
    assert_eq!(peer_status(&cluster), (false, Some(ClusterId::new(80))));
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(peer_status(&cluster), (false, None));
}

/// Adding a node of another cluster would overwrite its data.
#[test]
fn node_of_another_cluster_is_not_added() {
    let mut cluster = bootstrapped();
    let mut other = with_empty_stores([4]);
    initialize(&mut other, 4, 80, [4]);
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([4])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    misroute(&mut cluster, &mut other, 4);
    misroute(&mut other, &mut cluster, 1);
    let (theirs, ours) = (ClusterId::new(80), ClusterId::new(70));
    assert_eq!(join_error(&cluster, request), JoinError::NotEmpty { id: 4, cluster: theirs, ours });
    assert_eq!(other.role(4), RoleName::Leader);
}

/// Node 1 adds node 4 while the two are partitioned from the other voters, which elect a leader. Returns that
/// leader, after the heal.
fn with_truncated_addition() -> (Cluster, u64) {
    let mut cluster = bootstrapped();
    place_store(&mut cluster, 4, 40);
    cluster.isolate(&[1, 4]);
    add(&mut cluster, 1, 4);
    assert!(cluster.membership(4).is_member(4));
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(4).standing, Standing::Learner, "nothing is decided for node 4 yet");
    cluster.heal();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    let leader = cluster.leader().unwrap();
    assert!(!cluster.membership(leader).is_member(4));
    (cluster, leader)
}

fn assert_joins(cluster: &mut Cluster, leader: u64, id: u64) {
    let request = add(cluster, leader, id);
    let reply = cluster.reply(request);
    assert_matches!(reply, Some(Reply::MembershipChanged { .. }));
    cluster.change(leader, MembershipChange::Promote(BTreeSet::from([id])));
    cluster.settle();
    cluster.write(leader, 7);
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!((cluster.metrics(id).standing, cluster.commands(id)), (Standing::Voter, vec![7]));
}

#[test]
fn truncated_addition_is_repeated_with_the_same_node() {
    for restarts in [false, true] {
        let (mut cluster, leader) = with_truncated_addition();
        assert_eq!(cluster.metrics(4).standing, Standing::Outsider);
        if restarts {
            cluster.crash(4);
            cluster.restart(4);
        }
        assert_joins(&mut cluster, leader, 4);
    }
}

/// The operator first removes the old leader, so node 4 gets a removal notice.
#[test]
fn truncated_addition_is_repeated_after_another_change() {
    let (mut cluster, leader) = with_truncated_addition();
    cluster.change(leader, MembershipChange::Remove(BTreeSet::from([1])));
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.metrics(4).standing, Standing::Removed);
    assert_joins(&mut cluster, leader, 4);
}

/// A host deletes a node whose addition is discarded. A follower that merely lags must not cause that.
#[test]
fn addition_in_flight_is_not_reported_as_discarded() {
    let mut cluster = bootstrapped();
    cluster.write(1, 7);
    cluster.run(ELECTION_TIMEOUT_MS);
    place_store(&mut cluster, 4, 40);
    cluster.crash(2);
    cluster.isolate(&[1, 4]);
    add(&mut cluster, 1, 4);
    cluster.crash(1);
    cluster.heal();
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    let metrics = cluster.metrics(4);
    assert!(0 < metrics.counters.received.removals, "node 3 does not know node 4");
    assert_eq!(metrics.standing, Standing::Learner);
}

/// Starts node 5 from `disk`, and asserts that it is rejected for having a member's data.
fn assert_copy_is_rejected(cluster: &mut Cluster, disk: Disk) {
    cluster.place(5, disk);
    cluster.restart(5);
    let (request, ours) = (add(cluster, 1, 5), ClusterId::new(70));
    assert_eq!(join_error(cluster, request), JoinError::NotEmpty { id: 5, cluster: ours, ours });
}

#[test]
fn store_of_a_current_or_former_member_does_not_join_under_a_new_id() {
    let mut cluster = bootstrapped();
    place_store(&mut cluster, 4, 40);
    add(&mut cluster, 1, 4);
    let current = cluster.node(4).disk.clone();
    let with_store = |bits, entries: &[_]| {
        let hard_state = HardState { term: 2, store: StoreId::new(bits), ..HardState::default() };
        Disk::new(hard_state, entries.to_vec())
    };
    // Only the leader recognizes a copy from before the node had its addition.
    let early = with_store(40, &current.entries()[..2]);
    // Only the node recognizes a store that has lost data and taken the next id.
    let mut disowned = current.clone();
    disowned.hard_state.store = StoreId::new(41);
    disowned.hard_state.commit = disowned.last().index;
    for is_removed in [false, true] {
        if is_removed {
            cluster.change(1, MembershipChange::Remove(BTreeSet::from([4])));
            cluster.settle();
        }
        for disk in [&current, &early, &disowned] {
            assert_copy_is_rejected(&mut cluster, disk.clone());
            cluster.crash(5);
        }
    }
}

/// A recovered or restored cluster has a new id. The node may have entries that the survivor or the backup
/// lacked.
#[test]
fn node_with_a_truncated_addition_joins_no_other_cluster() {
    let (mut cluster, _) = with_truncated_addition();
    for inviter in [ClusterId::new(80), ClusterId::NONE] {
        let mut request = Message::new(
            2,
            Body::IdentityRequest {
                request_id: 9,
                application_data: Vec::new(),
                deployment: Default::default(),
            },
        );
        request.recipient.cluster = inviter;
        cluster.receive(4, 1, request);
        let response = cluster.intercept(|msg| msg.from == 4).pop().expect("node 4 responds");
        let Some(Body::IdentityResponse { who, .. }) = response.body() else { panic!("{response:?}") };
        assert_eq!(who.cluster, ClusterId::new(70));
    }
}

#[test]
fn unreachable_node_is_not_added() {
    let mut cluster = bootstrapped();
    let request = add(&mut cluster, 1, 4);
    assert_eq!(join_error(&cluster, request), JoinError::Silent { nodes: BTreeSet::from([4]), reason: None });
}

/// A removal needs no identity check. It must not cancel the timer of a pending check, which would then never
/// complete and would block all later additions.
#[test]
fn removal_does_not_cancel_pending_identity_check() {
    let mut cluster = bootstrapped();
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([4])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    let (removal, change) = (cluster.request(), MembershipChange::Remove(BTreeSet::from([3])));
    cluster.step(1, Input::ChangeMembership { request: removal, change, expected: None });
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert_matches!(cluster.reply(removal), Some(Reply::MembershipChanged { .. }));
    assert_eq!(join_error(&cluster, request), JoinError::Silent { nodes: BTreeSet::from([4]), reason: None });
}

/// The removed node's application may already have deleted its stores.
#[test]
fn set_does_not_revive_a_member_that_is_removed_during_its_handshake() {
    for is_deleted in [false, true] {
        let mut cluster = bootstrapped();
        let change = MembershipChange::Set { voters: (1..=4).collect(), nodes: nodes(1..=4) };
        let request = cluster.request();
        cluster.step(1, Input::ChangeMembership { request, change, expected: None });
        cluster.lose_all();
        cluster.change(1, MembershipChange::Remove(BTreeSet::from([3])));
        cluster.run(ELECTION_TIMEOUT_MS);
        if is_deleted {
            cluster.crash(3);
        }
        place_store(&mut cluster, 4, 40);
        cluster.run(3 * ELECTION_TIMEOUT_MS);
        let silent = JoinError::Silent { nodes: BTreeSet::from([3]), reason: None };
        assert_eq!(
            join_error(&cluster, request),
            if is_deleted { silent } else { JoinError::IdUsed { id: 3 } }
        );
        assert_eq!(cluster.membership(1).nodes(), &nodes(1..=2));
    }
}

#[test]
fn addition_whose_handshake_ends_during_a_joint_change_is_rejected() {
    let mut cluster = bootstrapped();
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes(4..=4)));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    cluster.lose_all();
    let (other, change) = (cluster.request(), MembershipChange::Demote(BTreeSet::from([2, 3])));
    cluster.step(1, Input::ChangeMembership { request: other, change, expected: None });
    place_store(&mut cluster, 4, 40);
    cluster.run_but(ELECTION_TIMEOUT_MS, |letter| letter.is_append());
    let reply = cluster.reply(request);
    assert_matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::InProgress { .. })));
}

/// Node 3 has heard from the founder, but lacks the entry that lists node 2. It must not look like a node of
/// another cluster.
#[test]
fn late_bootstrap_is_told_of_the_founder() {
    let mut cluster = with_empty_stores(1..=3);
    let (first, late) = (cluster.request(), cluster.request());
    cluster.step(1, Input::Initialize { request: first, cluster: ClusterId::new(71), nodes: nodes(1..=3) });
    cluster.settle();
    cluster.cut(1, 2);
    cluster.run_but(0, Letter::is_append);
    assert_eq!(cluster.metrics(3).leader, Some(1));
    cluster.step(2, Input::Initialize { request: late, cluster: ClusterId::new(72), nodes: nodes(1..=3) });
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(join_error(&cluster, late), JoinError::Founding { id: 3 });
}

/// Delivers the in-flight messages for node `id` of cluster `from` to the node with that id in cluster `to`.
fn misroute(from: &mut Cluster, to: &mut Cluster, id: u64) {
    for msg in from.intercept(|msg| msg.to == id) {
        if let What::Message(message) = msg.what {
            to.receive(id, msg.from, message);
        }
    }
}

/// The bootstrap node loses its directory and restarts with `--init`. That must not create a second cluster.
#[test]
fn bootstrap_node_with_lost_disk_does_not_bootstrap_again() {
    let mut cluster = bootstrapped();
    cluster.crash(1);
    place_store(&mut cluster, 1, 10);
    let request = initialize(&mut cluster, 1, 90, 1..=3);
    let JoinError::NotEmpty { cluster: theirs, ours, .. } = join_error(&cluster, request) else {
        panic!("the others belong to a cluster");
    };
    assert_eq!((theirs, ours), (ClusterId::new(70), ClusterId::NONE));
    assert_eq!(cluster.metrics(1).last, LogId::ZERO);
}

#[test]
fn lowest_id_wins_concurrent_bootstraps() {
    let mut cluster = with_empty_stores(1..=2);
    let requests = [1, 2].map(|id| {
        let request = cluster.request();
        let number = ClusterId::new(u128::from(70 + id));
        cluster.step(id, Input::Initialize { request, cluster: number, nodes: nodes(1..=2) });
        request
    });
    cluster.settle();
    assert_matches!(cluster.reply(requests[0]), Some(Reply::Initialized));
    assert_eq!(join_error(&cluster, requests[1]), JoinError::Founding { id: 1 });
}

/// Two clusters with the same node ids can reach each other.
#[test]
fn message_from_another_cluster_is_rejected_and_reported() {
    let mut cluster = bootstrapped();
    let mut other = with_empty_stores(1..=3);
    initialize(&mut other, 1, 80, 1..=3);
    let before = cluster.metrics(2);
    other.step(3, Input::ForceCampaign);
    misroute(&mut other, &mut cluster, 2);
    let after = cluster.metrics(2);
    assert_eq!((before.term, before.last, before.leader), (after.term, after.last, after.leader));
    assert!(0 < after.counters.messages_refused);
    assert_eq!(after.stranger.expect("the sender is reported").recipient.cluster, ClusterId::new(80));
    cluster.run(60_000);
    assert_eq!(cluster.metrics(2).stranger, None, "the report expires once the messages stop");
}

/// Otherwise any sender could disrupt the cluster permanently with one heartbeat in a huge term.
#[test]
fn message_without_store_id_does_not_depose_leader() {
    let mut cluster = bootstrapped();
    let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
    let term = cluster.term(1);
    cluster.receive(1, 2, Message::new(term + 1_000_000, body));
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Leader, term));
}

#[test]
fn empty_node_reports_only_messages_for_another_store() {
    let mut cluster = with_empty_stores([2]);
    for (store, refused) in [(2, 0), (9, 1)] {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(store), group: 0 };
        cluster.receive(2, 1, Message { recipient, ..Message::new(5, Body::TimeoutNowDeclined) });
        assert_eq!((cluster.term(2), cluster.metrics(2).counters.messages_refused), (0, refused));
    }
}

/// A node that joins a recovered cluster replays the memberships of the old one.
#[test]
fn node_that_its_log_does_not_name_reports_only_messages_for_another_store() {
    let mut cluster = bootstrapped();
    let mut disk = cluster.node(3).disk.clone();
    disk.hard_state.store = StoreId::new(4);
    cluster.place(4, disk);
    cluster.restart(4);
    for (store, refused) in [(4, 0), (9, 1)] {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(store), group: 0 };
        cluster.receive(4, 1, Message { recipient, ..Message::new(5, Body::TimeoutNowDeclined) });
        assert_eq!(cluster.metrics(4).counters.messages_refused, refused);
    }
}

/// Records the names of this thread's tracing events.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<&'static str>>>);

impl Subscriber for Events {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
    }

    fn event(&self, event: &Event<'_>) {
        self.0.lock().unwrap().push(event.metadata().name());
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}
    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}
    fn enter(&self, _span: &Id) {}
    fn exit(&self, _span: &Id) {}
}

/// Logging each change of sender would let two alternating senders fill the disk.
#[test]
fn rejected_senders_are_logged_at_most_every_ten_seconds() {
    let events = Events::default();
    // With only one dispatcher, another thread that reaches the callsite first disables it for all threads.
    let _second = tracing::Dispatch::new(Events::default());
    let _guard = tracing::subscriber::set_default(events.clone());
    let logged = || events.0.lock().unwrap().iter().filter(|name| **name == "raft.stranger").count();
    let mut cluster = bootstrapped();
    let send_heartbeat = |cluster: &mut Cluster, from: u64| {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(from.into()), group: 0 };
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
        cluster.receive(2, from, Message { recipient, ..Message::new(2, body) });
    };
    (100..200).for_each(|from| send_heartbeat(&mut cluster, from));
    assert_eq!((logged(), cluster.metrics(2).counters.messages_refused), (1, 100));
    assert_eq!(cluster.metrics(2).stranger.expect("the last sender is reported").id, 199);
    cluster.run(9_000);
    send_heartbeat(&mut cluster, 199);
    assert_eq!(logged(), 1);
    cluster.run(1_000);
    send_heartbeat(&mut cluster, 199);
    assert_eq!(logged(), 2);
    // The same sender is not logged again.
    cluster.run(20_000);
    send_heartbeat(&mut cluster, 199);
    assert_eq!(logged(), 2);
    // Two members of one cluster that alternate in addressing the same wrong store are logged once.
    for from in [3, 1, 3, 1] {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(2), group: 0 };
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
        cluster.receive(2, from, Message { recipient, ..Message::new(2, body) });
        cluster.run(11_000);
    }
    assert_eq!(logged(), 3);
}

#[test]
fn loss_of_entries_that_the_leader_has_purged_is_reported() {
    for has_lost in [false, true] {
        let mut cluster = Cluster::with_layout("abc", 0, purging());
        cluster.elect(1);
        let old_copy = cluster.node(3).copy_as(3);
        cluster.write(1, 7);
        cluster.settle();
        cluster.crash(3);
        cluster.run(3 * ELECTION_TIMEOUT_MS);
        cluster.write(1, 8);
        cluster.settle();
        cluster.build_snapshot(1);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.node(1).disk.entries(), []);
        if has_lost {
            cluster.replace(old_copy);
        }
        cluster.restart(3);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        let health = |id| cluster.node(id).engine().health(cluster.now);
        let faults = [health(3).own().fault, health(1).peer(3).unwrap().fault];
        assert_eq!(faults, [has_lost.then_some(HealthFault::DataLost); 2]);
    }
}

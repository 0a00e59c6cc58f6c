//! Who speaks to whom: nodes that belong elsewhere, that have lost their disk, or that take an id that was used before.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use openconsensus::engine::{Input, Reply, RequestId};
use openconsensus::{
    Body, ChangeMembershipError, ClusterId, Config, HardState, InitializeError, Introduction, JoinError,
    LogId, MembershipChange, Message, Recipient, RoleName, StoreId,
};
use openconsensus_tests::engines::{Cluster, Disk, ELECTION_TIMEOUT_MS, Letter, Test, What, nodes};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// Nodes with empty stores, each with an id of its own.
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

/// Three voters that were initialized as users do it.
fn founded() -> Cluster {
    let mut cluster = with_empty_stores(1..=3);
    let request = initialize(&mut cluster, 1, 70, 1..=3);
    assert!(matches!(cluster.reply(request), Some(Reply::Initialized)));
    assert_eq!(cluster.membership(3).voters(), &BTreeSet::from([1, 2, 3]));
    cluster
}

/// Asks as the driver does: nobody answers for the node that is added.
fn add(cluster: &mut Cluster, leader: u64, id: u64) -> RequestId {
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([id])));
    cluster.step(leader, Input::ChangeMembership { request, change, expected: None });
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    request
}

fn join_error(cluster: &Cluster, request: RequestId) -> JoinError<Test> {
    match cluster.reply(request) {
        Some(Reply::ChangeMembershipFailed(ChangeMembershipError::Join(error))) => error.clone(),
        Some(Reply::InitializeFailed(InitializeError::Join(error))) => error.clone(),
        other => panic!("it was not refused: {other:?}"),
    }
}

/// The founder begins alone, so that no empty store has to vote. The others follow by themselves.
#[test]
fn a_cluster_begins_with_one_voter_and_all_vote_soon() {
    let cluster = founded();
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.membership(2).goal().is_empty());
    assert_eq!(cluster.membership(2).cluster(), ClusterId::new(70));
    assert_eq!(cluster.membership(2).store(3), Some(StoreId::new(3)));
}

/// The founder dies when it alone has the first entry. The rest of the beginning is in the log, so nobody has to ask again.
#[test]
fn a_cluster_whose_founder_crashes_while_it_begins_is_completed_after_the_restart() {
    let mut cluster = with_empty_stores(1..=3);
    let request = cluster.request();
    cluster.step(1, Input::Initialize { request, cluster: ClusterId::new(70), nodes: nodes(1..=3) });
    cluster.settle();
    assert!(matches!(cluster.reply(request), Some(Reply::Initialized)));
    cluster.crash(1);
    assert_eq!(cluster.leader(), None);
    cluster.restart(1);
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(cluster.membership(3).voters(), &BTreeSet::from([1, 2, 3]));
}

/// Nodes 1 and 2 are down. They have acknowledged a write that node 3 lacks.
fn with_a_write_that_node_3_lacks() -> Cluster {
    let mut cluster = founded();
    cluster.isolate(&[3]);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(1), [7]);
    cluster.crash(1);
    cluster.crash(2);
    cluster
}

/// Node 2 lost its disk and was started again, and 1 was still down: 2 and 3 elected a leader without the write.
#[test]
fn a_node_that_has_lost_its_disk_elects_nobody() {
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

/// The same, but node 2 was started on a copy of the folder of 3. The membership in that copy names node 2 as a voter, so it
/// campaigns, and 3 would vote for it: but the vote is for the store that node 2 had before.
#[test]
fn a_node_on_the_folder_of_another_one_is_not_elected_and_elects_nobody() {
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

/// Node 2 acknowledged an entry, and came back with an empty disk before the leader's own disk had the entry. The leader counted
/// both copies, of which one was gone, and committed what only one disk had. It did so too when the last answer of the lost store
/// came late: node 2 then seemed to be back.
#[test]
fn what_a_lost_disk_had_acknowledged_commits_nothing() {
    let mut cluster = founded();
    cluster.isolate(&[3]);
    cluster.slow_disk(1);
    cluster.write(1, 7);
    cluster.settle();
    let is_answer = |letter: &Letter| matches!(letter.body(), Some(Body::HeartbeatResponse { .. }));
    cluster.time_out(1);
    let late = loop {
        if let Some(late) = cluster.intercept(|letter| letter.from == 2 && is_answer(letter)).pop() {
            break late;
        }
        let letter = cluster.take_oldest().expect("node 2 answers the heartbeat");
        cluster.deliver(letter);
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
    assert_eq!(cluster.commands(1), [7], "node 3 has it now");
}

/// The founder was started on an old copy of the folder of node 3, from the time when the founder alone voted. By that membership it
/// needed no vote but its own, and led beside the leader of the others. Seed 6118 of the simulator.
#[test]
fn a_founder_on_an_early_copy_of_the_folder_of_another_node_does_not_elect_itself() {
    let mut cluster = founded();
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

/// Its store has the right name, so nobody can tell at once that it has forgotten votes and entries. Promised is this: the leader
/// that has counted the entries tells it with the next heartbeat, and from then on the node counts for nothing and elects nobody, also
/// when it is started again. If the leader dies before, what only the two of them had is lost: no name can prevent that.
#[test]
fn a_node_on_an_older_copy_of_its_own_folder_is_found_out_by_the_leader_that_has_counted_it() {
    for (before, after) in (0..4).flat_map(|before| (1..6).map(move |after| (before, after))) {
        let mut cluster = founded();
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
        let text = format!("{before} entries in the copy, {after} behind it:\n{}", cluster.describe());
        assert!(cluster.is_leader(1) && cluster.metrics(1).peers[&2].replaced, "{text}");
        assert_eq!(cluster.committed(1), committed, "node 2 counts for nothing: {text}");
        cluster.crash(1);
        cluster.crash(2);
        cluster.restart(2);
        cluster.heal();
        cluster.run(20 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.leader(), None, "node 2 elects nobody: {text}");
        cluster.restart(1);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        assert_eq!(cluster.commands(3).len(), before as usize + after as usize + 1, "{text}");
    }
}

/// The leader spoke to it as if nothing had happened, so after a while it voted again. Now it is shown as replaced and gets
/// nothing, and an operator adds a node under a new id.
#[test]
fn a_member_that_comes_back_with_another_store_is_named_and_counts_for_nothing() {
    let mut cluster = founded();
    cluster.crash(2);
    place_store(&mut cluster, 2, 20);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    assert!(cluster.metrics(1).peers[&2].replaced);
    assert!(!cluster.metrics(1).peers[&3].replaced);
    assert_eq!(cluster.metrics(2).last, LogId::ZERO);
    let stranger = cluster.metrics(2).stranger.expect("the leader speaks to the store that was there before");
    assert_eq!((stranger.id, stranger.recipient.store), (1, StoreId::new(2)));
    cluster.crash(3);
    cluster.write(1, 7);
    cluster.settle();
    assert_eq!(cluster.commands(1), [0; 0], "a quorum has lost its data or is down");
}

/// The address of a member led to another cluster. The leader told operators to replace the member, which was well, and went on
/// after the address had been corrected.
#[test]
fn a_member_whose_address_leads_to_another_cluster_has_not_lost_its_data() {
    let mut cluster = founded();
    let who = Introduction { store: StoreId::new(99), cluster: ClusterId::new(80), is_founding: false };
    cluster.receive(1, 2, Message::new(7, Body::IdentityResponse { question: 0, who }));
    let seen = |cluster: &Cluster| {
        let peer = &cluster.metrics(1).peers[&2];
        (peer.replaced, peer.other_cluster)
    };
    assert_eq!(seen(&cluster), (false, Some(ClusterId::new(80))));
    cluster.run(ELECTION_TIMEOUT_MS);
    assert_eq!(seen(&cluster), (false, None));
}

/// `member add` with the address of a healthy cluster's node replaced all of its data.
#[test]
fn a_node_of_another_cluster_is_not_added() {
    let mut cluster = founded();
    let mut other = with_empty_stores([4]);
    initialize(&mut other, 4, 80, [4]);
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([4])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    carry(&mut cluster, &mut other, 4);
    carry(&mut other, &mut cluster, 1);
    let (theirs, ours) = (ClusterId::new(80), ClusterId::new(70));
    assert_eq!(join_error(&cluster, request), JoinError::NotEmpty { id: 4, cluster: theirs, ours });
    assert_eq!(other.role(4), RoleName::Leader);
}

#[test]
fn a_node_whose_addition_was_truncated_is_told_to_take_a_new_id() {
    let mut cluster = founded();
    place_store(&mut cluster, 4, 4);
    cluster.isolate(&[1, 4]);
    add(&mut cluster, 1, 4);
    assert!(cluster.membership(4).is_member(4));
    cluster.run(4 * ELECTION_TIMEOUT_MS);
    cluster.heal();
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    let leader = cluster.leader().unwrap();
    assert!(!cluster.membership(leader).is_member(4));

    let request = add(&mut cluster, leader, 4);
    let text = join_error(&cluster, request).to_string();
    assert!(text.contains("its addition was not committed") && text.contains("never used"), "{text}");
    place_store(&mut cluster, 5, 5);
    add(&mut cluster, leader, 5);
    assert!(cluster.membership(5).is_member(5));
}

#[test]
fn a_node_that_is_not_there_is_not_added() {
    let mut cluster = founded();
    let request = add(&mut cluster, 1, 4);
    assert_eq!(join_error(&cluster, request), JoinError::Silent { nodes: BTreeSet::from([4]), reason: None });
}

/// While a node that was to be added did not answer, another change was made that asked nobody. It stopped the timer of the
/// first one, which was then never answered, and every later node was refused because of it. Seed 85 of the simulator.
#[test]
fn a_change_that_asks_nobody_does_not_hold_up_one_that_asks() {
    let mut cluster = founded();
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([4])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    let (removal, change) = (cluster.request(), MembershipChange::Remove(BTreeSet::from([3])));
    cluster.step(1, Input::ChangeMembership { request: removal, change, expected: None });
    cluster.run(3 * ELECTION_TIMEOUT_MS);
    assert!(matches!(cluster.reply(removal), Some(Reply::MembershipChanged { .. })));
    assert_eq!(join_error(&cluster, request), JoinError::Silent { nodes: BTreeSet::from([4]), reason: None });
}

/// Others may still speak to the node that had it, and take its answers for those of the new one.
#[test]
fn an_id_is_never_used_again() {
    let mut cluster = founded();
    let removal = cluster.change(1, MembershipChange::Remove(BTreeSet::from([3])));
    cluster.settle();
    assert!(matches!(cluster.reply(removal), Some(Reply::MembershipChanged { .. })));
    cluster.crash(3);
    place_store(&mut cluster, 3, 30);
    let request = add(&mut cluster, 1, 3);
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 3 });
}

/// What is under way to node `to` of one cluster arrives at the node of that id in the other one.
fn carry(from: &mut Cluster, to: &mut Cluster, id: u64) {
    for letter in from.intercept(|letter| letter.to == id) {
        if let What::Message(message) = letter.what {
            to.receive(id, letter.from, message);
        }
    }
}

/// The folder of the node with the lowest id was lost, and its command line with `--init` began a second cluster beside the
/// one that ran.
#[test]
fn a_founder_that_has_lost_its_disk_begins_nothing() {
    let mut cluster = founded();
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
fn two_nodes_that_begin_a_cluster_at_the_same_time_refuse_each_other() {
    let mut cluster = with_empty_stores(1..=2);
    let requests = [1, 2].map(|id| {
        let request = cluster.request();
        let number = ClusterId::new(u128::from(70 + id));
        cluster.step(id, Input::Initialize { request, cluster: number, nodes: nodes(1..=2) });
        request
    });
    cluster.settle();
    let founders = requests.map(|request| join_error(&cluster, request));
    assert_eq!(founders, [JoinError::Founding { id: 2 }, JoinError::Founding { id: 1 }]);
}

/// Two clusters reach each other, and their nodes have the same ids: the messages of one mean nothing to the other.
#[test]
fn what_another_cluster_says_changes_nothing_and_is_shown() {
    let mut cluster = founded();
    let mut other = with_empty_stores(1..=3);
    initialize(&mut other, 1, 80, 1..=3);
    let before = cluster.metrics(2);
    other.step(3, Input::ForceCampaign);
    carry(&mut other, &mut cluster, 2);
    let after = cluster.metrics(2);
    assert_eq!((before.term, before.last, before.leader), (after.term, after.last, after.leader));
    assert!(0 < after.counters.messages_refused);
    assert_eq!(after.stranger.expect("it is shown").recipient.cluster, ClusterId::new(80));
    cluster.run(60_000);
    assert_eq!(cluster.metrics(2).stranger, None, "somebody has put that right");
}

/// A heartbeat from anybody, with a term that nobody could ever exceed, ended a cluster for good.
#[test]
fn a_message_that_names_no_store_deposes_nobody() {
    let mut cluster = founded();
    let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO };
    let term = cluster.term(1);
    cluster.receive(1, 2, Message::new(term + 1_000_000, body));
    assert_eq!((cluster.role(1), cluster.term(1)), (RoleName::Leader, term));
}

/// The names of the events of this thread.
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

/// Each message of a stranger that called itself otherwise than the one before was an event. Two strangers that spoke in turn filled the
/// disk of a node with its log.
#[test]
fn strangers_are_named_once_in_ten_seconds_however_they_call_themselves() {
    let events = Events::default();
    // A second one, because with one alone another thread that comes to an event first turns it off for all threads.
    let _second = tracing::Dispatch::new(Events::default());
    let _guard = tracing::subscriber::set_default(events.clone());
    let named = || events.0.lock().unwrap().iter().filter(|name| **name == "raft.stranger").count();
    let mut cluster = founded();
    let speak = |cluster: &mut Cluster, from: u64| {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(from.into()), group: 0 };
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO };
        cluster.receive(2, from, Message { recipient, ..Message::new(2, body) });
    };
    (100..200).for_each(|from| speak(&mut cluster, from));
    assert_eq!((named(), cluster.metrics(2).counters.messages_refused), (1, 100));
    assert_eq!(cluster.metrics(2).stranger.expect("the last one is shown").id, 199);
    cluster.run(9_000);
    speak(&mut cluster, 199);
    assert_eq!(named(), 1);
    cluster.run(1_000);
    speak(&mut cluster, 199);
    assert_eq!(named(), 2);
    // Nothing has changed: whoever reads the log knows it.
    cluster.run(20_000);
    speak(&mut cluster, 199);
    assert_eq!(named(), 2);
    // Nor have two members of one cluster that speak to the same wrong node in turn, as the leader and the others do.
    for from in [3, 1, 3, 1] {
        let recipient = Recipient { cluster: ClusterId::new(80), store: StoreId::new(2), group: 0 };
        let body = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO };
        cluster.receive(2, from, Message { recipient, ..Message::new(2, body) });
        cluster.run(11_000);
    }
    assert_eq!(named(), 3);
}

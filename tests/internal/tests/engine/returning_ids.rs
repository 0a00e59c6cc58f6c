//! A removed id returns with an empty store, while peers and messages in flight may still mean its former
//! member.

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeSet;

use openconsensus::engine::{Input, Reply};
use openconsensus::wire::{Body, NodeIdentity};
use openconsensus::{ChangeMembershipError, Config, JoinError, MembershipChange, Message, Standing, StoreId};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What, nodes};

use crate::identity::{add, bootstrapped, initialize, join_error, place_store};

pub(super) const NEW_STORE: u64 = 30;

pub(super) fn remove(cluster: &mut Cluster, id: u64, wait_ms: u64) {
    let removal = cluster.change(1, MembershipChange::Remove(BTreeSet::from([id])));
    cluster.run(wait_ms);
    assert_matches!(cluster.reply(removal), Some(Reply::MembershipChanged { .. }));
}

fn remove_and_wipe(cluster: &mut Cluster, id: u64) {
    cluster.crash(id);
    remove(cluster, id, 0);
    place_store(cluster, id, NEW_STORE);
}

/// Delivers messages until one satisfies `is_held`, and returns that.
pub(super) fn hold(cluster: &mut Cluster, is_held: impl Fn(&Letter) -> bool) -> Letter {
    loop {
        let letter = cluster.take_oldest().expect("the message is sent");
        if is_held(&letter) {
            return letter;
        }
        cluster.deliver(letter);
    }
}

/// Asks node 1 to add node 3, and returns the response that will end the handshake.
pub(super) fn begin_return(cluster: &mut Cluster) -> Letter {
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([3])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    hold(cluster, |letter| matches!(letter.body(), Some(Body::IdentityResponse { request_id: Some(_), .. })))
}

pub(super) fn assert_becomes_voter(cluster: &mut Cluster, id: u64) {
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    cluster.change(1, MembershipChange::Promote(BTreeSet::from([id])));
    cluster.run(ELECTION_TIMEOUT_MS);
    let metrics = cluster.metrics(id);
    assert_eq!((metrics.standing, metrics.store), (Standing::Voter, StoreId::new(NEW_STORE.into())));
    assert_eq!(cluster.commands(id), cluster.commands(1));
}

/// The former member has acknowledged a write and a heartbeat, and the leader has received neither. After
/// `pause_ms` the leader no longer tracks it.
fn with_delayed_responses(pause_ms: u64) -> (Cluster, [Letter; 2]) {
    let mut cluster = bootstrapped();
    cluster.write(1, 7);
    let append =
        hold(&mut cluster, |it| it.from == 3 && matches!(it.body(), Some(Body::AppendResponse { .. })));
    cluster.settle();
    cluster.time_out(1);
    let heartbeat = hold(&mut cluster, |it| it.from == 3 && it.is_heartbeat_response());
    cluster.lose_all();
    cluster.crash(3);
    remove(&mut cluster, 3, pause_ms);
    place_store(&mut cluster, 3, NEW_STORE);
    let response = begin_return(&mut cluster);
    cluster.deliver(response);
    cluster.settle_but(|letter| letter.to == 3);
    (cluster, [append, heartbeat])
}

#[test]
fn delayed_responses_of_the_former_member_do_not_count() {
    for pause_ms in [0, 20 * ELECTION_TIMEOUT_MS] {
        let (mut cluster, delayed) = with_delayed_responses(pause_ms);
        delayed.into_iter().for_each(|letter| cluster.deliver(letter));
        assert_eq!(cluster.metrics(1).peers[&3].contact_ms, None);
        assert_becomes_voter(&mut cluster, 3);
    }
}

#[test]
fn delayed_acknowledgement_does_not_permit_a_promotion() {
    let (mut cluster, [append, _]) = with_delayed_responses(0);
    cluster.deliver(append);
    let is_withheld = |it: &Letter| it.to == 3 && matches!(it.body(), Some(Body::Append { .. }));
    cluster.run_but(ELECTION_TIMEOUT_MS, is_withheld);
    let request = cluster.change(1, MembershipChange::Promote(BTreeSet::from([3])));
    // The leader first waits for a learner that may be about to catch up.
    cluster.run_but(10 * ELECTION_TIMEOUT_MS, is_withheld);
    let reply = cluster.reply(request);
    let is_rejected =
        matches!(reply, Some(Reply::ChangeMembershipFailed(ChangeMembershipError::NotCaughtUp { .. })));
    assert!(is_rejected, "{reply:?}");
}

/// The heartbeat names what the former member has acknowledged. The new store would take that for its own
/// loss.
#[test]
fn heartbeat_for_the_former_member_does_not_reach_the_new_store() {
    let mut cluster = bootstrapped();
    remove_and_wipe(&mut cluster, 3);
    let What::Message(message) = begin_return(&mut cluster).what else { panic!("not a message") };
    cluster.skip(Config::default().heartbeat_interval_ms());
    cluster.step_all(1, [Input::Timeout, Input::Receive { from: 3, message }]);
    assert_becomes_voter(&mut cluster, 3);
}

/// Node 3 has returned, and only it can lead. It needs node 4, which has missed that.
fn with_missed_return(sees_removal: bool) -> Cluster {
    let mut cluster = Cluster::empty(Config::default());
    (1..=5).for_each(|id| place_store(&mut cluster, id, id));
    initialize(&mut cluster, 1, 70, 1..=5);
    cluster.isolate(if sees_removal { &[] } else { &[4] });
    remove_and_wipe(&mut cluster, 3);
    cluster.isolate(&[4]);
    add(&mut cluster, 1, 3);
    assert_becomes_voter(&mut cluster, 3);
    cluster.isolate(&[5]);
    cluster.write(1, 7);
    cluster.settle();
    cluster.crash(1);
    cluster.crash(2);
    cluster.heal();
    cluster
}

/// Node 4 addresses its votes to the former store, and if it has seen the removal, sends notices of it.
#[test]
fn returned_id_is_elected_by_a_member_that_missed_its_return() {
    for sees_removal in [false, true] {
        let mut cluster = with_missed_return(sees_removal);
        cluster.run(10 * ELECTION_TIMEOUT_MS);
        assert_eq!((cluster.leader(), cluster.commands(4)), (Some(3), vec![7]), "{}", cluster.describe());
    }
}

/// Node 4 asks the leader for its store. The former member still runs, and responds after the new store.
#[test]
fn response_of_the_former_member_does_not_discredit_a_returned_leader() {
    let (mut cluster, response) = (with_missed_return(true), RefCell::new(None));
    // Otherwise node 5 would take over.
    cluster.cut(4, 5);
    let is_response = |letter: &Letter| {
        let What::Message(message) = &letter.what else { return false };
        let is_response = letter.to == 4 && matches!(message.body, Body::IdentityResponse { .. });
        if is_response && letter.from == 3 {
            response.replace(Some(message.clone()));
        }
        is_response
    };
    cluster.run_but(10 * ELECTION_TIMEOUT_MS, is_response);
    assert!(cluster.commands(4).is_empty());
    let mut message = response.take().expect("node 4 asks");
    cluster.receive(4, 3, message.clone());
    let Body::IdentityResponse { who, .. } = &mut message.body else { unreachable!() };
    who.store = StoreId::new(3);
    cluster.receive(4, 3, message);
    cluster.run_but(10 * ELECTION_TIMEOUT_MS, is_response);
    assert_eq!((cluster.leader(), cluster.commands(4)), (Some(3), vec![7]), "{}", cluster.describe());
}

#[test]
fn new_store_does_not_take_the_former_members_history_for_its_own() {
    let mut cluster = bootstrapped();
    let (mut disk, last) = (cluster.node(2).disk.clone(), cluster.committed(1));
    (disk.hard_state.store, disk.hard_state.commit) = (StoreId::new(NEW_STORE.into()), last);
    cluster.crash(3);
    cluster.place(3, disk);
    cluster.restart(3);
    let metrics = cluster.metrics(3);
    assert!(metrics.membership.membership.is_voter(3) && !metrics.is_voter() && !metrics.is_removed(3));
}

#[test]
fn former_member_does_not_return_with_its_data() {
    let mut cluster = bootstrapped();
    remove(&mut cluster, 3, 0);
    let request = add(&mut cluster, 1, 3);
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 3 });
}

/// Such a node would reject the votes of members that have missed its return.
#[test]
fn node_of_an_earlier_release_does_not_return() {
    let mut cluster = bootstrapped();
    remove_and_wipe(&mut cluster, 3);
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes([3])));
    cluster.step(1, Input::ChangeMembership { request, change, expected: None });
    let response = hold(&mut cluster, |it| {
        matches!(it.body(), Some(Body::IdentityResponse { request_id: Some(_), .. }))
    });
    let Some(&Body::IdentityResponse { request_id, ref who, .. }) = response.body() else {
        panic!("{response:?}")
    };
    let who = NodeIdentity { store: who.store, ..NodeIdentity::default() }.into();
    cluster.receive(
        1,
        3,
        Message::new(0, Body::IdentityResponse { request_id, who, deployment: Default::default() }),
    );
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 3 });
}

#[test]
fn id_does_not_return_on_a_host() {
    let mut cluster = Cluster::of_hosts(0, Config::default());
    (1..=3).for_each(|id| place_store(&mut cluster, id, id));
    initialize(&mut cluster, 1, 70, 1..=3);
    remove(&mut cluster, 3, 4 * ELECTION_TIMEOUT_MS);
    cluster.crash(3);
    // The leader rejects the id without a response from the node.
    let request = add(&mut cluster, 1, 3);
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 3 });

    place_store(&mut cluster, 3, NEW_STORE);
    let request = add(&mut cluster, 1, 3);
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 3 });
}

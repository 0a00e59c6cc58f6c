//! A membership records only its latest former members. What their records catch, before and after they are
//! forgotten.

use std::assert_matches;
use std::collections::BTreeSet;
use std::ops::Range;

use openconsensus::engine::Input;
use openconsensus::unstable::MembershipFields;
use openconsensus::wire::Body;
use openconsensus::{
    ByteForm, Commands, Config, Entries, Entry, JoinError, LogId, Membership, MembershipChange, Message,
    MessagePackCodec, Payload, Standing, StoreId,
};
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Test, nodes};
use openconsensus_memstore::kv::Kv;

use crate::identity::{add, bootstrapped, initialize, join_error, place_store};
use crate::returning_ids::{NEW_STORE, assert_becomes_voter, begin_return, hold, remove};

const RECORDED: u64 = 128;

/// Adds learners that never run, and removes them again. No time passes.
fn come_and_go(cluster: &mut Cluster, leader: u64, ids: Range<u64>) {
    add_absent(cluster, leader, ids.clone());
    change(cluster, leader, MembershipChange::Remove(ids.collect()));
}

fn add_absent(cluster: &mut Cluster, leader: u64, ids: Range<u64>) {
    ids.clone().for_each(|id| place_store(cluster, id, id));
    let (request, change) = (cluster.request(), MembershipChange::AddLearners(nodes(ids.clone())));
    cluster.step(leader, Input::ChangeMembership { request, change, expected: None });
    cluster.settle_but(|it| ids.contains(&it.to) && !matches!(it.body(), Some(Body::IdentityRequest { .. })));
    assert!(cluster.membership(leader).is_member(ids.start), "{:?}", cluster.reply(request));
    ids.for_each(|id| cluster.crash(id));
}

fn change(cluster: &mut Cluster, leader: u64, change: MembershipChange<Test>) {
    cluster.change(leader, change);
    cluster.settle();
}

/// Makes node 1 forget all present former members.
fn forget_all(cluster: &mut Cluster) {
    come_and_go(cluster, 1, 1000..1000 + RECORDED);
    come_and_go(cluster, 1, 2000..2001);
    assert!(former(cluster, 1).iter().all(|id| 1000 <= *id));
}

fn former(cluster: &Cluster, node: u64) -> BTreeSet<u64> {
    let MembershipFields { stores, nodes, .. } = (&cluster.membership(node)).into();
    stores.into_keys().filter(|id| !nodes.contains_key(id)).collect()
}

fn forwarded_write(cluster: &Cluster, from: u64, process: u64) -> Input<Test> {
    let commands = Entries::from(Commands::from(vec![7]));
    let body = Body::WriteRequest { process, number: 1, condition: None, commands };
    Input::Receive { from, message: Message::new(cluster.term(1), body) }
}

#[test]
fn next_leader_forgets_in_the_order_of_removal() {
    let mut cluster = bootstrapped();
    let first = [900, 100, 500];
    first.iter().for_each(|id| come_and_go(&mut cluster, 1, *id..id + 1));
    come_and_go(&mut cluster, 1, 1000..1000 + RECORDED - 3);
    cluster.transfer(1, Some(2));
    cluster.settle();
    for round in 0..=first.len() {
        come_and_go(&mut cluster, 2, 2000 + round as u64..2001 + round as u64);
        let is_removed = first.map(|id| cluster.metrics(2).is_removed(id));
        assert_eq!(is_removed, [0, 1, 2].map(|position| round <= position));
        assert_eq!(former(&cluster, 2).len() as u64, RECORDED + 1);
    }
}

/// The same holds for the long record that an earlier release has left.
#[test]
fn restarted_leader_keeps_records_of_unknown_age_for_ten_minutes() {
    let mut cluster = Cluster::empty(Config::default());
    place_store(&mut cluster, 1, 1);
    initialize(&mut cluster, 1, 70, [1]);
    come_and_go(&mut cluster, 1, 100..110);
    come_and_go(&mut cluster, 1, 1000..1000 + RECORDED);
    cluster.crash(1);
    cluster.restart(1);
    cluster.run(2 * ELECTION_TIMEOUT_MS);
    cluster.skip(590_000);
    come_and_go(&mut cluster, 1, 2000..2001);
    assert_eq!(former(&cluster, 1).len() as u64, RECORDED + 11);
    cluster.skip(10_000);
    come_and_go(&mut cluster, 1, 2001..2002);
    assert_eq!(former(&cluster, 1).len() as u64, RECORDED + 1);
    assert!(cluster.metrics(1).is_removed(2000));
}

/// The leader would still be notifying the node of its removal when the partition heals.
#[test]
fn forgotten_member_learns_of_its_removal_and_does_not_return_with_its_data() {
    let mut cluster = bootstrapped();
    cluster.isolate(&[3]);
    remove(&mut cluster, 3, 0);
    forget_all(&mut cluster);
    cluster.heal();
    cluster.run(6 * ELECTION_TIMEOUT_MS);
    let metrics = cluster.metrics(3);
    assert_eq!((metrics.standing, metrics.counters.messages_refused), (Standing::Removed, 0));
    cluster.replace(cluster.node(3).copy_as(4));
    cluster.restart(4);
    for id in [3, 4] {
        let request = add(&mut cluster, 1, id);
        assert_matches!(join_error(&cluster, request), JoinError::NotEmpty { .. });
    }
}

#[test]
fn store_that_never_learned_of_its_addition_joins_once_it_is_forgotten() {
    let mut cluster = bootstrapped();
    come_and_go(&mut cluster, 1, 4..5);
    cluster.run(10 * ELECTION_TIMEOUT_MS);
    cluster.restart(4);
    let request = add(&mut cluster, 1, 4);
    assert_eq!(join_error(&cluster, request), JoinError::IdUsed { id: 4 });
    forget_all(&mut cluster);
    cluster.write(1, 7);
    add(&mut cluster, 1, 4);
    assert_eq!((cluster.metrics(4).standing, cluster.commands(4)), (Standing::Learner, vec![7]));
}

#[test]
fn delayed_responses_of_a_forgotten_member_do_not_count_for_its_successor() {
    let mut cluster = bootstrapped();
    cluster.write(1, 7);
    let append = hold(&mut cluster, |it| it.from == 3 && it.is_append_response());
    cluster.settle();
    cluster.crash(3);
    remove(&mut cluster, 3, 0);
    forget_all(&mut cluster);
    place_store(&mut cluster, 3, NEW_STORE);
    let response = begin_return(&mut cluster);
    cluster.deliver(response);
    cluster.settle_but(|letter| letter.to == 3);
    cluster.deliver(append);
    assert_eq!(cluster.node(1).engine().matched(3), Some(0));
    assert_becomes_voter(&mut cluster, 3);
}

#[test]
fn id_returns_although_it_is_forgotten_during_the_handshake() {
    let mut cluster = bootstrapped();
    cluster.crash(3);
    remove(&mut cluster, 3, 0);
    add_absent(&mut cluster, 1, 4..5);
    come_and_go(&mut cluster, 1, 1000..1000 + RECORDED);
    place_store(&mut cluster, 3, NEW_STORE);
    let response = begin_return(&mut cluster);
    remove(&mut cluster, 4, 0);
    assert_eq!(cluster.membership(1).store(3), None);
    cluster.deliver(response);
    assert_becomes_voter(&mut cluster, 3);
}

#[test]
fn duplicate_of_a_forwarded_write_is_not_executed_after_its_sender_has_left() {
    let (mut cluster, workers) = (bootstrapped(), 100..360);
    come_and_go(&mut cluster, 1, workers.clone());
    let requests: Vec<_> = workers.clone().map(|id| forwarded_write(&cluster, id, 1)).collect();
    cluster.step_all(1, requests);
    cluster.step(1, forwarded_write(&cluster, 100, 1));
    forget_all(&mut cluster);
    cluster.step(1, forwarded_write(&cluster, 100, 1));
    cluster.settle();
    assert_eq!(cluster.commands(1).len(), workers.count());
    assert!(
        !format!("{:?}", cluster.node(1).engine()).contains("ForwardedSeen"),
        "the leader keeps their numbers"
    );
}

#[test]
fn duplicate_of_a_forwarded_write_is_not_executed_within_1024_starts_of_its_sender() {
    let mut cluster = bootstrapped();
    (0..=1024).chain([1, 1024]).for_each(|process| cluster.step(1, forwarded_write(&cluster, 2, process)));
    cluster.settle();
    assert_eq!(cluster.commands(1).len(), 1025);
}

#[test]
fn first_leader_of_a_split_off_group_is_never_forgotten() {
    let mut cluster = bootstrapped();
    // Its store id is the cluster id.
    come_and_go(&mut cluster, 1, 70..71);
    come_and_go(&mut cluster, 1, 71..72);
    come_and_go(&mut cluster, 1, 1000..1000 + RECORDED);
    come_and_go(&mut cluster, 1, 2000..2001);
    assert_eq!([70, 71].map(|id| former(&cluster, 1).contains(&id)), [true, false]);
}

#[test]
fn size_of_a_membership_entry_counts_all_that_it_carries() {
    type Fields = MembershipFields<Kv>;
    let growths: [fn(&mut Fields); 3] = [
        |it| it.stores.extend((0..=RECORDED).map(|n| (u64::MAX - n, StoreId::new(u128::MAX)))),
        |it| it.nodes.values_mut().for_each(|address| *address = "a".repeat(100)),
        |it| it.zones = Some((it.nodes.keys().map(|id| (*id, "z".repeat(63))).collect(), 1)),
    ];
    for grow in growths {
        let mut fields =
            Fields::from(&Membership::of_voters((1..=7).map(|id| (id, format!("node-{id}"))).collect()));
        fields.stores = (1..=7).map(|id| (id, StoreId::new(u128::MAX))).collect();
        grow(&mut fields);
        let membership = Membership::from(fields);
        let encoded = membership.to_bytes::<MessagePackCodec>().unwrap().len() as u64;
        let counted = Entry::new(LogId::ZERO, Payload::Membership(membership)).size_bytes();
        assert!(
            encoded <= counted && counted < 2 * encoded && encoded < 4096,
            "{counted} for {encoded} bytes"
        );
    }
}

//! A leader change discards the addition of a node that has already received entries.

use openconsensus::wire::{Body, Recipient};
use openconsensus::{LogId, Message, Standing};

use super::fleet::{Fleet, TIMEOUT, in_both_modes, on_hosts};

/// How much of the leader's log the new node gets.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Received {
    Nothing,
    Prefix,
    Addition,
}

const ALL: [Received; 3] = [Received::Nothing, Received::Prefix, Received::Addition];

/// Leader 1 of `group` adds node 4 while the two are partitioned from voters 2 and 3, which elect another
/// leader.
async fn interrupt_addition(fleet: &Fleet, group: u64, received: Received) {
    let leader = fleet.bootstrap(group, &[1, 2, 3]).await;
    leader.write(1).await.unwrap();
    let new = fleet.open(group, 4).await;
    fleet.set_filter(move |from, to, message| {
        let is_near = |machine| machine == 1 || machine == 4;
        let Body::Append { entries, .. } = &mut message.body else {
            // The leader begins a change only while the voters respond.
            return from != 1 || to == 4 || matches!(message.body, Body::Heartbeat { .. });
        };
        let range = entries.range();
        match received {
            Received::Nothing => *entries = Default::default(),
            Received::Prefix if range.start == 1 => *entries = entries.slice(1..2),
            Received::Prefix => *entries = Default::default(),
            Received::Addition => {}
        }
        is_near(from) && is_near(to)
    });
    fleet.cancel_after(TIMEOUT, "the addition", leader.add_learner(4, 0, None)).await;
    fleet.set_filter(|from, to, _| from != 1 && to != 1 && from != 4 && to != 4);
    let metrics = new.metrics().latest();
    let membership = &metrics.membership.membership;
    assert!(0 < metrics.term);
    assert_eq!(membership.is_empty(), received == Received::Nothing);
    assert_eq!(membership.is_member(4), received == Received::Addition);
    let is_replaced =
        || fleet.leader(group).is_some_and(|leader| leader.id != 1 && leader.committed == leader.last.index);
    fleet.soon("another leader", is_replaced).await;
    fleet.set_filter(|_, _, _| true);
    fleet.soon("the truncation", || !leader.metrics().latest().membership.membership.is_member(4)).await;
    fleet.soon("node 1 to follow", || leader.metrics().latest().leader.is_some_and(|id| id != 1)).await;
}

#[test]
fn interrupted_addition_is_repeated_with_the_same_node() {
    in_both_modes(async |fleet| {
        for (group, received) in (1..).zip(ALL) {
            interrupt_addition(fleet, group, received).await;
            let leader = fleet.live(group, fleet.leader(group).unwrap().id).unwrap();
            leader.add_learner(4, 0, Some(TIMEOUT * 10)).await.unwrap();
            leader.promote([4]).await.unwrap();
            let new = fleet.live(group, 4).unwrap();
            fleet.soon("the promotion", || new.metrics().latest().standing == Standing::Voter).await;
            assert_eq!(new.write(1).await.unwrap(), 2, "{received:?}");
        }
    });
}

#[test]
fn drain_completes_with_the_same_or_another_successor_on_that_host() {
    for (successor, received) in [4, 14].into_iter().flat_map(|id| ALL.map(|received| (id, received))) {
        on_hosts(async |fleet| {
            interrupt_addition(fleet, 1, received).await;
            let left = fleet.host(1).drain(1, TIMEOUT * 10, |_, _| Some((successor, 0))).await;
            assert!(left.is_empty(), "node {successor}, {received:?}: {left:?}");
            assert_eq!(fleet.leader(1).unwrap().membership.membership.voters(), &[2, 3, successor].into());
        });
    }
}

#[test]
fn drain_deletes_a_node_only_once_its_addition_is_known_to_be_discarded() {
    on_hosts(async |fleet| {
        interrupt_addition(fleet, 1, Received::Addition).await;
        fleet.set_filter(|from, to, _| from != 4 && to != 4);
        fleet.restart(4).await;
        assert!(fleet.host(4).drain(1, TIMEOUT, |_, _| None).await.contains_key(&1));
        fleet.set_filter(|_, _, _| true);
        let left = fleet.host(4).drain(1, TIMEOUT, |_, _| None).await;
        assert!(left.is_empty() && fleet.replica(1, 4).is_none(), "{left:?}");
    });
}

/// Placing a second node of a group on a host is an operator's mistake, and must not cost the first one its
/// data.
#[test]
fn invitation_keeps_a_learner_that_is_catching_up() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        leader.write(1).await.unwrap();
        fleet.set_filter(|_, to, message| to != 4 || !matches!(message.body, Body::Append { .. }));
        leader.add_learner(4, 0, None).await.unwrap();
        let learner = fleet.live(1, 4).unwrap();
        fleet.soon("a heartbeat", || learner.metrics().latest().leader.is_some()).await;
        leader.add_learner(14, 0, None).await.unwrap_err();
        assert_eq!(fleet.live(1, 4).unwrap().id(), 4);
    });
}

/// A leader's message is already in the node's queue when the drain decides to delete it. The node may or may
/// not handle the message before it stops.
#[test]
fn drain_keeps_a_discarded_node_that_a_leader_contacts_meanwhile() {
    on_hosts(async |fleet| {
        let mut kept = 0;
        for group in 1..=6 {
            interrupt_addition(fleet, group, Received::Addition).await;
            let new = fleet.live(group, 4).unwrap();
            fleet.soon("the notice", || new.metrics().latest().standing == Standing::Outsider).await;
            // Lets the notices of the other members arrive.
            fleet.world.let_pass(TIMEOUT / 20).await;
            let leader = fleet.leader(group).unwrap();
            let heartbeat = Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 };
            let added = new.metrics().latest().membership.membership.clone();
            let recipient = Recipient { cluster: added.cluster(), store: added.store(4).unwrap(), group };
            new.receive(leader.id, vec![Message { recipient, ..Message::new(leader.term, heartbeat) }])
                .await
                .unwrap();
            let left = fleet.host(4).drain(1, TIMEOUT, |_, _| None).await;
            let is_member = new.metrics().latest().standing == Standing::Learner;
            assert_eq!(left.contains_key(&group), is_member, "{left:?}");
            if is_member {
                assert!(left[&group].to_string().contains("a leader is adding the node again"), "{left:?}");
                fleet.soon("the node to reopen", || fleet.live(group, 4).is_some()).await;
                kept += 1;
            }
        }
        assert!(0 < kept, "the drain has won every race");
    });
}

#[test]
fn replacement_ends_although_its_forwarded_request_is_lost() {
    in_both_modes(async |fleet| {
        fleet.bootstrap(1, &[1, 2, 3]).await.write(1).await.unwrap();
        fleet.open(1, 4).await;
        let mut is_first = true;
        fleet.set_filter(move |_, _, message| {
            !(matches!(message.body, Body::ChangeRequest { .. }) && std::mem::take(&mut is_first))
        });
        fleet.live(1, 2).unwrap().replace(3, 4, 0, 60 * TIMEOUT).await.unwrap();
        fleet
            .soon("the voters", || {
                fleet.leader(1).unwrap().membership.membership.voters() == &[1, 2, 4].into()
            })
            .await;
    });
}

//! A node counts as removed, and its stores are deleted, only once its removal is committed.

use futures::future::{join, join_all};
use openconsensus::wire::{Body, Route};
use openconsensus::{Entries, MembershipChange, Message, Raft, Standing};

use super::fleet::{Counter, Fleet, TIMEOUT, in_both_modes, ms, on_hosts};

fn standing(fleet: &Fleet, machine: u64) -> Standing {
    fleet.live(1, machine).unwrap().metrics().latest().standing
}

fn remove(id: u64) -> MembershipChange<Counter> {
    MembershipChange::Remove([id].into())
}

/// Bootstraps voters 1 to 3, led by node 1, and adds node 4 as a learner.
async fn with_learner(fleet: &Fleet) -> Raft<Counter> {
    let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
    fleet.open(1, 4).await;
    leader.add_learner(4, 0, Some(TIMEOUT)).await.unwrap();
    fleet.world.let_pass(TIMEOUT).await;
    leader
}

#[test]
fn drain_keeps_a_replica_whose_removal_is_truncated() {
    on_hosts(async |fleet| {
        fleet.bootstrap(1, &[3, 1, 2]).await.write(1).await.unwrap();
        // The change begins once the other voters have responded.
        fleet.set_filter(|_, _, message| !matches!(message.body, Body::Append { .. }));
        let raft = fleet.live(1, 3).unwrap();
        fleet.cancel_after(ms(10), "the change", raft.change_membership(remove(3), None)).await;
        fleet.set_filter(|from, to, _| from != 3 && to != 3);
        assert!(!raft.metrics().latest().membership.membership.is_member(3));
        let host = fleet.host(3);
        let drain = || fleet.within(TIMEOUT * 40, "drain", host.drain(1, TIMEOUT, |_, _| None));
        assert!(drain().await.contains_key(&1));
        assert_eq!(standing(fleet, 3), Standing::Voter);
        fleet.set_filter(|_, _, _| true);
        fleet.soon("the truncation", || raft.metrics().latest().is_voter()).await;
        let (first, second) = join(drain(), drain()).await;
        assert!(first.is_empty() && second.is_empty(), "{first:?}, {second:?}");
        assert!(fleet.replica(1, 3).is_none());
    });
}

#[test]
fn drain_keeps_a_voter_that_is_needed_to_commit_its_own_removal() {
    on_hosts(async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2]).await;
        leader.write(1).await.unwrap();
        fleet.replica(1, 1).unwrap().log_faults.stall();
        fleet.cancel_after(ms(10), "the change", leader.change_membership(remove(2), None)).await;
        fleet.kill(1);
        fleet.replica(1, 1).unwrap().log_faults.release();
        assert!(fleet.host(2).drain(1, TIMEOUT, |_, _| None).await.contains_key(&1));
        fleet.restart(1).await;
        fleet.soon("a leader", || fleet.leader(1).is_some()).await;
        assert!(fleet.host(2).drain(1, TIMEOUT * 10, |_, _| None).await.is_empty());
        fleet.soon("the remaining voter to lead", || fleet.leader(1).is_some()).await;
        assert_eq!(fleet.live(1, 1).unwrap().write(1).await.unwrap(), 2);
    });
}

#[test]
fn node_that_misses_the_commit_learns_of_its_removal() {
    for (id, is_paused) in [(3, false), (3, true), (4, false)] {
        in_both_modes(async |fleet| {
            let leader = with_learner(fleet).await;
            fleet.live(1, id).unwrap().pause_elections(is_paused).unwrap();
            let before = standing(fleet, id);
            let mut has_entry = false;
            fleet.set_filter(move |_, to, message| {
                let is_lost = to == id && has_entry;
                has_entry |=
                    to == id && matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty());
                !is_lost
            });
            leader.change_membership(remove(id), None).await.unwrap();
            fleet.world.let_pass(TIMEOUT * 10).await;
            assert_eq!(standing(fleet, id), before);
            fleet.set_filter(|_, _, _| true);
            fleet.soon("the node to learn of its removal", || standing(fleet, id) == Standing::Removed).await;
        });
    }
}

#[test]
fn node_knows_of_its_removal_after_a_restart() {
    for misses_entry in [false, true] {
        in_both_modes(async |fleet| {
            let leader = with_learner(fleet).await;
            if misses_entry {
                fleet.kill(4);
            }
            leader.change_membership(remove(4), None).await.unwrap();
            fleet.world.let_pass(TIMEOUT * 10).await;
            fleet.restart(4).await;
            fleet.soon("the node to learn of its removal", || standing(fleet, 4) == Standing::Removed).await;
        });
    }
}

#[test]
fn outgoing_voter_stays_voter_until_final_membership_commits() {
    in_both_modes(async |fleet| {
        let leader = with_learner(fleet).await;
        let ends_joint = |entries: &Entries<Counter>| {
            entries.iter().filter_map(|entry| entry.payload.membership()).any(|next| !next.is_member(3))
        };
        fleet.set_filter(move |_, to, message| {
            to == 3 || !matches!(&message.body, Body::Append { entries, .. } if ends_joint(entries))
        });
        fleet.cancel_after(TIMEOUT, "replace", leader.replace(3, 4, 0, TIMEOUT * 10)).await;
        let old = fleet.live(1, 3).unwrap().metrics().latest();
        assert_eq!((old.is_voter(), old.standing), (false, Standing::Voter));
        assert!(fleet.metrics(1).all(|node| !node.is_removed(3)));
        fleet.set_filter(|_, _, _| true);
        for machine in 1..=4 {
            fleet.live(1, machine).unwrap().wait(TIMEOUT * 10).removed(3).await.unwrap();
        }
        assert!(fleet.metrics(1).all(|node| !node.is_removed(4) && !node.is_removed(5)));
    });
}

#[test]
fn drain_reports_unopened_replica_and_retries_failed_deletion() {
    on_hosts(async |fleet| {
        join_all([1, 2].map(|group| fleet.bootstrap(group, &[1, 2, 3]))).await;
        fleet.disks[&3].lock().replicas.get_mut(&1).unwrap().count.panics_at_start = true;
        fleet.restart(3).await;
        fleet.world.let_pass(TIMEOUT * 4).await;
        for (interrupts_removals, left) in [(true, vec![1, 2]), (false, vec![1])] {
            fleet.disks[&3].lock().interrupts_removals = interrupts_removals;
            let errors = fleet.host(3).drain(1, TIMEOUT, |_, _| None).await;
            assert_eq!(errors.keys().copied().collect::<Vec<_>>(), left, "{errors:?}");
        }
        assert!(fleet.replica(1, 3).is_some() && fleet.replica(2, 3).is_none());
    });
}

#[test]
fn invitation_never_deletes_a_node_that_has_just_heard_from_a_leader() {
    on_hosts(async |fleet| {
        let host = fleet.host(2);
        let message = |group, to, term, body| {
            let mut message = Message::new(term, body);
            message.recipient.group = group;
            message.route = Some(Route { from: 1, to });
            message
        };
        let mut kept = 0;
        // The schedule decides whether the node sees the heartbeat before it stops.
        for group in 1..=40 {
            let raft = host.open(group, 2).await.unwrap();
            let (commit, matched) = Default::default();
            let mut heartbeat = message(group, 2, 1, Body::Heartbeat { round: 1, commit, matched, epoch: 0 });
            heartbeat.recipient.store = raft.metrics().latest().store;
            let invitation = message(
                group,
                12,
                1,
                Body::IdentityRequest {
                    request_id: 1,
                    application_data: Vec::new(),
                    deployment: Default::default(),
                },
            );
            host.receive(1, vec![heartbeat, invitation]).await;
            fleet.world.let_pass(ms(10)).await;
            let has_heard = 0 < raft.metrics().latest().term;
            assert_eq!(fleet.live(group, 2).is_some(), has_heard);
            kept += u32::from(has_heard);
        }
        assert!((1..40).contains(&kept), "{kept} nodes were kept");
    });
}

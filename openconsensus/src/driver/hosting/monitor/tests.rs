//! Two monitors that exchange heartbeats.

use super::*;
use crate::message::host::{bucket, replica_hash};
use crate::testing::{U64, start};
use crate::types::DeploymentId;

const INTERVAL: Duration = Duration::from_millis(100);

/// Hosts 0 and 1, with a timeout of five ticks.
struct Pair {
    now: Instant,
    hosts: [Monitor<U64>; 2],
}

fn identity(deployment: u128, incarnation: u64) -> HostIdentity {
    HostIdentity { deployment: DeploymentId::new(deployment), store: StoreId::NONE, incarnation }
}

fn quiesced(group: GroupId) -> Link {
    Link::Quiesced(replica_hash(group, 1, 1))
}

impl Pair {
    fn sharing(groups: GroupId) -> Self {
        let now = start();
        let mut hosts = [0, 1].map(|id| Monitor::new(id, identity(1, id), INTERVAL * 5, now));
        for group in 0..groups {
            hosts[0].link(now, group, 1, Some(&()), quiesced(group));
            hosts[1].link(now, group, 0, Some(&()), quiesced(group));
        }
        Self { now, hosts }
    }

    /// Ticks both hosts, delivers their messages, and returns the actions of host 0.
    fn tick(&mut self) -> Actions<U64> {
        let (first, second) = (self.tick_alone(), self.hosts[1].tick(self.now));
        for Outgoing { host, messages, .. } in first.send.iter().chain(&second.send) {
            for message in messages {
                self.hosts[*host as usize].receive(self.now, 1 - host, HostMessage::of(message).unwrap());
            }
        }
        first
    }

    fn tick_alone(&mut self) -> Actions<U64> {
        self.now += INTERVAL;
        self.hosts[0].tick(self.now)
    }

    fn deliver_heartbeat(&mut self, identity: HostIdentity, digest: u64) -> Vec<Silent<U64>> {
        self.hosts[0].receive(
            self.now,
            1,
            HostMessage::Heartbeat { identity, digest, wants_response: false, fault: None },
        )
    }
}

#[test]
fn a_lasting_mismatch_wakes_only_its_bucket() {
    let mut pair = Pair::sharing(1000);
    pair.hosts[1].unlink(7, 0, quiesced(7));
    let woken: Vec<_> = (0..10).flat_map(|_| pair.tick().wake).collect();
    assert_eq!(woken, (0..1000).filter(|group| bucket(*group) == bucket(7)).collect::<Vec<_>>());
}

#[test]
fn transient_mismatches_wake_nothing_and_hide_no_lasting_one() {
    for has_failed in [false, true] {
        let mut pair = Pair::sharing(1);
        if has_failed {
            pair.hosts[1].unlink(0, 0, quiesced(0));
        }
        let mut woken = Vec::new();
        for group in (1..).filter(|group| (bucket(*group) == bucket(0)) == has_failed).take(20) {
            pair.hosts[1].link(pair.now, group, 0, None, quiesced(group));
            woken.extend(pair.tick().wake);
            pair.hosts[0].link(pair.now, group, 1, None, quiesced(group));
        }
        assert_eq!(woken.first(), has_failed.then_some(&0));
    }
}

#[test]
fn a_new_incarnation_does_not_vouch_for_the_old_one() {
    let mut pair = Pair::sharing(0);
    let heard_at = pair.hosts[0].link(pair.now, 7, 1, Some(&()), quiesced(7)).unwrap();
    pair.deliver_heartbeat(identity(1, 1), 0);
    pair.tick_alone();
    assert_eq!(pair.deliver_heartbeat(identity(1, 2), 0).len(), 1);
    assert_eq!(heard_at.get() + INTERVAL, pair.now);
}

#[test]
fn a_paused_host_distrusts_queued_heartbeats() {
    let mut pair = Pair::sharing(3);
    pair.now += INTERVAL * 10;
    pair.deliver_heartbeat(identity(1, 1), 0);
    assert_eq!(pair.tick_alone().silent.len(), 3);
}

#[test]
fn a_foreign_host_does_not_lock_out_the_owner_of_its_id() {
    let mut pair = Pair::sharing(3);
    pair.tick();
    assert!(pair.deliver_heartbeat(identity(2, 9), 0).is_empty());
    assert!(pair.hosts[0].admits(1));
    (0..100).for_each(|_| drop(pair.tick_alone()));
    assert!(!pair.hosts[0].admits(1));
    pair.deliver_heartbeat(identity(1, 3), 0);
    assert!(pair.hosts[0].admits(1));
}

#[test]
fn leaders_wait_for_a_dead_host_until_it_sends_anything() {
    for returns_with_heartbeat in [true, false] {
        let mut pair = Pair::sharing(0);
        for group in 1..=3 {
            pair.hosts[0].link(pair.now, group, 1, Some(&()), Link::Absent);
        }
        assert!((0..20).all(|_| pair.tick().down.is_empty()));
        let down: Vec<_> = (0..20).flat_map(|_| pair.tick_alone().down).collect();
        assert_eq!(down, [(3, 1), (2, 1)]);
        if returns_with_heartbeat {
            pair.deliver_heartbeat(identity(1, 2), 0);
        } else {
            assert!(pair.hosts[0].admits(1));
        }
        assert_eq!(pair.tick_alone().up, [(2, 1), (3, 1)]);
    }
}

#[test]
fn only_hosts_without_a_shared_group_are_forgotten() {
    let Pair { now, hosts: [mut host, _] } = Pair::sharing(1);
    for peer in 2..PEERS_MAX as u64 + 10 {
        host.link(now, 7, peer, Some(&()), Link::Member);
        host.unlink(7, peer, Link::Member);
    }
    let peers = host.peers(now);
    assert_eq!((peers.len(), peers.contains_key(&1), peers.contains_key(&2)), (PEERS_MAX, true, false));
}

//! Drives a cluster of engines through arbitrary requests, crashes and network faults.

use std::cell::Cell;
use std::collections::BTreeSet;

use openconsensus::engine::Input;
use openconsensus::{Config, HardState, MembershipChange, SnapshotPolicy, StoreId, Tuning};
use openconsensus_internal_tests::engines::{Cluster, Disk, Letter, Test, nodes};

use crate::bytes_in::BytesIn;

/// More steps than an input of a few hundred bytes can encode.
const STEPS_MAX: usize = 2000;

pub(crate) fn run(input: &mut BytesIn<'_>) {
    let choice = input.byte();
    let voters = 3 + u64::from(choice & 1) * 2;
    let config = Config {
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: (choice & 8 == 0).then_some(4),
        log_keep_entries: u64::from(choice & 16 == 0),
        tuning: Tuning {
            log_hold_entries_max: 4,
            pre_vote: choice & 2 == 0,
            check_quorum: choice & 4 == 0,
            tail_bytes_max: if choice & 32 == 0 { 0 } else { 1 << 20 },
            ..Tuning::default()
        },
        ..Config::default()
    };
    let (has_witnesses, has_zones) = (choice & 64 != 0, choice & 128 != 0);
    input.has_placement = has_witnesses || has_zones;
    let mut cluster = if input.has_placement {
        placed_cluster(input, voters, has_witnesses, has_zones, config)
    } else {
        let mut cluster = Cluster::with_config(voters, config);
        cluster.add_fresh(voters + 1);
        cluster
    };
    for number in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        step(&mut cluster, input, number as u64, voters + 1);
    }
}

/// A cluster with store ids. Node 1 is a full voter in zone `a`; the input decides the kind and the zone of
/// the others.
fn placed_cluster(
    input: &mut BytesIn<'_>,
    voters: u64,
    has_witnesses: bool,
    has_zones: bool,
    config: Config,
) -> Cluster {
    let letters: &[u8] = if has_witnesses { b"abcABC" } else { b"abc" };
    let mut letter = || char::from(letters[input.below(letters.len() as u64) as usize]);
    let layout: String = std::iter::once('a').chain((1..voters).map(|_| letter())).collect();
    let number = u128::from(voters + 1);
    let store = if letter().is_uppercase() { StoreId::of_witness(number) } else { StoreId::new(number) };
    let zones = layout.chars().filter(char::is_ascii_lowercase).collect::<BTreeSet<_>>().len() as u64;
    let commit_zones = if has_zones { zones - input.below(zones) } else { 0 };
    let mut cluster = Cluster::with_layout(&layout, commit_zones as u32, config);
    cluster.sends_advisories = true;
    cluster.place(voters + 1, Disk::new(HardState { store, ..HardState::default() }, Vec::new()));
    cluster.restart(voters + 1);
    cluster
}

/// Removes the in-flight message at position `number`, modulo their count.
fn take_message(cluster: &mut Cluster, number: u64) -> Option<Letter> {
    let count = cluster.letters().count() as u64;
    if count == 0 {
        return None;
    }
    let remaining = Cell::new(number % count);
    let is_chosen = |_: &Letter| {
        let now = remaining.get();
        remaining.set(now.wrapping_sub(1));
        now == 0
    };
    cluster.intercept(is_chosen).pop()
}

fn step(cluster: &mut Cluster, input: &mut BytesIn<'_>, number: u64, size: u64) {
    let action = input.byte();
    let id = 1 + u64::from(action >> 5) % size;
    let is_alive = cluster.node(id).is_alive();
    match action & 31 {
        0..=5 => cluster.deliver_oldest(),
        6..=9 => {
            if let Some(message) = take_message(cluster, input.below(256)) {
                cluster.deliver(message);
            }
        }
        10 => {
            if let Some(message) = take_message(cluster, input.below(256)) {
                // A snapshot transfer has exactly one response, so only ordinary messages are duplicated.
                if !message.is_snapshot() && message.body().is_some() {
                    cluster.put_back(message.clone());
                }
                cluster.deliver(message);
            }
        }
        11 => {
            if let Some(message) = take_message(cluster, input.below(256)) {
                cluster.lose(message);
            }
        }
        12..=14 if is_alive => cluster.time_out(id),
        15 => cluster.skip(input.below(256) * 4),
        16 | 17 => drop(cluster.write(id, number)),
        18 if is_alive => drop(cluster.read(id)),
        19 if is_alive => cluster.crash(id),
        20 | 21 if !is_alive => cluster.restart(id),
        22 => cluster.slow_disk(id),
        23 | 24 if is_alive && cluster.has_writes(id) => cluster.complete_write(id),
        25 => cluster.speed_up(id),
        26 => change(cluster, input, id, size),
        27 => drop(cluster.transfer(id, Some(1 + input.below(size)))),
        28 => drop(cluster.build_snapshot(id)),
        29 => cluster.cut_one_way(id, 1 + input.below(size)),
        30 => cluster.heal(),
        31 => cluster.settle(),
        _ => {}
    }
}

fn change(cluster: &mut Cluster, input: &mut BytesIn<'_>, id: u64, size: u64) {
    let mask = input.byte();
    let set: BTreeSet<u64> = (1..=size).filter(|id| mask >> id & 1 == 1).collect();
    let change: MembershipChange<Test> = match input.below(if input.has_placement { 8 } else { 6 }) {
        0 => MembershipChange::AddLearners(nodes(set)),
        1 => MembershipChange::Promote(set),
        2 => MembershipChange::Demote(set),
        3 => MembershipChange::Remove(set),
        4 => MembershipChange::Set { voters: set, nodes: nodes(1..=1 + input.below(size)) },
        5 => MembershipChange::SetVoters(set),
        6 => MembershipChange::SetZones(input.zones(set)),
        _ => MembershipChange::SetCommitZones(input.below(4) as u32),
    };
    // `Cluster::change` would respond for the new members, without their store ids.
    if cluster.node(id).disk.hard_state.store.is_none() {
        cluster.change(id, change);
    } else {
        let request = cluster.request();
        cluster.step(id, Input::ChangeMembership { request, change, expected: None });
    }
}

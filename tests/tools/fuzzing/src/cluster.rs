//! Drives a cluster of engines through arbitrary requests, crashes and network faults.

use std::cell::Cell;
use std::collections::BTreeSet;

use openconsensus::{Config, MembershipChange, Tuning};
use openconsensus_tests::engines::{Cluster, Letter, Test, nodes};

use crate::bytes_in::BytesIn;

/// More steps than an input of a few hundred bytes can encode.
const STEPS_MAX: usize = 2000;

pub(crate) fn run(input: &mut BytesIn<'_>) {
    let choice = input.byte();
    let voters = 3 + u64::from(choice & 1) * 2;
    let config = Config {
        snapshot_after_entries: (choice & 8 == 0).then_some(4),
        log_keep_entries: u64::from(choice & 16 == 0),
        tuning: Tuning {
            pre_vote: choice & 2 == 0,
            check_quorum: choice & 4 == 0,
            tail_bytes_max: if choice & 32 == 0 { 0 } else { 1 << 20 },
            ..Tuning::default()
        },
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(voters, config);
    cluster.add_fresh(voters + 1);
    for number in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        step(&mut cluster, input, number as u64, voters + 1);
    }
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
    let change: MembershipChange<Test> = match input.below(6) {
        0 => MembershipChange::AddLearners(nodes(set)),
        1 => MembershipChange::Promote(set),
        2 => MembershipChange::Demote(set),
        3 => MembershipChange::Remove(set),
        4 => MembershipChange::Set { voters: set, nodes: nodes(1..=1 + input.below(size)) },
        _ => MembershipChange::SetVoters(set),
    };
    cluster.change(id, change);
}

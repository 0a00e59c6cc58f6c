//! Checks the guards over random histories of the runbook's operations, with stale lists and any order of
//! boots.
//!
//! 1. A client with one cluster's endpoints is never served by another.
//! 2. A cluster that no operator has replaced serves on each of its members, once their machines are up.
//!
//! Each history runs twice. With pinned nodes and clients, both properties must always hold. Without pins,
//! [`Limit`] lists the histories in which no rule can have both. Raft is reduced to who has a quorum, the
//! network works, and a round of probes is one step. `SEEDS` sets the number of histories, and `SEED` selects
//! one.

mod operations;
mod oracle;
mod process;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;

use self::oracle::Limit;
use self::world::{Pins, World};

const OPERATIONS: usize = 40;

#[test]
fn guards_stop_only_strays() {
    explore(0..200, Pins::None);
}

#[test]
fn pinned_nodes_and_clients_reach_no_limit() {
    explore(0..200, Pins::All);
}

#[test]
#[ignore = "needs minutes"]
fn guards_stop_only_strays_in_many_histories() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    for pins in [Pins::None, Pins::All] {
        explore(number("SEED").map_or(0..number("SEEDS").unwrap_or(5000), |seed| seed..seed + 1), pins);
    }
}

fn explore(seeds: Range<u64>, pins: Pins) {
    let mut limits = BTreeMap::<Limit, usize>::new();
    for seed in seeds {
        let mut world = World::new(seed, pins);
        if let Err(violation) = world.run(OPERATIONS) {
            panic!(
                "{}\n{violation}, with {pins:?} pinned\nSEED={seed} cargo test -p openconsensus-service --test it many_histories -- --ignored",
                world.log.join("\n")
            );
        }
        world.limits.into_iter().for_each(|limit| *limits.entry(limit).or_default() += 1);
    }
    println!("histories that have reached a limit, with {pins:?} pinned: {limits:?}");
}

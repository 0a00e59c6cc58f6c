//! Useful work. Each seed draws a cluster's speed and its load, and counts the calls that succeed. Other runs
//! of the same plan are the yardstick, and the totals of many plans decide.

mod cases;
mod measure;
mod plan;
mod run;
mod totals;

use std::num::NonZero;
use std::sync::Mutex;
use std::thread;

use fastrand::Rng;
use openconsensus_tests::panics::catch;
use openconsensus_tests::sim_runtime::{Sim, selected_seeds};
use openconsensus_tests::verdict::Verdict;

use measure::measure;
use plan::Plan;
use totals::Totals;

/// A kind of plan, by its name and the function that draws it.
type Kind = (&'static str, fn(&mut Rng) -> Plan);

const EQUAL: Kind = ("equal nodes", Plan::equally_slow);
const ONE_SLOW: Kind = ("one slow node", Plan::one_slow);
const THIN: Kind = ("thin links", Plan::thin_links);
const OVERLOAD: Kind = ("overload", Plan::overloaded);
const STANDBY: Kind = ("fast standby", Plan::fast_standby);

/// Runs all `plans`, each of which has a name, and judges their totals.
fn check(plans: Vec<(String, Plan)>) {
    let (plans, totals) = (Mutex::new(plans.into_iter()), Mutex::new(Totals::default()));
    let next = || plans.lock().unwrap().next();
    let work = || {
        while let Some((name, plan)) = next() {
            let result =
                catch(|| measure(&plan)).map_err(|panic| format!("{}, at {}", panic.message, panic.place));
            totals.lock().unwrap().add(&format!("{name}\n  {plan:.4?}"), result);
        }
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let totals = totals.into_inner().unwrap();
    println!("{totals}");
    assert_eq!(totals.verdict(), Verdict::Passed);
}

/// These plans have equal round trips and lasting faults.
fn check_named(seeds: &[(Kind, u64)]) {
    let plan = |&((kind, draw), seed): &(Kind, u64)| {
        (format!("{kind}, seed {seed}"), draw(&mut Sim::new(seed).world().generator()))
    };
    check(seeds.iter().map(plan).collect());
}

#[test]
#[ignore = "needs a long run"]
fn random_plans_keep_their_useful_work() {
    let repeat =
        "cargo test --release -p openconsensus-internal-tests --test driver random_plans -- --ignored";
    let plans = |seed| {
        let mut random = Sim::new(seed).world().generator();
        [EQUAL, ONE_SLOW, THIN, OVERLOAD, STANDBY].map(|(kind, draw)| {
            (format!("{kind}; repeat with: SEED={seed} {repeat}"), draw(&mut random).varied(&mut random))
        })
    };
    check(selected_seeds(1).flat_map(plans).collect());
}

/// An overload that begins with one long call of `apply`, and links that differ by a factor of three.
#[test]
#[ignore = "needs a long run"]
fn backlog_from_before_a_slowdown_does_little_harm() {
    check_named(&[(OVERLOAD, 940_058), (THIN, 1_300_280)]);
}

/// These seeds have heavy tails of fsync, links that overflow, rare costly commands, or a stall on all nodes.
#[test]
#[ignore = "needs a long run"]
fn leadership_stays_among_equal_nodes_whose_times_vary_widely() {
    check_named(&[(EQUAL, 940_248), (EQUAL, 1_000_133), (ONE_SLOW, 1_100_089)]);
    check_named(&[910_032, 940_004, 940_084, 960_055, 1_000_082, 8_000_266].map(|seed| (OVERLOAD, seed)));
}

#[test]
#[ignore = "needs a long run"]
fn admission_follows_sudden_costs() {
    check_named(&[
        // Each call of `apply` takes 0.87 s, and callers time out after four of them.
        (EQUAL, 9_000_335),
        // It takes 0.99 s, and the first slow call has one entry by chance.
        (EQUAL, 12_000_042),
        // It takes 0.68 s, under a load that only batches of hundreds keep up with.
        (EQUAL, 14_000_119),
        // Each command takes 0.14 s, and each fsync 1.5 s.
        (EQUAL, 13_000_011),
        // Bursts that fit the window, at twice the time of an fsync.
        (EQUAL, 7_000_090),
    ]);
}

#[test]
#[ignore = "needs a long run"]
fn saturated_links_stay_useful() {
    check_named(&[
        // Forwarded writes nearly fill the links.
        (EQUAL, 3_000_009),
        // A long fsync follows the slowdown of the links.
        (OVERLOAD, 11_003_109),
        // Every fsync takes 0.8 s or more.
        (EQUAL, 12_000_274),
        // Three callers write through a follower, and one command in 20 takes 1.2 s on each of its two links.
        (ONE_SLOW, 12_000_483),
    ]);
}

/// Most of these callers time out after 1.1 to 1.3 s.
#[test]
#[ignore = "needs a long run"]
fn rejections_end_after_an_overload_in_which_callers_time_out() {
    check_named(&[
        (THIN, 11),
        (THIN, 8_100_180),
        (THIN, 11_002_105),
        (ONE_SLOW, 8_100_158),
        (ONE_SLOW, 13_001_266),
        (OVERLOAD, 9_000_068),
    ]);
}

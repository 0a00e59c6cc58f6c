//! Any quorum that survives makes progress, from whatever state random faults have left, and while the faults
//! of all other machines last. `README.md` lists what is drawn and owed.

mod callers;
mod cluster;
mod faults;
mod plan;
mod progress;
mod space;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;

use futures::future::{Either, join, select};
use openconsensus_tests::sim_runtime::{Sim, for_seeds, run_seed};

use cluster::Cluster;
use plan::Plan;
use progress::{Stop, Verdict};

const REPEAT: &str = "cargo test -p openconsensus-internal-tests --test driver any_quorum_makes_progress";

/// Seeds that have found bugs. A change of the draws needs new ones.
const KNOWN: [(u64, &str); 15] = [
    (18, "leadership moves while a member is down"),
    (109, "one large call times out beside patient callers"),
    (118, "an install hangs"),
    (143, "a follower's build hangs"),
    (145, "a member is down, and small disks have no gauge"),
    (1325, "a read of the leader's log hangs"),
    (1458, "many groups hold elections on a slow disk"),
    (2509, "a distant learner joins under load"),
    (3221, "a slow snapshot competes with the log that other groups hold for a lost host"),
    (3840, "a read of a learner's log hangs"),
    (
        5_550_140,
        "a snapshot competes with the log that other groups hold for a host whose state machines hang",
    ),
    (5_552_450, "the leader's `current_snapshot` hangs, and the quorum needs that snapshot"),
    (20_270_270, "a node is removed while it installs a snapshot, and small disks have no gauge"),
    (27_696_587, "a witness hands over to a paused voter, and an election takes several timeouts"),
    (48_151_760, "the leader's build hangs, and a new node needs a snapshot"),
];

#[test]
fn any_quorum_makes_progress() {
    check_seeds(2);
}

#[test]
#[ignore = "needs a long run"]
fn any_quorum_makes_progress_in_many_runs() {
    check_seeds(80);
}

#[test]
fn seeds_that_have_found_bugs_make_progress() {
    let failures = KNOWN.map(|(seed, case)| {
        let failure = run_seed(seed, |sim| _ = check(sim)).err()?;
        Some(format!("{case}: {}\nrepeat with: SEED={seed} {REPEAT}\n", failure.panic))
    });
    let failures = String::from_iter(failures.into_iter().flatten());
    assert!(failures.is_empty(), "{failures}");
}

/// Prints how many runs have ended in each way.
fn check_seeds(seeds: u64) {
    let endings = RefCell::new(BTreeMap::new());
    for_seeds(REPEAT, seeds, |sim| {
        let ending = check(sim);
        endings.borrow_mut().insert(sim.seed(), ending);
    });
    let mut counts = BTreeMap::<_, u64>::new();
    endings.into_inner().into_values().for_each(|ending| *counts.entry(ending).or_default() += 1);
    println!("{counts:?}");
}

fn check(sim: &Sim) -> &'static str {
    match sim.run(run(sim)) {
        Ok(()) => "made progress",
        Err(Stop::Excused(exception)) => exception,
        Err(Stop::Failed(why)) => panic!("{why}"),
    }
}

async fn run(sim: &Sim) -> Verdict {
    let cluster = &Cluster::start(sim, Plan::draw(&mut sim.world().generator())).await;
    let judge = async {
        faults::disturb(cluster).await;
        faults::choose_survivors(cluster).await;
        beside(progress::require(cluster), space::watch(cluster)).await
    };
    let work = async {
        join(callers::write_steadily(cluster), callers::change_members(cluster)).await;
        unreachable!("the load has no end")
    };
    beside(judge, work).await?;
    callers::require_patient_callers_are_served(cluster).await
}

/// The verdict of whichever ends first.
async fn beside(first: impl Future<Output = Verdict>, second: impl Future<Output = Verdict>) -> Verdict {
    let (Either::Left((verdict, _)) | Either::Right((verdict, _))) = select(pin!(first), pin!(second)).await;
    verdict
}

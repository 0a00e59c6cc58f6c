//! The safety oracle watches every fleet. These runs assert nothing themselves, so only it can fail them.

use std::sync::Arc;

use openconsensus::Groups;
use openconsensus_tests::panics::catch;
use openconsensus_tests::sim_runtime::Sim;

use super::fleet::{BOTH_MODES, Counter, Fleet, TIMEOUT, config};

fn assert_detected(violation: &str, test: impl AsyncFn(&Fleet)) {
    for mode in BOTH_MODES {
        let sim = Sim::new(1);
        let run = || sim.run(async { test(&Fleet::with_config(&sim, *mode, config()).await).await });
        let panic = catch(run).expect_err("the oracle has found nothing").message;
        assert!(panic.starts_with("the oracle of group 1") && panic.contains(violation), "{mode:?}: {panic}");
    }
}

#[test]
fn detects_two_leaders_in_one_term() {
    assert_detected("nodes 1 and 2 have both led in term", async |fleet| {
        for id in [1, 2] {
            fleet.bootstrap(1, &[id]).await;
            fleet.world.let_pass(TIMEOUT).await;
        }
    });
}

#[test]
fn detects_replica_that_diverges() {
    assert_detected("one command had two responses", async |fleet| {
        let leader = fleet.bootstrap(1, &[1, 2, 3]).await;
        fleet.replica(1, 3).unwrap().count.corrupt();
        leader.write(1).await.unwrap();
        fleet.world.let_pass(TIMEOUT).await;
    });
}

#[test]
fn detects_node_that_panics() {
    assert_detected("injected panic", async |fleet| {
        fleet.disks[&1].lock().on_apply = Some(Arc::new(|_, _| panic!("injected panic")));
        let _stopped = fleet.open(1, 1).await.initialize([(1, 0)].into()).await;
        fleet.world.let_pass(TIMEOUT).await;
    });
}

#[test]
fn detects_deletion_of_stores_in_use() {
    assert_detected("deleted while they are in use", async |fleet| {
        fleet.open(1, 1).await;
        Groups::<Counter>::remove(&fleet.disks[&1], 1).await.unwrap();
    });
}

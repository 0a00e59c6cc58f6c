//! Single situations in virtual time. Some also run with a check disabled, to show that the oracle notices.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::{ChangeMembershipError, MembershipChange, RaftLogStorage, Standing};
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults};

use super::autopilot;
use super::oracle::{DEAD_TIME, STABLE_TIME};
use super::world::World;

const SECOND: Duration = Duration::from_secs(1);

fn assert_members(world: &World, voters: &[u64], learners: &[u64]) {
    let membership = world.membership();
    let is_expected =
        membership.voters().iter().eq(voters) && membership.learners().eq(learners.iter().copied());
    assert!(is_expected && membership.goal().is_empty(), "{membership}");
}

fn assert_violation(result: Result<(), String>, expected: &str) {
    let violation = result.unwrap_err();
    assert!(violation.contains(expected), "{violation}");
}

async fn add_learner(world: &mut World) {
    add_learners(world, "-").await;
}

async fn add_learners(world: &mut World, places: &str) {
    for place in places.chars() {
        world.join_at(place).await;
        world.run_for(SECOND / 2).await.unwrap();
    }
}

/// Three times, partitions node `id` for `down` and then reconnects it for `up`.
async fn flap(world: &mut World, id: u64, down: Duration, up: Duration) -> Result<(), String> {
    for _ in 0..3 {
        world.set_cuts(world.links_of(id));
        world.run_for(down).await?;
        world.set_cuts(BTreeSet::new());
        world.run_for(up).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cluster_grows_in_pairs_and_keeps_a_standby() {
    let mut world = World::new(1, 1, 3).await;
    add_learner(&mut world).await;
    world.run_for(2 * STABLE_TIME).await.unwrap();
    assert_members(&world, &[1], &[2]);
    add_learner(&mut world).await;
    add_learner(&mut world).await;
    world.run_for(2 * STABLE_TIME).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);
}

#[tokio::test(start_paused = true)]
async fn diverged_voter_is_not_replaced_even_when_it_stops() {
    let mut world = World::new(1, 3, 3).await;
    add_learner(&mut world).await;
    world.crash(3).await;
    let mut log = world.cluster.log(3);
    let mut hard_state = log.load().await.unwrap().hard_state;
    hard_state.diverged_at = Some(1);
    log.save_hard_state(hard_state).await.unwrap();
    world.start(3).await;
    world.run_for(2 * DEAD_TIME).await.unwrap();
    world.crash(3).await;
    world.run_for(2 * DEAD_TIME).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);
}

/// As after a restore.
#[tokio::test(start_paused = true)]
async fn sole_voter_grows_to_two_replicas_and_a_witness_and_survives_its_own_loss() {
    let mut world = World::new(1, 1, 3).await;
    add_learners(&mut world, "*-").await;
    world.run_for(STABLE_TIME + SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[]);
    world.kill(1).await;
    world.run_for(3 * SECOND).await.unwrap();
    assert_eq!(world.leader().unwrap().id, 3);
}

#[tokio::test(start_paused = true)]
async fn dead_voter_waits_for_a_standby_that_keeps_the_zones() {
    let mut world = World::placed(1, "abc", 2, 3).await;
    add_learners(&mut world, "aC").await;
    world.kill(3).await;
    world.run_for(DEAD_TIME + 2 * SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4, 5]);
    add_learners(&mut world, "c").await;
    world.run_for(STABLE_TIME + SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 6], &[4, 5]);
}

#[tokio::test(start_paused = true)]
async fn scale_down_removes_dead_voters_only_above_the_target() {
    let scale_down = async |target, policy_target| {
        let mut world =
            World::with_policy(1, 5, target, autopilot(policy_target, STABLE_TIME, DEAD_TIME)).await;
        world.kill(4).await;
        world.kill(5).await;
        let result = world.run_for(DEAD_TIME + 2 * SECOND).await;
        (world, result)
    };
    for (target, voters) in [(3, &[1, 2, 3][..]), (5, &[1, 2, 3, 4, 5])] {
        let (world, result) = scale_down(target, target).await;
        result.unwrap();
        assert_members(&world, voters, &[]);
    }
    assert_violation(scale_down(5, 3).await.1, "lowered the nominal tolerance");
}

#[tokio::test(start_paused = true)]
async fn flapping_learner_is_promoted_only_once_it_is_stable() {
    let mut world = World::new(1, 2, 3).await;
    add_learner(&mut world).await;
    // The learner still looks healthy for up to 600 ms of each partition: the maximum election timeout.
    flap(&mut world, 3, SECOND, STABLE_TIME - SECOND * 7 / 10).await.unwrap();
    assert_members(&world, &[1, 2], &[3]);
    world.run_for(STABLE_TIME).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[]);

    let mut world = World::with_policy(1, 2, 3, autopilot(3, STABLE_TIME * 2 / 3, DEAD_TIME)).await;
    add_learner(&mut world).await;
    assert_violation(flap(&mut world, 3, SECOND, STABLE_TIME).await, "promoted a flapping node");
}

#[tokio::test(start_paused = true)]
async fn flapping_voter_stays() {
    let mut world = World::new(1, 3, 3).await;
    add_learner(&mut world).await;
    flap(&mut world, 3, DEAD_TIME - SECOND, SECOND / 2).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);

    let mut world = World::with_policy(1, 3, 3, autopilot(3, STABLE_TIME, DEAD_TIME / 2)).await;
    add_learner(&mut world).await;
    assert_violation(flap(&mut world, 3, DEAD_TIME - SECOND, SECOND / 2).await, "removed a live node");
}

#[tokio::test(start_paused = true)]
async fn oracle_notices_the_demotion_of_a_healthy_voter() {
    let mut world = World::new(1, 5, 3).await;
    world.run_for(SECOND).await.unwrap();
    world.cluster.raft(1).change_membership(MembershipChange::Demote([5].into()), None).await.unwrap();
    assert_violation(world.step().await, "lowered the actual tolerance");
}

#[tokio::test(start_paused = true)]
async fn sick_voter_stays_and_sick_learner_does_not_replace_a_wiped_one() {
    let mut world = World::new(1, 3, 3).await;
    add_learner(&mut world).await;
    world.cluster.machine_faults(2).stall();
    world.run_for(DEAD_TIME + 3 * SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);

    world.cluster.machine_faults(2).release();
    // The leader itself would promote a learner that is merely slow.
    world.cluster.machine_faults(4).slow_down(SECOND * 9 / 10);
    world.wipe(3).await;
    world.run_for(DEAD_TIME + 2 * SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);

    world.cluster.machine_faults(4).slow_down(Duration::ZERO);
    world.converge(3).await.unwrap();
    assert_members(&world, &[1, 2, 4], &[]);
}

#[tokio::test(start_paused = true)]
async fn new_leader_waits_a_whole_dead_time_and_the_partitioned_voter_learns_of_its_removal() {
    let mut world = World::new(1, 3, 3).await;
    add_learner(&mut world).await;
    world.set_cuts(world.links_of(3));
    for (from, to) in [(1, 2), (2, 1)] {
        world.run_for(DEAD_TIME - SECOND).await.unwrap();
        world.cluster.raft(from).transfer_leadership(Some(to)).await.unwrap();
    }
    world.run_for(DEAD_TIME - SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 3], &[4]);
    world.run_for(3 * SECOND).await.unwrap();
    assert_members(&world, &[1, 2, 4], &[]);

    world.set_cuts(BTreeSet::new());
    world.run_for(2 * SECOND).await.unwrap();
    assert_eq!(world.cluster.metrics(3).standing, Standing::Removed);
}

#[tokio::test(start_paused = true)]
async fn replacement_whose_new_node_dies_is_cancelled_and_a_standby_takes_over() {
    let mut world = World::new(1, 3, 3).await;
    add_learner(&mut world).await;
    add_learner(&mut world).await;
    world.kill(3).await;
    world.run_for(2 * SECOND).await.unwrap();
    world.kill(4).await;
    world.run_for(SECOND * 3 / 2).await.unwrap();
    let started = world.cluster.raft(1).replace(3, 4, Cluster::address(4), SECOND / 10).await;
    assert_matches!(started, Err(ChangeMembershipError::StillCatchingUp { .. }));
    // That change was the operator's.
    world.oracle.skip_change();

    // Voter 3 is dead by now, but node 4 may still return.
    world.run_for(SECOND * 5 / 2).await.unwrap();
    assert_eq!(*world.membership().goal(), BTreeSet::from([1, 2, 4]));
    world.run_for(DEAD_TIME).await.unwrap();
    assert_members(&world, &[1, 2, 5], &[]);
}

#[tokio::test(start_paused = true)]
async fn pause_of_the_leader_does_not_count_as_observation() {
    // A sole voter keeps its leadership through a pause.
    let mut world = World::new(1, 1, 3).await;
    add_learner(&mut world).await;
    world.crash(2).await;
    world.run_for(SECOND).await.unwrap();
    tokio::time::advance(10 * DEAD_TIME).await;
    world.run_for(SECOND).await.unwrap();
    assert_members(&world, &[1], &[2]);
    world.run_for(DEAD_TIME).await.unwrap();
    assert_members(&world, &[1], &[]);
}

#[tokio::test(start_paused = true)]
async fn bootstrap_that_loses_a_member_does_not_end_with_one_voter() {
    let cluster = Cluster::new(ClusterOptions::default());
    cluster.network().set_faults(LinkFaults { delay: SECOND / 100..SECOND / 50, ..LinkFaults::default() });
    for id in 1..=3 {
        cluster.start(id).await;
    }
    let founder = cluster.raft(1);
    let wait = founder.wait(DEAD_TIME);
    tokio::select! {
        result = founder.initialize((1..=3).map(|id| (id, Cluster::address(id))).collect()) => panic!("{result:?}"),
        leader = wait.leader() => leader.unwrap(),
    };
    cluster.crash(3).await;

    let run = autopilot(3, STABLE_TIME, DEAD_TIME).run(&founder);
    tokio::time::timeout(3 * DEAD_TIME, run).await.expect_err("the founder still leads");
    assert_eq!(cluster.metrics(1).membership.log_id.index, 1);
}

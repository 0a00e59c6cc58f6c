//! Tests each scheduling rule on a small cluster.

use std::assert_matches;

use super::*;
use crate::directory::replica_id;
use crate::region::Region;

/// The scheduler's input, in a form that tests can modify.
struct World {
    directory: Directory,
    regions: BTreeMap<GroupId, Condition>,
    ages: Ages,
    goals: Goals,
    is_exact: bool,
    rebuildable: BTreeSet<(GroupId, u64)>,
    faults: Faults,
    recovering: BTreeSet<u64>,
}

impl World {
    /// Hosts 1 to `hosts`, each in a zone of its own.
    fn new(hosts: u64) -> Self {
        let mut world = Self {
            directory: Directory::default(),
            regions: BTreeMap::new(),
            ages: Ages::default(),
            goals: Goals::default(),
            is_exact: false,
            rebuildable: BTreeSet::new(),
            faults: Faults::default(),
            recovering: BTreeSet::new(),
        };
        for host in 1..=hosts {
            let info = HostInfo { address: format!("host-{host}"), zone: host.to_string(), leaves: false };
            world.directory.hosts.insert(host, info);
            world.ages.silent_hosts.insert(host, Duration::ZERO);
        }
        world
    }

    /// A region with replicas on these hosts, of which the first one leads.
    fn region(&mut self, id: GroupId, hosts: &[u64], bytes: u64) {
        let (start, end) = (vec![id as u8], vec![id as u8 + 1]);
        let region = Region { id, start, end, next: Some(id + 1), version: 1, is_closed: false };
        let replicas = hosts.iter().map(|host| (replica_id(1, *host), true)).collect();
        self.directory.regions.insert(id, Placed { region, replicas, members_at: 1 });
        self.regions.insert(id, Condition { leader: replica_id(1, hosts[0]), bytes, ..Condition::default() });
    }

    fn decide(&self, region: GroupId) -> Decision {
        let Self { directory, regions, ages, goals, is_exact, rebuildable, faults, recovering } = self;
        let (directory, regions) = (directory.clone(), regions.clone());
        let known = Known::new(directory, regions, ages.clone(), (*goals, *is_exact));
        decide(
            &known.with_rebuildable(rebuildable.clone()).with_health(faults.clone(), recovering.clone()),
            region,
        )
    }

    fn plan(&self, region: GroupId) -> Option<Plan> {
        self.decide(region).plan
    }

    /// Applies a plan. Each new replica gets an unused id.
    fn apply(&mut self, region: GroupId, plan: &Plan) {
        let replicas = &mut self.directory.regions.get_mut(&region).unwrap().replicas;
        let number = 2 + replicas.keys().map(|id| id / HOSTS_MAX).max().unwrap_or_default();
        match plan {
            Plan::Lead(id) => self.regions.get_mut(&region).unwrap().leader = *id,
            Plan::Add(host) => drop(replicas.insert(replica_id(number, *host), true)),
            Plan::Remove(id) => drop(replicas.remove(id)),
            Plan::Replace(old, host) => {
                replicas.remove(old);
                replicas.insert(replica_id(number, *host), true);
            }
            other => panic!("{other:?}"),
        }
    }

    /// Makes a replica of region 1 unhealthy for long enough to be replaced.
    fn lose(&mut self, id: u64) {
        self.regions.get_mut(&1).unwrap().silent.insert(id);
        self.ages.silent_replicas.insert((1, id), Duration::MAX);
    }

    fn info(&mut self, host: u64) -> &mut HostInfo {
        self.directory.hosts.get_mut(&host).unwrap()
    }
}

#[test]
fn adds_missing_replica_on_emptiest_live_host() {
    let mut world = World::new(5);
    world.region(1, &[1, 2], 10);
    world.region(2, &[3, 4, 1], 500);
    assert_eq!(world.plan(1), Some(Plan::Add(5)));
    world.ages.silent_hosts.insert(5, SILENCE_MAX);
    assert_eq!(world.plan(1), Some(Plan::Add(3)));
    world.ages.silent_hosts.insert(3, SILENCE_MAX);
    world.info(4).leaves = true;
    assert_eq!(world.plan(1), None);
    assert!(world.decide(1).reason.contains("no other host"), "{:?}", world.decide(1));
}

#[test]
fn removes_surplus_follower_from_fullest_host() {
    let mut world = World::new(5);
    world.region(1, &[1, 2, 3, 4], 10);
    world.region(2, &[1, 3, 5], 1 << 30);
    world.goals.region_bytes_max = u64::MAX;
    assert_eq!(world.plan(1), Some(Plan::Remove(replica_id(1, 3))));
}

#[test]
fn drain_moves_leaders_before_replicas() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3], 10);
    world.info(1).leaves = true;
    let Some(Plan::Lead(next)) = world.plan(1) else { panic!("{:?}", world.decide(1)) };
    world.regions.get_mut(&1).unwrap().leader = next;
    assert_eq!(world.plan(1), Some(Plan::Replace(replica_id(1, 1), 4)));
    // A draining host receives no new replica.
    world.region(2, &[2, 3], 10);
    assert_eq!(world.plan(2), Some(Plan::Add(4)));
}

#[test]
fn replaces_replica_only_once_its_host_is_gone() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3], 10);
    world.ages.silent_hosts.insert(3, world.goals.gone_after - Duration::from_millis(1));
    assert_eq!(world.plan(1), None);
    world.ages.silent_hosts.insert(3, world.goals.gone_after);
    assert_eq!(world.plan(1), Some(Plan::Replace(replica_id(1, 3), 4)));
    world.ages.silent_hosts.insert(4, SILENCE_MAX);
    assert_eq!(world.plan(1), None);
}

#[test]
fn moves_replica_only_if_that_reduces_imbalance() {
    let mut world = World::new(5);
    world.goals.region_bytes_max = u64::MAX;
    for region in 1..=6 {
        world.region(region, &[1 + region % 3, 1 + (region + 1) % 3, 1 + (region + 2) % 3], 100 << 20);
    }
    let Some(Plan::Replace(_, 4)) = world.plan(1) else { panic!("{:?}", world.decide(1)) };
    // Moving a region here would only reverse the imbalance.
    let mut even = World::new(4);
    even.goals.region_bytes_max = u64::MAX;
    even.region(1, &[1, 2, 3], 100 << 20);
    even.region(2, &[1, 2, 4], 100 << 20);
    assert_eq!(even.decide(1).plan, None, "{:?}", even.decide(1));
}

#[test]
fn new_replica_prefers_unused_zone() {
    let mut world = World::new(4);
    for (host, zone) in [(1, "a"), (2, "b"), (3, "a"), (4, "c")] {
        world.info(host).zone = zone.into();
    }
    world.region(1, &[1, 2], 10);
    world.region(2, &[4, 1, 2], 500);
    assert_eq!(world.plan(1), Some(Plan::Add(4)), "although host 3 is empty");
    world.info(4).leaves = true;
    assert_eq!(world.plan(1), Some(Plan::Add(3)));
}

/// Balancing must not empty a zone, or the loss of the other zone would lose all replicas.
#[test]
fn balancing_keeps_and_improves_zone_spread() {
    let mut world = World::new(4);
    world.goals.region_bytes_max = u64::MAX;
    for (host, zone) in [(1, "north"), (2, "south"), (3, "south"), (4, "south")] {
        world.info(host).zone = zone.into();
    }
    for (region, hosts) in [(1, [2, 1, 3]), (2, [1, 2, 3]), (3, [3, 1, 2])] {
        world.region(region, &hosts, 100 << 20);
    }
    world.region(4, &[1], 100 << 20);
    assert_eq!(world.plan(1), Some(Plan::Replace(replica_id(1, 3), 4)), "although host 1 is fuller");
    world.region(5, &[3, 2, 4], 0);
    assert_eq!(world.plan(5), Some(Plan::Replace(replica_id(1, 2), 1)), "{:?}", world.decide(5));
}

#[test]
fn leader_balancing_tolerates_small_differences() {
    for (here, there, is_moved) in [
        (1, 0, false),
        (3, 0, true),
        (10, 7, false),
        (14, 10, false),
        (16, 0, true),
        (18, 7, true),
        (21, 10, true),
    ] {
        let mut world = World::new(2);
        world.goals.replicas = 2;
        for region in 1..=here + there {
            world.region(region, if region <= here { &[1, 2] } else { &[2, 1] }, 0);
        }
        let plan = world.plan(1);
        assert_eq!(matches!(plan, Some(Plan::Lead(_))), is_moved, "{here} to {there}: {plan:?}");
    }
}

#[test]
fn promotes_learner_before_splitting() {
    let mut world = World::new(3);
    world.region(1, &[1, 2, 3], 65 << 20);
    world.regions.get_mut(&1).unwrap().lagging.insert(replica_id(1, 2));
    // The leader that added the learner may have lost its leadership before the promotion.
    assert_eq!(world.plan(1), Some(Plan::Promote(replica_id(1, 2))));
    world.regions.get_mut(&1).unwrap().lagging.clear();
    assert_eq!(world.plan(1), Some(Plan::Split(None)));
}

#[test]
fn tolerates_unknown_hosts_and_regions() {
    let mut world = World::new(2);
    world.region(1, &[1, 2, 77], 10);
    assert_eq!(world.plan(1), None);
    assert!(world.decide(1).reason.contains("host 77 is gone"), "{:?}", world.decide(1));
    assert_eq!(world.decide(5).plan, None);
}

#[test]
fn merges_small_region_into_previous_one() {
    let mut world = World::new(3);
    for (region, bytes) in [(1, 30 << 20), (2, 500), (3, 500), (4, 40 << 20), (5, 500)] {
        world.region(region, &[1 + region % 3, 1 + (region + 1) % 3, 1 + (region + 2) % 3], bytes);
    }
    assert_eq!(world.plan(1), None, "no region has been small for long enough");
    for region in 1..=5 {
        world.ages.small_regions.insert(region, world.goals.merge_after);
    }
    assert_eq!(
        [1, 2, 3, 4].map(|region| world.plan(region)),
        [Some(Plan::Merge), Some(Plan::Merge), None, None]
    );
    world.directory.regions.get_mut(&2).unwrap().region.is_closed = true;
    assert_eq!([1, 2].map(|region| world.plan(region)), [Some(Plan::Merge), None]);
    world.regions.get_mut(&1).unwrap().bytes = 60 << 20;
    assert_eq!(world.plan(1), Some(Plan::Merge), "only region 1 can absorb the closed region");
}

#[test]
fn hot_region_splits_or_moves_its_leader() {
    let mut world = World::new(3);
    for (region, leader) in [(1, 1), (2, 1), (3, 2), (4, 3)] {
        world.region(region, &[leader, 1 + leader % 3, 1 + (leader + 1) % 3], 10);
    }
    assert_eq!(world.plan(1), None);
    for region in [1, 2] {
        world.regions.get_mut(&region).unwrap().load = 2048;
    }
    assert_matches!(world.plan(1), Some(Plan::Lead(_)), "{:?}", world.decide(1));
    world.regions.get_mut(&1).unwrap().hot = Some(b"k".into());
    assert_eq!(world.plan(1), Some(Plan::Split(Some(b"k".into()))));
    // Moving the only loaded region would just move the hot spot.
    world.regions.get_mut(&2).unwrap().load = 0;
    world.regions.get_mut(&1).unwrap().hot = None;
    assert_eq!(world.plan(1), None, "{:?}", world.decide(1));
}

#[test]
fn exact_balancing_evens_out_small_differences() {
    let mut world = World::new(3);
    for region in 1..=2 {
        world.region(region, &[1, 2, 3], 0);
    }
    assert_eq!(world.plan(1), None);
    world.is_exact = true;
    let Some(Plan::Lead(next)) = world.plan(1) else { panic!("{:?}", world.decide(1)) };
    world.regions.get_mut(&1).unwrap().leader = next;
    assert_eq!([1, 2].map(|region| world.plan(region)), [None, None]);
}

#[test]
fn recreates_stuck_replica_on_live_host() {
    let mut world = World::new(3);
    world.region(1, &[1, 2, 3], 10);
    let silent = replica_id(1, 3);
    world.regions.get_mut(&1).unwrap().silent.insert(silent);
    assert_eq!(world.plan(1), None, "the replica may still recover");
    world.ages.silent_replicas.insert((1, silent), world.goals.gone_after);
    assert_eq!(world.plan(1), Some(Plan::Remove(silent)));
    world.region(1, &[1, 2], 10);
    assert_eq!(world.plan(1), Some(Plan::Add(3)));
}

#[test]
fn a_sick_host_is_the_last_choice_for_a_needed_replica_and_no_choice_for_balancing() {
    let mut world = World::new(4);
    world.goals.region_bytes_max = u64::MAX;
    world.region(1, &[1, 2], 10);
    world.region(2, &[1, 2, 3], 1 << 30);
    world.region(3, &[4], 10);
    assert_eq!(world.plan(1), Some(Plan::Add(4)));
    world.faults = Faults::from_iter([((3, replica_id(1, 4)), HealthFault::DiskSlow)]);
    assert_eq!(world.plan(1), Some(Plan::Add(3)));
    world.info(3).leaves = true;
    assert_eq!(world.plan(1), Some(Plan::Add(4)));

    world.info(3).leaves = false;
    world.region(1, &[2, 1, 3], 10);
    assert_eq!(world.plan(1), None);
    world.faults = Faults::default();
    assert_matches!(world.plan(1), Some(Plan::Replace(_, 4)), "{:?}", world.decide(1));
}

#[test]
fn a_drained_leader_prefers_a_healthy_successor_to_a_recovering_one_and_never_takes_a_sick_one() {
    let mut world = World::new(3);
    world.region(1, &[1, 2, 3], 10);
    world.info(1).leaves = true;
    world.recovering.insert(2);
    assert_eq!(world.plan(1), Some(Plan::Lead(replica_id(1, 3))));
    let lagging = |host| ((1, replica_id(1, host)), HealthFault::LogLagging);
    world.faults = Faults::from_iter([lagging(3)]);
    assert_eq!(world.plan(1), Some(Plan::Lead(replica_id(1, 2))));
    world.faults = Faults::from_iter([lagging(2), lagging(3)]);
    assert_eq!(world.plan(1), None);
}

#[test]
fn balances_only_regions_that_the_emptiest_host_lacks() {
    let mut world = World::new(4);
    world.goals.region_bytes_max = u64::MAX;
    // Regions 1 to 3 already have a replica on the emptiest host, and host 3 is no better.
    for (region, hosts) in [(1, [4, 1, 2]), (2, [1, 2, 4]), (3, [2, 4, 1])] {
        world.region(region, &hosts, 100 << 20);
    }
    for (region, hosts) in [(11, [3, 1, 2]), (12, [1, 2, 3]), (13, [2, 3, 1])] {
        world.region(region, &hosts, 200 << 20);
    }
    world.region(20, &[3], 300 << 20);
    let plans = [1, 11].map(|region| world.plan(region));
    assert_matches!(plans, [None, Some(Plan::Replace(_, 4))]);
}

/// Each plan adds and removes at most one replica, and the scheduler reaches a fixed point instead of
/// cycling.
#[test]
fn plans_change_one_replica_at_a_time_and_converge() {
    for seed in 0..1000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.u64(1..7));
        let hosts: Vec<u64> = world.directory.hosts.keys().copied().collect();
        let regions = random.u64(0..12);
        for region in 0..=regions {
            let count = random.usize(1..=hosts.len());
            let some = random.choose_multiple(hosts.iter().copied(), count);
            world.region(region, &some, random.u64(..world.goals.region_bytes_max));
            world.regions.get_mut(&region).unwrap().load = random.u64(0..500);
        }
        if random.bool() {
            world.info(hosts[0]).leaves = true;
        }
        world.is_exact = random.bool();
        let mut steps = 0;
        while let Some((region, plan)) = (0..=regions).find_map(|region| Some((region, world.plan(region)?)))
        {
            let before = world.directory.regions[&region].replicas.clone();
            world.apply(region, &plan);
            let after = &world.directory.regions[&region].replicas;
            let gone = before.keys().filter(|id| !after.contains_key(id)).count();
            let new = after.keys().filter(|id| !before.contains_key(id)).count();
            assert!(gone <= 1 && new <= 1 && !after.is_empty(), "seed {seed}: {before:?} becomes {after:?}");
            steps += 1;
            assert!(
                steps < 200,
                "seed {seed}: region {region} still gets {plan:?}: {:?}",
                world.decide(region)
            );
        }
    }
}

#[test]
fn an_unhealthy_replica_moves_first_and_never_leads() {
    let mut world = World::new(4);
    (1..=6).for_each(|region| world.region(region, &[0, 1, 2].map(|place| 1 + (region + place) % 3), 10));
    let unhealthy = replica_id(1, 2);
    assert_eq!(world.plan(6), Some(Plan::Replace(replica_id(1, 3), 4)));
    world.regions.get_mut(&6).unwrap().silent.insert(unhealthy);
    assert_eq!(world.plan(6), Some(Plan::Replace(unhealthy, 4)));
    let mut order = [4, 5, 6];
    Known::new(world.directory.clone(), world.regions.clone(), Ages::default(), (world.goals, false))
        .sort_by_urgency(&mut order);
    assert_eq!(order, [6, 4, 5]);
    world.info(1).leaves = true;
    assert_eq!(world.plan(6), Some(Plan::Lead(replica_id(1, 3))));
}

/// A report takes the replicas from the applied membership, and the lagging ones from the effective
/// membership, which may be newer.
#[test]
fn a_learner_is_no_surplus_replica() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3], 10);
    world.directory.regions.get_mut(&1).unwrap().replicas.insert(replica_id(2, 4), false);
    assert_eq!(world.plan(1), Some(Plan::Promote(replica_id(2, 4))));
}

#[test]
fn a_region_with_fewer_hosts_than_replicas_splits() {
    let mut world = World::new(1);
    world.region(1, &[1], 65 << 20);
    assert_eq!(world.plan(1), Some(Plan::Split(None)));
}

#[test]
fn a_drain_without_a_target_does_not_block_splits() {
    let mut world = World::new(3);
    world.region(1, &[1, 2, 3], 65 << 20);
    world.info(3).leaves = true;
    assert_eq!(world.plan(1), Some(Plan::Split(None)));
}

#[test]
fn a_lost_replica_is_replaced_before_it_is_removed() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3], 10);
    let lost = replica_id(1, 3);
    world.lose(lost);
    assert_eq!(world.plan(1), Some(Plan::Replace(lost, 4)));
    world.rebuildable.insert((1, lost));
    assert_eq!(world.plan(1), Some(Plan::Replace(lost, 3)));
    world.info(3).leaves = true;
    assert_eq!(world.plan(1), Some(Plan::Replace(lost, 4)));
    world.info(4).leaves = true;
    assert_eq!(world.plan(1), None, "nothing could replace it");
}

#[test]
fn a_replacement_that_cannot_catch_up_is_abandoned() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3], 10);
    let (lost, learner) = (replica_id(1, 3), replica_id(2, 4));
    world.lose(lost);
    world.directory.regions.get_mut(&1).unwrap().replicas.insert(learner, false);
    assert_eq!(world.plan(1), Some(Plan::Remove(lost)));
    world.ages.silent_hosts.insert(4, world.goals.gone_after);
    assert_eq!(world.plan(1), Some(Plan::Remove(learner)));
    world.ages.silent_hosts.insert(4, Duration::ZERO);
    world.lose(learner);
    assert_eq!(world.plan(1), Some(Plan::Remove(learner)));
}

#[test]
fn an_unhealthy_replica_is_no_substitute_for_a_drained_one() {
    let mut world = World::new(4);
    world.region(1, &[1, 2, 3, 4], 10);
    world.info(3).leaves = true;
    assert_eq!(world.plan(1), Some(Plan::Remove(replica_id(1, 3))));
    world.regions.get_mut(&1).unwrap().silent.insert(replica_id(1, 4));
    assert_eq!(world.plan(1), None);
}

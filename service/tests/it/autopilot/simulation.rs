//! Seeded runs under partitions, flapping links, crashes, lost disks and leader changes, with and without
//! witnesses and zones.
//!
//! `SEEDS` sets the number of seeds, and `SEED` selects a single one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use super::oracle::Changes;
use super::world::World;

const SEEDS: u64 = 2;
const FAULT_TIME: Duration = Duration::from_secs(40);

/// Directed links that are cut until `end`.
struct Cut {
    links: BTreeSet<(u64, u64)>,
    start: Instant,
    end: Instant,
    /// For flapping links, the milliseconds for which they are down and then up.
    cycle: Option<(u128, u128)>,
}

impl Cut {
    fn is_active(&self, now: Instant) -> bool {
        (self.start..self.end).contains(&now)
            && self.cycle.is_none_or(|(down, up)| (now - self.start).as_millis() % (down + up) < down)
    }
}

struct Nemesis {
    rng: Rng,
    cuts: Vec<Cut>,
    restarts: Vec<(Instant, u64)>,
    /// How many members may be lost at once, so that every membership of the run keeps a quorum.
    losses_max: usize,
    /// The zones and kinds of new nodes; see [`World::join_at`].
    places: &'static str,
}

impl Nemesis {
    async fn join(&mut self, world: &mut World) {
        world.join_at(self.rng.choice(self.places.as_bytes()).copied().unwrap().into()).await;
    }

    fn after(&mut self, millis: Range<u64>) -> Instant {
        Instant::now() + Duration::from_millis(self.rng.u64(millis))
    }

    async fn inject(&mut self, world: &mut World) {
        let leader = world.leader();
        let id = self.rng.u64(1..=world.nodes);
        let leader_id = leader.as_ref().map_or(id, |leader| leader.id);
        // Both shorter and longer than the dead time.
        let end = self.after(500..12_000);
        let mut links = world.links_of(id);
        let mut cycle = None;
        match self.rng.u32(0..13) {
            0 => {}
            1 => links.retain(|(from, _)| *from == id),
            2 => links.retain(|(_, to)| *to == id),
            3 => links = [(id, leader_id)].into(),
            4 => {
                let side: BTreeSet<u64> = (1..=world.nodes).filter(|_| self.rng.bool()).collect();
                links = side.iter().flat_map(|id| world.links_of(*id)).collect();
                links.retain(|(from, to)| side.contains(from) != side.contains(to));
            }
            5 | 6 => cycle = Some((self.rng.u128(200..4000), self.rng.u128(200..1800))),
            7 => {
                cycle = Some((self.rng.u128(900..2000), self.rng.u128(500..1800)));
                self.join(world).await;
                // The links are up at first, so that the node can join.
                let start = self.after(300..1500);
                return self.cuts.push(Cut { links: world.links_of(world.nodes), start, end, cycle });
            }
            8 => return self.join(world).await,
            9 | 10 if !world.lost.contains(&id) => {
                let victim = if self.rng.bool() { id } else { leader_id };
                world.crash(victim).await;
                return self.restarts.push((end, victim));
            }
            11 if leader.is_some() => {
                let raft = world.raft(leader_id);
                return drop(tokio::spawn(async move { raft.transfer_leadership(None).await }));
            }
            _ => return self.lose(world, id).await,
        }
        self.cuts.push(Cut { links, start: Instant::now(), end, cycle });
    }

    async fn lose(&mut self, world: &mut World, id: u64) {
        let Some(leader) = world.leader() else { return };
        if self.losses_max <= world.lost.iter().filter(|id| !leader.is_removed(**id)).count() {
            return;
        }
        if self.rng.bool() { world.kill(id).await } else { world.wipe(id).await }
    }

    async fn run(&mut self, world: &mut World) -> Result<(), String> {
        let (end, mut next) = (Instant::now() + FAULT_TIME, self.after(200..3000));
        while Instant::now() < end {
            world.step().await?;
            let now = Instant::now();
            if next <= now {
                self.inject(world).await;
                next = self.after(200..5000);
            }
            for (_, id) in self.restarts.extract_if(.., |(at, _)| *at <= now) {
                if !world.lost.contains(&id) {
                    world.start(id).await;
                }
            }
            let active = self.cuts.iter().filter(|cut| cut.is_active(now));
            world.set_cuts(active.flat_map(|cut| cut.links.iter().copied()).collect());
        }
        Ok(())
    }
}

async fn simulate(seed: u64) -> Result<Changes, String> {
    let mut rng = Rng::with_seed(seed);
    let shapes = [(3, 3), (3, 3), (5, 3), (3, 5), (5, 5), (1, 3), (4, 3), (2, 5)];
    let (voters, target) = rng.choice(shapes).unwrap();
    // The first voters, the required zones and the places of new nodes.
    let (layout, commit_zones, places) = match seed % 5 {
        0 => ("-----", 1, "-"),
        1 => ("abCaB", 1, "abcABC"),
        2 => ("abcab", if 3 <= voters { 2 } else { 1 }, "aabcD"),
        3 => ("--*-*", 1, "-*"),
        _ => ("abcab", 1, "aabcC-"),
    };
    let mut world = World::placed(seed, &layout[..voters], commit_zones, target).await;
    let losses_max = (target.min(voters) - 1) / 2;
    let mut nemesis = Nemesis { rng, cuts: Vec::new(), restarts: Vec::new(), losses_max, places };
    for _ in 0..nemesis.rng.u32(0..=3) {
        nemesis.join(&mut world).await;
        world.run_for(Duration::from_millis(200)).await?;
    }
    nemesis.run(&mut world).await?;
    world.converge(target).await?;
    Ok(world.oracle.changes)
}

#[test]
fn changes_are_safe_under_faults_and_converge_afterwards() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("not a number"));
    let seeds = number("SEED").map_or(1..=number("SEEDS").unwrap_or(SEEDS), |seed| seed..=seed);
    let mut total = 0;
    for seed in seeds {
        println!(
            "repeat with: SEED={seed} cargo test -p openconsensus-service --test it autopilot::simulation"
        );
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let changes = runtime.unwrap().block_on(simulate(seed));
        let changes = changes.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        println!("{changes:?}");
        total += changes.total();
    }
    assert!(0 < total || number("SEED").is_some(), "autopilot changed nothing");
}

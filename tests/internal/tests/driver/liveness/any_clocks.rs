//! No wall clock ends a lease in a running cluster or delays a write, downtime counts, and what a query has
//! seen expire stays expired.
//!
//! An entry's *offset* is its timestamp minus the true time. A lease ends early by as much as the offset
//! grows after its grant.

use std::collections::BTreeSet;

use openconsensus::{AsyncRuntime, Freshness, LogTime, MembershipChange, Raft};
use openconsensus_tests::sim_runtime::for_seeds;

use super::fleet::{BOTH_MODES, Counter, Fleet, MACHINES, TIMEOUT, config, delay, ms};

const GROUP: u64 = 1;
const STEPS_MS: [i64; 6] = [-3_600_000, -50_000, -1_000, 1_000, 50_000, 3_600_000];
/// The accuracy that the manual states.
const ERROR_MAX_MS: i64 = 500;

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Some clocks or all are set, and a write follows at once.
    Step,
    /// A voter's clock is set, and it takes over while others forward writes.
    Transfer,
    /// The leader's clock is set while the voters change.
    ChangeVoters,
    /// Each node restarts in turn, with a clock that was set meanwhile.
    RollingRestart,
    /// All nodes are down. A quorum returns, with at most one clock that was set meanwhile.
    Outage,
    /// The nodes that an outage has left down return.
    Return,
    /// Nothing is written for seconds, and then a query asks for the time.
    Query,
}

struct Run<'a> {
    fleet: &'a Fleet,
    random: fastrand::Rng,
    voters: Vec<u64>,
    down: BTreeSet<u64>,
    /// Whether the clock of a node that is still down was set.
    has_unseen_step: bool,
    /// Whether an outage since the previous check may have lost time, because a clock was set.
    may_lose_time: bool,
    /// The lowest and the latest offset of a timestamp.
    offsets_ms: Option<(i64, i64)>,
    /// The latest time that a query or a command has seen.
    seen: LogTime,
    events: Vec<Event>,
}

#[test]
fn no_clock_ends_a_lease_or_delays_a_write() {
    use Event::*;
    for_seeds("cargo test -p openconsensus-internal-tests --test driver any_clocks", 6, |sim| {
        sim.run(async {
            let mut random = sim.world().generator();
            let fleet = &Fleet::with_config(sim, BOTH_MODES[random.usize(..2)], config()).await;
            fleet.network.set_faults(delay([1, 5, 20][random.usize(..3)]));
            let mut run = Run::bootstrap(fleet, random).await;
            for _ in 0..10 {
                let events = [Step, Transfer, ChangeVoters, RollingRestart, Outage, Outage, Return, Query];
                let event = events[run.random.usize(..events.len())];
                run.events.push(event);
                run.cause(event).await;
                if !matches!(event, Query) {
                    run.check_write().await;
                    fleet.world.let_pass(TIMEOUT * [1, 4][run.random.usize(..2)]).await;
                }
            }
        });
    });
}

impl<'a> Run<'a> {
    /// All five machines are members, and one to five of them vote.
    async fn bootstrap(fleet: &'a Fleet, random: fastrand::Rng) -> Self {
        let voters = Vec::from_iter(MACHINES);
        fleet.bootstrap(GROUP, &voters).await;
        let mut run = Self {
            fleet,
            random,
            voters,
            down: BTreeSet::new(),
            has_unseen_step: false,
            may_lose_time: false,
            offsets_ms: None,
            seen: LogTime::ZERO,
            events: Vec::new(),
        };
        run.check_write().await;
        run.change_voters().await;
        fleet.world.let_pass(TIMEOUT).await;
        run
    }

    async fn cause(&mut self, event: Event) {
        let fleet = self.fleet;
        match event {
            Event::Step => {
                let (step_ms, percent) = (self.step_ms(), [30, 100][self.random.usize(..2)]);
                for machine in MACHINES {
                    if self.random.u8(..100) < percent {
                        self.step(machine, step_ms);
                    }
                }
                let (leader, writer) = (self.leader().await, self.any_node());
                writer.read().await.unwrap();
                self.step(leader.id(), step_ms);
                fleet.within(ms(150), "a write after a step of the clocks", writer.write(1)).await.unwrap();
            }
            Event::Transfer => {
                let (leader, target) = (self.leader().await, self.running_voter());
                self.step(target, 1_000);
                let writer = self.any_node();
                // The leader waits only for followers that have forwarded a write before.
                writer.write(1).await.unwrap();
                let writes = async {
                    for _ in 0..20 {
                        writer.write(1).await.expect("a planned transfer fails no write");
                    }
                };
                futures::join!(leader.transfer_leadership(Some(target)), writes).0.unwrap();
            }
            Event::ChangeVoters => {
                self.bring_back().await;
                let (leader, step_ms) = (self.leader().await, self.step_ms());
                self.step(leader.id(), step_ms);
                self.change_voters().await;
            }
            Event::RollingRestart => {
                self.bring_back().await;
                let step_ms = if self.voters.len() == 1 { 0 } else { self.step_ms() };
                for machine in MACHINES {
                    fleet.kill(machine);
                    self.step(machine, step_ms);
                    fleet.restart(machine).await;
                    self.leader().await;
                    fleet.world.let_pass(TIMEOUT * 2).await;
                }
                self.has_unseen_step = false;
            }
            Event::Outage => self.outage().await,
            Event::Return => self.bring_back().await,
            Event::Query => {
                fleet.world.let_pass(ms(3_000)).await;
                let (node, before) = (self.any_node(), self.true_ms());
                let time = node.read_time(Freshness::Latest).await.unwrap();
                self.check(time, before);
            }
        }
    }

    async fn outage(&mut self) {
        MACHINES.for_each(|machine| self.fleet.kill(machine));
        self.fleet.world.let_pass(ms([0, 100_000][self.random.usize(..2)])).await;
        if 1 < self.voters.len() && !self.has_unseen_step && self.random.bool() {
            let (machine, step_ms) = (self.voters[self.random.usize(..self.voters.len())], self.step_ms());
            self.down.insert(machine);
            self.step(machine, step_ms);
        }
        // A node that has missed a loss of time confirms no downtime.
        let has_lost_time = self.offsets_ms.is_some_and(|(_, latest)| latest < -ERROR_MAX_MS / 4);
        self.may_lose_time |= self.has_unseen_step || has_lost_time && !self.down.is_empty();
        self.random.shuffle(&mut self.voters);
        let absent = self.random.usize(..=(self.voters.len() - 1) / 2);
        self.down = self.voters[..absent].iter().copied().collect();
        for machine in MACHINES.filter(|machine| !self.down.contains(machine)) {
            self.fleet.restart(machine).await;
        }
    }

    async fn bring_back(&mut self) {
        for machine in std::mem::take(&mut self.down) {
            self.fleet.restart(machine).await;
        }
        self.leader().await;
        self.fleet.world.let_pass(TIMEOUT * 4).await;
        self.has_unseen_step = false;
    }

    async fn change_voters(&mut self) {
        let mut voters = Vec::from_iter(MACHINES);
        self.random.shuffle(&mut voters);
        voters.truncate(self.random.usize(1..=5));
        let nodes = MACHINES.map(|id| (id, 0)).collect();
        let change = MembershipChange::Set { voters: voters.iter().copied().collect(), nodes };
        self.leader().await.change_membership(change, None).await.unwrap();
        self.voters = voters;
    }

    fn step_ms(&mut self) -> i64 {
        STEPS_MS[self.random.usize(..STEPS_MS.len())]
    }

    fn step(&mut self, machine: u64, step_ms: i64) {
        self.has_unseen_step |= self.fleet.runtime(machine).is_none();
        self.fleet.step_wall_clock(machine, step_ms);
    }

    fn running_voter(&mut self) -> u64 {
        let running = Vec::from_iter(self.voters.iter().filter(|id| !self.down.contains(id)));
        *running[self.random.usize(..running.len())]
    }

    fn any_node(&mut self) -> Raft<Counter> {
        let mut running = Vec::from_iter(MACHINES.filter_map(|machine| self.fleet.live(GROUP, machine)));
        running.swap_remove(self.random.usize(..running.len()))
    }

    /// Waits for a leader that serves reads. It appends nothing.
    async fn leader(&self) -> Raft<Counter> {
        let serving = async {
            loop {
                if let Some(leader) = self.fleet.leading(GROUP).filter(|it| self.voters.contains(&it.id()))
                    && leader.read().await.is_ok()
                {
                    return leader;
                }
                self.fleet.world.let_pass(ms(50)).await;
            }
        };
        self.fleet.within(TIMEOUT * 40, "a leader", serving).await
    }

    async fn check_write(&mut self) {
        let (leader, before) = (self.leader().await, self.true_ms());
        leader.write(1).await.unwrap_or_else(|error| panic!("{:?}: {error}", self.events));
        self.check(self.fleet.replica(GROUP, leader.id()).unwrap().count.state().applied.time, before);
    }

    /// Checks a log time that was read between the true time `before_ms` and now.
    fn check(&mut self, time: LogTime, before_ms: i64) {
        let case = format!("{:?} with voters {:?} after {:?}", self.fleet.mode, self.voters, self.events);
        let seen = std::mem::replace(&mut self.seen, time);
        assert!(seen <= time, "{case}: log time goes back by {:?}", seen.since(time));
        let (low_ms, high_ms) =
            [self.true_ms(), before_ms].map(|ms| time.as_millis().cast_signed() - ms).into();
        let (lowest_ms, latest_ms) = self.offsets_ms.unwrap_or((high_ms, high_ms));
        assert!(low_ms - lowest_ms <= ERROR_MAX_MS, "{case}: a lease ends {} ms early", low_ms - lowest_ms);
        let may_lose_time = std::mem::take(&mut self.may_lose_time);
        assert!(
            may_lose_time || latest_ms - high_ms <= ERROR_MAX_MS,
            "{case}: {} ms are lost",
            latest_ms - high_ms
        );
        // A query's time may be old, and no lease begins with it.
        if !matches!(self.events.last(), Some(Event::Query)) {
            self.offsets_ms = Some((lowest_ms.min(high_ms), low_ms));
        }
    }

    fn true_ms(&self) -> i64 {
        LogTime::from(self.fleet.world.wall_clock()).as_millis().cast_signed()
    }
}

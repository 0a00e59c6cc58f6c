//! Log time on complete nodes, standalone and on hosts: the driver must show each node the steps of its wall
//! clock.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use openconsensus::wire::Body;
use openconsensus::{AsyncRuntime, Freshness, LogTime, Payload, WriteError};

use super::fleet::{Fleet, Mode, TIMEOUT, delay, in_both_modes, ms};

const SLOW_MS: i64 = -600_000;
const HOURS_MS: i64 = 8 * 3_600_000;
/// Covers the delays of messages.
const ERROR_MAX_MS: i64 = 100;

/// The voters 1 to 3 of group 1.
struct Group<'a> {
    fleet: &'a Fleet,
    /// The timestamp of the latest replicated command, minus the true time.
    offset_ms: Arc<AtomicI64>,
}

impl<'a> Group<'a> {
    /// Starts with all clocks off by `offset_ms`. Node 1 leads, and is idle or quiesced.
    async fn boot(fleet: &'a Fleet, priorities: [u32; 3], offset_ms: i64) -> Self {
        let group = Self { fleet, offset_ms: Arc::default() };
        let (world, seen, mut latest) = (fleet.world.clone(), group.offset_ms.clone(), 0);
        fleet.set_filter(move |_, _, message| {
            let Body::Append { entries, .. } = &message.body else { return true };
            for entry in entries.iter().filter(|entry| matches!(entry.payload, Payload::Command(_))) {
                if latest < entry.log_id.index {
                    latest = entry.log_id.index;
                    let now = LogTime::from(world.wall_clock()).as_millis().cast_signed();
                    seen.store(entry.time.as_millis().cast_signed() - now, Ordering::Relaxed);
                }
            }
            true
        });
        group.set_clocks(&[1, 2, 3], offset_ms);
        fleet.bootstrap_with_priorities(1, &(1..).zip(priorities).collect::<Vec<_>>()).await;
        group.assert_writes_at(1, offset_ms).await;
        group.idle().await;
        group
    }

    fn set_clocks(&self, machines: &[u64], offset_ms: i64) {
        for machine in machines {
            let wall = LogTime::from(self.fleet.runtime(*machine).unwrap().wall_clock()).as_millis();
            self.fleet.step_wall_clock(*machine, self.true_ms() + offset_ms - wall.cast_signed());
        }
    }

    fn true_ms(&self) -> i64 {
        LogTime::from(self.fleet.world.wall_clock()).as_millis().cast_signed()
    }

    async fn idle(&self) {
        match self.fleet.mode {
            Mode::Hosted => self.fleet.quiesced(1).await,
            Mode::Standalone => self.fleet.world.let_pass(TIMEOUT * 3).await,
        }
    }

    /// Stops all nodes for 100 s.
    async fn outage(&self) {
        (1..=3).for_each(|machine| self.fleet.kill(machine));
        self.fleet.world.let_pass(ms(100_000)).await;
        for machine in 1..=3 {
            self.fleet.restart(machine).await;
        }
    }

    fn leader(&self) -> u64 {
        self.fleet.leader(1).unwrap().id
    }

    /// Writes through `machine` until that succeeds, and checks by how much the command's timestamp differs
    /// from the true time.
    async fn assert_writes_at(&self, machine: u64, expected_ms: i64) {
        let write = async {
            while self.fleet.live(1, machine).unwrap().write(1).await.is_err() {
                self.fleet.world.let_pass(ms(20)).await;
            }
        };
        self.fleet.within(TIMEOUT * 20, "a write", write).await;
        let (offset_ms, mode) = (self.offset_ms.load(Ordering::Relaxed), self.fleet.mode);
        assert!((offset_ms - expected_ms).abs() < ERROR_MAX_MS, "{mode:?}: {offset_ms}, not {expected_ms}");
    }
}

/// On hosts, the group is quiesced from before the correction until the outage.
#[test]
fn correction_of_all_clocks_moves_log_time_only_on_request() {
    in_both_modes(async |fleet| {
        let group = Group::boot(fleet, [0; 3], SLOW_MS).await;
        group.set_clocks(&[1, 2, 3], 0);
        group.idle().await;
        group.outage().await;
        group.assert_writes_at(3, SLOW_MS).await;
        assert_eq!(skews(fleet)[group.leader() as usize - 1], Some(-SLOW_MS / 1000));

        let follower = fleet.live(1, group.leader() % 3 + 1).unwrap();
        assert_matches!(follower.advance_log_time().await, Err(WriteError::NotLeader { leader: Some(_) }));
        fleet.leading(1).unwrap().advance_log_time().await.unwrap();
        group.assert_writes_at(3, 0).await;
        group.outage().await;
        group.assert_writes_at(3, 0).await;
    });
}

#[test]
fn bootstrap_starts_at_the_median_of_the_clocks() {
    for (wrong, offset_ms) in [(1, HOURS_MS), (1, SLOW_MS), (2, HOURS_MS), (2, SLOW_MS)] {
        in_both_modes(async |fleet| {
            fleet.step_wall_clock(wrong, offset_ms);
            let time = fleet.bootstrap(1, &[1, 2, 3]).await.read_time(Freshness::Latest).await.unwrap();
            let error_ms = time.as_millis().abs_diff(LogTime::from(fleet.world.wall_clock()).as_millis());
            assert!(error_ms < 300, "node {wrong} is off by {offset_ms} ms: {error_ms}");
        });
    }
}

#[test]
fn only_a_linearizable_read_of_an_old_time_appends_an_entry() {
    in_both_modes(async |fleet| {
        let group = Group::boot(fleet, [0; 3], 0).await;
        for machine in [1, 3] {
            group.idle().await;
            let (node, last) =
                (fleet.live(1, machine).unwrap(), fleet.replica(1, 1).unwrap().log.state().last);
            for (freshness, entries) in
                [(Freshness::Local, 0), (Freshness::Latest, 1), (Freshness::Latest, 1)]
            {
                let time = fleet.within(ms(20), "the time", node.read_time(freshness)).await.unwrap();
                assert!((time.as_millis().cast_signed() - group.true_ms()).abs() < ERROR_MAX_MS);
                assert_eq!(fleet.replica(1, 1).unwrap().log.state().last.index - last.index, entries);
            }
        }
    });
}

#[test]
fn leader_whose_clock_steps_stays_and_keeps_log_time() {
    in_both_modes(async |fleet| {
        let group = Group::boot(fleet, [0; 3], 0).await;
        let leadership = fleet.leadership(1);
        for offset_ms in [HOURS_MS, 0] {
            group.set_clocks(&[1], offset_ms);
            group.assert_writes_at(1, 0).await;
            group.idle().await;
        }
        assert_eq!(fleet.leadership(1), leadership);
    });
}

#[test]
fn successor_keeps_log_time_whichever_clock_is_ahead() {
    for ahead in [2, 3] {
        in_both_modes(async |fleet| {
            let group = Group::boot(fleet, [0; 3], 0).await;
            group.set_clocks(&[ahead], HOURS_MS);
            group.assert_writes_at(1, 0).await;
            group.idle().await;
            assert!(fleet.leading(1).unwrap().leave().await.unwrap().is_some());
            group.assert_writes_at(ahead, 0).await;
        });
    }
}

/// The clock skew of each voter, in whole seconds.
fn skews(fleet: &Fleet) -> [Option<i64>; 3] {
    let skew_ms = |machine| fleet.live(1, machine).unwrap().metrics().clock_skew_ms();
    [1, 2, 3].map(|machine| skew_ms(machine).map(|ms| (ms + 500).div_euclid(1000)))
}

#[test]
fn skew_reveals_one_wrong_clock_in_an_idle_group() {
    const HOURS: i64 = HOURS_MS / 1000;
    in_both_modes(async |fleet| {
        let group = Group::boot(fleet, [0; 3], 0).await;
        fleet.world.let_pass(ms(10_000)).await;
        assert_eq!(skews(fleet), [Some(0); 3]);
        group.set_clocks(&[3], HOURS_MS);
        assert_eq!(skews(fleet), [Some(0), Some(0), Some(HOURS)]);
        fleet.leading(1).unwrap().transfer_leadership(Some(3)).await.unwrap();
        group.idle().await;
        fleet.world.let_pass(ms(10_000)).await;
        assert_eq!(skews(fleet), [Some(0), Some(0), Some(HOURS)]);
        assert_eq!(group.leader(), 3);
    });
}

#[test]
fn old_entries_are_not_mistaken_for_skew() {
    in_both_modes(async |fleet| {
        let group = Group::boot(fleet, [0; 3], 0).await;
        fleet.kill(3);
        group.assert_writes_at(1, 0).await;
        fleet.world.let_pass(ms(10_000)).await;
        fleet.restart(3).await;
        fleet.soon("node 3 to catch up", || fleet.replica(1, 3).unwrap().count.get() == 2).await;
        group.idle().await;
        assert_eq!(skews(fleet), [Some(0); 3]);

        // This entry is new when it is sent, and old when it arrives.
        fleet.network.set_link_faults(1, 3, delay(3_000));
        group.assert_writes_at(1, 0).await;
        fleet.soon("node 3 to catch up", || fleet.replica(1, 3).unwrap().count.get() == 3).await;
        fleet.network.set_link_faults(1, 3, delay(1));
        fleet.world.let_pass(ms(10_000)).await;
        assert_eq!(skews(fleet), [Some(0); 3]);
    });
}

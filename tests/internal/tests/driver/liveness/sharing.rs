//! What the groups of a host share is budgeted and judged once: its disk, its builds, its links and its
//! stalls.

use std::assert_matches;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use openconsensus::wire::Body;
use openconsensus::{Config, HealthFault, Raft, ReadError, Tuning};
use openconsensus_tests::sim_runtime::fleet::StoreCall;

use super::fleet::{Counter, Fleet, Mode, TIMEOUT, ms, simulate};

const MIB: u64 = 1 << 20;
const STALL_TIMEOUT: std::time::Duration = ms(5000);

fn defaults() -> Config {
    Config { election_timeout_ms: 500, ..Config::default() }
}

fn with(config: Config, test: impl AsyncFn(&Fleet)) {
    simulate(&[Mode::Hosted], config, test);
}

/// Groups `1..=count`, which host 1 leads.
async fn groups(fleet: &Fleet, count: u64, voters: &[u64]) -> Vec<Raft<Counter>> {
    let leaders = join_all((1..=count).map(|group| fleet.bootstrap(group, voters))).await;
    fleet.quiesced(count).await;
    leaders
}

fn led_by(fleet: &Fleet, host: u64) -> usize {
    fleet
        .host(host)
        .nodes()
        .iter()
        .filter(|(group, _)| fleet.leader(*group).is_some_and(|it| it.id == host))
        .count()
}

fn faults(fleet: &Fleet, host: u64) -> Vec<Option<HealthFault>> {
    fleet.host(host).nodes().iter().map(|(_, raft)| raft.metrics().health().own().fault).collect()
}

/// Writes 2 GiB to 16 groups, one after the other, so that most are idle. Returns the most that the logs of
/// host 1 took.
async fn peak_of_logs(fleet: &Fleet) -> u64 {
    let (device, mut peak) = (fleet.disks[&1].lock().device.clone(), 0);
    for leader in groups(fleet, 16, &[1]).await {
        for _ in 0..8 {
            leader.write_many(vec![4 * MIB; 4]).await.unwrap();
            peak = peak.max(device.used_bytes());
            fleet.world.let_pass(ms(100)).await;
        }
    }
    peak
}

#[test]
fn logs_of_busy_and_idle_groups_stay_within_their_budget() {
    for (has_gauge, budget) in [(true, 1024 * MIB / 10), (false, 1536 * MIB)] {
        with(defaults(), async |fleet| {
            let device = fleet.disks[&1].lock().device.clone();
            device.set_capacity(1024 * MIB);
            if has_gauge {
                device.add_gauge();
            }
            let peak = peak_of_logs(fleet).await;
            assert!((budget / 2..=budget + 48 * MIB).contains(&peak), "{} MiB", peak / MIB);
        });
    }
}

#[test]
fn host_whose_logs_fill_its_disk_compacts_them_at_its_start() {
    with(defaults(), async |fleet| {
        let device = fleet.disks[&1].lock().device.clone();
        device.set_capacity(1024 * MIB);
        for leader in groups(fleet, 16, &[1]).await {
            leader.write_many(vec![4 * MIB; 16]).await.unwrap();
        }
        assert!(1024 * MIB <= device.used_bytes());
        device.add_gauge();
        fleet.restart(1).await;
        fleet.soon("the compaction", || device.used_bytes() <= 1024 * MIB / 10).await;
    });
}

#[test]
fn automatic_builds_take_turns_and_a_hung_one_loses_its_turn() {
    let tuning = Tuning { snapshots_max: 1, ..Tuning::default() };
    with(Config { snapshot_after_entries: Some(10), tuning, ..defaults() }, async |fleet| {
        let leaders = groups(fleet, 2, &[1]).await;
        fleet.disks[&1].lock().device.set_trap(Arc::new(Mutex::new(Some(StoreCall::Build))));
        for leader in &leaders {
            leader.write_many(vec![1; 20]).await.unwrap();
            fleet.world.let_pass(TIMEOUT).await;
        }
        let has_built = || 0 < leaders[1].metrics().latest().snapshot.index;
        fleet.world.let_pass(ms(tuning.snapshot_install_timeout_ms) - 3 * TIMEOUT).await;
        assert!(!has_built());
        fleet.soon("the second build", has_built).await;
    });
}

/// A snapshot call counts as hung after three progress timeouts, which keeps the tests short.
fn impatient() -> Config {
    Config { tuning: Tuning { snapshot_install_timeout_ms: 30_000, ..Tuning::default() }, ..defaults() }
}

/// Lets no `call` of `host` return until just before it would count as hung. Returns how many of those calls
/// have begun.
async fn long_calls(fleet: &Fleet, host: u64, call: StoreCall, begin: impl AsyncFn(u64)) -> usize {
    let device = fleet.disks[&host].lock().device.clone();
    for step in 0..280 {
        device.set_trap(Arc::new(Mutex::new(Some(call))));
        if step < 120 && step % 10 == 0 {
            begin(step / 10 + 1).await;
        }
        fleet.world.let_pass(ms(95)).await;
    }
    device.set_trap(Arc::default());
    (1..=12).filter(|group| device.hung(*group) == Some(call)).count()
}

#[test]
fn long_installs_stay_within_the_limit_and_hung_ones_make_way() {
    with(impatient(), async |fleet| {
        let leaders = groups(fleet, 12, &[1]).await;
        let add = async |group: u64| {
            let leader = &leaders[group as usize - 1];
            leader.write(1).await.unwrap();
            leader.purge_log(leader.snapshot().await.unwrap().last.index).await.unwrap();
            leader.add_learner(2, 0, None).await.unwrap();
        };
        assert_eq!(long_calls(fleet, 2, StoreCall::Install, add).await, 8);
        let installed =
            || (1..=12).filter(|group| fleet.replica(*group, 2).unwrap().count.get() == 1).count();
        fleet.until(ms(10_000), TIMEOUT, "the other installs", &|| installed() == 4).await;
    });
}

#[test]
fn small_snapshot_waits_for_no_large_install_although_the_store_names_no_sizes() {
    send_small_snapshot_after_large_ones(false);
}

#[test]
fn small_snapshot_waits_for_no_large_one_that_was_built_for_its_peer() {
    send_small_snapshot_after_large_ones(true);
}

fn send_small_snapshot_after_large_ones(is_stored_once: bool) {
    let tuning = Tuning { snapshots_max: 2, ..Tuning::default() };
    let snapshot_after_entries = if is_stored_once { Some(1) } else { defaults().snapshot_after_entries };
    with(Config { tuning, snapshot_after_entries, ..defaults() }, async |fleet| {
        fleet.disks[&1].lock().is_stored_once = is_stored_once;
        let (leaders, device) = (groups(fleet, 5, &[1]).await, fleet.disks[&2].lock().device.clone());
        for (group, leader) in (1..).zip(&leaders) {
            let is_large = group < 5;
            device.set_trap(Arc::new(Mutex::new(is_large.then_some(StoreCall::Install))));
            fleet
                .replica(group, 1)
                .unwrap()
                .count
                .padding_mib
                .store(5 * usize::from(is_large), Ordering::SeqCst);
            leader.write(1).await.unwrap();
            let saved = if is_stored_once {
                fleet.world.let_pass(TIMEOUT).await;
                leader.metrics().latest().snapshot
            } else {
                leader.snapshot().await.unwrap().last
            };
            assert!(0 < leader.purge_log(saved.index).await.unwrap().index);
            leader.add_learner(2, 0, None).await.unwrap();
            fleet.world.let_pass(TIMEOUT).await;
        }
        assert_eq!(fleet.replica(5, 2).unwrap().count.get(), 1);
        assert_eq!((1..=4).filter(|group| device.hung(*group).is_some()).count(), 2);
    });
}

#[test]
fn builds_for_new_members_take_turns_too() {
    with(impatient(), async |fleet| {
        fleet.disks[&1].lock().avoids_replay = true;
        let leaders = groups(fleet, 12, &[1]).await;
        let add = async |group: u64| {
            let leader = &leaders[group as usize - 1];
            leader.write(1).await.unwrap();
            leader.add_learner(2, 0, None).await.unwrap();
        };
        assert_eq!(long_calls(fleet, 1, StoreCall::Build, add).await, 8);
        let has_joined = || (1..=12).all(|group| fleet.replica(group, 2).unwrap().count.get() == 1);
        fleet.until(ms(20_000), TIMEOUT, "all new members", &has_joined).await;
    });
}

#[test]
fn long_builds_of_large_groups_stop_neither_a_small_group_nor_one_that_the_disk_needs() {
    let tuning = Tuning { snapshots_max: 2, ..Tuning::default() };
    with(Config { tuning, ..defaults() }, async |fleet| {
        let device = fleet.disks[&1].lock().device.clone();
        device.set_capacity(8192 * MIB);
        device.add_gauge();
        fleet.disks[&1].lock().avoids_replay = true;
        let leaders = groups(fleet, 4, &[1]).await;
        let begin_long_build = async |group: usize, bytes: u64| {
            device.set_trap(Arc::new(Mutex::new(Some(StoreCall::Build))));
            leaders[group - 1].write_many(vec![bytes; 20]).await.unwrap();
            leaders[group - 1].add_learner(2, 0, None).await.unwrap();
            fleet.world.let_pass(TIMEOUT).await;
            device.set_trap(Arc::default());
            device.hung(group as u64).is_some()
        };
        assert_eq!([begin_long_build(1, 4 * MIB).await, begin_long_build(2, 4 * MIB).await], [true, false]);
        leaders[2].purge_log(leaders[2].snapshot().await.unwrap().last.index).await.unwrap();
        leaders[2].write(1).await.unwrap();
        assert!(begin_long_build(3, 1).await, "the small group gets the last turn");
        for _ in 0..128 {
            leaders[3].write_many(vec![4 * MIB; 4]).await.unwrap();
            assert!(device.used_bytes() < 1024 * MIB, "{} MiB", device.used_bytes() / MIB);
            fleet.world.let_pass(ms(100)).await;
        }
    });
}

#[test]
fn leaders_share_one_cache_for_a_slow_host() {
    with(defaults(), async |fleet| {
        let leaders = groups(fleet, 8, &[1, 2, 3]).await;
        (1..=8).for_each(|group| fleet.replica(group, 3).unwrap().log_faults.slow_down(ms(900)));
        let cached = || leaders.iter().map(|leader| leader.metrics().latest().tail_bytes).sum::<u64>();
        for leader in &leaders {
            leader.write_many(vec![MIB; 30]).await.unwrap();
            // The first look refreshes the metrics.
            cached();
            fleet.world.let_pass(ms(20)).await;
            assert!(cached() <= Tuning::default().tail_bytes_max + MIB, "{} MiB", cached() / MIB);
        }
        let has_caught_up = || (1..=8).all(|group| fleet.replica(group, 3).unwrap().count.get() == 30);
        fleet.until(ms(120_000), TIMEOUT, "the catch-up", &has_caught_up).await;
    });
}

#[test]
fn hand_over_avoids_a_host_while_it_works_off_a_backlog_of_other_groups() {
    with(defaults(), async |fleet| {
        groups(fleet, 8, &[1, 2, 3]).await;
        let busy = fleet.bootstrap(9, &[2, 3]).await;
        *fleet.replica(9, 3).unwrap().count.byte_seconds.lock().unwrap() = Some((1.0, fleet.world.any()));
        busy.write(4).await.unwrap();
        fleet.world.let_pass(ms(2000)).await;
        assert_eq!(fleet.host(1).peers()[&3].fault, None);
        assert!(fleet.host(1).hand_over(4).await.is_empty());
        assert_eq!(led_by(fleet, 3), 0);
        fleet.world.let_pass(ms(4000)).await;
        assert!(fleet.host(2).hand_over(4).await.is_empty());
        assert_eq!([led_by(fleet, 1), led_by(fleet, 3)].map(|count| 4 <= count), [true; 2]);
    });
}

/// Host 3 misses 32 MiB in each of `count` groups.
async fn leave_behind(fleet: &Fleet, count: u64) {
    let leaders = groups(fleet, count, &[1, 2, 3]).await;
    fleet.kill(3);
    fleet.world.let_pass(4 * TIMEOUT).await;
    for leader in leaders {
        leader.write_many(vec![MIB / 4; 128]).await.unwrap();
    }
}

#[test]
fn groups_share_one_window_for_the_catch_up_of_a_host() {
    with(defaults(), async |fleet| {
        leave_behind(fleet, 8).await;
        fleet.restart(3).await;
        (1..=8).for_each(|group| fleet.replica(group, 3).unwrap().log_faults.slow_down(ms(100)));
        let has_caught_up = || (1..=8).all(|group| fleet.replica(group, 3).unwrap().count.get() == 128);
        let is_within_window = || {
            let in_flight: u64 =
                (1..=8).map(|group| fleet.leader(group).unwrap().peers[&3].inflight_bytes).sum();
            assert!(in_flight <= 20 * MIB, "{} MiB", in_flight / MIB);
            has_caught_up()
        };
        fleet.until(40 * TIMEOUT, ms(10), "the catch-up", &is_within_window).await;
    });
}

#[test]
fn replicas_that_acknowledge_nothing_do_not_keep_the_window() {
    with(defaults(), async |fleet| {
        leave_behind(fleet, 4).await;
        // The others take the window before group 4 asks for it, and respond to nothing but the probe.
        let (world, mut has_entries) = (fleet.world.clone(), [false; 5]);
        let admits_last_at = world.elapsed() + 4 * TIMEOUT;
        fleet.set_filter(move |from, to, message| match (&message.body, message.recipient.group as usize) {
            (Body::Append { .. }, 4) if to == 3 => admits_last_at <= world.elapsed(),
            (Body::Append { entries, .. }, group) if to == 3 => {
                has_entries[group] |= !entries.is_empty();
                true
            }
            (Body::AppendResponse { .. }, group) if from == 3 => !has_entries[group],
            _ => true,
        });
        fleet.restart(3).await;
        fleet.world.let_pass(6 * TIMEOUT).await;
        assert_eq!(fleet.replica(4, 3).unwrap().count.get(), 0, "the window is not full");
        let has_caught_up = || fleet.replica(4, 3).unwrap().count.get() == 128;
        fleet.until(3 * STALL_TIMEOUT, ms(100), "the catch-up of group 4", &has_caught_up).await;
    });
}

#[test]
fn stalled_database_is_known_to_all_groups_and_their_leaders_spread() {
    with(defaults(), async |fleet| {
        let first = groups(fleet, 21, &[1, 2, 3]).await.remove(0);
        let databases = || (1..=21).map(|group| fleet.replica(group, 1).unwrap().apply_faults);
        databases().for_each(|it| it.stall());
        fleet.spawn(async move { first.write(1).await });
        fleet.world.let_pass(STALL_TIMEOUT).await;
        fleet
            .soon("the hand-over", || led_by(fleet, 1) == 0 && led_by(fleet, 2) + led_by(fleet, 3) == 21)
            .await;
        assert!(led_by(fleet, 2).abs_diff(led_by(fleet, 3)) <= 3, "host 2 leads {}", led_by(fleet, 2));
        assert_eq!(faults(fleet, 1), [Some(HealthFault::ApplyStalled); 21]);
        databases().for_each(|it| it.release());
        fleet.soon("the recovery", || faults(fleet, 1) == [None; 21]).await;
    });
}

#[test]
fn hung_applies_of_some_groups_move_and_blame_no_other() {
    with(defaults(), async |fleet| {
        for (group, leader) in (1..=4).zip(groups(fleet, 12, &[1, 2, 3]).await) {
            fleet.replica(group, 1).unwrap().apply_faults.stall();
            fleet.spawn(async move { leader.write(1).await });
            fleet.world.let_pass(3 * TIMEOUT).await;
        }
        fleet.world.let_pass(4 * STALL_TIMEOUT).await;
        assert_eq!((led_by(fleet, 1), &faults(fleet, 1)[4..]), (8, &[None; 8][..]));
        assert_eq!(fleet.host(2).peers()[&1].fault, None);
    });
}

#[test]
fn host_with_a_stalled_log_gets_no_leadership_and_holds_no_read() {
    with(defaults(), async |fleet| {
        let leaders = groups(fleet, 8, &[1, 2, 3]).await;
        (1..=8).for_each(|group| fleet.replica(group, 3).unwrap().log_faults.stall());
        leaders[0].write(1).await.unwrap();
        fleet.world.let_pass(STALL_TIMEOUT).await;
        fleet.soon("the verdict", || faults(fleet, 3) == [Some(HealthFault::DiskStalled); 8]).await;
        let read = fleet.within(TIMEOUT, "the read", fleet.live(1, 3).unwrap().read()).await;
        assert_matches!(read, Err(ReadError::Behind { .. }));
        assert!(fleet.within(TIMEOUT, "the hand-over", fleet.host(1).hand_over(8)).await.is_empty());
        assert_eq!(led_by(fleet, 2), 8);
    });
}

#[test]
fn hand_over_spreads_and_drain_ends_although_clients_are_not_forwarded() {
    with(Config { forward_writes: false, ..defaults() }, async |fleet| {
        groups(fleet, 10, &[1, 2, 3]).await;
        assert!(fleet.host(1).hand_over(4).await.is_empty());
        assert_eq!([led_by(fleet, 2), led_by(fleet, 3)], [5, 5]);
        let left = fleet.host(1).drain(4, 10 * TIMEOUT, |_, _| Some((4, 0))).await;
        assert!(left.is_empty(), "{left:?}");
    });
}

#[test]
fn slow_host_catches_up_under_a_load_that_exceeds_its_window() {
    let tuning = Tuning { inflight_bytes_max: 2 * MIB, ..Tuning::default() };
    with(Config { tuning, ..defaults() }, async |fleet| {
        let leaders = groups(fleet, 8, &[1, 2, 3]).await;
        fleet.kill(3);
        let lag = |group| {
            fleet.replica(group, 1).unwrap().count.get() - fleet.replica(group, 3).unwrap().count.get()
        };
        // The groups get 20 MiB a second, and the shared window carries at most half of that.
        for round in 0..100 {
            if round == 10 {
                fleet.restart(3).await;
                (1..=8).for_each(|group| fleet.replica(group, 3).unwrap().log_faults.slow_down(ms(200)));
            }
            join_all(leaders.iter().map(async |leader| leader.write(MIB / 4).await.unwrap())).await;
            fleet.world.let_pass(ms(100)).await;
        }
        assert!((1..=8).all(|group| lag(group) <= 8), "{:?}", Vec::from_iter((1..=8).map(lag)));
    });
}

#[test]
fn stall_of_all_databases_moves_no_leader_and_delays_no_read_of_an_idle_group() {
    with(defaults(), async |fleet| {
        let leaders = groups(fleet, 8, &[1, 2, 3]).await;
        for (group, host) in (1..=8).flat_map(|group| [1, 2, 3].map(|host| (group, host))) {
            fleet.replica(group, host).unwrap().apply_faults.stall();
        }
        let first = leaders[0].clone();
        fleet.spawn(async move { first.write(1).await });
        fleet.world.let_pass(4 * STALL_TIMEOUT).await;
        for leader in &leaders[1..] {
            fleet.within(TIMEOUT, "a read", leader.read()).await.unwrap();
            assert_eq!(leader.metrics().latest().leader, Some(1));
        }
    });
}

#[test]
fn hand_over_avoids_a_host_that_has_just_been_cut_off() {
    with(defaults(), async |fleet| {
        let leaders = groups(fleet, 4, &[1, 2, 3]).await;
        fleet.set_filter(|from, to, _| from != 3 && to != 3);
        join_all(leaders.iter().map(async |leader| leader.write(1).await.unwrap())).await;
        assert!(fleet.within(TIMEOUT / 4, "the hand-over", fleet.host(1).hand_over(4)).await.is_empty());
        assert_eq!(led_by(fleet, 2), 4);
    });
}

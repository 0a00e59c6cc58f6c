//! The phase of a campaign with faults that do not heal, in which the cluster must keep its [liveness
//! guarantee](openconsensus::guide::health#the-liveness-guarantee).

pub(super) mod builds;
mod clients;
mod diagnosis;
mod faults;
mod intervention;
mod leadership;
mod probes;
mod promise;

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus::{Config, GroupId, HealthFault, RoleName, SnapshotPolicy, Tuning};

use super::campaign::{Group, LARGE_BYTES, Site, form};
use super::program::ONLY_GROUP;
use crate::verdict::Delay;
use faults::Faults;
use intervention::Intervention;
use leadership::Leaders;
use promise::Promise;

/// The limit of the retained log.
pub(super) const HOLD_BYTES: u64 = 20 * LARGE_BYTES;

/// This group gets calls at every tick.
const BUSY: GroupId = ONLY_GROUP;
/// On hosts, this group has the same members. It quiesces, and gets no call until the end.
const IDLE: GroupId = 1;
const TICK: Duration = Duration::from_millis(60);

/// What a phase can exercise. Many seeds must reach each.
pub(super) const EVENTS: [&str; 7] = [
    "runs that owed writes beside lasting faults",
    "runs that owed only reads, for lack of zones",
    "runs in which a lagging node returned",
    "nodes deleted after their removal",
    "zone rules lowered in an outage",
    "zone rules not raised for a stuck zone",
    "runs in which a member caught up despite faulty builds",
];

/// The time in which service must resume: the stall timeout plus ten maximum election timeouts.
pub(super) fn recovery_max(config: &Config) -> Duration {
    Duration::from_millis(config.tuning.write_stall_timeout_ms + 10 * config.election_timeout_ms_max())
}

/// Limits so small that a run writes several times as much as any log or queue may hold.
pub(super) fn limit(config: Config, random: &mut fastrand::Rng) -> Config {
    let tuning = Tuning {
        // The liveness guarantee needs both.
        pre_vote: true,
        check_quorum: true,
        write_stall_timeout_ms: [600, 600, 1500][random.usize(..3)],
        append_bytes_max: 2 * LARGE_BYTES + 500,
        inflight_appends_max: 256,
        inflight_bytes_max: 4 * LARGE_BYTES,
        tail_bytes_max: 4 * LARGE_BYTES,
        receive_bytes_max: 4 * LARGE_BYTES,
        apply_bytes_max: 4 * LARGE_BYTES,
        // A slow batch stays below the stall timeout, so that it differs from a stuck one.
        apply_entries_max: 1,
        log_hold_entries_max: 20,
        // Frequent heartbeats and metrics would only cost time.
        heartbeat_interval_ms: Some(50),
        metrics_interval_ms: 20,
        transfer_timeout_ms: [150, 500][random.usize(..2)],
        ..config.tuning
    };
    Config {
        command_bytes_max: LARGE_BYTES,
        uncommitted_bytes_max: 10 * LARGE_BYTES,
        snapshot_policy: SnapshotPolicy::Fixed,
        snapshot_after_entries: Some(10),
        log_keep_entries: 3,
        tuning,
        ..config
    }
}

/// Injects lasting faults into a converged group, checks the liveness guarantee, and repairs them. Returns
/// the [`EVENTS`] that occurred, and what was overdue.
///
/// # Panics
///
/// At the first violation.
pub(super) async fn run(busy: &Group, site: &Site) -> (BTreeSet<&'static str>, Option<Delay>) {
    let (world, mut random) = (busy.world(), busy.world().generator());
    let membership = busy.metrics(busy.leader().await).membership.membership.clone();
    let idle = if site.features.is_hosted {
        Some(form(busy, site, IDLE, membership.voters(), &membership.learners().collect()).await)
    } else {
        None
    };
    for node in busy.nodes() {
        // Transient faults may have left this, and it lasts until the next build.
        if node.raft.metrics().health().own().fault == Some(HealthFault::SnapshotFailing) {
            node.raft.snapshot().await.expect("the disks are repaired");
        }
    }
    // Priorities take effect, groups quiesce, and the start of the faults varies relative to the timers.
    world.let_pass(Duration::from_millis(random.u64(300..600))).await;

    let mut faults = Faults::draw(&mut random, busy, site, &membership).await;
    let mut promise = Promise::new(busy, site);
    let kills_idle_leader =
        idle.as_ref().zip(faults.lagging).is_some_and(|(idle, id)| idle.metrics(id).role == RoleName::Leader);
    faults.make_one_lag(busy, &mut promise.probes).await;
    promise.leaders = Leaders::new(busy, site);
    let mut idle = idle.map(|idle| Promise::new(&idle, site));
    idle.iter_mut().filter(|_| kills_idle_leader).for_each(|idle| idle.leaders.note_killed_leader());
    faults.inject(busy, site).await;
    let mut operator = Intervention::draw(&mut random, busy, site, promise.recovery_max);
    // Priorities move leadership only after a probation.
    let mut end =
        operator.at + promise.recovery_max.mul_f64(if site.features.has_priorities() { 2.0 } else { 1.3 });
    while world.elapsed() < end || promise.is_pending() || idle.as_ref().is_some_and(Promise::is_pending) {
        promise.tick(&faults, true);
        idle.iter_mut().for_each(|idle| idle.tick(&faults, false));
        // The operator waits for a late recovery, because a membership change could hide an outage.
        if operator.is_waiting() && promise.is_overdue() {
            end += TICK;
        } else {
            operator.tick(&mut faults, &mut promise);
        }
        world.let_pass(TICK).await;
    }
    if let Some(idle) = &mut idle {
        // Some faults show only under load, so the idle group gets the whole recovery time from its first
        // call.
        let end = world.elapsed() + idle.recovery_max + 2 * TICK;
        while !idle.probes.has_written() && world.elapsed() <= end || idle.is_overdue() {
            idle.tick(&faults, true);
            world.let_pass(TICK).await;
        }
    }
    site.filter.clear();
    site.nat.repair();
    busy.hosts().into_iter().for_each(|id| faults::set_disk_full(busy, id, false));
    busy.repair().await;
    busy.world().let_pass(faults.longest_delay()).await;
    let lagged = faults.lagging.map(|_| EVENTS[2]);
    let events = promise.events().into_iter().chain(operator.event()).chain(lagged).collect();
    (events, Delay::worst([promise.recovery.delay, idle.and_then(|idle| idle.recovery.delay)]))
}

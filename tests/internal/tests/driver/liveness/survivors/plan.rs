//! What a seed draws before its run: the members, their settings, disks and distances, and a load that fits
//! them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;
use openconsensus::{Config, GroupId, SnapshotPolicy, Tuning};
use openconsensus_tests::sim_runtime::fleet::StoreCall;

use crate::liveness::fleet::{Mode, ms};

/// The snapshot trigger. All other sizes are relative to it. Commands only claim their size.
pub(super) const TRIGGER_BYTES: u64 = 1 << 20;

/// Node `n` of each group runs on machine `n`.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) mode: Mode,
    pub(super) groups: u64,
    /// The first groups get a steady load, and the others only bursts.
    pub(super) busy_groups: u64,
    pub(super) voters: u64,
    pub(super) witness: Option<u64>,
    pub(super) learner: Option<u64>,
    /// The last machine, which is no member at first.
    pub(super) spare: u64,
    /// The voter with a higher priority.
    pub(super) preferred: Option<u64>,
    /// Whether commits need both zones: that of the odd machines, and that of the even ones.
    pub(super) requires_zones: bool,
    /// What the operator does to the first group.
    pub(super) change: Option<Change>,
    /// Whether the change may begin before the survivors are chosen.
    pub(super) changes_early: bool,
    /// Whether all machines but the survivors are lost. Otherwise each has some fault.
    pub(super) loses_others: bool,
    /// One such call never returns.
    pub(super) hanging: Option<StoreCall>,
    /// Its round trip is a tenth of the election timeout.
    pub(super) distant: Option<u64>,
    pub(super) election_timeout_ms: u64,
    pub(super) stall_timeout_ms: u64,
    pub(super) keep_bytes: u64,
    tail_bytes: u64,
    promotion_lag_entries: u64,
    has_leases: bool,
    pub(super) is_stored_once: bool,
    /// All groups of a machine wait in one queue.
    pub(super) fsync_time: Duration,
    pub(super) disk_bytes: u64,
    pub(super) has_gauge: bool,
    /// How long it takes to send and install a snapshot.
    pub(super) snapshot_time: Duration,
    /// The steady load of a group, and the time between its calls at first.
    pub(super) bytes_per_second: u64,
    pub(super) pace: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Change {
    AddSpare,
    ReplaceBySpare(u64),
    Remove(u64),
}

pub(super) fn one_of<T: Copy>(random: &mut Rng, values: &[T]) -> T {
    values[random.usize(..values.len())]
}

impl Plan {
    pub(super) fn draw(random: &mut Rng) -> Self {
        let mode = one_of(random, &[Mode::Standalone, Mode::Hosted]);
        let groups = one_of(random, if mode == Mode::Hosted { &[1, 3, 8, 8, 16] } else { &[1, 1, 1, 2] });
        let busy_groups = one_of(random, &[1, 1, 1, 2]).min(groups);
        let voters = one_of(random, &[3, 3, 3, 3, 4, 5]);
        let learner = (random.u8(..4) == 0).then_some(voters + 1);
        let spare = learner.unwrap_or(voters) + 1;
        let (requires_zones, old, any) = (random.u8(..6) == 0, random.u64(1..=voters), random.u64(1..spare));
        let replace = Some(Change::ReplaceBySpare(old));
        let changes = [None, Some(Change::AddSpare), replace, replace, replace, Some(Change::Remove(old))];
        let distant = one_of(random, &[None, None, Some(any), Some(spare)]);
        let fsync_time = ms(one_of(random, if groups < 8 { &[0, 2, 2, 20, 150] } else { &[2, 20, 200] }));
        let keep_bytes = TRIGGER_BYTES / one_of(random, &[2, 8]);
        let extra_bytes = TRIGGER_BYTES * one_of(random, &[0, 0, 16, 48]);
        let mut plan = Self {
            mode,
            groups,
            busy_groups,
            voters,
            witness: (random.u8(..5) == 0).then_some(voters),
            learner,
            spare,
            preferred: (random.u8(..4) == 0).then(|| random.u64(1..voters)),
            requires_zones,
            // The leader rejects a change that takes away a required zone.
            change: one_of(random, &changes[..if requires_zones { 2 } else { changes.len() }]),
            changes_early: random.bool(),
            loses_others: random.bool(),
            hanging: random.bool().then(|| one_of(random, &StoreCall::ALL)),
            distant,
            election_timeout_ms: if distant.is_some() { 1000 } else { one_of(random, &[500, 1000]) },
            stall_timeout_ms: one_of(random, &[1000, 2000, 5000]),
            keep_bytes,
            tail_bytes: one_of(random, &[0, TRIGGER_BYTES / 8, 32 * TRIGGER_BYTES]),
            promotion_lag_entries: one_of(random, &[1, 1000]),
            has_leases: random.u8(..4) == 0,
            is_stored_once: random.u8(..3) == 0,
            fsync_time,
            disk_bytes: 2 * groups * (TRIGGER_BYTES + keep_bytes) + extra_bytes,
            has_gauge: random.bool(),
            snapshot_time: Duration::ZERO,
            bytes_per_second: TRIGGER_BYTES / one_of(random, &[2, 3]),
            pace: ms(one_of(random, &[30, 120, 250])).max(fsync_time * 2 * busy_groups as u32),
        };
        // The manual requires that the retained log can take what is written during a transfer.
        let sharers = busy_groups + u64::from(mode == Mode::Hosted);
        let fitting = plan.time_to_write(plan.hold_bytes().start() / sharers);
        plan.snapshot_time = fitting.mul_f64(one_of(random, &[0.0, 0.2, 0.6, 0.6]));
        plan
    }

    pub(super) fn config(&self) -> Config {
        let tuning = Tuning {
            write_stall_timeout_ms: self.stall_timeout_ms,
            log_keep_bytes: self.keep_bytes,
            tail_bytes_max: self.tail_bytes,
            promotion_lag_entries_max: self.promotion_lag_entries,
            snapshot_install_timeout_ms: 15_000 + 2 * self.snapshot_time.as_millis() as u64,
            transfer_timeout_ms: 2 * self.election_timeout_ms,
            // Frequent heartbeats and metrics would only cost time.
            heartbeat_interval_ms: Some(self.election_timeout_ms / 3),
            metrics_interval_ms: 200,
            ..Tuning::default()
        };
        Config {
            election_timeout_ms: self.election_timeout_ms,
            lease_clock_drift_ppm_max: self.has_leases.then_some(1000),
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_bytes: Some(TRIGGER_BYTES),
            tuning,
            ..Config::default()
        }
    }

    pub(super) fn machines(&self) -> RangeInclusive<u64> {
        1..=self.spare
    }

    /// The documented limit of the retained log, from that on a disk with all its logs to that on an empty
    /// one.
    pub(super) fn hold_bytes(&self) -> RangeInclusive<u64> {
        if !self.has_gauge {
            return 4 * TRIGGER_BYTES..=4 * TRIGGER_BYTES;
        }
        (self.disk_bytes - self.groups * (TRIGGER_BYTES + self.keep_bytes)) / 4..=self.disk_bytes / 4
    }

    pub(super) fn time_to_write(&self, bytes: u64) -> Duration {
        ms(1000 * bytes / self.bytes_per_second)
    }

    /// The time in which each group of a machine gets one fsync.
    pub(super) fn round_of_fsyncs(&self) -> Duration {
        self.fsync_time * self.groups as u32
    }

    pub(super) fn first_voters(&self) -> BTreeSet<u64> {
        (1..=self.voters).collect()
    }

    /// The voters once the operator has finished.
    pub(super) fn last_voters(&self, group: GroupId) -> BTreeSet<u64> {
        let (added, removed) = match self.change.filter(|_| group == 1) {
            None => (None, None),
            Some(Change::AddSpare) => (Some(self.spare), None),
            Some(Change::ReplaceBySpare(old)) => (Some(self.spare), Some(old)),
            Some(Change::Remove(old)) => (None, Some(old)),
        };
        (1..=self.voters).filter(|id| Some(*id) != removed).chain(added).collect()
    }

    /// Whether these machines are a quorum before and after the change, with a full voter, one that
    /// `may_campaign`, the required zones, and the node that joins.
    pub(super) fn suffice(
        &self,
        group: GroupId,
        machines: &BTreeSet<u64>,
        may_campaign: &dyn Fn(u64) -> bool,
    ) -> bool {
        let (first, last) = (self.first_voters(), self.last_voters(group));
        let is_full = |id: &u64| self.witness != Some(*id);
        let is_quorum = |voters: &BTreeSet<u64>| {
            let present = voters & machines;
            voters.len() < 2 * present.len()
                && present.iter().any(is_full)
                && present.into_iter().any(may_campaign)
        };
        let zones: BTreeSet<_> =
            machines.range(..self.spare).filter(|id| is_full(id)).map(|id| id % 2).collect();
        is_quorum(&first)
            && is_quorum(&last)
            && (&last - &first).is_subset(machines)
            && (!self.requires_zones || zones.len() == 2)
    }
}

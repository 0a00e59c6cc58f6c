//! Digests of the quiesced replicas that two hosts share, which reveal where the hosts disagree.
//!
//! If a quiesced leader stops on a healthy host, that host's heartbeats go on, and the followers would elect
//! no other. The README of `host` explains how the digests find that group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::message::host::{BUCKETS, BUCKETS_PER_MESSAGE, HostMessage, bucket};
use crate::types::GroupId;

/// Groups that wake and quiesce cause transient differences. A bucket whose difference keeps changing gets
/// this many timeouts to match.
const CHANGING_TIMEOUTS: u32 = 3;

pub(super) struct Digests {
    replicas: BTreeSet<(GroupId, u64)>,
    /// Wrapping sums of the replicas' hashes.
    total: u64,
    buckets: Box<[u32; BUCKETS]>,
    /// The number of consecutive heartbeats whose total differed from `total`.
    differing_totals: u32,
    mismatches: BTreeMap<usize, Mismatch>,
}

struct Mismatch {
    since: Instant,
    difference: u32,
    unchanged_since: Instant,
    seen_at: Instant,
}

impl Digests {
    pub(super) fn new() -> Self {
        let buckets = Box::new([0; BUCKETS]);
        Self {
            replicas: BTreeSet::new(),
            total: 0,
            buckets,
            differing_totals: 0,
            mismatches: BTreeMap::new(),
        }
    }

    pub(super) fn insert(&mut self, group: GroupId, hash: u64) {
        if self.replicas.insert((group, hash)) {
            self.add(group, hash);
        }
    }

    pub(super) fn remove(&mut self, group: GroupId, hash: u64) {
        if self.replicas.remove(&(group, hash)) {
            self.add(group, hash.wrapping_neg());
        }
    }

    fn add(&mut self, group: GroupId, hash: u64) {
        self.total = self.total.wrapping_add(hash);
        let digest = &mut self.buckets[bucket(group)];
        *digest = digest.wrapping_add(hash as u32);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.replicas.iter().map(|(group, _)| *group)
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn forget_mismatches(&mut self) {
        self.differing_totals = 0;
        self.mismatches.clear();
    }

    pub(super) fn compare_total(&mut self, now: Instant, total: u64) {
        if total == self.total {
            return self.forget_mismatches();
        }
        self.differing_totals = self.differing_totals.saturating_add(1);
        if total == 0 {
            self.compare_buckets(now, 0, &[0; BUCKETS]);
        }
    }

    pub(super) fn compare_buckets(&mut self, now: Instant, first: usize, digests: &[u32]) {
        for (bucket, digest) in (first..).zip(digests) {
            let difference = self.buckets[bucket].wrapping_sub(*digest);
            if difference == 0 {
                self.mismatches.remove(&bucket);
                continue;
            }
            let new = Mismatch { since: now, difference, unchanged_since: now, seen_at: now };
            let mismatch = self.mismatches.entry(bucket).or_insert(new);
            mismatch.seen_at = now;
            if mismatch.difference != difference {
                (mismatch.difference, mismatch.unchanged_since) = (difference, now);
            }
        }
    }

    /// The bucket digests, if the peer needs them. A total of 0 implies them.
    pub(super) fn messages(&self, incarnation: u64) -> impl Iterator<Item = HostMessage> {
        let count = if 2 <= self.differing_totals && self.total != 0 { BUCKETS } else { 0 };
        (0..count).step_by(BUCKETS_PER_MESSAGE).map(move |first| {
            let digests = std::array::from_fn(|n| self.buckets[first + n]);
            HostMessage::Buckets { incarnation, first: first as u32, digests }
        })
    }

    /// Returns about `limit` groups from the buckets with a lasting mismatch, oldest first, and clears those
    /// mismatches.
    pub(super) fn take_mismatched(&mut self, timeout: Duration, limit: usize) -> Vec<GroupId> {
        let lasts = |mismatch: &Mismatch| {
            (mismatch.unchanged_since + timeout).min(mismatch.since + timeout * CHANGING_TIMEOUTS)
                <= mismatch.seen_at
        };
        let lasting = self.mismatches.iter().filter(|(_, mismatch)| lasts(mismatch));
        let lasting: BTreeSet<_> = lasting.map(|(bucket, mismatch)| (mismatch.since, *bucket)).collect();
        if lasting.is_empty() {
            return Vec::new();
        }
        let mut is_taken = [false; BUCKETS];
        for (_, bucket) in lasting.into_iter().take((limit * BUCKETS).div_ceil(self.replicas.len().max(1))) {
            self.mismatches.remove(&bucket);
            is_taken[bucket] = true;
        }
        self.groups().filter(|group| is_taken[bucket(*group)]).collect()
    }
}

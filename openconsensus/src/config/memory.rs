//! The memory bound that a configuration implies.

use super::{Config, RESUME_BUFFER_BYTES_MAX, WRITE_OVERHEAD_BYTES};

impl Config {
    /// An upper bound on the memory of a node with `peers` peers: the sum of its limits.
    ///
    /// | buffer | limit | at the limit |
    /// | --- | --- | --- |
    /// | one command | [`command_bytes_max`](crate::Config::command_bytes_max) | `WriteError::TooLarge` |
    /// | writes in flight | [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) | `write` waits, `try_write` returns `Busy` |
    /// | entries not yet committed and durable | [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) | the same on a leader; a follower accepts what is in flight |
    /// | entry cache | [`tail_bytes_max`](crate::Tuning::tail_bytes_max) | the oldest are evicted |
    /// | apply queue | [`apply_bytes_max`](crate::Tuning::apply_bytes_max), and four times [`apply_entries_max`](crate::Tuning::apply_entries_max) | entries wait in the log |
    /// | unacknowledged appends, per peer | [`inflight_bytes_max`](crate::Tuning::inflight_bytes_max), [`inflight_appends_max`](crate::Tuning::inflight_appends_max) | replication pauses |
    /// | log reads, per lagging peer | one of [`append_bytes_max`](crate::Tuning::append_bytes_max) | the next read waits |
    /// | one append or batch | [`append_bytes_max`](crate::Tuning::append_bytes_max) | it is split |
    /// | received messages | twice [`receive_bytes_max`](crate::Tuning::receive_bytes_max), plus one call per peer | `receive` waits |
    /// | acknowledgements awaiting fsync | one per write in flight | |
    /// | snapshot chunks | one per direction | the stream pauses |
    /// | snapshot resend buffers, and what a host reads ahead of them | 24 MiB per peer, for [`snapshots_max`](crate::Tuning::snapshots_max) and two more | a transfer that lost more restarts |
    /// | encoded entries | as much again as all entries above | |
    ///
    /// A limit that is smaller than one command grows to fit it.
    ///
    /// The sum excludes what callers hold: queued commands, unclaimed responses, and about 100 bytes per
    /// pending read or request. Limit client concurrency to bound those. It also excludes the stores, network
    /// queues (see [`RequestNetworkLimits`](crate::RequestNetworkLimits)), a few bytes per term and
    /// membership, and allocator overhead.
    ///
    /// ```
    /// use openconsensus::Config;
    ///
    /// assert!(Config::default().memory_bytes_max(2) < 700 << 20);
    /// ```
    pub fn memory_bytes_max(&self, peers: u64) -> u64 {
        let largest = self.command_bytes_max.saturating_add(WRITE_OVERHEAD_BYTES);
        let append = self.tuning.append_bytes_max.max(largest);
        // A full budget of writes may be admitted. The uncommitted log before them is within the same limit,
        // or was in flight from an earlier leader.
        let admitted = self.uncommitted_bytes_max.max(largest);
        let log = admitted.max(self.tuning.inflight_bytes_max.saturating_add(append));
        // A view keeps its whole batch allocated, so each range of entries can pin up to one extra batch at
        // either end.
        let pinned = append.saturating_mul(2);
        let apply = self.tuning.apply_bytes_max.max(largest).saturating_add(append).saturating_add(pinned);
        // The messages being processed, those that arrived since, and one more call per peer.
        let received =
            self.tuning.receive_bytes_max.saturating_mul(2).saturating_add(append.saturating_mul(peers));
        let peer = self
            .tuning
            .inflight_bytes_max
            .saturating_add(append)
            .saturating_add(append)
            .saturating_add(pinned);
        // Each entry is cached with its encoding, which is about as large and is shared by the disk and all
        // peers.
        let entries = [log, self.tuning.tail_bytes_max, pinned, apply, received, peer.saturating_mul(peers)]
            .into_iter()
            .fold(0, u64::saturating_add)
            .saturating_mul(2);
        let snapshots = peers
            .min(self.tuning.snapshots_max.saturating_add(2))
            .saturating_mul(RESUME_BUFFER_BYTES_MAX as u64);
        admitted.saturating_add(entries).saturating_add(snapshots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every byte limit must contribute to the bound.
    #[test]
    fn every_limit_in_bytes_counts() {
        let sum = |mutate: fn(&mut Config)| {
            let mut config = Config::default();
            mutate(&mut config);
            config.memory_bytes_max(2)
        };
        let more = 1 << 30;
        let before = sum(|_| {});
        assert_eq!(sum(|c| c.uncommitted_bytes_max += 1 << 30), before + 3 * more);
        assert_eq!(sum(|c| c.tuning.tail_bytes_max += 1 << 30), before + 2 * more);
        assert_eq!(sum(|c| c.tuning.apply_bytes_max += 1 << 30), before + 2 * more);
        assert_eq!(sum(|c| c.tuning.receive_bytes_max += 1 << 30), before + 4 * more);
        assert!(before + 4 * more < sum(|c| c.tuning.inflight_bytes_max += 1 << 30));
        assert!(before + more < sum(|c| c.tuning.append_bytes_max += 1 << 30));
        assert_eq!(sum(|c| c.uncommitted_bytes_max = u64::MAX), u64::MAX);
    }
}

//! The heap of an idle replica, before and after use.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::{GroupId, Host, Raft};
use openconsensus_memstore::kv::Kv;

use super::{Hosts, WAIT_MAX, write};
use crate::{Counting, Failure};

/// A load between two idle periods.
#[derive(Clone, Copy, Debug)]
struct Usage {
    /// The number of groups.
    groups: u64,
    /// Clients write to this many groups in turn, and then move on. With 1, writes are batched.
    groups_at_once: u64,
    /// The number of writes to each group.
    writes: u64,
    /// The number of writes in flight.
    clients: u64,
}

/// Heap bytes per quiesced replica, without the fixed cost of its host.
#[derive(Clone, Copy, Debug)]
struct IdleHeap {
    /// After the bootstrap.
    fresh_bytes: u64,
    /// After the writes.
    used_bytes: u64,
}

impl Hosts {
    /// Measures new groups. Needs the [`CountingAllocator`](crate::CountingAllocator) and an otherwise idle
    /// process.
    ///
    /// `counting` must be older than the hosts. Their logs free buffers that they allocated at their start,
    /// which would make the growth of the heap negative.
    async fn idle_heap(&self, counting: &Counting, usage: Usage) -> Result<IdleHeap, Failure> {
        // Other groups first grow the buffers that belong to the hosts.
        let first = 1 + usage.groups_at_once;
        load(&self.bootstrap_all(1..first).await?, usage).await?;
        let before = self.quiesced_bytes(counting).await?;
        assert!(0 < before, "the count has missed allocations of the hosts");
        let per_replica = |bytes: u64| bytes.saturating_sub(before) / (3 * usage.groups);

        let leaders = self.bootstrap_all(first..first + usage.groups).await?;
        let fresh_bytes = per_replica(self.quiesced_bytes(counting).await?);
        for leaders in leaders.chunks(usage.groups_at_once as usize) {
            load(leaders, usage).await?;
        }
        Ok(IdleHeap { fresh_bytes, used_bytes: per_replica(self.quiesced_bytes(counting).await?) })
    }

    async fn bootstrap_all(&self, groups: Range<GroupId>) -> Result<Vec<Raft<Kv>>, Failure> {
        stream::iter(groups).map(|group| self.bootstrap(group)).buffered(16).try_collect().await
    }

    /// Returns the heap size once all replicas have quiesced and it has not shrunk for 1.5 s. A worker frees
    /// buffers up to a second late.
    async fn quiesced_bytes(&self, counting: &Counting) -> Result<u64, Failure> {
        const SAMPLES: u64 = 15;
        let (mut least, mut samples) = (u64::MAX, 0);
        while samples < SAMPLES {
            for (_, raft) in self.hosts.iter().flat_map(Host::nodes) {
                let wait = raft.wait(WAIT_MAX);
                wait.until("quiescence", |metrics| metrics.is_resting && metrics.applied == metrics.last)
                    .await?;
            }
            tokio::time::sleep(Duration::from_millis(100)).await; // paces
            let bytes = counting.so_far().kept_bytes();
            // Heartbeats in flight move the figure slightly.
            samples = if bytes + 4096 < least { 0 } else { samples + 1 };
            least = least.min(bytes);
        }
        Ok(least)
    }
}

async fn load(leaders: &[Raft<Kv>], usage: Usage) -> Result<(), Failure> {
    let left = Cell::new(leaders.len() * usage.writes as usize);
    let client = async |_| {
        while let Some(turn) = left.get().checked_sub(1) {
            left.set(turn);
            write(&leaders[turn % leaders.len()]).await?;
        }
        Ok(())
    };
    try_join_all((0..usage.clients).map(client)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::Allocations;

    #[tokio::test]
    #[ignore = "needs a long run"]
    async fn an_idle_replica_is_small_and_returns_its_memory_after_use() {
        // Concurrent tests would be counted too, so this one reruns itself in a child process.
        const CHILD: &str = "IDLE_HEAP_CHILD";
        if std::env::var_os(CHILD).is_none() {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output =
                child.args(["--ignored", "an_idle_replica_is_small"]).env(CHILD, "1").output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            return assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
        }
        let directory = tempfile::tempdir().unwrap();
        let counting = Allocations::count();
        let hosts = Hosts::start(directory.path()).await.unwrap();
        let usage = Usage { groups: 30, groups_at_once: 1, writes: 2000, clients: 64 };
        let heap = hosts.idle_heap(&counting, usage).await.unwrap();
        assert!(2 * heap.used_bytes <= 3 * heap.fresh_bytes, "{heap:?}");
        assert!((1 << 10..=11 << 10).contains(&heap.fresh_bytes), "{heap:?}");
    }
}

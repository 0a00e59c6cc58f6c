//! Simulated snapshot builds, failures, corruption and transfers, and manual purges.

use openconsensus::engine::Input;
use openconsensus::{AnyError, InstallSnapshot};

use super::coverage::Count;
use super::world::World;
use crate::engines::What;

impl World {
    pub(super) fn finish_building(&mut self, id: u64, succeeds: bool, defers_effects: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_alive()) else { return };
        let Some((snapshot, image)) = node.to_build.pop_front() else { return };
        if !succeeds {
            let error = AnyError::error("no space left on the device");
            return self.step(id, Input::SnapshotBuildFailed { id: snapshot, error }, defers_effects);
        }
        let meta = image.meta();
        // A newer snapshot may have been installed meanwhile.
        if node.snapshot_index() <= meta.last.index {
            node.replace_snapshot(image);
        }
        self.step(id, Input::SnapshotBuilt { id: snapshot, meta }, defers_effects);
    }

    /// Like a driver, opens the snapshot only when sending starts. By then it may be a newer one, or corrupt.
    pub(super) fn send_snapshot(&mut self, id: u64) {
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_alive()) else { return };
        let Some((snapshot, peer, term, recipient)) = self.envs[id as usize].to_send.pop_front() else {
            return;
        };
        let image = Box::new(node.snapshot.clone().expect("the sender has a snapshot"));
        if node.is_snapshot_damaged {
            let last = Some(image.applied.last_applied);
            return self.step(id, Input::SnapshotUnreadable { id: snapshot, last }, false);
        }
        let request =
            InstallSnapshot { recipient, term, leader: id, meta: image.meta(), part: Default::default() };
        self.messages.push(id, peer, What::Snapshot { id: snapshot, request, image }, self.now_us);
    }

    /// Corrupts or repairs the node's stored snapshot.
    pub(super) fn corrupt_snapshot(&mut self, id: u64, is_corrupt: bool) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.snapshot.is_some()) else { return };
        node.is_snapshot_damaged = is_corrupt;
        self.coverage.add_many(Count::SnapshotsSpoilt, u64::from(is_corrupt));
    }

    /// Counts what triggered a snapshot build, as far as the metrics reveal it.
    pub(super) fn count_build(&mut self, id: u64) {
        let config = &self.config;
        let metrics = self.nodes[&id].engine().metrics(self.clock_of(id));
        let entries = metrics.applied.index - metrics.snapshot.index;
        let is_over = |limit: Option<u64>, value: u64| limit.is_some_and(|limit| limit / 2 <= value);
        if is_over(config.snapshot_after_entries, entries) {
            return;
        }
        let is_by_bytes = is_over(config.snapshot_after_bytes, metrics.log_bytes_since_snapshot);
        let is_by_age = is_over(config.tuning.snapshot_after_ms, metrics.snapshot_age_ms.unwrap_or(0));
        self.coverage.add_many(Count::SnapshotsByBytes, u64::from(is_by_bytes));
        self.coverage.add_many(Count::SnapshotsByAge, u64::from(is_by_age && !is_by_bytes));
    }
}

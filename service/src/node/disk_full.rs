//! Tells Raft when the disk is nearly full, so that a leader hands over to a voter that has space.

use std::sync::Arc;
use std::time::Duration;

use openconsensus_store_common::reserve::{Reserve, Room};

use crate::server::AnyRaft;

const INTERVAL: Duration = Duration::from_millis(100);

/// Reports each change, until the node stops.
pub(super) async fn report(raft: AnyRaft, reserve: Arc<Reserve>) {
    let mut reported = false;
    loop {
        let is_full = reserve.room() != Room::Enough;
        if is_full != reported && raft.set_disk_full(is_full).is_err() {
            return;
        }
        reported = is_full;
        tokio::time::sleep(INTERVAL).await;
    }
}

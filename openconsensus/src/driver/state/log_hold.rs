//! Derives the limit of a node's held log from the free disk space, and divides it among the nodes of a host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::config::ValidConfig;
use crate::storage::FreeSpace;

/// The held log may take this fraction (1/4) of the space that is available to it. Snapshots and the state need the remainder.
const SPACE_DIVISOR: u64 = 4;

/// A node's part of the held log. Dropping it releases that part to the other nodes of the host.
pub(crate) struct LogHold {
    bytes: u64,
    /// On a host, the sum of `bytes` over its nodes.
    host_bytes: Option<Arc<AtomicU64>>,
    free_space: Option<FreeSpace>,
}

impl LogHold {
    pub(crate) fn new(host_bytes: Option<Arc<AtomicU64>>, free_space: Option<FreeSpace>) -> Self {
        Self { bytes: 0, host_bytes, free_space }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Records how much the node holds.
    pub(crate) fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if let Some(host_bytes) = &self.host_bytes {
            host_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// How much the node may hold. On a host that is half of what the others leave free, so one group cannot take it all.
    pub(crate) fn bytes_max(&self, config: &ValidConfig) -> u64 {
        let all = self.host_bytes.as_ref().map_or(self.bytes, |bytes| bytes.load(Ordering::Relaxed));
        let total = match &self.free_space {
            Some(free) if config.options().log_hold_bytes_max.is_none() => {
                free.bytes().saturating_add(all) / SPACE_DIVISOR
            }
            Some(_) | None => config.log_hold_bytes_max(),
        };
        if self.host_bytes.is_some() { total.saturating_sub(all - self.bytes) / 2 } else { total }
    }
}

impl Drop for LogHold {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeOptions;

    #[test]
    fn default_limit_follows_the_free_space() {
        let (config, free) = (ValidConfig::default(), FreeSpace::new(4000));
        let mut hold = LogHold::new(None, Some(free.clone()));
        assert_eq!(hold.bytes_max(&config), 1000);
        hold.set(1000);
        free.set(3000);
        assert_eq!(hold.bytes_max(&config), 1000, "the held log does not lower its own limit");
        free.set(200);
        assert_eq!(hold.bytes_max(&config), 300);
        assert_eq!(
            hold.bytes_max(&config.with_options(NodeOptions::default().log_hold_bytes_max(5000))),
            5000
        );
    }

    #[test]
    fn groups_share_the_limit_of_their_host() {
        let config = ValidConfig::default().with_options(NodeOptions::default().log_hold_bytes_max(1000));
        let host = Arc::new(AtomicU64::new(0));
        let mut holds: Vec<_> = (0..9).map(|_| LogHold::new(Some(host.clone()), None)).collect();
        for _ in 0..50 {
            for hold in &mut holds {
                hold.set(hold.bytes_max(&config));
                assert!(host.load(Ordering::Relaxed) <= 1000);
            }
        }
        assert!(holds.iter().all(|hold| hold.bytes.abs_diff(100) < 10), "the shares become equal");
        holds.truncate(1);
        assert_eq!(holds[0].bytes_max(&config), 500);
    }
}

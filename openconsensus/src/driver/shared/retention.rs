//! Derives the limits of a node's log from the free disk space, and divides that of the retained log among
//! the nodes of a host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::config::ValidConfig;
use crate::engine::{Engine, Retained};
use crate::storage::FreeSpace;
use crate::types::TypeConfig;

/// The retained log may take this fraction (1/4) of the space that is available to it. Snapshots and the
/// state need the remainder.
const SPACE_DIVISOR: u64 = 4;

/// The other entries may take this fraction (1/10), so that their files fit into a quarter: a log frees its
/// space late.
const LOG_SPACE_DIVISOR: u64 = 10;

/// A smaller limit would cause many snapshots, and free next to nothing.
pub(crate) const LOG_BYTES_MIN: u64 = 16 << 20;

/// What the entries on a disk may take besides the retained log, if they now take `log_bytes`.
pub(crate) fn log_share(free: &FreeSpace, log_bytes: u64) -> u64 {
    (free.bytes().saturating_add(log_bytes) / LOG_SPACE_DIVISOR).max(LOG_BYTES_MIN)
}

/// The sums of [`Retained`] over the nodes of a host.
#[derive(Default)]
pub(crate) struct HostRetention {
    required: AtomicU64,
    spare: AtomicU64,
}

/// A node's part of the retained log. Dropping it releases that part to the other nodes of the host.
pub(crate) struct NodeRetention {
    own: Retained,
    host: Option<Arc<HostRetention>>,
    free_space: Option<FreeSpace>,
}

impl NodeRetention {
    pub(crate) fn new(host: Option<Arc<HostRetention>>, free_space: Option<FreeSpace>) -> Self {
        Self { own: Retained::default(), host, free_space }
    }

    pub(crate) fn free_space(&self) -> Option<FreeSpace> {
        self.free_space.clone()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.own == Retained::default()
    }

    /// Gives `engine` the present limits of its log.
    pub(crate) fn limit<C: TypeConfig>(&self, engine: &mut Engine<C>) {
        engine.limit_retained_bytes(self.limits(engine.config()));
        self.limit_other_entries(engine);
    }

    /// Gives a single node its [`log_share`]. A host divides that share by itself.
    pub(crate) fn limit_other_entries<C: TypeConfig>(&self, engine: &mut Engine<C>) {
        if let (None, Some(free)) = (&self.host, &self.free_space) {
            engine.limit_log_bytes(log_share(free, engine.log_bytes()));
        }
    }

    /// Records how much the node retains.
    pub(crate) fn set(&mut self, held: Retained) {
        let before = std::mem::replace(&mut self.own, held);
        if let Some(host) = &self.host {
            host.required.fetch_add(held.required.wrapping_sub(before.required), Ordering::Relaxed);
            host.spare.fetch_add(held.spare.wrapping_sub(before.spare), Ordering::Relaxed);
        }
    }

    /// How much the node may retain. On a host that is half of what the others leave free, so one group
    /// cannot take it all. What they retain in spare space counts as free for its required part, and they
    /// release it as that part grows.
    fn limits(&self, config: &ValidConfig) -> Retained {
        let all = self.host.as_ref().map_or(self.own, |host| Retained {
            required: host.required.load(Ordering::Relaxed),
            spare: host.spare.load(Ordering::Relaxed),
        });
        let total = match &self.free_space {
            Some(free) if config.tuning.log_hold_bytes_max.is_none() => {
                let bytes = free.bytes().saturating_add(all.required + all.spare) / SPACE_DIVISOR;
                Retained { required: bytes, spare: bytes }
            }
            Some(_) | None => Retained::configured(config),
        };
        if self.host.is_none() {
            return total;
        }
        let others =
            Retained { required: all.required - self.own.required, spare: all.spare - self.own.spare };
        Retained {
            required: total.required.saturating_sub(others.required) / 2,
            spare: total.spare.saturating_sub(others.required + others.spare) / 2,
        }
    }
}

impl Drop for NodeRetention {
    fn drop(&mut self) {
        self.set(Retained::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Tuning};

    fn required(required: u64) -> Retained {
        Retained { required, spare: 0 }
    }

    fn both(bytes: u64) -> Retained {
        Retained { required: bytes, spare: bytes }
    }

    fn holding(bytes: u64) -> ValidConfig {
        let tuning = Tuning { log_hold_bytes_max: Some(bytes), ..Tuning::default() };
        Config { tuning, ..Config::default() }.validate().unwrap()
    }

    fn nodes_of_a_host() -> (ValidConfig, Arc<HostRetention>, Vec<NodeRetention>) {
        let config = holding(1000);
        let host = Arc::new(HostRetention::default());
        (config, host.clone(), (0..9).map(|_| NodeRetention::new(Some(host.clone()), None)).collect())
    }

    #[test]
    fn default_limit_follows_the_free_space() {
        let (config, free) = (ValidConfig::default(), FreeSpace::new(4000));
        let mut hold = NodeRetention::new(None, Some(free.clone()));
        assert_eq!(hold.limits(&config), both(1000));
        hold.set(both(500));
        free.set(3000);
        assert_eq!(hold.limits(&config), both(1000), "the held log does not lower its own limit");
        free.set(200);
        assert_eq!(hold.limits(&config), both(300));
        assert_eq!(hold.limits(&holding(5000)), both(5000));
    }

    #[test]
    fn unknown_space_spares_as_much_as_the_retained_log() {
        let required = ValidConfig::default().log_hold_bytes_max();
        for (log_keep_bytes, spare) in [(128 << 20, 128 << 20), (u64::MAX, required)] {
            let tuning = Tuning { log_keep_bytes, ..Tuning::default() };
            let config = Config { tuning, ..Config::default() }.validate().unwrap();
            assert_eq!(NodeRetention::new(None, None).limits(&config), Retained { required, spare });
        }
    }

    #[test]
    fn groups_share_the_limit_of_their_host() {
        let (config, host, mut holds) = nodes_of_a_host();
        for _ in 0..50 {
            for hold in &mut holds {
                hold.set(required(hold.limits(&config).required));
                assert!(host.required.load(Ordering::Relaxed) <= 1000);
            }
        }
        assert!(holds.iter().all(|hold| hold.own.required.abs_diff(100) < 10), "the shares become equal");
        holds.truncate(1);
        assert_eq!(holds[0].limits(&config), both(500));
    }

    #[test]
    fn log_held_for_absent_members_yields_to_a_live_peer() {
        let (config, _, mut holds) = nodes_of_a_host();
        let (live, absent) = holds.split_first_mut().unwrap();
        absent.iter_mut().for_each(|hold| hold.set(Retained { required: 0, spare: 110 }));
        assert_eq!(live.limits(&config), Retained { required: 500, spare: 60 });
        assert!(absent.iter().all(|hold| 110 <= hold.limits(&config).spare));
        live.set(required(500));
        assert!(absent.iter().all(|hold| hold.limits(&config).spare == 0));
    }
}

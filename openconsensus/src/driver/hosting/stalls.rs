//! `Stalls`: tells a stall of a host's shared log or database from that of a single group.
//!
//! Suppose that the host's disk hangs. A busy group notices, but a quiesced leader makes no store call, and
//! would stay until its next write has stalled too. Moving all leaders at the first stall would be wrong if
//! only that group's `apply` hangs.
//!
//! So one group's stalled call makes the host *suspect* that kind of store. If any other such call returns,
//! the fault is that group's own. If another group's call does not return either, the stall is *confirmed* as
//! the host's. The host causes a few calls, its *probes*, to find out, because those in flight may have
//! stalls of their own.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::monitoring::health::HealthFault;
use crate::sync::lock;
use crate::types::GroupId;

/// The faults of the two kinds of store, the more serious first.
const FAULTS: [HealthFault; 2] = [HealthFault::DiskStalled, HealthFault::ApplyStalled];

#[derive(Default)]
pub(crate) struct Stalls {
    /// Whether there is a suspicion. Without one, nodes need not lock.
    is_alert: AtomicBool,
    stores: Mutex<[Store; 2]>,
}

#[derive(Default)]
struct Store {
    stalled: BTreeSet<GroupId>,
    suspicion: Option<Suspicion>,
}

#[derive(Clone, Copy)]
struct Suspicion {
    since: Instant,
    /// Since when another group has waited for a call.
    tried_at: Option<Instant>,
    /// The times of the first and the latest probe.
    probed: Option<(Instant, Instant)>,
    is_confirmed: bool,
}

/// What the host knows at a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    /// Also set for a confirmed stall.
    pub(crate) suspected: Option<HealthFault>,
    pub(crate) confirmed: Option<HealthFault>,
    /// Some other groups should call the store that has this fault.
    pub(crate) probe: Option<HealthFault>,
}

impl Stalls {
    #[inline]
    pub(crate) fn is_alert(&self) -> bool {
        self.is_alert.load(Ordering::Relaxed)
    }

    /// Records a group's own stalled call and when it was noticed, or that it has none.
    pub(crate) fn set(&self, group: GroupId, stall: Option<(HealthFault, Instant)>) {
        self.update(|fault, store| {
            if let Some((_, now)) = stall.filter(|(stall, _)| *stall == fault) {
                store.stalled.insert(group);
                store.suspicion.get_or_insert(Suspicion {
                    since: now,
                    tried_at: None,
                    probed: None,
                    is_confirmed: false,
                });
            } else if store.stalled.remove(&group) && store.stalled.is_empty() {
                store.suspicion = None;
            }
        });
    }

    pub(crate) fn is_stalled(&self, group: GroupId) -> bool {
        lock(&self.stores).iter().any(|store| store.stalled.contains(&group))
    }

    /// Records that a call has returned `at` that time.
    pub(crate) fn on_return(&self, kind: HealthFault, at: Instant) {
        self.update(|fault, store| _ = store.suspicion.take_if(|it| fault == kind && it.since <= at));
    }

    /// Records the calls that a group without a stall `awaits`. Returns the stall that all groups share.
    pub(crate) fn on_visit(&self, now: Instant, awaits: impl Fn(HealthFault) -> bool) -> Option<HealthFault> {
        let mut confirmed = None;
        self.update(|fault, store| {
            let Some(suspicion) = &mut store.suspicion else { return };
            suspicion.tried_at = suspicion.tried_at.or(awaits(fault).then_some(now));
            confirmed = confirmed.or(suspicion.is_confirmed.then_some(fault));
        });
        confirmed
    }

    /// Confirms a suspicion once another group has waited for `patience`, also after a probe.
    ///
    /// A probe of `apply` makes the reads of its group wait, and one long command stalls all hosts alike. So
    /// that probe first waits for `patience`, in which the other hosts can report their stalls, and is made
    /// only if the host `has_healthy_peer`.
    pub(crate) fn tick(
        &self,
        now: Instant,
        patience: Duration,
        has_healthy_peer: impl Fn() -> bool,
    ) -> Finding {
        let mut finding = Finding::default();
        if !self.is_alert() {
            return finding;
        }
        let has_healthy_peer = has_healthy_peer();
        self.update(|fault, store| {
            let Some(suspicion) = &mut store.suspicion else { return };
            let waited = suspicion.tried_at.zip(suspicion.probed).map(|(tried, (first, _))| tried.max(first));
            suspicion.is_confirmed = waited.is_some_and(|since| since + patience <= now);
            let is_useful =
                fault == HealthFault::DiskStalled || has_healthy_peer && suspicion.since + patience <= now;
            let is_due = suspicion.probed.is_none_or(|(_, latest)| latest + patience <= now);
            if is_useful && is_due && !suspicion.is_confirmed && finding.probe.is_none() {
                suspicion.probed = Some((suspicion.probed.map_or(now, |(first, _)| first), now));
                finding.probe = Some(fault);
            }
            finding.suspected.get_or_insert(fault);
            finding.confirmed = finding.confirmed.or(suspicion.is_confirmed.then_some(fault));
        });
        finding
    }

    fn update(&self, mut update: impl FnMut(HealthFault, &mut Store)) {
        let mut stores = lock(&self.stores);
        FAULTS.into_iter().zip(stores.iter_mut()).for_each(|(fault, store)| update(fault, store));
        self.is_alert.store(stores.iter().any(|store| store.suspicion.is_some()), Ordering::Relaxed);
    }
}

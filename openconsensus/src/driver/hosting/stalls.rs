//! `Stalls`: tells a stall of what the groups of a host share from one of a single group.
//!
//! One group's stalled call makes the host suspect that kind of store. If any other such call returns, the fault is that group's own.
//! If another group's call does not return either, it is the host's. An idle host causes a few calls to find out.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::health::HealthFault;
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
    next_probe: Instant,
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
                    next_probe: now,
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

    /// Confirms a suspicion once another group has waited for `patience`.
    pub(crate) fn tick(&self, now: Instant, patience: Duration) -> Finding {
        let mut finding = Finding::default();
        self.update(|fault, store| {
            let Some(suspicion) = &mut store.suspicion else { return };
            suspicion.is_confirmed = suspicion.tried_at.is_some_and(|at| at + patience <= now);
            // A call that is in flight already may have a stall of its own.
            if !suspicion.is_confirmed && suspicion.next_probe <= now && finding.probe.is_none() {
                (finding.probe, suspicion.next_probe) = (Some(fault), now + patience);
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

//! Applies commands as the earlier releases of this example do, so that their stored logs replay and their nodes can share a cluster.
//!
//! In those releases, only `Expire` frees an expired lease: until then, `apply` denies it to another holder. A log with such a denial
//! must not replay as a grant. So `Compatible` keeps that rule, and the leader writes `Expire` ahead of each request that writes.
//! An index by expiry keeps that cheap, also when a restart replays the log.
//!
//! A copy of the example has no such logs. Delete this file there, and make `Service` in `main.rs` an alias of `Leases`.

use std::collections::BTreeSet;

use openconsensus_service::{Application, BoxError, InMemory, LogTime, Stamp, State};

use crate::{Command, Lease, Leases};

/// Has the snapshots and digests of `Leases`.
#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(from = "Leases")]
pub(crate) struct Compatible {
    leases: Leases,
    /// The expiry and name of each lease. It is not stored.
    by_expiry: BTreeSet<(u64, String)>,
}

impl From<Leases> for Compatible {
    fn from(leases: Leases) -> Self {
        let by_expiry = leases.0.iter().map(|(name, lease)| (lease.expires_ms, name.clone())).collect();
        Self { leases, by_expiry }
    }
}

impl serde::Serialize for Compatible {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.leases.serialize(serializer)
    }
}

impl State for Compatible {
    type Command = Command;
    type Response = Option<Lease>;

    fn apply(&mut self, command: &Command, stamp: Stamp) -> Option<Lease> {
        let Self { leases, by_expiry } = self;
        let (Command::Acquire { name, holder, .. } | Command::Release { name, holder }) = command else {
            while by_expiry.first().is_some_and(|(expires_ms, _)| *expires_ms <= stamp.time.as_millis()) {
                leases.0.remove(&by_expiry.pop_first()?.1);
            }
            return None;
        };
        if let Some(lease) = leases.0.get(name) {
            if lease.holder != *holder {
                return Some(lease.clone());
            }
            by_expiry.remove(&(lease.expires_ms, name.clone()));
        }
        let lease = leases.apply(command, stamp)?;
        by_expiry.insert((lease.expires_ms, name.clone()));
        Some(lease)
    }
}

impl Application for Compatible {
    const NAME: &str = Leases::NAME;
    const PRELUDE: Option<Command> = Some(Command::Expire);
    type Store = InMemory<Self>;
    type Query = String;
    type Output = Option<Lease>;

    fn query(Self { leases, .. }: &Self, name: String) -> Result<Option<Lease>, BoxError> {
        Leases::query(leases, name)
    }

    fn query_at(Self { leases, .. }: &Self, name: String, now: LogTime) -> Result<Option<Lease>, BoxError> {
        Leases::query_at(leases, name, now)
    }
}

#[cfg(test)]
mod tests {
    use openconsensus_service::LogId;

    use super::*;

    /// The holder after `a` has acquired a lease for one second at time 0, and `b` has tried at `ms`.
    fn holder_after<S: State<Command = Command, Response = Option<Lease>>>(ms: u64) -> String {
        let mut state = S::default();
        let mut acquire = |holder: &str, index, ms| {
            let command = Command::Acquire { name: "n".into(), holder: holder.into(), seconds: 1 };
            state.apply(&command, Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(ms) })
        };
        acquire("a", 1, 0);
        acquire("b", 2, ms).unwrap().holder
    }

    #[test]
    fn an_expired_lease_is_free_without_expire() {
        assert_eq!([999, 1000].map(holder_after::<Leases>), ["a", "b"]);
    }

    #[test]
    fn expire_removes_what_a_scan_would() {
        let mut state = Compatible::default();
        for index in 1..2000_u64 {
            let (name, holder) = (format!("n{}", index % 7), format!("h{}", index % 5 / 3));
            let command = match index % 11 {
                0 | 5 => Command::Expire,
                3 => Command::Release { name, holder },
                _ => Command::Acquire { name, holder, seconds: index % 4 },
            };
            let stamp = Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(index * 250) };
            let mut scanned = state.leases.clone();
            scanned.apply(&Command::Expire, stamp);
            state.apply(&command, stamp);
            assert!(!matches!(command, Command::Expire) || state.leases == scanned, "at {index}");
            assert_eq!(state, state.leases.clone().into(), "a snapshot restores the index");
        }
    }

    /// With a scan for each `Expire`, this would take minutes.
    #[test]
    fn replay_is_linear_in_the_log() {
        let (mut state, started) = (Compatible::default(), std::time::Instant::now());
        for index in 0..50_000 {
            let stamp = Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(0) };
            state.apply(&Command::Expire, stamp);
            state.apply(&Command::Acquire { name: index.to_string(), holder: "h".into(), seconds: 1 }, stamp);
            assert!(started.elapsed().as_secs() < 10, "only {index} requests were replayed");
        }
    }

    #[test]
    fn a_stored_denial_of_an_expired_lease_replays_as_a_denial() {
        assert_eq!(holder_after::<Compatible>(1000), "a");
    }
}

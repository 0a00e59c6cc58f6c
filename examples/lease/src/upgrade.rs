//! Replays the logs of the earlier releases of this example with the results that they had.
//!
//! In those releases, only `Expire` frees an expired lease: until then, `apply` denies it to another holder.
//! A log with such a denial must not replay as a grant. So `Compatible` keeps that rule until the leader has
//! acquired the lease [`SWITCH`], which never expires. Those logs have an `Expire` for each request, which an
//! index by expiry keeps cheap.
//!
//! A copy of the example has no such logs, and needs no such file.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus_service::{Application, BoxError, InMemory, Leader, LogTime, Schema, Stamp, State};

use crate::{Command, Lease, Leases};

/// While a lease of this name exists, an expired lease is free at once. As a lease, it needs no new type of
/// command or snapshot.
const SWITCH: &str = "\0lease schema 2";

const SWITCH_INTERVAL: Duration = Duration::from_millis(250);

/// Acquires [`SWITCH`] once all members support it.
pub(crate) async fn switch(leader: Leader<Compatible>) {
    while !leader.read(Compatible::has_switched).unwrap_or(false) {
        // A write that waits for the members would delay those of clients.
        if leader.raft().schema_version().await.is_ok_and(|version| 2 <= version) {
            let _ = leader.write(switch_command()).await; // The next round retries a failed write.
        }
        tokio::time::sleep(SWITCH_INTERVAL).await;
    }
}

fn switch_command() -> Command {
    Command::Acquire { name: SWITCH.into(), holder: "upgrade".into(), seconds: u64::MAX }
}

fn names_switch(command: &Command) -> bool {
    matches!(command, Command::Acquire { name, .. } | Command::Release { name, .. } if name == SWITCH)
}

/// Has the snapshots and digests of `Leases`.
#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(from = "Leases")]
pub(crate) struct Compatible {
    leases: Leases,
    /// The expiry and name of each lease. It is not stored.
    by_expiry: BTreeSet<(u64, String)>,
}

impl Compatible {
    fn has_switched(&self) -> bool {
        self.leases.0.contains_key(SWITCH)
    }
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

    const SCHEMA: Schema = Schema::new("lease", 1..=2);

    fn command_version(command: &Command) -> u32 {
        if names_switch(command) { 2 } else { 1 }
    }

    fn apply(&mut self, command: &Command, stamp: Stamp) -> Option<Lease> {
        let has_switched = self.has_switched();
        let Self { leases, by_expiry } = self;
        let (Command::Acquire { name, holder, .. } | Command::Release { name, holder }) = command else {
            while by_expiry.first().is_some_and(|(expires_ms, _)| *expires_ms <= stamp.time.as_millis()) {
                leases.0.remove(&by_expiry.pop_first()?.1);
            }
            return None;
        };
        if let Some(lease) = leases.0.get(name) {
            let is_free = has_switched && lease.expires_ms <= stamp.time.as_millis();
            if lease.holder != *holder && !is_free {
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
    type Store = InMemory<Self>;
    type Query = String;
    type Output = Option<Lease>;

    fn query(Self { leases, .. }: &Self, name: String) -> Result<Option<Lease>, BoxError> {
        Leases::query(leases, name)
    }

    fn query_at(state: &Self, name: String, now: LogTime) -> Result<Option<Lease>, BoxError> {
        // A lease that `apply` would deny is not free.
        if state.has_switched() {
            Leases::query_at(&state.leases, name, now)
        } else {
            Self::query(state, name)
        }
    }

    fn validate(command: &Command) -> Result<(), BoxError> {
        if names_switch(command) { Err("this name is reserved".into()) } else { Leases::validate(command) }
    }
}

#[cfg(test)]
mod tests {
    use openconsensus_service::LogId;

    use super::*;

    /// The holder after `a` has acquired a lease for one second at time 0, and `b` has tried at `ms`.
    fn holder_after<S: State<Command = Command, Response = Option<Lease>>>(mut state: S, ms: u64) -> String {
        let mut acquire = |holder: &str, index, ms| {
            let command = Command::Acquire { name: "n".into(), holder: holder.into(), seconds: 1 };
            state.apply(&command, Stamp { log_id: LogId::new(1, index), time: LogTime::from_millis(ms) })
        };
        acquire("a", 1, 0);
        acquire("b", 2, ms).unwrap().holder.to_string()
    }

    #[test]
    fn an_expired_lease_is_free_without_expire() {
        assert_eq!([999, 1000].map(|ms| holder_after(Leases::default(), ms)), ["a", "b"]);
        let mut state = Compatible::default();
        state.apply(&switch_command(), Stamp { log_id: LogId::new(1, 1), time: LogTime::ZERO });
        let from_snapshot = Compatible::from(state.leases);
        assert_eq!([999, 1000].map(|ms| holder_after(from_snapshot.clone(), ms)), ["a", "b"]);
    }

    #[test]
    fn neither_a_client_nor_an_old_node_handles_the_switch() {
        let release = Command::Release { name: SWITCH.into(), holder: "upgrade".into() };
        assert!(Compatible::validate(&release).is_err() && Compatible::validate(&switch_command()).is_err());
        assert_eq!([switch_command(), Command::Expire].each_ref().map(Compatible::command_version), [2, 1]);
    }

    #[test]
    fn expire_removes_what_a_scan_would() {
        let mut state = Compatible::default();
        for index in 1..2000_u64 {
            let (name, holder) = (format!("n{}", index % 7), format!("h{}", index % 5 / 3).into());
            let command = match index % 11 {
                _ if index == 1000 => switch_command(),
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
        assert_eq!(holder_after(Compatible::default(), 1000), "a");
    }
}

//! Applies commands as the earlier releases of this example do, so that their stored logs replay and their nodes can share a cluster.
//!
//! In those releases, only `Expire` frees an expired lease: until then, `apply` denies it to another holder. A log with such a denial
//! must not replay as a grant. So `Compatible` keeps that rule, and the leader writes `Expire` ahead of each request that writes.
//! `Expire` scans all leases, so a write costs more as their number grows.
//!
//! A copy of the example has no such logs. Delete this file there, and make `Service` in `main.rs` an alias of `Leases`.

use openconsensus_service::{Application, BoxError, InMemory, LogTime, Stamp, State};

use crate::{Command, Lease, Leases};

/// Has the snapshots and digests of `Leases`.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub(crate) struct Compatible(Leases);

impl State for Compatible {
    type Command = Command;
    type Response = Option<Lease>;

    fn apply(&mut self, command: &Command, stamp: Stamp) -> Option<Lease> {
        let Self(leases) = self;
        if let Command::Acquire { name, holder, .. } | Command::Release { name, holder } = command
            && let Some(lease) = leases.0.get(name).filter(|lease| lease.holder != *holder)
        {
            return Some(lease.clone());
        }
        leases.apply(command, stamp)
    }
}

impl Application for Compatible {
    const NAME: &str = Leases::NAME;
    const PRELUDE: Option<Command> = Some(Command::Expire);
    type Store = InMemory<Self>;
    type Query = String;
    type Output = Option<Lease>;

    fn query(Self(leases): &Self, name: String) -> Result<Option<Lease>, BoxError> {
        Leases::query(leases, name)
    }

    fn query_at(Self(leases): &Self, name: String, now: LogTime) -> Result<Option<Lease>, BoxError> {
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
    fn a_stored_denial_of_an_expired_lease_replays_as_a_denial() {
        assert_eq!(holder_after::<Compatible>(1000), "a");
    }
}

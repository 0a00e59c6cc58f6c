//! The workload of `lease`, and its specification.
//!
//! The model needs no clock, because each grant reveals its log time. A short lease may vanish at any moment,
//! but no other holder's grant may then be older than its expiry. A long lease outlasts the run. A query uses
//! its node's estimate of log time, so it bounds no grant.

use openconsensus_tests::linearizability::{Marks, Model};
use serde::{Deserialize, Serialize};

use crate::load::Workload;

/// The duration of a long lease: a year.
const LONG_SECONDS: u64 = 365 * 24 * 3600;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Lease {
    holder: String,
    token: (u64, u64),
    expires_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Acquire { name: String, holder: String, seconds: u64 },
    Release { name: String, holder: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    Write(Command),
    Query(String),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaseModel;

/// The state of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Slot {
    lease: Option<Lease>,
    is_short: bool,
    /// The token of the latest grant.
    token: (u64, u64),
    /// A lower bound of the log time.
    time_ms: u64,
    /// Whether a write had an unknown outcome. Such a run fails anyway, so all later responses pass.
    is_unknown: bool,
}

impl Slot {
    /// The state after a response has shown that no client other than `caller` holds the lease.
    fn vacate(&self, caller: &str) -> Option<Self> {
        let time_ms = match &self.lease {
            Some(lease) if lease.holder != caller => self.is_short.then_some(lease.expires_ms)?,
            Some(_) | None => 0,
        };
        Some(Self { lease: None, is_short: false, time_ms: self.time_ms.max(time_ms), ..*self })
    }

    fn grant(&self, lease: &Lease, seconds: u64) -> Option<Self> {
        let time_ms = lease.expires_ms.checked_sub(seconds.checked_mul(1000)?)?;
        let (token, is_short) = (lease.token, seconds < LONG_SECONDS);
        (self.token < token && self.time_ms <= time_ms).then(|| Self {
            lease: Some(lease.clone()),
            is_short,
            token,
            time_ms,
            is_unknown: false,
        })
    }
}

impl Model for LeaseModel {
    type Key = String;
    type State = Slot;
    type Request = Request;
    type Response = Option<Lease>;
    type Mark = ();

    fn key(&self, request: &Request) -> String {
        let (Request::Query(name)
        | Request::Write(Command::Acquire { name, .. } | Command::Release { name, .. })) = request;
        name.clone()
    }

    fn initial(&self, _: &String) -> Slot {
        Slot::default()
    }

    fn step(&self, slot: &Slot, request: &Request, response: Option<&Option<Lease>>) -> Option<Slot> {
        use Command::{Acquire, Release};
        use Request::{Query, Write};
        let Some(response) = response.filter(|_| !slot.is_unknown) else {
            let is_unknown = slot.is_unknown || Self::is_write(request);
            return Some(if is_unknown { Slot { is_unknown, ..Slot::default() } } else { slot.clone() });
        };
        match (request, response) {
            (Write(Acquire { holder, seconds, .. }), Some(lease)) if lease.holder == *holder => {
                slot.vacate(holder)?.grant(lease, *seconds)
            }
            (Write(Acquire { .. }), None) => None,
            (Write(Release { holder, .. }), Some(lease)) if lease.holder == *holder => None,
            (Write(Release { holder, .. }), None) => slot.vacate(holder),
            (Query(_), None) => (slot.lease.is_none() || slot.is_short).then(|| slot.clone()),
            (_, Some(_)) => (*response == slot.lease).then(|| slot.clone()),
        }
    }

    /// A response that shows the current lease changes nothing.
    fn leaves(&self, request: &Request, response: Option<&Option<Lease>>) -> Marks<()> {
        match (request, response) {
            (Request::Write(Command::Acquire { holder, .. }), Some(Some(lease)))
                if lease.holder == *holder =>
            {
                Marks::Any
            }
            (_, Some(Some(_))) | (Request::Query(_), _) => Marks::none(),
            _ => Marks::Any,
        }
    }
}

impl Workload for LeaseModel {
    type Memory = ();

    fn read(name: String) -> Request {
        Request::Query(name)
    }

    fn choose(name: String, client: u64, _: u64, (): &(), rng: &mut fastrand::Rng) -> Request {
        let holder = format!("client{client}");
        match rng.u32(0..10) {
            0..3 => Request::Query(name),
            3..5 => Request::Write(Command::Acquire { name, holder, seconds: LONG_SECONDS }),
            5..7 => Request::Write(Command::Acquire { name, holder, seconds: rng.u64(0..2) }),
            _ => Request::Write(Command::Release { name, holder }),
        }
    }

    fn is_write(request: &Request) -> bool {
        matches!(request, Request::Write(_))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openconsensus_tests::linearizability::{History, Limits, Outcome, check};

    use super::*;

    type Step = (Request, Option<Lease>);

    fn grant(holder: &str, index: u64, at_ms: u64, seconds: u64) -> Step {
        let lease = Lease { holder: holder.into(), token: (1, index), expires_ms: at_ms + 1000 * seconds };
        (Request::Write(Command::Acquire { name: "n".into(), holder: holder.into(), seconds }), Some(lease))
    }

    fn release(holder: &str) -> Step {
        (Request::Write(Command::Release { name: "n".into(), holder: holder.into() }), None)
    }

    fn query(lease: Option<Lease>) -> Step {
        (Request::Query("n".into()), lease)
    }

    fn passes(steps: &[Step]) -> bool {
        let mut history = History::new();
        for (at, (request, response)) in (0..).zip(steps) {
            let id = history.call(1, Duration::from_millis(at), request.clone());
            history.end(id, Duration::from_millis(at), Outcome::Returned(response.clone()));
        }
        check(&LeaseModel, &history, &Limits::default()).is_linearizable()
    }

    #[test]
    fn a_second_holder_needs_a_release_or_an_expiry() {
        assert!(passes(&[grant("a", 1, 0, LONG_SECONDS), release("a"), grant("b", 3, 5, 1)]));
        assert!(!passes(&[grant("a", 1, 0, LONG_SECONDS), grant("b", 3, 5, 1)]));
        assert!(!passes(&[grant("a", 1, 0, LONG_SECONDS), release("b")]));
        assert!(passes(&[grant("a", 1, 0, 1), grant("b", 3, 1000, 1)]));
        assert!(!passes(&[grant("a", 1, 0, 1), grant("b", 3, 999, 1)]));
        assert!(!passes(&[grant("a", 1, 0, 1), query(None), grant("b", 3, 999, 1)]));
    }

    #[test]
    fn a_query_may_miss_a_short_lease_whose_renewal_is_in_flight() {
        assert!(passes(&[grant("a", 1, 0, 1), query(None), grant("a", 3, 999, 1)]));
    }

    #[test]
    fn tokens_must_grow() {
        assert!(passes(&[grant("a", 2, 0, 1), grant("a", 3, 0, 1)]));
        assert!(!passes(&[grant("a", 2, 0, 1), grant("a", 2, 0, 1)]));
        assert!(!passes(&[grant("a", 2, 0, 1), release("a"), grant("b", 1, 0, 1)]));
    }

    #[test]
    fn no_grant_may_be_lost_or_return() {
        let (first, renewal) = (grant("a", 1, 0, LONG_SECONDS), grant("a", 2, 5, LONG_SECONDS));
        assert!(passes(&[first.clone(), renewal.clone(), query(renewal.1.clone())]));
        assert!(!passes(&[first.clone(), query(None)]));
        assert!(!passes(&[first.clone(), renewal, query(first.1.clone())]));
        assert!(!passes(&[first.clone(), release("a"), query(first.1)]));
    }
}

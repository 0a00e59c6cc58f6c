//! `Writes`: records write outcomes and checks a state against them.

use std::collections::BTreeSet;
use std::time::Duration;

use openconsensus_memstore::KvView;
use openconsensus_memstore::kv::Response;

use crate::client::Outcome;
use crate::linearizability::{self, KvModel, KvRequest, KvResponse, Limits, Recorder, check};

/// The outcomes of writes that each set a distinct key once.
#[derive(Debug, Default)]
pub struct Writes {
    recorder: Recorder<KvRequest, KvResponse>,
}

impl Writes {
    /// Creates an empty record.
    pub fn new() -> Self {
        Self::default()
    }

    /// The value to write to `key`. It is derived from the key, so that a wrong value is detected too.
    pub fn value_of(key: &str) -> Vec<u8> {
        format!("value of {key}").into_bytes()
    }

    /// Records the outcome of the write to `key`.
    pub fn record(&self, key: &str, outcome: &Outcome) {
        let call = self.recorder.call(0, KvRequest::put(key, text(Self::value_of(key))));
        call.ended(match outcome {
            Outcome::Applied(Response::Previous(previous)) => {
                linearizability::Outcome::Returned(KvResponse::Previous(previous.clone().map(text)))
            }
            Outcome::Applied(Response::Compared { .. } | Response::Batch(_) | Response::Long { .. }) => {
                linearizability::Outcome::Returned(KvResponse::Done)
            }
            Outcome::Absent => linearizability::Outcome::Absent,
            Outcome::Unknown => linearizability::Outcome::Unknown,
        });
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.recorder.counts().returned
    }

    /// How many writes were definitely not applied.
    pub fn absent(&self) -> usize {
        self.recorder.counts().absent
    }

    /// How many writes have an unknown outcome.
    pub fn unknown(&self) -> usize {
        self.recorder.counts().unknown
    }

    /// Checks that `state` contains every acknowledged write, and no write that definitely failed.
    ///
    /// # Panics
    ///
    /// If it does not. The message names the offending keys.
    pub fn check(&self, state: &KvView) {
        self.check_values(|key| state.get(key));
    }

    /// Like [`check`](Self::check), for any kind of state. `get` returns the value of a key.
    ///
    /// # Panics
    ///
    /// As [`check`](Self::check).
    pub fn check_values(&self, get: impl Fn(&str) -> Option<Vec<u8>>) {
        let mut history = self.recorder.history();
        let requests = history.operations().iter().map(|operation| operation.request.key.clone());
        for key in requests.collect::<BTreeSet<_>>() {
            let value = get(&key).map(text);
            let read = history.call(0, Duration::MAX, KvRequest::get(key));
            let seen = linearizability::Outcome::Returned(KvResponse::Value(value));
            history.end(read, Duration::MAX, seen);
        }
        check(&KvModel::new(), &history, &Limits::default()).assert_linearizable();
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy_owned(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use futures::executor::block_on;
    use openconsensus::{AppliedState, ApplyBatch, Entry, LogId, Membership, Payload, RaftStateMachine};
    use openconsensus_memstore::MemStateMachine;
    use openconsensus_memstore::kv::Response;

    use super::*;
    use crate::client::put;

    /// A state in which each of `keys` has its expected value.
    fn state(keys: &[&str]) -> KvView {
        let mut machine = MemStateMachine::default();
        let membership = Membership::of_voters(BTreeMap::from([(1, "one".to_string())]));
        let mut entries = vec![Entry::new(LogId::new(1, 1), Payload::Membership(membership))];
        entries.extend(keys.iter().zip(2..).map(|(key, index)| {
            Entry::new(LogId::new(1, index), Payload::Command(put(*key, Writes::value_of(key))))
        }));
        block_on(machine.apply(ApplyBatch::new(&AppliedState::default(), entries.into()))).unwrap();
        machine.reader().view()
    }

    #[test]
    fn detects_lost_write_and_applied_failed_write() {
        let writes = Writes::new();
        writes.record("acknowledged", &Outcome::Applied(Response::Previous(None)));
        writes.record("absent", &Outcome::Absent);
        writes.record("unknown", &Outcome::Unknown);
        let passes = |keys: &[&str]| catch_unwind(AssertUnwindSafe(|| writes.check(&state(keys)))).is_ok();
        assert!(passes(&["acknowledged"]));
        assert!(passes(&["acknowledged", "unknown"]));
        assert!(!passes(&["unknown"]));
        assert!(!passes(&["acknowledged", "absent"]));
    }

    #[test]
    fn detects_write_applied_twice() {
        let writes = Writes::new();
        let before = Writes::value_of("k");
        writes.record("k", &Outcome::Applied(Response::Previous(Some(before))));
        assert!(catch_unwind(AssertUnwindSafe(|| writes.check(&state(&["k"])))).is_err());
    }
}

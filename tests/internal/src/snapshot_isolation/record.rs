//! `Transactions`: records the reads, appends and outcomes of transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use openconsensus_tests::linearizability::{Call, History, Recorder};

/// What a transaction has read and appended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Each key that it has read, with its list.
    pub reads: Vec<(String, Vec<u64>)>,
    /// Each key that it has appended to, with the element.
    pub appends: BTreeMap<String, u64>,
}

/// Records the transactions of many clients in one [`History`]. Clones record in the same history.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    recorder: Recorder<Transaction, ()>,
}

/// A pending transaction. Dropping it records an unknown outcome.
#[must_use = "record the outcome"]
#[derive(Debug)]
pub struct Begun {
    call: Call<Transaction, ()>,
}

impl Transactions {
    /// An empty history, timed by the monotonic clock from now on.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty history with a custom clock, such as a simulation's. The clock must not call the recorder.
    pub fn with_clock(clock: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { recorder: Recorder::with_clock(clock) }
    }

    /// Records the start of a transaction. Call this before its first request to the store.
    pub fn begin(&self, client: u64) -> Begun {
        Begun { call: self.recorder.call(client, Transaction::default()) }
    }

    /// The history so far. Pending transactions have an unknown outcome in it.
    pub fn history(&self) -> History<Transaction, ()> {
        self.recorder.history()
    }
}

impl Begun {
    /// Records a read. `list` must not include the transaction's own append.
    pub fn read(&self, key: impl Into<String>, list: impl Into<Vec<u64>>) {
        let read = (key.into(), list.into());
        self.call.amend(|transaction| transaction.reads.push(read));
    }

    /// Records an append. `element` must be unique for this key, even across retries of this transaction.
    /// Call this before committing, because others may see the element before this client gets a response.
    ///
    /// # Panics
    ///
    /// If the transaction appends to this key a second time.
    pub fn append(&self, key: impl Into<String>, element: u64) {
        let key = key.into();
        self.call.amend(|transaction| {
            let before = transaction.appends.insert(key.clone(), element);
            assert!(
                before.is_none(),
                "a transaction may append one element to {key}, not {before:?} and {element}"
            );
        });
    }

    /// Records that the store has acknowledged the commit.
    pub fn committed(self) {
        self.call.returned(());
    }

    /// Records that the transaction certainly did not commit, and never will. Its reads are not checked.
    pub fn absent(self) {
        self.call.absent();
    }

    /// Records that the outcome is unknown.
    pub fn unknown(self) {
        self.call.unknown();
    }
}

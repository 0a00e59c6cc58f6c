//! The outcome that each write reported to its client.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::WriteError;
use openconsensus_memstore::kv::{Command, Kv, Response};

/// Keys, grouped by the outcome of their write. Every attempt uses a new key.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    attempts: u64,
    acknowledged: BTreeSet<String>,
    rejected: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

impl Outcomes {
    /// Returns a new key and the command that writes it.
    pub(super) fn attempt(&mut self) -> (String, Command) {
        self.attempts += 1;
        let key = format!("key-{:05}", self.attempts);
        let command = Command::Put { key: key.clone(), value: value(&key) };
        (key, command)
    }

    /// Records an outcome, and returns whether the write was acknowledged.
    pub(super) fn record(&mut self, key: String, outcome: Result<Response, WriteError<Kv>>) -> bool {
        match outcome {
            Ok(response) => {
                assert_eq!(response, Response::Previous(None), "{key} was applied twice");
                self.acknowledged.insert(key)
            }
            Err(WriteError::Unknown { .. }) => {
                self.unknown.insert(key);
                false
            }
            // Every other error guarantees that the write was not applied.
            Err(_) => {
                self.rejected.insert(key);
                false
            }
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Checks that `pairs`, read after all recorded writes, agrees with their outcomes.
    pub(super) fn check(&self, node: u64, pairs: &BTreeMap<String, Vec<u8>>) {
        for key in &self.acknowledged {
            assert_eq!(pairs.get(key), Some(&value(key)), "{key} was acknowledged, but node {node} lost it");
        }
        for key in pairs.keys() {
            assert!(!self.rejected.contains(key), "{key} was rejected, but node {node} applied it");
            let is_known = self.acknowledged.contains(key) || self.unknown.contains(key);
            assert!(is_known, "node {node} has {key}, which was never written");
        }
    }
}

fn value(key: &str) -> Vec<u8> {
    format!("the value of {key}").into_bytes()
}

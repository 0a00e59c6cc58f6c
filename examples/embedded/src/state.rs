//! The state machine: a map in memory, which a restart restores from the snapshot and the log.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use openconsensus::{AppliedState, ApplyBatch, SnapshotMeta, TypeConfig};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kv;

/// A key and its new value.
pub(crate) type Put = (String, String);

impl TypeConfig for Kv {
    type Command = Put;
    /// The previous value.
    type Response = Option<String>;
    type NodeId = u64;
    type Node = SocketAddr;

    fn command_bytes((key, value): &Put) -> u64 {
        (key.len() + value.len()) as u64
    }
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) applied: AppliedState<Kv>,
    pairs: BTreeMap<String, String>,
}

pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta<Kv>,
    pub(crate) data: Vec<u8>,
}

impl State {
    pub(crate) fn restore(snapshot: &Snapshot) -> io::Result<Self> {
        let pairs = postcard::from_bytes(&snapshot.data).map_err(io::Error::other)?;
        Ok(Self { applied: snapshot.meta.applied_state(), pairs })
    }

    pub(crate) fn snapshot(&self) -> io::Result<Snapshot> {
        let data = postcard::to_vec(&self.pairs).map_err(io::Error::other)?;
        Ok(Snapshot { meta: SnapshotMeta::of(&self.applied, Some(data.len() as u64)), data })
    }

    pub(crate) fn apply(&mut self, batch: &ApplyBatch<Kv>) -> Vec<Option<String>> {
        self.applied = batch.applied_state().clone();
        batch.commands().map(|(_, (key, value))| self.pairs.insert(key.clone(), value.clone())).collect()
    }

    /// `KEY=VALUE` for each of the keys that exists.
    pub(crate) fn show<'a>(&self, keys: impl Iterator<Item = &'a str>) -> String {
        let pairs = keys.filter_map(|key| Some(format!("{key}={}", self.pairs.get(key)?)));
        pairs.collect::<Vec<_>>().join(" ")
    }
}

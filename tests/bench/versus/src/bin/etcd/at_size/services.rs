//! Two services that only store pairs: one on fjall, and one on `InMemory`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use bytes::Bytes;
use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_bench::Failure;
use openconsensus_fjall::{StateView, Table, Transaction};
use openconsensus_service::store::Fjall;
use openconsensus_service::{Application, BoxError, InMemory, Stamp, State};
use serde::{Deserialize, Serialize};

use crate::calls::Side;
use crate::cluster::Program;

/// The command of both: keys and their new values.
pub(super) type Pairs = Vec<(String, Bytes)>;

/// This program runs a service if it is called by that service's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Fjall,
    InMemory,
}

impl Service {
    pub(super) const ALL: [Self; 2] = [Self::Fjall, Self::InMemory];

    /// The service that the executable `path` runs, if any.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        Self::ALL.into_iter().find(|service| path.ends_with(service.name()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Fjall => OnFjall::NAME,
            Self::InMemory => InMemoryPairs::NAME,
        }
    }

    pub(crate) fn main(self) -> ExitCode {
        match self {
            Self::Fjall => openconsensus_service::main::<OnFjall>(),
            Self::InMemory => openconsensus_service::main::<InMemoryPairs>(),
        }
    }

    /// Links this executable into `directory`. The result has the flags of `kv`.
    pub(super) fn program(self, kv: &Program, directory: &Path) -> Result<Program, Failure> {
        let path = directory.join(self.name());
        if !path.exists() {
            std::os::unix::fs::symlink(std::env::current_exe()?, &path)?;
        }
        let store = if self == Self::Fjall { "fjall" } else { "`InMemory`" };
        let mut program = Program::new(&format!("service on {store}"), Side::Kv, &path);
        program.suffix.clone_from(&kv.suffix);
        Ok(program)
    }
}

fn size_bytes(pairs: &Pairs) -> u64 {
    pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OnFjall;

const PAIRS: Table = Table::new("pairs");

impl TypeConfig for OnFjall {
    type Command = Pairs;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(pairs: &Pairs) -> u64 {
        size_bytes(pairs)
    }
}

impl openconsensus_fjall::Application<Self> for OnFjall {
    fn tables(&self) -> Vec<Table> {
        vec![PAIRS]
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<()>, BoxError> {
        for (key, value) in batch.commands().flat_map(|(_, pairs)| pairs) {
            transaction.insert(PAIRS, key, value)?;
        }
        Ok(vec![(); batch.commands_len()])
    }
}

impl Application for OnFjall {
    const NAME: &str = "pairs-on-fjall";
    type Store = Fjall<Self>;
    type Query = String;
    type Output = bool;

    fn query(state: &StateView<Self>, key: String) -> Result<bool, BoxError> {
        Ok(state.get(PAIRS, key)?.is_some())
    }
}

/// A clone shares the values, so a snapshot copies only the keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct InMemoryPairs(BTreeMap<String, Bytes>);

impl State for InMemoryPairs {
    type Command = Pairs;
    type Response = ();

    fn apply(&mut self, pairs: &Pairs, _: Stamp) {
        self.0.extend(pairs.iter().cloned());
    }

    fn command_bytes(pairs: &Pairs) -> u64 {
        size_bytes(pairs)
    }
}

impl Application for InMemoryPairs {
    const NAME: &str = "pairs-in-memory";
    type Store = InMemory<Self>;
    type Query = String;
    type Output = bool;

    fn query(state: &Self, key: String) -> Result<bool, BoxError> {
        Ok(state.0.contains_key(&key))
    }
}

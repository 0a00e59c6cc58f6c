//! `MemWitnessStorage`: in-memory storage for a witness.

use std::future::ready;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use openconsensus::{BoxFuture, SnapshotMeta, TypeConfig, WitnessStorage};

/// Storage for a [`Witness`](openconsensus::Witness). Clones share the data, so a test can restart a node
/// from one.
#[derive(Clone, Debug, Default)]
pub struct MemWitnessStorage<C: TypeConfig>(Arc<Mutex<Option<SnapshotMeta<C>>>>);

impl<C: TypeConfig> WitnessStorage<C> for MemWitnessStorage<C> {
    fn load(&self) -> BoxFuture<'static, io::Result<Option<SnapshotMeta<C>>>> {
        Box::pin(ready(Ok(self.0.lock().unwrap_or_else(PoisonError::into_inner).clone())))
    }

    fn save(&self, meta: &SnapshotMeta<C>) -> BoxFuture<'static, io::Result<()>> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(meta.clone());
        Box::pin(ready(Ok(())))
    }
}

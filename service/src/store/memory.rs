//! The snapshot store: any serde type, in memory.

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use openconsensus::{Index, MessagePackCodec};
use openconsensus_snapshot_store::{Options, SnapshotStateMachine, State, StateReader, Types, open_with};
use openconsensus_wal::WalLog;

use super::{Identity, Opened, Queryable, Store, StoreOptions, has_supplied_store};
use crate::Error;

/// Keeps the [`State`] `S` in memory, and makes it durable with a write-ahead log and snapshot files.
#[derive(Debug, Default)]
pub struct InMemory<S>(PhantomData<fn() -> S>);

impl<S: State> Store for InMemory<S> {
    type Types = Types<S>;
    type Codec = MessagePackCodec;
    type Log = WalLog<Types<S>, MessagePackCodec>;
    type StateMachine = SnapshotStateMachine<S>;
    type Reader = StateReader<S>;

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>, Error> {
        let mut options = Options::default();
        options.wal = settings.wal(options.wal);
        options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
        let (log, state) = open_with(dir, identity, MessagePackCodec, &options).map_err(Error::refused)?;
        let reader = state.reader();
        Ok((log, state, reader))
    }
}

impl<S: State> Queryable for InMemory<S> {
    type View = S;

    fn read<T>(reader: &StateReader<S>, read: impl FnOnce(&S) -> T) -> io::Result<(T, Index)> {
        reader.read_with_log_id(|state, last| (read(state), last.index))
    }
}

//! The snapshot store: any serde type, in memory.

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use openconsensus::{Index, MessagePackCodec};
use openconsensus_snapshot_store::{Options, SnapshotStateMachine, State, StateReader, Types, open_with};
use openconsensus_store_common::About;
use openconsensus_store_state::Backup;
use openconsensus_store_state::snapshot::Folder;
use openconsensus_wal::WalLog;

use super::{
    Identity, OpenError, Opened, Queryable, SUPPLIED_FILES, Store, StoreOptions, has_supplied_store,
};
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

    const FILES: Option<&'static [&'static str]> = Some(SUPPLIED_FILES);

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>, Error> {
        open(dir, identity, &options(settings)).map_err(Error::refused)
    }

    /// The state is the latest snapshot, which records the cluster but not the node.
    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        settings: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        let snapshots = dir.join("snapshots");
        let latest = Folder::new(&snapshots, 0).latest().map_err(|error| About(&snapshots).io(error))?;
        let (_, file) = latest.ok_or_else(|| About(&snapshots).damaged("there is no snapshot"))?;
        let snapshot = Backup::<Types<S>>::open_with_codec(&file, MessagePackCodec)
            .map_err(|error| About(&file).io(error))?;
        if snapshot.cluster() != identity.cluster {
            let found = Identity::new(snapshot.cluster(), &identity.node);
            return Err(OpenError::WrongIdentity { file, found, expected: identity.clone() });
        }
        let options = options(settings);
        drop(Self::Log::open(dir.join("log"), identity, &options.wal)?);
        open(dir, identity, &options)
    }
}

impl<S: State> Queryable for InMemory<S> {
    type View = S;

    fn read<T>(reader: &StateReader<S>, read: impl FnOnce(&S) -> T) -> io::Result<(T, Index)> {
        reader.read_with_log_id(|state, last| (read(state), last.index))
    }

    fn read_slowly<T>(reader: &StateReader<S>, read: impl FnOnce(&S) -> T) -> io::Result<(T, Index)> {
        reader.read_slowly(|state, last| (read(state), last.index))
    }
}

fn options(settings: &StoreOptions) -> Options {
    let mut options = Options::default();
    options.wal = settings.wal(options.wal);
    options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
    options
}

fn open<S: State>(
    dir: &Path,
    identity: &Identity,
    options: &Options,
) -> Result<Opened<InMemory<S>>, OpenError> {
    let (log, state) = open_with(dir, identity, MessagePackCodec, options)?;
    let reader = state.reader();
    Ok((log, state, reader))
}

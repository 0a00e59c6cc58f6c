//! The fjall store: tables in an LSM tree.

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use openconsensus::{Index, MessagePackCodec};
use openconsensus_fjall::{Application, FjallStateMachine, Options, StateReader, StateView, open_with};
use openconsensus_store_state::{StoreKind, StoredConfig};
use openconsensus_wal::WalLog;

use super::tables::{open_with_new_log, with_reader};
use super::{
    Identity, NodeTypes, OpenError, Opened, Queryable, SUPPLIED_FILES, Store, StoreOptions,
    has_supplied_store,
};
use crate::Error;

/// Keeps the tables of the fjall [`Application`] `A` on disk. `C` has its commands and responses.
#[derive(Debug, Default)]
pub struct Fjall<C, A = C> {
    application: A,
    options: Options,
    types: PhantomData<fn() -> C>,
}

impl<C, A> Fjall<C, A> {
    /// A store with other than the default application or options. The operator's settings take precedence.
    pub fn new(application: A, options: Options) -> Self {
        Self { application, options, types: PhantomData }
    }
}

impl<C: NodeTypes + StoredConfig, A: Application<C> + Clone + Sync> Store for Fjall<C, A> {
    type Types = C;
    type Codec = MessagePackCodec;
    type Log = WalLog<C, MessagePackCodec>;
    type StateMachine = FjallStateMachine<C, A>;
    type Reader = StateReader<C>;

    const FILES: Option<&'static [&'static str]> = Some(SUPPLIED_FILES);

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>, Error> {
        let mut options = self.options.clone();
        options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
        options.wal = settings.wal(options.wal);
        let opened = open_with(dir, identity, self.application.clone(), MessagePackCodec, &options);
        Ok(with_reader(opened.map_err(Error::refused)?, FjallStateMachine::reader))
    }

    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        settings: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        let (application, wal) = (self.application.clone(), settings.wal(self.options.wal.clone()));
        let opened = open_with_new_log(StoreKind::Fjall, dir, identity, &wal, |path, snapshots| {
            FjallStateMachine::open(path, snapshots, identity, application, MessagePackCodec, &self.options)
        });
        Ok(with_reader(opened?, FjallStateMachine::reader))
    }
}

impl<C: NodeTypes + StoredConfig, A: Application<C> + Clone + Sync> Queryable for Fjall<C, A> {
    type View = StateView<C>;

    fn read<T>(reader: &StateReader<C>, read: impl FnOnce(&StateView<C>) -> T) -> io::Result<(T, Index)> {
        let view = reader.view()?;
        Ok((read(&view), view.last_applied().index))
    }
}

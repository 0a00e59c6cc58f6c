//! The redb store: tables in a B-tree.

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use openconsensus::{Index, MessagePackCodec};
use openconsensus_redb::{Application, Options, RedbStateMachine, StateReader, StateView, StoresBuilder};
use openconsensus_store_state::StoredConfig;
use openconsensus_wal::{WalLog, WalOptions};

use super::{Identity, NodeTypes, Opened, Queryable, Store, StoreOptions, has_supplied_store};
use crate::Error;

/// Keeps the tables of the redb [`Application`] `A` on disk. `C` has its commands and responses.
#[derive(Debug, Default)]
pub struct Redb<C, A = C> {
    application: A,
    options: Options,
    types: PhantomData<fn() -> C>,
}

impl<C, A> Redb<C, A> {
    /// A store with other than the default application or options. The operator's settings take precedence.
    pub fn new(application: A, options: Options) -> Self {
        Self { application, options, types: PhantomData }
    }
}

impl<C: NodeTypes + StoredConfig, A: Application<C> + Clone + Sync> Store for Redb<C, A> {
    type Types = C;
    type Codec = MessagePackCodec;
    type Log = WalLog<C, MessagePackCodec>;
    type StateMachine = RedbStateMachine<C, A>;
    type Reader = StateReader<C>;

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>, Error> {
        let mut options = self.options.clone();
        options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
        let builder = StoresBuilder::new(dir, identity).codec(MessagePackCodec).options(options);
        let opened = builder.wal(settings.wal(WalOptions::default())).open(self.application.clone());
        let (log, state) = opened.map_err(Error::refused)?;
        let reader = state.reader();
        Ok((log, state, reader))
    }
}

impl<C: NodeTypes + StoredConfig, A: Application<C> + Clone + Sync> Queryable for Redb<C, A> {
    type View = StateView<C>;

    fn read<T>(reader: &StateReader<C>, read: impl FnOnce(&StateView<C>) -> T) -> io::Result<(T, Index)> {
        let view = reader.view()?;
        Ok((read(&view), view.last_applied()?.index))
    }
}

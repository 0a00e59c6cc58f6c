//! The redb store: tables in a B-tree.

use std::io;
use std::marker::PhantomData;
use std::path::Path;

use openconsensus::{EntryCodec, Index, MessagePackCodec};
use openconsensus_redb::{Application, Options, RedbStateMachine, StateReader, StateView, StoresBuilder};
use openconsensus_store_state::{StoreKind, StoredConfig};
use openconsensus_wal::{WalLog, WalOptions};

use super::tables::{open_with_new_log, with_reader};
use super::{
    Identity, Inspection, NodeTypes, OpenError, Opened, Queryable, SUPPLIED_FILES, Store, StoreOptions,
    Survivor, has_supplied_store,
};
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

    const FILES: Option<&'static [&'static str]> = Some(SUPPLIED_FILES);

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        has_supplied_store(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, settings: &StoreOptions) -> Result<Opened<Self>, Error> {
        let mut options = self.options.clone();
        options.free_bytes_min = settings.free_bytes_min.unwrap_or(options.free_bytes_min);
        let builder = StoresBuilder::with_codec(dir, identity, MessagePackCodec).options(options);
        let opened = builder.wal(settings.wal(WalOptions::default())).open(self.application.clone());
        Ok(with_reader(opened.map_err(Error::refused)?, RedbStateMachine::reader))
    }

    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        settings: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        let (application, wal) = (self.application.clone(), settings.wal(WalOptions::default()));
        let opened = open_with_new_log(StoreKind::Redb, dir, identity, &wal, |path, snapshots| {
            RedbStateMachine::open_with_codec(
                path,
                snapshots,
                identity,
                application,
                MessagePackCodec,
                &self.options,
            )
        });
        Ok(with_reader(opened?, RedbStateMachine::reader))
    }

    fn inspect(&self, dir: &Path) -> Result<Option<Inspection<C>>, Error> {
        // The directory of another store may hold the latest writes, so it must not pass for an unusable one.
        StoreKind::Redb.check_directory(dir).map_err(Error::refused)?;
        let found = Inspection::of_redb(dir, MessagePackCodec).map_err(Error::refused)?;
        Ok(Some(found))
    }
}

impl<C: NodeTypes + StoredConfig, A: Application<C> + Clone + Sync> Queryable for Redb<C, A> {
    type View = StateView<C>;

    fn read<T>(reader: &StateReader<C>, read: impl FnOnce(&StateView<C>) -> T) -> io::Result<(T, Index)> {
        let view = reader.view()?;
        Ok((read(&view), view.last_applied()?.index))
    }
}

impl<C: NodeTypes> Inspection<C> {
    /// Inspects a node whose state is in redb, for [`Store::inspect`].
    ///
    /// # Errors
    ///
    /// The node is running, or a file is unreadable or has another format.
    pub fn of_redb(dir: &Path, codec: impl EntryCodec<C>) -> Result<Self, OpenError> {
        let found = match openconsensus_redb::Survivor::look_with_codec(dir, codec) {
            Ok(found) => found,
            Err(
                error @ (OpenError::Damaged { .. }
                | OpenError::Foreign { .. }
                | OpenError::WrongIdentity { .. }),
            ) => {
                return Ok(Self::Unusable { dir: dir.into(), reason: error.to_string() });
            }
            // Another version of the program, or a later attempt, may read it.
            Err(error) => return Err(error),
        };
        let log_lost = found.log_lost.map(|error| error.to_string());
        Survivor::new(dir, found.identity, found.cluster, found.log, log_lost).map(Self::Usable)
    }
}

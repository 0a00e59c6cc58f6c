//! Opens a state in two steps: all checks first, and then the first write.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openconsensus::AppliedState;
use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::snapshot::Folder;
use openconsensus_store_state::{Codec, Opened, SendConfig};
use redb::ReadableDatabase;

use crate::application::{Application, StateTable};
use crate::database::{Location, Opening};
use crate::error::{About, AboutRedb, OpenError, catch_corruption, io_error};
use crate::options::Options;
use crate::scope::Scope;
use crate::verified::VerifiedDatabase;

use super::encodings::Marks;
use super::opened::read_opened;
use super::records::{KIND, put_applied};
use super::tables::{TableChanges, check_sessions, declared_tables};

/// A state that this program can use. Dropping it leaves existing files unchanged.
pub(crate) struct CheckedState<C: SendConfig, A> {
    pub(crate) opened: Opened<C>,
    pub(super) verified: VerifiedDatabase,
    pub(super) path: PathBuf,
    pub(super) application: A,
    pub(super) codec: &'static Codec<C>,
    pub(super) tables: Arc<[StateTable]>,
    pub(super) changes: TableChanges,
    pub(super) folder: Folder,
    pub(super) identity: Identity,
    pub(super) options: Options,
}

impl<C: SendConfig, A: Application<C>> CheckedState<C, A> {
    /// Checks pages, format, owner, tables, sessions and the current snapshot. Creates the database if there
    /// is none.
    pub(crate) fn open(
        location: Location,
        snapshots: &Path,
        identity: &Identity,
        application: A,
        codec: &'static Codec<C>,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let path = location.path().to_path_buf();
        let about = About(&path);
        catch_corruption(&path, || {
            let tables = declared_tables::<C, A>(&application);
            let folder = Folder::new(snapshots, options.free_bytes_min);
            check_not_lost(&location, &folder)?;
            let Options { state_cache_bytes: cache_bytes, check_state_at_open: is_checked, .. } = *options;
            let opening = Opening { kind: KIND, codec: codec.name, identity, cache_bytes, is_checked };
            let verified = opening.open(location, |transaction| {
                put_applied(transaction, Scope::Whole, codec, &AppliedState::default())?;
                Marks::of(&tables).store(transaction).map_err(io_error)?;
                tables.iter().try_for_each(|table| table.create(transaction, Scope::Whole).map_err(io_error))
            })?;
            let transaction = verified.database().begin_read().map_err(|error| about.redb(error))?;
            let changes = TableChanges::plan(&transaction, &[Scope::Whole], &tables, about)?;
            let opened = read_opened(&transaction, Scope::Whole, codec).map_err(|error| about.io(error))?;
            check_sessions(&transaction, Scope::Whole, codec, about)?;
            drop(transaction);
            let (path, identity, options) = (path.clone(), identity.clone(), options.clone());
            let state = Self {
                opened,
                verified,
                path,
                application,
                codec,
                tables,
                changes,
                folder,
                identity,
                options,
            };
            state.check_snapshot(about)?;
            Ok(state)
        })
    }

    /// A corrupt or missing snapshot is only logged: the state contains all that it covers, so the node
    /// builds another.
    fn check_snapshot(&self, about: About<'_>) -> Result<(), OpenError> {
        self.opened.check_snapshot(about, &self.folder, self.codec)
    }
}

/// Rejects a missing state that has snapshots: it was lost, and must not be created again.
fn check_not_lost(location: &Location, folder: &Folder) -> Result<(), OpenError> {
    let Location::File(path) = location else { return Ok(()) };
    let about = About(path);
    if files::len(path)?.is_none() && folder.has_snapshot().map_err(|error| about.io(error))? {
        return Err(about.damaged("the file is missing, though there are snapshots of it"));
    }
    Ok(())
}

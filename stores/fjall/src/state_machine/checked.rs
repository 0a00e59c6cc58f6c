//! Opens a state in two steps: all checks first, and then the first change.

use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use openconsensus::AppliedState;
use openconsensus_store_common::{About, Identity, OpenError, invalid_data};
use openconsensus_store_state::snapshot::Folder;
use openconsensus_store_state::{Codec, Opened, SendConfig};

use crate::database::Database;
use crate::directory::{Directory, Header};
use crate::keys::{self, APPLIED, SESSIONS, Table};
use crate::options::Options;
use crate::tables::Layers;

use super::content::{applied_row, load_sessions};

/// A state that this program can use. Dropping it leaves existing data unchanged.
pub(crate) struct Checked<C: SendConfig> {
    pub(super) directory: Arc<Directory>,
    pub(super) header: Header<C>,
    pub(super) layers: Layers,
    pub(super) applied: AppliedState<C>,
    pub(super) codec: &'static Codec<C>,
    pub(super) folder: Folder,
    pub(super) options: Options,
}

impl<C: SendConfig> Checked<C> {
    /// Checks format, owner, manifests, tables, sessions and the current snapshot. Creates the state if there
    /// is none.
    pub(crate) fn open(
        path: &Path,
        snapshots: &Path,
        identity: &Identity,
        mut tables: Vec<Table>,
        codec: &'static Codec<C>,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let about = About(path);
        let io = |error| about.io(error);
        let folder = Folder::new(snapshots, options.free_bytes_min);
        if !Directory::has_state(path)? && folder.has_snapshot().map_err(io)? {
            return Err(about.damaged("the state is missing, though there are snapshots of it"));
        }
        let directory = Arc::new(Directory::lock(path)?);
        if !Directory::has_state(path)? {
            let header = Header { identity: identity.clone(), generation: 0, current: None };
            directory.write_header(&header, codec).map_err(io)?;
        }
        let mut header = directory.read_header(identity, codec)?;
        let database = match header.generation {
            0 => create(&directory, &mut header, codec, options),
            generation => Database::open(&directory, generation, options.cache_bytes),
        };
        tables.push(SESSIONS);
        tables.sort();
        tables.dedup();
        let layers = Layers::new(database.map_err(io)?.stored(), tables.into(), Default::default());
        let applied = layers.stored.get(APPLIED).map_err(io)?;
        let applied = applied.ok_or_else(|| invalid_data("the applied state is missing"));
        let applied = applied.and_then(|bytes| codec.decode_applied(&bytes)).map_err(io)?;
        if let Some(name) = undeclared_table(&layers).map_err(io)? {
            let declared: Vec<_> = layers.declared.iter().map(|table| table.name()).collect();
            let (found, supported) = (format!("rows in a table {name:?}"), format!("only {declared:?}"));
            return Err(about.unsupported(found, supported));
        }
        load_sessions(&Arc::new(layers.clone()).at(0), codec).map_err(io)?;
        let checked = Self { directory, header, layers, applied, codec, folder, options: options.clone() };
        checked.opened().check_snapshot(about, &checked.folder, codec)?;
        Ok(checked)
    }

    pub(crate) fn opened(&self) -> Opened<C> {
        Opened { applied: self.applied.clone(), current: self.header.current.clone() }
    }

    /// Removes the databases and snapshots that a crash has left over.
    pub(super) fn clean(&self) -> Result<(), OpenError> {
        self.directory
            .clean(self.header.generation)
            .map_err(|error| About(self.directory.path()).io(error))?;
        self.folder
            .prepare(self.header.current.as_ref().map(|current| current.number), self.options.snapshots_kept)
    }
}

/// Creates the first database.
fn create<C: SendConfig>(
    directory: &Arc<Directory>,
    header: &mut Header<C>,
    codec: &Codec<C>,
    options: &Options,
) -> io::Result<Arc<Database>> {
    header.generation = 1;
    let database = Database::create(directory, header.generation, options.cache_bytes)?;
    database.ingest([applied_row(&AppliedState::default(), codec)].into_iter())?;
    database.keep(true);
    directory.write_header(header, codec)?;
    Ok(database)
}

/// Finds a table that has rows and is not declared: snapshots would omit them. Reads one row of each table.
fn undeclared_table(layers: &Layers) -> io::Result<Option<String>> {
    let mut start = keys::after(keys::table_of(APPLIED));
    while let Some((key, _)) =
        layers.stored.scan((Bound::Included(start), Bound::Unbounded)).next().transpose()?
    {
        let name = keys::table_of(&key);
        if !layers.declared.iter().any(|table| table.name().as_bytes() == name) {
            return Ok(Some(String::from_utf8_lossy(name).into_owned()));
        }
        start = keys::after(name);
    }
    Ok(None)
}

//! Converts a `state.redb` and its snapshots to format 3. The application's tables are copied unchanged.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use openconsensus::{ClusterId, CodecError, LogId, PostcardCodec};
use openconsensus_redb::StoredConfig;
use openconsensus_redb::redb::Builder;
use openconsensus_redb::redb::backends::FileBackend;
use openconsensus_store_common::{Identity, OpenError, files};
use serde::Serialize;

use crate::error::{At, from_redb};
use crate::snapshot;
use crate::swap::{SNAPSHOTS, STATE};
use crate::v1::database::{CACHE_BYTES, Database, META, format_record};
use crate::v1::{AppliedStateV1, checksum};

pub(crate) const FORMAT: &str = "openconsensus state";

/// A locked state of format 1.
pub(crate) struct OldState<C: StoredConfig> {
    pub(crate) path: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) applied: AppliedStateV1<C>,
    /// The number, file name, position and file size of the current snapshot.
    snapshot: Option<(u64, String, AppliedStateV1<C>, u64)>,
    _lock: Database,
}

impl<C: StoredConfig> OldState<C> {
    pub(crate) fn read(database: Database, path: &Path) -> Result<Self, OpenError> {
        database.require_v1(FORMAT, path)?;
        Ok(Self {
            path: path.into(),
            identity: database.required("identity").at(path)?,
            applied: database.required("applied_state").at(path)?,
            snapshot: database.get("snapshot").at(path)?,
            _lock: database,
        })
    }

    pub(crate) fn snapshot_last(&self) -> LogId {
        self.snapshot.as_ref().map_or(LogId::ZERO, |(_, _, applied, _)| applied.last_applied)
    }

    /// Writes `state.redb` and `snapshots/` into the directory `to`. Returns the names of corrupt snapshots,
    /// which are skipped because the state contains all their data.
    pub(crate) fn convert(
        &self,
        snapshots: &Path,
        to: &Path,
        cluster: ClusterId,
    ) -> Result<Vec<PathBuf>, OpenError> {
        let skipped = convert_snapshots::<C>(snapshots, &to.join(SNAPSHOTS), cluster)?;
        self.write_state(to, cluster).at(&to.join(STATE))?;
        files::sync_dir(to).at(to)?;
        Ok(skipped)
    }

    fn write_state(&self, to: &Path, cluster: ClusterId) -> io::Result<()> {
        let upgrade = |applied: &AppliedStateV1<C>| {
            applied.clone().upgrade(cluster).map_err(CodecError::into_unsupported)
        };
        let mut records =
            vec![("format", format_record(FORMAT, 3)), sealed("applied_state", &upgrade(&self.applied)?)?];
        if let Some((number, name, applied, _)) = &self.snapshot {
            // The node builds another snapshot if the record names a missing file.
            let size_bytes = files::len(&to.join(SNAPSHOTS).join(name))?.unwrap_or(0);
            records.push(sealed("snapshot", &(number, name, upgrade(applied)?, size_bytes))?);
        }
        let mut file = files::private().create_new(true).open(to.join(STATE))?;
        io::copy(&mut File::open(&self.path)?, &mut file)?;
        let backend = FileBackend::new(file);
        let database =
            Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(backend).map_err(from_redb)?;
        let transaction = database.begin_write().map_err(from_redb)?;
        for (key, record) in records {
            transaction.open_table(META).map_err(from_redb)?.insert(key, &*record).map_err(from_redb)?;
        }
        // The commit fsyncs the whole copy.
        transaction.commit().map_err(from_redb)
    }
}

fn sealed<'a>(key: &'a str, value: &impl Serialize) -> io::Result<(&'a str, Vec<u8>)> {
    let mut body = Vec::new();
    PostcardCodec::encode(value, &mut body).map_err(io::Error::other)?;
    Ok((key, [&checksum(key.as_bytes(), &body).to_le_bytes(), &*body].concat()))
}

fn convert_snapshots<C: StoredConfig>(
    from: &Path,
    to: &Path,
    cluster: ClusterId,
) -> Result<Vec<PathBuf>, OpenError> {
    files::create_dir(to)?;
    let mut skipped = Vec::new();
    if files::len(from)?.is_none() {
        return Ok(skipped);
    }
    for entry in fs::read_dir(from).at(from)? {
        let name = PathBuf::from(entry.at(from)?.file_name());
        if name.extension().is_none_or(|extension| extension != "snapshot") {
            continue;
        }
        let (old, new) = (from.join(&name), to.join(&name));
        let output = files::private().create_new(true).open(&new).at(&new)?;
        match snapshot::convert::<C>(File::open(&old).at(&old)?, output, cluster).at(&old) {
            Err(OpenError::Damaged { .. }) => {
                fs::remove_file(&new).at(&new)?;
                skipped.push(name);
            }
            converted => converted?,
        }
    }
    files::sync_dir(to).at(to)?;
    Ok(skipped)
}

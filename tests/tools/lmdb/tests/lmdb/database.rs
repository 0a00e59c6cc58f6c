//! One LMDB table of bytes.

use std::fs::File;
use std::io;
use std::path::Path;

use anyhow::Result;
use heed::types::Bytes;
use heed::{CommitOrAbort, Env, EnvFlags, EnvOpenOptions, RoTxn, RwTxn};
use openconsensus::ByteForm;

use crate::{App, Codec};

#[derive(Clone)]
pub(crate) struct Database {
    env: Env,
    pub(crate) rows: heed::Database<'static, Bytes, Bytes>,
}

impl Database {
    #[expect(unsafe_code, reason = "LMDB maps its file")]
    pub(crate) fn open(dir: &Path, flags: EnvFlags) -> Result<Self> {
        // SAFETY: only LMDB changes the file while it is open.
        let env = unsafe { EnvOpenOptions::new().map_size(1 << 28).flags(flags).open(dir)? };
        let rows = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| {
            opener.create_database::<Bytes, Bytes>(transaction, None).map(CommitOrAbort::<_, ()>::Commit)
        })?;
        // LMDB does not fsync a new file.
        env.force_sync()?;
        File::open(dir)?.sync_all()?;
        Ok(Self { rows: rows.unwrap_commit(), env })
    }

    pub(crate) fn view<T>(&self, work: impl FnOnce(&RoTxn<'_>) -> Result<T>) -> io::Result<T> {
        let view = self.env.read_txn().map_err(io::Error::other)?;
        work(&view).map_err(io::Error::other)
    }

    /// Commits durably.
    pub(crate) fn update<T>(&self, work: impl FnOnce(&mut RwTxn<'_>) -> Result<T>) -> io::Result<T> {
        let mut transaction = self.env.write_txn().map_err(io::Error::other)?;
        let value = work(&mut transaction).map_err(io::Error::other)?;
        transaction.commit().map(|()| value).map_err(io::Error::other)
    }

    pub(crate) fn get<T: ByteForm<App> + Default>(&self, view: &RoTxn<'_>, key: &[u8]) -> Result<T> {
        let bytes = self.rows.get(view, key)?.map(Vec::from);
        Ok(bytes.map(T::from_bytes::<Codec>).transpose()?.unwrap_or_default())
    }

    pub(crate) fn put(
        &self,
        transaction: &mut RwTxn<'_>,
        key: &[u8],
        value: &impl ByteForm<App>,
    ) -> Result<()> {
        Ok(self.rows.put(transaction, key, &value.to_bytes::<Codec>()?)?)
    }
}

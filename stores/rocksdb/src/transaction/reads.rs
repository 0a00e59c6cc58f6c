//! The point reads of a transaction.

use std::borrow::Borrow;

use rocksdb::{AsColumnFamilyRef, DBPinnableSlice, Error, ReadOptions};

use super::Transaction;
use super::family::{Bytes, Family};
use super::pending::ReadError;

type Value = Result<Option<Vec<u8>>, Error>;
type Pinned<'a> = Result<Option<DBPinnableSlice<'a>>, Error>;

enum Found<'a> {
    Stored(DBPinnableSlice<'a>),
    Written(Bytes),
}

/// A point read sees all earlier writes of the batch.
impl<'a> Transaction<'a> {
    /// Reads a key of the family `default`.
    pub fn get<K: AsRef<[u8]>>(&self, key: K) -> Value {
        self.get_cf(self.batch.default().handle, key)
    }

    /// Reads a key of a family.
    pub fn get_cf<K: AsRef<[u8]>>(&self, cf: &impl AsColumnFamilyRef, key: K) -> Value {
        Ok(self.find(self.batch.family(cf)?, key.as_ref())?.map(|found| match found {
            Found::Stored(value) => value.to_vec(),
            Found::Written(value) => value.to_vec(),
        }))
    }

    /// Reads a key of `default`, without copying a stored value.
    pub fn get_pinned<K: AsRef<[u8]>>(&self, key: K) -> Pinned<'_> {
        self.get_pinned_cf(self.batch.default().handle, key)
    }

    /// Reads a key of a family, without copying a stored value.
    pub fn get_pinned_cf<K: AsRef<[u8]>>(&self, cf: &impl AsColumnFamilyRef, key: K) -> Pinned<'_> {
        match self.find(self.batch.family(cf)?, key.as_ref())? {
            Some(Found::Stored(value)) => Ok(Some(value)),
            Some(Found::Written(value)) => {
                self.batch.database.schema.scratch.pin(&value).map_err(|error| self.batch.fail(error))
            }
            None => Ok(None),
        }
    }

    /// Reads several keys of `default`.
    pub fn multi_get<K: AsRef<[u8]>, I: IntoIterator<Item = K>>(&self, keys: I) -> Vec<Value> {
        keys.into_iter().map(|key| self.get(key)).collect()
    }

    /// Reads keys of several families.
    pub fn multi_get_cf<'b, K, I, W>(&self, keys: I) -> Vec<Value>
    where
        K: AsRef<[u8]>,
        I: IntoIterator<Item = (&'b W, K)>,
        W: 'b + AsColumnFamilyRef,
    {
        keys.into_iter().map(|(cf, key)| self.get_cf(cf, key)).collect()
    }

    fn find(&self, family: &Family<'a>, key: &[u8]) -> Result<Option<Found<'a>>, Error> {
        let mut pending = self.batch.pending();
        let found = match pending.latest(family, key) {
            Some(id) => pending.value(family, id).map(|value| value.map(Found::Written)),
            None => {
                let stored = family.database.db.get_pinned_cf(family.handle, key);
                stored.map(|value| value.map(Found::Stored)).map_err(ReadError::Stored)
            }
        };
        found.map_err(|error| match error {
            ReadError::Stored(error) => self.batch.fail(error),
            // The command can roll its operand back.
            ReadError::Operator(error) => error,
        })
    }
}

/// RocksDB's other point reads. Nothing else writes, so they lock nothing. They ignore their options, most of
/// which would let nodes read differently.
impl Transaction<'_> {
    /// The same as [`get`](Self::get).
    pub fn get_opt<K: AsRef<[u8]>>(&self, key: K, _: impl Borrow<ReadOptions>) -> Value {
        self.get(key)
    }

    /// The same as [`get_cf`](Self::get_cf).
    pub fn get_cf_opt<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _: impl Borrow<ReadOptions>,
    ) -> Value {
        self.get_cf(cf, key)
    }

    /// The same as [`get`](Self::get).
    pub fn get_for_update<K: AsRef<[u8]>>(&self, key: K, _exclusive: bool) -> Value {
        self.get(key)
    }

    /// The same as [`get`](Self::get).
    pub fn get_for_update_opt<K: AsRef<[u8]>>(&self, key: K, _exclusive: bool, _: &ReadOptions) -> Value {
        self.get(key)
    }

    /// The same as [`get_cf`](Self::get_cf).
    pub fn get_for_update_cf<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _exclusive: bool,
    ) -> Value {
        self.get_cf(cf, key)
    }

    /// The same as [`get_cf`](Self::get_cf).
    pub fn get_for_update_cf_opt<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _exclusive: bool,
        _: &ReadOptions,
    ) -> Value {
        self.get_cf(cf, key)
    }

    /// The same as [`get_pinned`](Self::get_pinned).
    pub fn get_pinned_opt<K: AsRef<[u8]>>(&self, key: K, _: impl Borrow<ReadOptions>) -> Pinned<'_> {
        self.get_pinned(key)
    }

    /// The same as [`get_pinned_cf`](Self::get_pinned_cf).
    pub fn get_pinned_cf_opt<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _: impl Borrow<ReadOptions>,
    ) -> Pinned<'_> {
        self.get_pinned_cf(cf, key)
    }

    /// The same as [`get_pinned`](Self::get_pinned).
    pub fn get_pinned_for_update<K: AsRef<[u8]>>(&self, key: K, _exclusive: bool) -> Pinned<'_> {
        self.get_pinned(key)
    }

    /// The same as [`get_pinned`](Self::get_pinned).
    pub fn get_pinned_for_update_opt<K: AsRef<[u8]>>(
        &self,
        key: K,
        _exclusive: bool,
        _: &ReadOptions,
    ) -> Pinned<'_> {
        self.get_pinned(key)
    }

    /// The same as [`get_pinned_cf`](Self::get_pinned_cf).
    pub fn get_pinned_for_update_cf<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _exclusive: bool,
    ) -> Pinned<'_> {
        self.get_pinned_cf(cf, key)
    }

    /// The same as [`get_pinned_cf`](Self::get_pinned_cf).
    pub fn get_pinned_for_update_cf_opt<K: AsRef<[u8]>>(
        &self,
        cf: &impl AsColumnFamilyRef,
        key: K,
        _exclusive: bool,
        _: &ReadOptions,
    ) -> Pinned<'_> {
        self.get_pinned_cf(cf, key)
    }

    /// The same as [`multi_get`](Self::multi_get).
    pub fn multi_get_opt<K: AsRef<[u8]>, I: IntoIterator<Item = K>>(
        &self,
        keys: I,
        _: impl Borrow<ReadOptions>,
    ) -> Vec<Value> {
        self.multi_get(keys)
    }

    /// The same as [`multi_get_cf`](Self::multi_get_cf).
    pub fn multi_get_cf_opt<'b, K, I, W>(&self, keys: I, _: impl Borrow<ReadOptions>) -> Vec<Value>
    where
        K: AsRef<[u8]>,
        I: IntoIterator<Item = (&'b W, K)>,
        W: 'b + AsColumnFamilyRef,
    {
        self.multi_get_cf(keys)
    }
}

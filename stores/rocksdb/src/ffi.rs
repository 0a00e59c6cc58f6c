//! The calls of RocksDB's C interface that the `rocksdb` crate does not wrap. All unsafe code is here.

#![expect(unsafe_code)]

use std::any::{Any, TypeId};
use std::ffi::{CStr, c_char};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{ptr, slice};

use librocksdb_sys as sys;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB, Options};

use crate::application::Db;

/// Calls `DB::VerifyChecksum`, which reads the tables one at a time. Returns RocksDB's status as the error.
pub(crate) fn verify_tables(db: &DB) -> Result<(), String> {
    let mut error = ptr::null_mut();
    // SAFETY: `db` stays open during the call, which leaves `error` null or sets it to a C string for us to
    // free.
    unsafe {
        sys::rocksdb_verify_checksum(db.as_raw_ptr(), &raw mut error);
        take_status(error)
    }
}

pub(crate) fn max_open_files(options: &Options) -> i32 {
    // SAFETY: the call only reads `options`.
    unsafe { sys::rocksdb_options_get_max_open_files(options.as_raw_ptr()) }
}

/// The options of a family for which the C interface has getters.
pub(crate) struct FamilyValues {
    pub(crate) compaction_style: i32,
    pub(crate) disable_auto_compactions: bool,
    pub(crate) enable_blob_gc: bool,
    pub(crate) scan_flush_trigger: u32,
    pub(crate) target_file_size_base: u64,
}

pub(crate) fn family_values(options: &Options) -> FamilyValues {
    // SAFETY: the calls only read `options`.
    unsafe {
        let options = options.as_raw_ptr();
        FamilyValues {
            compaction_style: sys::rocksdb_options_get_compaction_style(options),
            disable_auto_compactions: sys::rocksdb_options_get_disable_auto_compactions(options) != 0,
            enable_blob_gc: sys::rocksdb_options_get_enable_blob_gc(options) != 0,
            scan_flush_trigger: sys::rocksdb_options_get_memtable_op_scan_flush_trigger(options),
            target_file_size_base: sys::rocksdb_options_get_target_file_size_base(options),
        }
    }
}

/// `rocksdb` reveals the pointer of only its type `DB`, which its feature `multi-threaded-cf` makes another
/// type than [`Db`].
pub(crate) fn can_set_max_open_files() -> bool {
    TypeId::of::<Db>() == TypeId::of::<DB>()
}

/// Changes the bound of an open database if it [can](can_set_max_open_files), which closes the unused tables
/// above it. `count` must exceed 10.
pub(crate) fn set_max_open_files(db: &Db, count: i32) -> Result<(), String> {
    let Some(db) = (db as &dyn Any).downcast_ref::<DB>() else { return Ok(()) };
    let digits = format!("{count}\0");
    let (key, value) = (c"max_open_files".as_ptr(), digits.as_ptr().cast());
    let mut error = ptr::null_mut();
    // SAFETY: `db` and both C strings outlive the call, which leaves `error` null or sets it to a C string
    // for us to free.
    unsafe {
        sys::rocksdb_set_db_options(db.as_raw_ptr(), 1, &raw const key, &raw const value, &raw mut error);
        take_status(error)
    }
}

/// The number by which a write batch names the family.
pub(crate) fn family_id(family: &ColumnFamily) -> u32 {
    // SAFETY: the handle is valid while it is borrowed.
    unsafe { sys::rocksdb_column_family_handle_get_id(family.inner()) }
}

/// A `WriteBatchWithIndex` of one family, which finds keys with the family's comparator and runs its merge
/// operator. It copies keys and values.
pub(crate) struct IndexedBatch<'a> {
    raw: Mutex<Raw>,
    family: &'a ColumnFamily,
    options: &'a Options,
}

struct Raw(*mut sys::rocksdb_writebatch_wi_t);

// SAFETY: the batch has no state that belongs to a thread.
unsafe impl Send for Raw {}

impl<'a> IndexedBatch<'a> {
    pub(crate) fn new(family: &'a ColumnFamily, options: &'a Options) -> Self {
        // SAFETY: the call has no precondition.
        let raw = unsafe { sys::rocksdb_writebatch_wi_create(0, 1) };
        Self { raw: Mutex::new(Raw(raw)), family, options }
    }

    pub(crate) fn put(&self, key: &[u8], value: &[u8]) {
        let [key_at, value_at] = [key, value].map(|bytes| bytes.as_ptr().cast());
        let family = self.family.inner();
        // SAFETY: the batch, the handle and both slices are valid.
        unsafe {
            sys::rocksdb_writebatch_wi_put_cf(self.lock().0, family, key_at, key.len(), value_at, value.len())
        }
    }

    pub(crate) fn merge(&self, key: &[u8], value: &[u8]) {
        let [key_at, value_at] = [key, value].map(|bytes| bytes.as_ptr().cast());
        let family = self.family.inner();
        // SAFETY: as in `put`.
        unsafe {
            sys::rocksdb_writebatch_wi_merge_cf(
                self.lock().0,
                family,
                key_at,
                key.len(),
                value_at,
                value.len(),
            )
        }
    }

    pub(crate) fn delete(&self, key: &[u8]) {
        // SAFETY: as in `put`.
        unsafe {
            sys::rocksdb_writebatch_wi_delete_cf(
                self.lock().0,
                self.family.inner(),
                key.as_ptr().cast(),
                key.len(),
            )
        }
    }

    /// Returns RocksDB's status as the error. Where `malloc(0)` is null, an empty value is `None`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Arc<[u8]>>, String> {
        let mut len = 0;
        let mut error = ptr::null_mut();
        // SAFETY: all arguments are valid. The call returns null or `len` bytes for us to free, and sets
        // `error` likewise.
        unsafe {
            let value = sys::rocksdb_writebatch_wi_get_from_batch_cf(
                self.lock().0,
                self.options.as_raw_ptr(),
                self.family.inner(),
                key.as_ptr().cast(),
                key.len(),
                &raw mut len,
                &raw mut error,
            );
            let copy = (!value.is_null()).then(|| slice::from_raw_parts(value.cast::<u8>(), len).into());
            sys::rocksdb_free(value.cast());
            take_status(error).map(|()| copy)
        }
    }

    fn lock(&self) -> MutexGuard<'_, Raw> {
        self.raw.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // SAFETY: `self` owns the batch.
        unsafe { sys::rocksdb_writebatch_wi_destroy(self.0) }
    }
}

/// # Safety
///
/// `error` is null, or a C string that RocksDB has given to the caller.
unsafe fn take_status(error: *mut c_char) -> Result<(), String> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: see above.
    unsafe {
        let status = CStr::from_ptr(error).to_string_lossy().into_owned();
        sys::rocksdb_free(error.cast());
        Err(status)
    }
}

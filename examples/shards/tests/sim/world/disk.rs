//! A database file that loses its unsynced writes in a crash.

use std::sync::{Arc, Mutex};

use super::lock;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk(Arc<Mutex<Images>>);

#[derive(Debug, Default)]
struct Images {
    current: Vec<u8>,
    synced: Vec<u8>,
}

impl Disk {
    /// A copy as of the last fsync, which the crashed process cannot write to.
    pub(super) fn after_power_loss(&self) -> Self {
        let synced = lock(&self.0).synced.clone();
        Self(Arc::new(Mutex::new(Images { current: synced.clone(), synced })))
    }
}

impl redb::StorageBackend for Disk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(lock(&self.0).current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        out.copy_from_slice(&lock(&self.0).current[offset as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        // `Vec::resize` is slow in debug builds.
        let current = &mut lock(&self.0).current;
        current.truncate(len as usize);
        current.append(&mut vec![0; len as usize - current.len()]);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let Images { current, synced } = &mut *lock(&self.0);
        synced.clone_from(current);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        lock(&self.0).current[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

//! Releases file locks explicitly.

use std::any::Any;
use std::fs::File;

/// Holds a lock. If that is a [`File`] or an `Option` of one, dropping the guard unlocks it.
///
/// Closing the file is not enough: a child process that another thread is spawning shares the descriptor
/// until it executes its program.
#[derive(Debug)]
pub struct LockGuard<L: Any>(pub L);

impl<L: Any> Drop for LockGuard<L> {
    fn drop(&mut self) {
        let lock: &dyn Any = &self.0;
        if let Some(file) =
            lock.downcast_ref::<File>().or_else(|| lock.downcast_ref::<Option<File>>()?.as_ref())
        {
            // If this fails, closing the last descriptor releases the lock.
            let _ = file.unlock();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_although_its_descriptor_is_shared() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let guards: [fn(File) -> Box<dyn Any>; 2] =
            [|file| Box::new(LockGuard(file)), |file| Box::new(LockGuard(Some(file)))];
        for guard in guards {
            let locked = file.reopen().unwrap();
            locked.try_lock().unwrap();
            let (_shared, guard) = (locked.try_clone().unwrap(), guard(locked));
            assert!(file.reopen().unwrap().try_lock().is_err());
            drop(guard);
            file.reopen().unwrap().try_lock().unwrap();
        }
    }
}

//! Stores on a journal with a page cache, each with one bug that only a crash, a failed fsync or a race
//! shows.

mod log;
mod state;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// A simulated file of records. Clones share it.
#[derive(Clone)]
struct Journal<T>(Arc<Mutex<File<T>>>);

/// `None` is a torn record.
type Records<T> = Vec<Option<Arc<T>>>;

struct File<T> {
    cached: Records<T>,
    synced: Records<T>,
    /// The next fsync writes the records from this one on.
    dirty_from: usize,
    /// The number of operations before a failure, and whether that lasts.
    failure: Option<(u64, bool)>,
    images: Option<Vec<Journal<T>>>,
    is_corrupt: bool,
}

impl<T> Journal<T> {
    fn of(records: Records<T>) -> Self {
        let (cached, dirty_from) = (records.clone(), records.len());
        Self(Arc::new(Mutex::new(File {
            cached,
            synced: records,
            dirty_from,
            failure: None,
            images: None,
            is_corrupt: false,
        })))
    }

    fn file(&self) -> MutexGuard<'_, File<T>> {
        self.0.lock().unwrap()
    }

    /// The records before the first torn one.
    fn read(&self) -> Vec<Arc<T>> {
        self.file().cached.iter().map_while(Clone::clone).collect()
    }

    fn append(&self, record: T) -> io::Result<()> {
        self.begin()?;
        self.file().cached.push(Some(record.into()));
        Ok(())
    }

    fn truncate(&self, len: usize) {
        let mut file = self.file();
        file.cached.truncate(len);
        file.dirty_from = file.dirty_from.min(len);
    }

    /// As on Linux, a failed fsync marks its records clean, so the next one succeeds without them.
    fn fsync(&self) -> io::Result<()> {
        let (result, file) = (self.begin(), &mut *self.file());
        if result.is_ok() {
            file.synced.resize(file.dirty_from, None);
            file.synced.extend_from_slice(&file.cached[file.dirty_from..]);
        }
        file.dirty_from = file.cached.len();
        result
    }

    /// Records the images of a power loss, a kill and a torn write, and counts an operation.
    fn begin(&self) -> io::Result<()> {
        let File { cached, synced, dirty_from, failure, images, .. } = &mut *self.file();
        if let Some(images) = images {
            images.push(Self::of(synced.clone()));
            if *dirty_from < cached.len() {
                let (killed, mut torn) = (Self::of(synced.clone()), cached.clone());
                killed.file().cached = cached.clone();
                killed.file().dirty_from = *dirty_from;
                torn[*dirty_from] = None;
                images.extend([killed, Self::of(torn)]);
            }
        }
        match failure {
            Some((0, _)) => {
                failure.take_if(|(_, lasts)| !*lasts);
                return Err(io::Error::other("injected disk failure"));
            }
            Some((operations, _)) => *operations -= 1,
            None => {}
        }
        Ok(())
    }
}

/// The methods that the factories of logs and state machines share.
macro_rules! journal_faults {
    () => {
        fn disk(&self) -> Self::Disk {
            Journal::of(Vec::new())
        }

        fn crashed(&self, disk: &Self::Disk) -> Option<Self::Disk> {
            Some(Journal::of(disk.file().synced.clone()))
        }

        fn loses_unsynced_data(&self) -> bool {
            true
        }

        fn crashes(&self, disk: &Self::Disk) -> Vec<Self::Disk> {
            disk.file().images.replace(Vec::new()).unwrap_or_default()
        }

        fn fail_after(&self, disk: &Self::Disk, operations: u64) -> bool {
            disk.file().failure = Some((operations, true));
            true
        }

        fn fail_once(&self, disk: &Self::Disk, operations: u64) -> bool {
            disk.file().failure = Some((operations, false));
            true
        }
    };
}
use journal_faults;

/// Defines a test for each bug, which the given check must catch.
macro_rules! catches {
    ($($test:ident: $bug:expr => $check:expr;)+) => {$(
        #[test]
        fn $test() {
            crate::assert_report_blames(&run_suite($bug), $bug, $check);
        }
    )+};
}
use catches;

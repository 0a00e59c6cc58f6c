//! Runs one life of a process on the supplied disk, and records a crash point before each of its fsyncs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};

use openconsensus_tests::disk::Disk;
use openconsensus_tests::disk::tree::Tree;

thread_local! {
    /// Of the life that this thread records. The store's threads read it at their fsyncs.
    static ACKNOWLEDGED: RefCell<Arc<Mutex<Acknowledged>>> = RefCell::default();
}

/// What a process has acknowledged: the highest value of each counter, such as its last log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Acknowledged(BTreeMap<String, u64>);

impl Acknowledged {
    pub(super) fn get(&self, counter: &str) -> u64 {
        self.0.get(counter).copied().unwrap_or(0)
    }

    /// Fails if `found` is less than what was acknowledged.
    pub(super) fn check(&self, counter: &str, found: u64) -> io::Result<()> {
        let value = self.get(counter);
        super::ensure(value <= found, format!("{counter} {value} was acknowledged, but {found} is found"))
    }
}

/// Records that `counter` has durably reached `value`.
pub(super) fn acknowledge(counter: &str, value: u64) {
    ACKNOWLEDGED.with_borrow(|all| {
        let mut all = all.lock().unwrap();
        let highest = all.get(counter).max(value);
        all.0.insert(counter.into(), highest);
    });
}

/// A moment at which the process may be killed or the power may fail.
pub(super) struct Point {
    pub(super) disk: Tree,
    pub(super) acknowledged: Acknowledged,
    /// The path that the process is about to fsync, or `None` after its exit.
    pub(super) next_fsync: Option<PathBuf>,
}

/// Runs `life` on `disk`, after earlier lives have `acknowledged` this much.
pub(super) fn record(
    disk: Tree,
    acknowledged: Acknowledged,
    life: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<Vec<Point>> {
    let acknowledged = Arc::new(Mutex::new(acknowledged));
    ACKNOWLEDGED.set(acknowledged.clone());
    let point = move |disk, next_fsync| Point {
        disk,
        acknowledged: acknowledged.lock().unwrap().clone(),
        next_fsync,
    };
    let (sender, points) = mpsc::channel();
    let observe = {
        let point = point.clone();
        move |disk: &Tree, path| drop(sender.send(point(disk.clone(), Some(path))))
    };
    let left = Disk::record(disk, observe, life)?;
    Ok(points.try_iter().chain([point(left, None)]).collect())
}

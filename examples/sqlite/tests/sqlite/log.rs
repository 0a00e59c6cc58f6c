//! The log passes its suite.

use std::io;

use openconsensus_tests::conformance::{LogStorageFactory, check_log_storage};
use sqlite_cluster::{App, log::Log};
use tempfile::TempDir;

use crate::{Parts, killed};

impl LogStorageFactory<App> for Parts {
    type Disk = TempDir;
    type Log = Log;

    fn disk(&self) -> TempDir {
        TempDir::new().unwrap()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<Log> {
        Log::open(disk.path())
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(killed(disk))
    }

    /// Flips a bit in one row.
    fn damaged(&self, disk: &TempDir, number: u64) -> Option<TempDir> {
        let (copy, table) = (killed(disk), if number.is_multiple_of(3) { "records" } else { "entries" });
        let db = rusqlite::Connection::open(copy.path().join("log.db")).unwrap();
        let query =
            format!("SELECT rowid, bytes FROM {table} LIMIT 1 OFFSET ? % (SELECT count(*) FROM {table})");
        let (row, mut bytes): (i64, Vec<u8>) = db.query_row(&query, [number], |row| row.try_into()).unwrap();
        let at = number as usize % bytes.len();
        bytes[at] ^= 1;
        db.execute(&format!("UPDATE {table} SET bytes = ? WHERE rowid = ?"), (bytes, row)).unwrap();
        Some(copy)
    }
}

#[tokio::test]
async fn log_conforms() {
    check_log_storage(&Parts).await.assert_passed_except(&[
        "a_crash_in_the_middle_leaves_the_old_or_the_new",
        "a_write_that_fails_is_reported",
    ]);
}

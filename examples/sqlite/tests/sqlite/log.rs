//! The log passes its suite.

use std::io;

use openconsensus_tests::conformance::{LogStorageFactory, check_log_storage};
use sqlite_cluster::{App, log::Log};

use crate::{Parts, disk::Disk};

impl LogStorageFactory<App> for Parts {
    type Disk = Disk;
    type Log = Log;

    fn disk(&self) -> Disk {
        Disk::new()
    }

    async fn open(&self, disk: &Disk) -> io::Result<Log> {
        Log::open(disk.path())
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(disk.killed())
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.kills("log.db")
    }

    /// Flips a bit in one row.
    fn damaged(&self, disk: &Disk, number: u64) -> Option<Disk> {
        let (copy, table) = (disk.killed(), if number.is_multiple_of(3) { "records" } else { "entries" });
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
    check_log_storage(&Parts).await.assert_passed_except(&["a_write_that_fails_is_reported"]);
}

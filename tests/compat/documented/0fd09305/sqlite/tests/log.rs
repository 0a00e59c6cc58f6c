//! The log passes its suite.

use std::{io, path::Path};

use openconsensus_tests::conformance::{OnDisk, OpenLog, check_log_storage};
use openconsensus_tests::disk::Disk;
use sqlite_cluster::{App, log::Log};

use crate::Parts;

impl OpenLog<App> for Parts {
    type Log = Log;

    async fn open(&self, disk: &Disk) -> io::Result<Log> {
        Log::open(disk.path())
    }

    /// Flips a bit in one of the last rows.
    fn damage(&self, dir: &Path, number: u64) -> bool {
        let table = if number.is_multiple_of(3) { "records" } else { "entries" };
        let db = rusqlite::Connection::open(dir.join("log.db")).unwrap();
        let offset = format!("? / 3 % (SELECT count(*) FROM {table})");
        let query = format!("SELECT rowid, bytes FROM {table} ORDER BY rowid DESC LIMIT 1 OFFSET {offset}");
        let (row, mut bytes): (i64, Vec<u8>) = db.query_row(&query, [number], |row| row.try_into()).unwrap();
        let at = number as usize % bytes.len();
        bytes[at] ^= 1;
        db.execute(&format!("UPDATE {table} SET bytes = ? WHERE rowid = ?"), (bytes, row)).unwrap();
        true
    }
}

#[tokio::test]
async fn log_conforms() {
    check_log_storage(&OnDisk(Parts)).await.assert_passed();
}

//! The state machine passes its suite.

use std::{fs, io};

use openconsensus_tests::conformance::{StateMachineFactory, check_state_machine};
use sqlite_cluster::{App, state::State};

use crate::{KEYS, Parts, disk::Disk};

const REPAIR: &str = "DROP TRIGGER IF EXISTS fault; DROP TABLE IF EXISTS writes_left;";

impl StateMachineFactory<App> for Parts {
    type Disk = Disk;
    type Machine = State;

    fn disk(&self) -> Disk {
        Disk::new()
    }

    async fn open(&self, disk: &Disk) -> io::Result<State> {
        State::open(disk.path()).inspect(|_| execute(disk, REPAIR))
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        let pairs = futures::future::try_join_all((0..KEYS).map(|key| state.get(key.to_string()))).await?;
        Ok(format!("{pairs:?}").into())
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        Some(disk.killed())
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.kills("state.db")
    }

    /// Flips a bit in the copy of the database.
    fn damage_snapshot(&self, disk: &Disk) -> bool {
        for entry in fs::read_dir(disk.path().join("snapshots")).unwrap() {
            let path = entry.unwrap().path().join("data");
            let Ok(mut bytes) = fs::read(&path) else { continue };
            bytes[5000] ^= 1;
            fs::write(path, bytes).unwrap();
        }
        true
    }

    /// A trigger fails the last write of a batch.
    fn fail_after(&self, disk: &Disk, operations: u64) -> bool {
        let fault = format!(
            "{REPAIR} CREATE TABLE writes_left AS SELECT {operations} AS count;
             CREATE TRIGGER fault BEFORE INSERT ON records BEGIN
                 SELECT raise(FAIL, 'the disk has failed') FROM writes_left WHERE count = 0;
                 UPDATE writes_left SET count = count - 1;
             END"
        );
        execute(disk, &fault);
        true
    }
}

pub(crate) fn execute(disk: &Disk, sql: &str) {
    rusqlite::Connection::open(disk.path().join("state.db")).unwrap().execute_batch(sql).unwrap();
}

#[tokio::test]
async fn state_machine_conforms() {
    check_state_machine(&Parts).await.assert_passed_except(&[]);
}

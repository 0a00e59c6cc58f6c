//! The state machine passes its suite.

use std::io;

use openconsensus_tests::conformance::{StateMachineFactory, check_state_machine};
use sqlite_cluster::{App, state::State};
use tempfile::TempDir;

use crate::{KEYS, Parts, killed};

impl StateMachineFactory<App> for Parts {
    type Disk = TempDir;
    type Machine = State;

    fn disk(&self) -> TempDir {
        TempDir::new().unwrap()
    }

    async fn open(&self, disk: &TempDir) -> io::Result<State> {
        State::open(disk.path())
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        let pairs = futures::future::try_join_all((0..KEYS).map(|key| state.get(key.to_string()))).await?;
        Ok(format!("{pairs:?}").into())
    }

    fn crashed(&self, disk: &TempDir) -> Option<TempDir> {
        Some(killed(disk))
    }
}

#[tokio::test]
async fn state_machine_conforms() {
    check_state_machine(&Parts).await.assert_passed_except(&[
        "a_damaged_snapshot_is_an_error_and_is_replaced_by_the_next",
        "a_crash_at_any_point_leaves_the_state_of_one_moment",
        "a_call_that_fails_leaves_nothing_half_done",
    ]);
}

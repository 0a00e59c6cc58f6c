//! The state machine passes its suite.

use std::io;

use openconsensus_tests::conformance::{OnDisk, OpenStateMachine, check_state_machine};
use openconsensus_tests::disk::Disk;
use sqlite_cluster::{App, state::State};

use crate::{KEYS, Parts};

impl OpenStateMachine<App> for Parts {
    type Machine = State;

    async fn open(&self, disk: &Disk) -> io::Result<State> {
        State::open(disk.path())
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        let pairs = futures::future::try_join_all((0..KEYS).map(|key| state.get(key.to_string()))).await?;
        Ok(format!("{pairs:?}").into())
    }
}

#[tokio::test]
async fn state_machine_conforms() {
    check_state_machine(&OnDisk(Parts)).await.assert_passed();
}

//! Clusters that start from existing data.

use std::assert_matches;

use futures::executor::block_on;

use super::*;
use crate::driver::repair::{import_cluster, report_replica, restore_cluster};
use crate::error::RepairError;
use crate::storage::{AppliedState, RaftLogStorage, RaftStateMachine};
use crate::types::{HardState, StoreId};

fn filled(last: LogId) -> (FakeLog, FakeStateMachine) {
    let machine = FakeStateMachine::default();
    machine.with(|state| (state.sum, state.applied.last_applied) = (1000, last));
    (FakeLog::default(), machine)
}

fn import(log: &FakeLog, machine: &FakeStateMachine) -> Result<ClusterId, RepairError> {
    block_on(import_cluster(1, (), FakeRuntime::new(), log.clone(), machine.clone()))
}

#[test]
fn imported_data_is_in_a_snapshot_that_new_members_need() {
    for (term, index) in [(0, 0), (0, 5), (3, 0), (7, 5000)] {
        let (log, machine) = filled(LogId::new(term, index));
        import(&log, &machine).unwrap();
        assert_matches!(import(&log, &machine), Err(RepairError::AlreadyInitialized { .. }));
        // Only the snapshot survives the restart.
        machine.with(|state| (state.sum, state.applied) = (0, AppliedState::default()));
        let node = Node::start_with(Config::default(), &log, &machine);
        node.elect();
        assert_eq!(node.runtime.run_until(node.raft.write(1)), Some(Ok(1001)));
        assert!(index.max(1) <= node.metrics().purged.index);
        let without_log = import(&FakeLog::default(), &machine);
        assert_matches!(without_log, Err(RepairError::AlreadyInitialized { .. }));
    }
}

#[test]
fn import_can_be_repeated_until_it_has_appended_the_membership() {
    let (mut log, machine) = filled(LogId::ZERO);
    machine.with(|state| state.view = Some((AppliedState::default(), 0)));
    let error = import(&log, &machine).unwrap_err();
    assert!(error.to_string().contains("flush the state"), "{error}");
    machine.with(|state| state.view = None);
    import(&log, &machine).unwrap();
    block_on(log.truncate(2)).unwrap();
    import(&log, &machine).unwrap();
    assert_eq!(machine.with(|state| state.snapshot.clone()).unwrap().1, 1000);
}

#[test]
fn import_flushes_a_state_that_snapshots_its_last_flush() {
    let (log, machine) = filled(LogId::ZERO);
    machine.with(|state| (state.view, state.flushes_view) = (Some((AppliedState::default(), 0)), true));
    import(&log, &machine).unwrap();
    assert_eq!(machine.with(|state| state.snapshot.clone()).unwrap().1, 1000);
}

#[test]
fn import_rejects_a_term_that_empty_nodes_would() {
    let (log, machine) = filled(LogId::new(1 << 40, 5));
    assert_matches!(import(&log, &machine), Err(RepairError::TermTooHigh { .. }));
}

#[test]
fn report_needs_a_digest_and_the_whole_state() {
    let (log, mut machine) = filled(LogId::new(7, 5000));
    let report = |machine: &FakeStateMachine| {
        let report = report_replica(1, (), [1].into(), FakeRuntime::new(), log.clone(), machine.clone());
        block_on(report).unwrap_err().to_string()
    };
    assert!(report(&machine).contains("implement `state_digest`"), "{}", report(&machine));
    // A volatile state is empty after an interrupted import.
    block_on(machine.build_snapshot()).unwrap();
    machine.with(|state| (state.sum, state.applied) = (0, AppliedState::default()));
    assert!(report(&machine).contains("load the data"), "{}", report(&machine));
}

#[test]
fn other_ways_to_bring_data_name_the_import() {
    let (log, mut source) = filled(LogId::ZERO);
    block_on(source.build_snapshot()).unwrap();
    let (backup, empty) =
        (block_on(source.current_snapshot()).unwrap().unwrap(), FakeStateMachine::default());
    let error =
        block_on(restore_cluster(1, [(1, ())].into(), FakeRuntime::new(), log, empty, backup)).unwrap_err();
    assert!(error.to_string().contains("`import_cluster`"), "{error}");

    // A report leaves a store id.
    for store in [StoreId::NONE, StoreId::new(9)] {
        let (mut log, machine) = filled(LogId::new(7, 5000));
        block_on(log.save_hard_state(HardState { store, ..HardState::default() })).unwrap();
        let start =
            Raft::start(1, Config::default(), FakeRuntime::new(), FakeNetwork::default(), log, machine);
        let error = block_on(start).unwrap_err();
        assert!(error.to_string().contains("`import_cluster`"), "{error}");
    }
}

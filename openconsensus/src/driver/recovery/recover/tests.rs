//! Tests of the states that recovery repairs, and of those that it rejects.

use futures::executor::block_on;

use super::*;
use crate::driver::fakes::{FakeLog, FakeRuntime, FakeStateMachine, SnapshotFault, entries};
use crate::engine::ValidConfig;
use crate::engine::driving::{Recovery, Stored};
use crate::message::SnapshotMeta;
use crate::testing::U64;
use crate::types::{Entry, Membership};

fn at(term: u64, index: Index) -> LogId {
    LogId::new(term, index)
}

fn try_recover(log: &FakeLog, state_machine: &FakeStateMachine) -> Result<Recovered<U64>, StartError> {
    let (mut log, mut state_machine) = (log.clone(), state_machine.clone());
    block_on(async {
        let state = load(&mut log).await?;
        let found = recover(1, &FakeRuntime::new(), 1000, state, &mut log, &mut state_machine).await?;
        Ok(found.0)
    })
}

/// The text of the expected corruption error, which must include the remedy.
fn corruption_error(log: &FakeLog, state_machine: &FakeStateMachine) -> String {
    match try_recover(log, state_machine).unwrap_err() {
        StartError::Damaged(text) => {
            assert!(text.contains("replace the node, under a new id"), "{text}");
            text
        }
        other => panic!("expected `Damaged`: {other}"),
    }
}

fn state_machine(applied: LogId, snapshot: Option<LogId>) -> FakeStateMachine {
    let state_machine = FakeStateMachine::default();
    state_machine.with(|state| {
        state.applied.last_applied = applied;
        state.snapshot = snapshot.map(|last| {
            (
                SnapshotMeta {
                    last,
                    time: Default::default(),
                    membership: MembershipAt::default(),
                    size_bytes: Some(8),
                },
                last.index,
            )
        });
    });
    state_machine
}

/// A log with entries 1..4 of term 1, 4..6 of term 3, and 6..7 of term 4.
fn log() -> FakeLog {
    let log = FakeLog::default();
    for (term, range) in [(1, 1..4), (3, 4..6), (4, 6..7)] {
        log.add(&entries(term, range));
    }
    log
}

fn purged(log: FakeLog, upto: LogId) -> FakeLog {
    log.with(|state| {
        state.purged = upto;
        state.entries = state.entries.split_off(&(upto.index + 1));
    });
    log
}

#[test]
fn empty_stores_are_a_new_node() {
    let recovered = try_recover(&FakeLog::default(), &FakeStateMachine::default()).unwrap();
    assert_eq!(
        (recovered.purged, recovered.last, recovered.snapshot),
        (LogId::ZERO, LogId::ZERO, LogId::ZERO)
    );
    assert_eq!(recovered.applied, AppliedState::default());
    assert!(recovered.term_starts.is_empty());
}

#[test]
fn finds_term_starts_in_every_short_log() {
    // Seven entries after two purged ones. Each raises the term by 0, 1 or 2.
    for shape in 0..3_u64.pow(7) {
        let steps = (0..7).map(|position| shape / 3_u64.pow(position) % 3);
        let terms: Vec<u64> = steps
            .scan(1, |term, step| {
                *term += step;
                Some(*term)
            })
            .collect();
        let log = FakeLog::default();
        let mut expected: Vec<LogId> = Vec::new();
        for (term, index) in terms.iter().zip(3..) {
            log.add(&entries(*term, index..index + 1));
            if expected.last().is_none_or(|last| last.term != *term) {
                expected.push(at(*term, index));
            }
        }
        log.with(|state| state.purged = at(1, 2));
        let recovered = try_recover(&log, &state_machine(at(1, 2), None)).unwrap();
        assert_eq!(recovered.term_starts, expected, "{terms:?}");
    }
}

#[test]
fn finds_term_starts_with_few_reads() {
    // Terms start at random indexes, some of them adjacent.
    for (terms, seed) in [(1, 1), (2, 5), (7, 3), (40, 9), (40, 11), (200, 4)] {
        let mut state = seed;
        let mut random = move || {
            state = u64::wrapping_add(
                u64::wrapping_mul(state, 6_364_136_223_846_793_005),
                1_442_695_040_888_963_407,
            );
            state >> 33
        };
        let mut starts: std::collections::BTreeSet<Index> =
            (1..terms).map(|_| 3 + random() % 20_000).collect();
        starts.extend([3, 19_000, 19_001].into_iter().take(terms));
        let expected: Vec<LogId> = (1..).zip(&starts).map(|(term, index)| at(term, *index)).collect();
        let log = FakeLog::default();
        for (position, start) in expected.iter().enumerate() {
            let end = expected.get(position + 1).map_or(20_003, |next| next.index);
            log.add(&entries(start.term, start.index..end));
        }
        log.with(|state| state.purged = at(1, 2));
        let recovered =
            try_recover(&log, &state_machine(at(expected.last().unwrap().term, 20_002), None)).unwrap();
        assert_eq!(recovered.term_starts, expected);
        // Each term boundary costs one bisection.
        let (found, terms) = (log.with(|state| state.reads), expected.len());
        let halvings = (20_000 / terms).next_power_of_two().ilog2() as usize + 2;
        assert!(found <= 5 + terms * halvings, "{found} reads for {terms} terms");
    }
}

#[test]
fn finds_only_unapplied_memberships() {
    let log = log();
    let membership = |id| Membership::of_voters([(id, ())].into());
    log.with(|state| {
        for (index, id) in [(2, 1), (4, 2), (6, 3)] {
            let entry: &mut Entry<U64> = state.entries.get_mut(&index).unwrap();
            entry.payload = Payload::Membership(membership(id));
        }
    });
    let recovered = try_recover(&log, &state_machine(at(1, 2), None)).unwrap();
    assert_eq!(
        recovered.memberships,
        [
            MembershipAt { log_id: at(3, 4), membership: membership(2) },
            MembershipAt { log_id: at(4, 6), membership: membership(3) },
        ]
    );
}

#[test]
fn uses_and_validates_membership_index() {
    // The entries hold no memberships, so any that are found came from the storage's index.
    let known = |indexes: &[Index]| {
        // Longer than the prefix that recovery caches.
        let log = FakeLog::default();
        log.add(&entries(1, 1..LAST + 1));
        let memberships = indexes.iter().map(|index| MembershipAt {
            log_id: at(1, *index),
            membership: Membership::of_voters([(*index, ())].into()),
        });
        log.with(|state| state.known_memberships = Some(memberships.collect()));
        log
    };
    const LAST: Index = 3000;
    let applied = state_machine(at(1, 2), None);
    let recovered = try_recover(&known(&[3, 6]), &applied).unwrap();
    let found = recovered.memberships.iter().map(|membership| membership.log_id.index);
    assert_eq!(found.collect::<Vec<_>>(), [3, 6]);
    for wrong in [&[2, 4][..], &[4, 4], &[5, 4], &[4, LAST + 1]] {
        let text = corruption_error(&known(wrong), &applied);
        assert!(
            text.contains(&format!("among entries 3..{}, the log reader named entries {wrong:?}", LAST + 1)),
            "{text}"
        );
    }
}

#[test]
fn persistent_state_resumes_at_applied_index() {
    let recovered = try_recover(&purged(log(), at(1, 2)), &state_machine(at(3, 5), Some(at(1, 3)))).unwrap();
    assert_eq!((recovered.purged, recovered.last), (at(1, 2), at(4, 6)));
    assert_eq!((recovered.applied.last_applied, recovered.snapshot), (at(3, 5), at(1, 3)));
}

#[test]
fn volatile_state_is_restored_from_snapshot() {
    let state_machine = state_machine(LogId::ZERO, Some(at(3, 5)));
    let recovered = try_recover(&purged(log(), at(1, 2)), &state_machine).unwrap();
    assert_eq!((recovered.applied.last_applied, recovered.snapshot), (at(3, 5), at(3, 5)));
    assert_eq!(state_machine.with(|state| (state.applied.last_applied, state.sum)), (at(3, 5), 5));
}

#[test]
fn volatile_state_without_snapshot_replays_log() {
    let recovered = try_recover(&log(), &FakeStateMachine::default()).unwrap();
    assert_eq!(recovered.applied.last_applied, LogId::ZERO);
}

#[test]
fn commit_hint_beyond_log_is_preserved() {
    let log = log();
    log.with(|state| state.hard_state.commit = 100);
    assert_eq!(try_recover(&log, &FakeStateMachine::default()).unwrap().hard_state.commit, 100);
}

#[test]
fn short_log_is_reset_to_snapshot() {
    let log = log();
    let recovered = try_recover(&log, &state_machine(at(4, 9), Some(at(4, 9)))).unwrap();
    assert_eq!(log.calls(), ["purge 9(t4)"]);
    assert_eq!((recovered.purged, recovered.last), (at(4, 9), at(4, 9)));
    assert!(recovered.term_starts.is_empty() && recovered.memberships.is_empty());
}

#[test]
fn conflicting_log_is_reset_to_snapshot() {
    // The entries from 5 on were never committed, and another leader's snapshot has replaced them.
    let log = log();
    let recovered = try_recover(&log, &state_machine(at(4, 5), Some(at(4, 5)))).unwrap();
    assert_eq!(log.calls(), ["truncate 5", "purge 5(t4)"]);
    assert_eq!((recovered.purged, recovered.last), (at(4, 5), at(4, 5)));
}

#[test]
fn import_that_was_interrupted_or_overtaken_by_the_old_system_is_named() {
    let start = |purged: Option<LogId>, applied| {
        let (mut log, machine) = (FakeLog::default(), FakeStateMachine::default());
        let (store, cluster) = (crate::StoreId::new(1), crate::ClusterId::new(2));
        block_on(log.save_hard_state(crate::HardState {
            term: 4,
            store,
            cluster,
            ..crate::HardState::default()
        }))
        .unwrap();
        purged.into_iter().for_each(|upto| block_on(log.purge(upto)).unwrap());
        machine.with(|state| state.applied.last_applied = applied);
        plan(&log, &machine).unwrap_err().to_string()
    };
    assert!(start(None, at(3, 20)).contains("has not been imported"));
    assert!(start(Some(at(3, 20)), at(4, 21)).contains("the old system has since applied"));
}

/// What an embedder is told: whether to restore the snapshot, the calls of the log, and the engine's last and
/// applied entries.
fn plan(
    log: &FakeLog,
    state_machine: &FakeStateMachine,
) -> Result<(bool, Vec<String>, LogId, LogId), StartError> {
    let (applied, snapshot) = state_machine.with(|state| (state.applied.clone(), state.snapshot.clone()));
    let stored =
        Stored { log: block_on(load(&mut log.clone()))?, applied, snapshot: snapshot.map(|it| it.0) };
    let recovery = Recovery::plan(1, stored, |range| block_on(log.reader().read(range, 0)), || 7)?;
    let (restores, mut copy) = (recovery.restores_snapshot(), FakeLog::default());
    if let Some(write) = recovery.write() {
        write.hard_state.into_iter().for_each(|state| block_on(copy.save_hard_state(state)).unwrap());
        write.truncate.into_iter().for_each(|from| block_on(copy.truncate(from)).unwrap());
        write.purge.into_iter().for_each(|upto| block_on(copy.purge(upto)).unwrap());
    }
    let engine = recovery.start(ValidConfig::default(), crate::testing::start())?;
    Ok((restores, copy.calls(), engine.last(), engine.applied()))
}

#[test]
fn embedder_is_told_to_make_the_same_repairs() {
    let logs: [fn() -> FakeLog; 3] = [FakeLog::default, log, || purged(log(), at(1, 3))];
    let positions = [LogId::ZERO, at(1, 2), at(1, 3), at(2, 3), at(3, 5), at(4, 5), at(4, 6), at(4, 9)];
    for log in logs {
        for (applied, snapshot) in positions.into_iter().flat_map(|it| positions.map(|other| (it, other))) {
            let (log, machine) = (log(), state_machine(applied, Some(snapshot).filter(|it| 0 < it.index)));
            let told = plan(&log, &machine);
            let done = try_recover(&log, &machine).map(|recovered| {
                let restored = recovered.applied.last_applied;
                (restored != applied, log.calls(), recovered.last, restored)
            });
            assert_eq!(format!("{told:?}"), format!("{done:?}"), "applied {applied}, snapshot {snapshot}");
        }
    }
}

#[test]
fn embedder_is_told_of_a_log_that_its_reader_contradicts() {
    let faults: [(fn(&FakeLog), _); 2] = [
        (|log| log.with(|state| state.hole = Some(4)), "entry 4 is missing"),
        (|log| log.with(|state| state.claimed_last = Some(at(3, 6))), "reports 6(t3) as its last entry"),
    ];
    for (fault, expected) in faults {
        let log = log();
        fault(&log);
        let text = plan(&log, &FakeStateMachine::default()).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn rejects_state_ahead_of_log_without_snapshot() {
    for snapshot in [None, Some(at(4, 6))] {
        let text = corruption_error(&log(), &state_machine(at(4, 9), snapshot));
        assert!(text.contains("applied entries up to 9(t4), but the log ends with 6(t4)"), "{text}");
    }
}

#[test]
fn rejects_state_that_conflicts_with_log() {
    let text = corruption_error(&log(), &state_machine(at(2, 5), None));
    assert!(text.contains("applied entry 5(t2), but the log has 5(t3)"), "{text}");
    let text = corruption_error(&purged(log(), at(1, 3)), &state_machine(at(2, 3), Some(at(2, 3))));
    assert!(text.contains("applied entry 3(t2), but the log has 3(t1)"), "{text}");
}

#[test]
fn rejects_state_that_lacks_purged_entries() {
    let text = corruption_error(&purged(log(), at(3, 5)), &state_machine(at(1, 2), Some(at(1, 1))));
    assert!(text.contains("applied entries up to 2(t1) and the log begins after 5(t3)"), "{text}");
}

#[test]
fn rejects_snapshot_that_conflicts_with_state() {
    let text = corruption_error(&log(), &state_machine(at(3, 5), Some(at(2, 5))));
    assert!(text.contains("up to 5(t3), but its snapshot ends with 5(t2)"), "{text}");
}

#[test]
fn rejects_hard_state_older_than_log_or_state() {
    let log = log();
    log.with(|state| state.hard_state.term = 3);
    let text = corruption_error(&log, &FakeStateMachine::default());
    assert!(text.contains("the hard state is of term 3, but there is an entry 6(t4)"), "{text}");
    let state = state_machine(at(1, 2), Some(at(1, 2)));
    let text = try_recover(&FakeLog::default(), &state).unwrap_err().to_string();
    assert!(text.contains("`import_cluster` on one node") && !text.contains("corrupt"), "{text}");
    state.with(|state| state.applied.membership.membership = Membership::of_voters([(1, ())].into()));
    let text = corruption_error(&FakeLog::default(), &state);
    assert!(text.contains("the hard state is of term 0, but there is an entry 2(t1)"), "{text}");
}

#[test]
fn rejects_gap_in_log() {
    let log = log();
    for hole in [4, 5] {
        log.with(|state| state.hole = Some(hole));
        let text = corruption_error(&log, &FakeStateMachine::default());
        assert!(text.contains(&format!("entry {hole} is missing")), "{text}");
    }
}

#[test]
fn rejects_reader_that_contradicts_last_entry() {
    let log = log();
    log.with(|state| state.claimed_last = Some(at(5, 6)));
    log.with(|state| state.hard_state.term = 5);
    let text = corruption_error(&log, &FakeStateMachine::default());
    assert!(text.contains("reports 6(t5) as its last entry, but its reader returns 6(t4)"), "{text}");
}

fn with_corrupt_snapshot(applied: LogId, snapshot: LogId, fault: SnapshotFault) -> FakeStateMachine {
    let state_machine = state_machine(applied, Some(snapshot));
    state_machine.with(|state| {
        state.snapshot_fault = Some(fault);
    });
    state_machine
}

/// Such a snapshot serves only to be sent to peers, so losing it must not take the node out of its cluster.
#[test]
fn tolerates_corrupt_snapshot_covered_by_state() {
    for fault in [SnapshotFault::Open, SnapshotFault::Read] {
        let log = purged(log(), at(1, 2));
        let recovered = try_recover(&log, &with_corrupt_snapshot(at(3, 5), at(1, 3), fault)).unwrap();
        assert_eq!(recovered.applied.last_applied, at(3, 5));
        // If the snapshot can be opened, its corruption is detected only when it is sent.
        let found = if fault == SnapshotFault::Open { LogId::ZERO } else { at(1, 3) };
        assert_eq!(recovered.snapshot, found);
    }
}

#[test]
fn tolerates_corrupt_snapshot_covered_by_log() {
    let state_machine = with_corrupt_snapshot(LogId::ZERO, at(3, 5), SnapshotFault::Read);
    let recovered = try_recover(&log(), &state_machine).unwrap();
    assert_eq!((recovered.applied.last_applied, recovered.snapshot), (LogId::ZERO, LogId::ZERO));
}

/// A node that lost its only copy of the state must not start empty, and vote for candidates that lack
/// committed entries.
#[test]
fn rejects_corrupt_snapshot_if_data_is_lost() {
    let cases = [
        // The log has been purged beyond the applied state.
        (purged(log(), at(1, 2)), LogId::ZERO, at(1, 3), SnapshotFault::Read),
        // The snapshot was installed just before a crash. The log ends before it, or has a conflicting entry
        // at its index.
        (log(), LogId::ZERO, at(4, 9), SnapshotFault::Read),
        (log(), at(1, 3), at(4, 9), SnapshotFault::Read),
        (log(), LogId::ZERO, at(4, 5), SnapshotFault::Read),
        // The snapshot's index is unknown.
        (log(), LogId::ZERO, at(3, 5), SnapshotFault::Open),
        (purged(log(), at(3, 4)), at(1, 3), at(3, 5), SnapshotFault::Open),
    ];
    for (log, applied, snapshot, fault) in cases {
        let text = corruption_error(&log, &with_corrupt_snapshot(applied, snapshot, fault));
        assert!(text.contains("the snapshot file is corrupt"), "{text}");
        assert!(log.calls().is_empty(), "{:?}", log.calls());
    }
}

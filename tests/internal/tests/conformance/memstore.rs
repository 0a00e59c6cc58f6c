//! The in-memory stores.

use std::io;

use futures::FutureExt;
use futures::executor::block_on;
use openconsensus::{LogState, RaftLogStorage, RaftStateMachine};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_tests::conformance::{
    KvSamples, LogStorageFactory, Samples, StateMachineFactory, check_log_storage, check_state_machine,
    check_state_machine_only,
};

/// Implements `Samples<Kv>` for a factory.
macro_rules! kv_samples {
    ($factory:ty) => {
        impl Samples<Kv> for $factory {
            fn command(&self, number: u64, bytes: usize) -> Command {
                KvSamples.command(number, bytes)
            }

            fn node_id(&self, number: u64) -> u64 {
                KvSamples.node_id(number)
            }

            fn node(&self, number: u64) -> String {
                KvSamples.node(number)
            }
        }
    };
}
pub(crate) use kv_samples;

/// A deep copy of a log. Every write to a `MemLog` is durable at once, so this is also its crash image.
pub(crate) fn copy_of(log: &MemLog<Kv>) -> MemLog<Kv> {
    let LogState { hard_state, purged, .. } = log.state();
    let mut copy = MemLog::new();
    let copying = async {
        copy.load().await?;
        copy.purge(purged).await?;
        copy.append(log.entries(purged.index + 1..u64::MAX), 0).await?;
        copy.save_hard_state(hard_state).await
    };
    let copied = copying.now_or_never().expect("a log in memory completes at once");
    copied.expect("a valid log can be copied");
    copy
}

pub(crate) struct MemLogs;

kv_samples!(MemLogs);

impl LogStorageFactory<Kv> for MemLogs {
    type Disk = MemLog<Kv>;
    type Log = MemLog<Kv>;

    fn disk(&self) -> MemLog<Kv> {
        MemLog::new()
    }

    async fn open(&self, disk: &MemLog<Kv>) -> io::Result<MemLog<Kv>> {
        Ok(disk.clone())
    }

    fn crashed(&self, disk: &MemLog<Kv>) -> Option<MemLog<Kv>> {
        Some(copy_of(disk))
    }
}

#[test]
fn mem_log_conforms() {
    // An in-memory write is atomic, never fails, and cannot be corrupted.
    block_on(check_log_storage(&MemLogs)).assert_passed_except(&[
        "a_crash_in_the_middle_leaves_the_old_or_the_new",
        "a_write_that_fails_is_reported",
        "damage_is_an_error_and_never_an_empty_log",
    ]);
}

#[test]
fn passing_test_shows_what_is_untested() {
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    let output = test.args(["--exact", "memstore::mem_log_conforms"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    for gap in ["the loss of unsynced data", "whether a write that fails is reported"] {
        assert!(text.contains(&format!("the log storage suite has NOT TESTED {gap}")), "{text}");
    }
}

/// Creates persistent state machines whose durable state lags by `lag_entries`, or volatile ones for `None`.
pub(crate) struct MemStateMachines {
    pub(crate) lag_entries: Option<u64>,
}

kv_samples!(MemStateMachines);

/// The keys and values, in order.
pub(crate) fn contents(machine: &MemStateMachine) -> Vec<u8> {
    let mut contents = Vec::new();
    for (key, value) in machine.reader().scan(.., usize::MAX) {
        contents.extend(format!("{key} {} ", value.len()).into_bytes());
        contents.extend(value);
    }
    contents
}

impl StateMachineFactory<Kv> for MemStateMachines {
    type Disk = KvDisk;
    type Machine = MemStateMachine;

    fn disk(&self) -> KvDisk {
        KvDisk::new()
    }

    async fn open(&self, disk: &KvDisk) -> io::Result<MemStateMachine> {
        Ok(match self.lag_entries {
            None => MemStateMachine::volatile(disk),
            Some(entries) => MemStateMachine::persistent_with_lag(disk, entries),
        })
    }

    async fn contents(&self, machine: &mut MemStateMachine) -> io::Result<Vec<u8>> {
        Ok(contents(machine))
    }

    fn damage_snapshot(&self, disk: &KvDisk) -> bool {
        disk.damage_snapshot();
        true
    }
}

/// The checks that need crash images or failing writes, which `KvDisk` does not simulate.
const NEED_DISK_FAULTS: &[&str] = &[
    "a_crash_loses_no_snapshot",
    "a_crash_at_any_point_leaves_the_state_of_one_moment",
    "a_crash_while_a_snapshot_arrives_leaves_all_as_before",
    "a_call_that_fails_leaves_nothing_half_done",
];

#[test]
fn volatile_mem_state_machine_conforms() {
    block_on(check_state_machine(&MemStateMachines { lag_entries: None }))
        .assert_passed_except(NEED_DISK_FAULTS);
}

#[test]
fn persistent_mem_state_machine_conforms() {
    for entries in [0, 1, 17, 1000] {
        let report = block_on(check_state_machine(&MemStateMachines { lag_entries: Some(entries) }));
        report.assert_passed_except(NEED_DISK_FAULTS);
    }
}

/// Pairs each state machine with a log of 1,000 entries, and rejects a state beyond that.
struct ShortLogs;

kv_samples!(ShortLogs);

impl StateMachineFactory<Kv> for ShortLogs {
    type Disk = KvDisk;
    type Machine = MemStateMachine;

    fn disk(&self) -> KvDisk {
        KvDisk::new()
    }

    async fn open(&self, disk: &KvDisk) -> io::Result<MemStateMachine> {
        if 1000 < MemStateMachine::persistent(disk).applied_state().await?.last_applied.index {
            return Err(io::Error::other("the state is ahead of the log"));
        }
        Ok(MemStateMachine::persistent(disk))
    }

    async fn contents(&self, machine: &mut MemStateMachine) -> io::Result<Vec<u8>> {
        Ok(contents(machine))
    }
}

#[test]
fn report_says_what_a_short_log_leaves_untested() {
    for (check, gap) in [("a_long_batch", "a long batch"), ("stores_of_sessions", "thousands of sessions")] {
        let report = block_on(check_state_machine_only(&ShortLogs, check));
        assert!(report.failed().is_empty() && report.skipped().is_empty(), "{report}");
        assert!(report.untested().iter().any(|line| line.starts_with(gap)), "{report}");
    }
}

//! The suites pass a log and a state on LMDB, which maps its file and commits with `O_DSYNC` or `msync`.
//!
//! The stores block their caller, which a real node's must not.

mod database;
mod log;
mod state;

use std::io;

use futures::executor::block_on;
use heed::EnvFlags;
use openconsensus::TypeConfig;
use openconsensus_store_state::{FileSnapshots, sync_and_evict};
use openconsensus_tests::conformance::{
    OnDisk, OpenLog, OpenStateMachine, Samples, check_log_storage, check_log_storage_only,
    check_state_machine,
};
use openconsensus_tests::disk::Disk;

use database::Database;
use state::State;

openconsensus_tests::intercept_io!();

type Codec = openconsensus::PostcardCodec;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct App;

impl TypeConfig for App {
    /// A key and its new value.
    type Command = (u8, String);
    /// The length of the previous value.
    type Response = usize;
    type NodeId = u64;
    type Node = String;

    fn command_bytes((_, value): &(u8, String)) -> u64 {
        32 + value.len() as u64
    }
}

struct Parts {
    flags: EnvFlags,
    /// Whether it drops what a failed fsync has left in the page cache.
    evicts: bool,
}

fn on_disk(flags: EnvFlags) -> OnDisk<Parts> {
    OnDisk(Parts { flags, evicts: true })
}

impl Samples<App> for Parts {
    fn command(&self, number: u64, bytes: usize) -> (u8, String) {
        ((number % 20) as u8, number.to_string() + &".".repeat(bytes))
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}.invalid:7000")
    }
}

impl OpenLog<App> for Parts {
    type Log = Database;

    async fn open(&self, disk: &Disk) -> io::Result<Database> {
        if self.evicts {
            sync_and_evict(disk.path().join("data.mdb"))?;
        }
        Database::open(disk.path(), self.flags).map_err(io::Error::other)
    }
}

impl OpenStateMachine<App> for Parts {
    type Machine = State;

    async fn open(&self, disk: &Disk) -> io::Result<State> {
        let snapshots = FileSnapshots::open::<Codec>(disk.path().join("snapshots"))?;
        Ok(State { database: OpenLog::open(self, disk).await?, snapshots })
    }

    async fn contents(&self, state: &mut State) -> io::Result<Vec<u8>> {
        state.contents()
    }
}

#[test]
fn the_log_conforms_with_default_flags_and_with_a_writable_map() {
    for flags in [EnvFlags::empty(), EnvFlags::WRITE_MAP] {
        let report = block_on(check_log_storage(&on_disk(flags)));
        // LMDB has no checksums.
        report.assert_passed_except(&["damage_is_an_error_and_never_an_empty_log"]);
        assert_eq!(report.untested().len(), 1, "{report}");
    }
}

#[test]
fn the_state_conforms_with_default_flags() {
    block_on(check_state_machine(&on_disk(EnvFlags::empty()))).assert_passed_except(&[]);
}

#[test]
fn a_log_that_does_not_sync_its_meta_page_fails() {
    let check = "a_crash_loses_nothing_that_was_acknowledged";
    let report = block_on(check_log_storage_only(&on_disk(EnvFlags::NO_META_SYNC), check));
    assert_eq!(report.failed(), [check], "{report}");
}

#[test]
fn a_log_with_a_writable_map_that_trusts_the_page_cache_fails() {
    let check = "a_restart_after_an_io_error_finds_only_what_is_durable";
    let factory = OnDisk(Parts { flags: EnvFlags::WRITE_MAP, evicts: false });
    let report = block_on(check_log_storage_only(&factory, check));
    assert_eq!(report.failed(), [check], "{report}");
    assert!(report.to_string().contains("writable memory map"), "{report}");
}

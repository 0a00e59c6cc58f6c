//! The supplied logs and the state on redb pass their suites on the supplied disk. The other states run
//! theirs in their own crates.

use std::io;
use std::marker::PhantomData;

use futures::executor::block_on;
use openconsensus::PostcardCodec;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Options, RedbLog, RedbStateMachine};
use openconsensus_tests::conformance::{
    KvSamples, OnDisk, OpenLog, OpenStateMachine, Report, Samples, check_log_storage, check_state_machine,
};
use openconsensus_tests::disk::Disk;
use openconsensus_wal::WalOptions;

use super::stores::{Wal, identity};

type RedbState = RedbStateMachine<Kv, KvApplication>;

/// Opens the store that `T` selects.
pub(super) struct Parts<T>(pub(super) T);

impl<T> Samples<Kv> for Parts<T> {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        KvSamples.node(number)
    }
}

impl OpenLog<Kv> for Parts<WalOptions> {
    type Log = Wal;

    async fn open(&self, disk: &Disk) -> io::Result<Wal> {
        Ok(Wal::open(disk.path().join("log"), &identity(), &self.0)?)
    }
}

impl OpenLog<Kv> for Parts<PhantomData<RedbLog<Kv>>> {
    type Log = RedbLog<Kv>;

    async fn open(&self, disk: &Disk) -> io::Result<Self::Log> {
        Ok(RedbLog::open_with_codec(
            disk.path().join("log.redb"),
            &identity(),
            PostcardCodec,
            &Options::default(),
        )?)
    }
}

impl OpenStateMachine<Kv> for Parts<Options> {
    type Machine = RedbState;

    async fn open(&self, disk: &Disk) -> io::Result<RedbState> {
        let [state, snapshots] = ["state.redb", "snapshots"].map(|name| disk.path().join(name));
        Ok(RedbState::open_with_codec(state, snapshots, &identity(), KvApplication, PostcardCodec, &self.0)?)
    }

    async fn contents(&self, machine: &mut RedbState) -> io::Result<Vec<u8>> {
        let rows = KvReader::new(machine).scan(.., usize::MAX)?.into_iter();
        let parts = rows.flat_map(|(key, value)| [format!("{key} {} ", value.len()).into_bytes(), value]);
        Ok(parts.collect::<Vec<_>>().concat())
    }
}

/// The crates of the logs corrupt them, with knowledge of their formats.
pub(super) const CORRUPTION: &[&str] = &["damage_is_an_error_and_never_an_empty_log"];

/// Nothing else is untested, so the store has never refused to start.
#[track_caller]
pub(super) fn assert_complete(report: &Report, skipped: &[&str]) {
    report.assert_passed_except(skipped);
    assert_eq!(report.untested().len(), skipped.len(), "{report}");
}

#[test]
fn the_wal_conforms() {
    let options = WalOptions {
        segment_bytes: 64 << 10,
        group_bytes_max: 4 << 10,
        frame_bytes_max: 1 << 10,
        ..WalOptions::default()
    };
    assert_complete(&block_on(check_log_storage(&OnDisk(Parts(options)))), CORRUPTION);
}

#[test]
fn the_redb_log_conforms() {
    assert_complete(&block_on(check_log_storage(&OnDisk(Parts(PhantomData)))), CORRUPTION);
}

#[test]
fn the_redb_state_conforms() {
    let options = Options { state_sync_entries_max: 20, ..Options::default() };
    assert_complete(&block_on(check_state_machine(&OnDisk(Parts(options)))), &[]);
}

//! The wrappers that inject faults keep what the wrapped store offers.

use futures::executor::block_on;
use openconsensus::{Owner, PostcardCodec, RaftLogReader, RaftLogStorage};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::{FaultyLog, StoreFaults};
use openconsensus_wal::{Identity, WalLog, WalOptions};

#[test]
fn faulty_log_forwards_the_defaulted_methods() {
    let dir = tempfile::tempdir().unwrap();
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
    let wal = WalLog::<Kv, PostcardCodec>::open(dir.path(), &Identity::new("test", 1), &options).unwrap();
    let has_gauge = wal.free_space().is_some();
    let log = FaultyLog::new(wal, StoreFaults::new());
    let memberships = block_on(log.reader().memberships(1..1)).unwrap();
    assert_eq!(
        (log.owner(), log.command_guard().is_some(), log.free_space().is_some(), memberships),
        (Some(Owner::new("test", 1)), true, has_gauge, Some(Vec::new()))
    );
}

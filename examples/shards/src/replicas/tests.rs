//! Which replicas a host accepts, and how it keeps their logs separate.

use futures::executor::block_on;
use openconsensus::{Entries, Entry, LogId, LogTime, Payload, RaftLogReader};
use openconsensus_wal::{Identity, WalOptions};

use super::*;
use crate::directory::replica_id;
use crate::order::added_replica;

#[test]
fn log_directory_belongs_to_one_host_and_regions_purge_independently() {
    let dir = tempfile::tempdir().unwrap();
    let open = |host| {
        let dir = dir.path().join("log");
        HostLog::<Shard, PostcardCodec>::open(dir, &Identity::new("shards", host), &WalOptions::default())
    };
    let log = Arc::new(open(1).unwrap());
    let entry = |index| Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload: Payload::Blank };
    let mut logs = [7, 8].map(|group| block_on(Logs::open(&log, group)).unwrap());
    for log in &mut logs {
        block_on(log.append(Entries::from((1..=9).map(entry).collect::<Vec<_>>()), 0)).unwrap();
    }
    block_on(logs[0].purge(LogId::new(1, 5))).unwrap();
    let remaining = logs.each_mut().map(|log| block_on(log.reader().read(1..10, u64::MAX)).unwrap().len());
    assert_eq!(remaining, [0, 9], "a read from a purged index returns nothing");
    assert_eq!(block_on(logs[0].reader().read(6..10, u64::MAX)).unwrap().len(), 4);
    drop((logs, log));
    assert!(open(2).unwrap_err().to_string().contains('1'), "the directory belongs to host 1");
}

#[test]
fn invitation_is_rejected_for_removed_and_split_off_replicas() {
    let replicas = Replicas::new(Store::in_memory().unwrap(), MemLogs::default());
    let [first, second] = [10, 11].map(|number| added_replica(number, 3));
    assert!(replicas.invited(7, first));
    assert!(!replicas.invited(7, replica_id(21, 3)), "only a split may create this replica");
    block_on(replicas.open(7, first)).unwrap();
    block_on(Groups::remove(&replicas, 7)).unwrap();
    assert!(!replicas.invited(7, first) && replicas.invited(7, second));
    assert!(block_on(replicas.open(7, first)).is_err(), "a removed replica has lost its hard state");
}

/// A host crashes after it stored a new replica, but before the first write to its log. It must not report
/// the log as lost.
#[test]
fn host_restarts_after_crash_before_new_replica_has_a_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::in_memory().unwrap();
    let start = || {
        let (dir, identity) = (dir.path().join("log"), Identity::new("shards", 3));
        let log = HostLog::<Shard, PostcardCodec>::open(dir, &identity, &WalOptions::default());
        Replicas::new(store.clone(), Arc::new(log.unwrap()))
    };
    let id = added_replica(10, 3);
    block_on(start().open(7, id)).unwrap();
    assert_eq!(block_on(start().load()).unwrap(), [(7, id)]);
    let has_applied = move |tables: &mut Tables<'_>| {
        let replica = tables.replica(7)?.unwrap();
        tables.put_replica(7, &Replica { is_new: false, ..replica })
    };
    block_on(store.write(false, has_applied)).unwrap();
    assert!(block_on(start().load()).unwrap_err().to_string().contains("is lost"));
}

/// A host crashes after it removed a replica from its database, but before it removed the log. The region's
/// next replica must still start there.
#[test]
fn leftover_log_does_not_affect_next_replica() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity::new("shards", 3);
    let log = HostLog::<Shard, PostcardCodec>::open(dir.path(), &identity, &WalOptions::default());
    let replicas = Replicas::new(Store::in_memory().unwrap(), Arc::new(log.unwrap()));
    let entry = |index| Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload: Payload::Blank };
    let (mut old_log, _) = block_on(replicas.open(7, added_replica(10, 3))).unwrap();
    block_on(old_log.append(Entries::from((1..=9).map(entry).collect::<Vec<_>>()), 0)).unwrap();
    drop(old_log);
    block_on(replicas.store().write(true, |tables| tables.remove(7))).unwrap();
    let next = added_replica(11, 3);
    let (mut log, _) = block_on(replicas.open(7, next)).unwrap();
    assert_eq!(block_on(log.load()).unwrap().last, LogId::ZERO);
    assert!(
        block_on(replicas.open(7, added_replica(12, 3))).is_err(),
        "the region already has a replica here"
    );
}

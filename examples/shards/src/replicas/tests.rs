//! Who may come to a host, and what stays apart there.

use futures::executor::block_on;
use openconsensus::{Entries, Entry, LogId, LogTime, Payload, RaftLogReader};
use openconsensus_wal::{Identity, WalOptions};

use super::*;
use crate::directory::replica_id;
use crate::order::added_replica;

#[test]
fn hosts_have_folders_and_regions_have_logs_of_their_own() {
    let folder = tempfile::tempdir().unwrap();
    let open = |host| {
        let folder = folder.path().join("log");
        HostLog::<Shard, PostcardCodec>::open(folder, &Identity::new("shards", host), &WalOptions::default())
    };
    let log = Arc::new(open(1).unwrap());
    let entry = |index| Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload: Payload::Blank };
    let mut logs = [7, 8].map(|group| block_on(Logs::open(&log, group)).unwrap());
    for log in &mut logs {
        block_on(log.append(Entries::from((1..=9).map(entry).collect::<Vec<_>>()), 0)).unwrap();
    }
    block_on(logs[0].purge(LogId::new(1, 5))).unwrap();
    let left = logs.each_mut().map(|log| block_on(log.reader().read(1..10, u64::MAX)).unwrap().len());
    assert_eq!(left, [0, 9], "nothing is read from a place that is purged");
    assert_eq!(block_on(logs[0].reader().read(6..10, u64::MAX)).unwrap().len(), 4);
    drop((logs, log));
    assert!(open(2).unwrap_err().to_string().contains('1'), "the folder belongs to host 1");
}

#[test]
fn a_replica_comes_to_a_host_by_invitation_unless_it_was_there_or_a_split_makes_it() {
    let replicas = Replicas::new(Store::in_memory().unwrap(), MemLogs::default());
    let [first, second] = [10, 11].map(|number| added_replica(number, 3));
    assert!(replicas.invited(7, first));
    assert!(!replicas.invited(7, replica_id(21, 3)), "a split makes it, with its data");
    block_on(replicas.open(7, first)).unwrap();
    block_on(Groups::remove(&replicas, 7)).unwrap();
    assert!(!replicas.invited(7, first) && replicas.invited(7, second));
    assert!(block_on(replicas.open(7, first)).is_err(), "it has forgotten its votes");
}

/// A host was killed when it had made room for a new replica, and before that had written anything to its log. It took the log for lost, and never started
/// again.
#[test]
fn a_host_that_dies_before_a_new_replica_has_a_log_starts_again() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::in_memory().unwrap();
    let start = || {
        let (folder, identity) = (folder.path().join("log"), Identity::new("shards", 3));
        let log = HostLog::<Shard, PostcardCodec>::open(folder, &identity, &WalOptions::default());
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

/// A host died when it had removed a replica from its database, and not yet from its log. The next replica of that region could never begin there.
#[test]
fn what_is_left_of_a_log_does_no_harm_to_the_next_replica() {
    let folder = tempfile::tempdir().unwrap();
    let identity = Identity::new("shards", 3);
    let log = HostLog::<Shard, PostcardCodec>::open(folder.path(), &identity, &WalOptions::default());
    let replicas = Replicas::new(Store::in_memory().unwrap(), Arc::new(log.unwrap()));
    let entry = |index| Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload: Payload::Blank };
    let (mut left, _) = block_on(replicas.open(7, added_replica(10, 3))).unwrap();
    block_on(left.append(Entries::from((1..=9).map(entry).collect::<Vec<_>>()), 0)).unwrap();
    drop(left);
    block_on(replicas.store().write(true, |tables| tables.remove(7))).unwrap();
    let next = added_replica(11, 3);
    let (mut log, _) = block_on(replicas.open(7, next)).unwrap();
    assert_eq!(block_on(log.load()).unwrap().last, LogId::ZERO);
    assert!(block_on(replicas.open(7, added_replica(12, 3))).is_err(), "there is one");
}

//! A failed batch stops its own group. A failed disk stops all groups, and serves no wrong data.

use std::assert_matches;
use std::io::ErrorKind;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openconsensus::{AppliedState, ApplyBatch};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, StateTable, Transaction};

use super::*;
use crate::corruption::{assert_corrupt, flip, uncached};
use crate::helpers::{copy_of, files_of, numbered};

const RUNS: TableDefinition<'static, (), u64> = TableDefinition::new("runs");
const TIMEOUT: Duration = Duration::from_mins(1);

/// Counts the batches of each group. Blocks the writer in group 0, and fails in three different ways in
/// groups 2, 4 and 6.
struct Faulty {
    entered: Sender<()>,
    released: Receiver<()>,
}

impl Application<Kv> for Faulty {
    fn tables(&self) -> Vec<StateTable> {
        KvApplication.tables().into_iter().chain([StateTable::new(RUNS)]).collect()
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let responses = KvApplication.apply(transaction, batch)?;
        let mut runs = transaction.open_table(RUNS)?;
        let count = runs.get(())?.map_or(0, |count| count.value());
        runs.insert((), count + 1)?;
        match transaction.group().unwrap() {
            0 => {
                self.entered.send(())?;
                self.released.recv_timeout(TIMEOUT)?;
            }
            2 => return Err("an error".into()),
            // Poisons redb's transaction.
            4 => runs.retain(|(), _| panic!("a panic"))?,
            6 => return Ok(Vec::new()),
            _ => {}
        }
        Ok(responses)
    }
}

#[test]
fn failed_batch_does_not_affect_others_in_its_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let ((entered, has_entered), (release, released)) = (mpsc::channel(), mpsc::channel());
    let faulty = Faulty { entered, released };
    let groups = RedbGroups::open_with(&dir, &identity(), faulty, PostcardCodec, &options()).unwrap();
    let mut stores: Vec<_> = (0..8).map(|group| block_on(groups.open(group, 1)).unwrap()).collect();
    let batch = batch_after(&AppliedState::default(), [put("name", "written")]);
    let mut applying: Vec<_> =
        stores.iter_mut().map(|(_, machine)| Box::pin(machine.apply(batch.clone()))).collect();
    assert!((&mut applying[0]).now_or_never().is_none());
    has_entered.recv_timeout(TIMEOUT).unwrap();
    // The other batches queue up for one transaction, and do not block a reader.
    assert!(applying.iter_mut().all(|apply| apply.now_or_never().is_none()));
    assert_eq!(name(&groups, 0), None);
    release.send(()).unwrap();
    for (group, outcome) in (0..).zip(block_on(join_all(applying))) {
        let cause =
            [(2, "an error"), (4, "a panic"), (6, "0 responses")].into_iter().find(|(at, _)| *at == group);
        match cause {
            Some((_, cause)) => assert!(outcome.unwrap_err().to_string().contains(cause)),
            None => assert_eq!(outcome.unwrap().len(), 1),
        }
        let view = groups.reader(group).unwrap().view().unwrap();
        let runs = view.open_table(RUNS).unwrap().get(()).unwrap().map_or(0, |runs| runs.value());
        let found = [runs, view.last_applied().unwrap().index, reader(&groups, group).len().unwrap()];
        assert_eq!(found, [u64::from(cause.is_none()); 3], "group {group}");
    }
    assert!(stores[2].1.failed().now_or_never().is_none());
    block_on(stores[1].1.build_snapshot()).unwrap();
    assert_eq!(
        block_on(stores[1].1.apply(batch)).unwrap_err().kind(),
        ErrorKind::InvalidInput,
        "a repeated batch"
    );
}

#[test]
fn disk_error_stops_all_groups_and_keeps_durable_data() {
    let (disk, dir) = (Disk::default(), tempfile::tempdir().unwrap());
    let groups = open_on(&disk, &dir, &options());
    let [mut busy, mut idle] = [1, 2].map(|group| named(&groups, group));
    let failed = idle.1.failed();
    disk.fail_after(0);
    assert!(block_on(busy.1.build_snapshot()).is_err());
    let error = failed.now_or_never().expect("an idle group must fail too").to_string();
    assert!(error.contains("groups.redb") && error.contains("injected I/O error"), "{error}");
    assert!(
        block_on(write(&mut idle, [put("name", "lost")])).is_err() && block_on(groups.open(3, 1)).is_err()
    );
    after_crashes(vec![disk.crash_point()], |groups, _, _| {
        assert_eq!([1, 2].map(|group| name(groups, group).unwrap()), ["group 1", "group 2"]);
        assert!(block_on(block_on(groups.open(1, 1)).unwrap().1.current_snapshot()).unwrap().is_some());
    });
}

#[test]
fn full_disk_blocks_creation_but_not_apply() {
    let dir = tempfile::tempdir().unwrap();
    named(&open(&dir).unwrap(), 1);
    let full = options().state(Options {
        free_bytes_min: u64::MAX,
        state_sync_entries_max: 1,
        ..Options::default()
    });
    let groups = RedbGroups::open_with(&dir, &identity(), KvApplication, PostcardCodec, &full).unwrap();
    let mut stores = block_on(groups.open(1, 1)).unwrap();
    assert_eq!(block_on(groups.open(2, 1)).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(block_on(stores.1.build_snapshot()).unwrap_err().kind(), ErrorKind::StorageFull);
    block_on(write(&mut stores, [put("name", "applied")])).unwrap();
    assert_eq!(
        (name(&groups, 1).unwrap(), block_on(groups.load()).unwrap()),
        ("applied".into(), vec![(1, 1)])
    );
}

#[test]
fn corrupt_page_reaches_no_reader_snapshot_or_write() {
    let actions: [fn(&mut Stores) -> io::Result<()>; 3] = [
        |(_, machine)| KvReader::from(machine.reader()).get("key 000100").map(drop),
        |(_, machine)| block_on(machine.build_snapshot()).map(drop),
        |stores| block_on(write(stores, [put("key 000099", "new"), put("key 000101", "new")])).map(drop),
    ];
    for action in actions {
        let (dir, options) = (tempfile::tempdir().unwrap(), options().state(uncached()));
        let groups =
            RedbGroups::open_with(&dir, &identity(), KvApplication, PostcardCodec, &options).unwrap();
        let [mut hit, mut other] = [1, 2].map(|group| named(&groups, group));
        block_on(write(&mut hit, numbered(0..200).chain([put("key 000100", "balance=1")]))).unwrap();
        flip(&dir.path().join("groups.redb"), b"balance=1");
        assert_corrupt(&action(&mut hit).unwrap_err());
        assert_corrupt(&other.1.failed().now_or_never().expect("all groups stop"));
        assert_corrupt(&reader(&groups, 2).get("name").unwrap_err());
        let killed = copy_of(dir.path());
        let before = files_of(killed.path());
        assert_matches!(open(&killed), Err(OpenError::Damaged { .. }));
        assert!(files_of(killed.path()) == before);
    }
}

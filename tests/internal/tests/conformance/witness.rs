//! The storage of witnesses: in memory, in files, and with planted bugs.

use std::future::ready;
use std::io;
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use openconsensus::{BoxFuture, LogTime, PostcardCodec, SnapshotMeta, Witness, WitnessStorage};
use openconsensus_memstore::MemWitnessStorage;
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_tests::conformance::{KvSamples, Samples, WitnessStorageFactory, check_witness_storage};
use openconsensus_tests::directory;
use openconsensus_wal::WitnessFiles;
use tempfile::TempDir;

use crate::cluster::{LOSSES, Loss};
use crate::memstore::kv_samples;

const FIELDS: &str = "every_field_of_the_latest_record_is_kept";
const DURABLE: &str = "a_crash_loses_no_saved_record";
const ATOMIC: &str = "a_crash_leaves_the_old_record_or_the_new";

enum Supplied {
    Memory,
    Files,
}

kv_samples!(Supplied);

impl WitnessStorageFactory<Kv> for Supplied {
    type Disk = (MemWitnessStorage<Kv>, TempDir);

    fn disk(&self) -> Self::Disk {
        (MemWitnessStorage::default(), tempfile::tempdir().unwrap())
    }

    async fn open(&self, (memory, dir): &Self::Disk) -> io::Result<Witness<Kv>> {
        Ok(match self {
            Self::Memory => Witness::new(memory.clone()),
            Self::Files => WitnessFiles::open(dir)?.witness::<Kv, PostcardCodec>(7),
        })
    }

    fn crashed(&self, (_, dir): &Self::Disk) -> Option<Self::Disk> {
        let copy = matches!(self, Self::Files).then(|| self.disk())?;
        directory::copy(dir.path(), copy.1.path(), &[]).unwrap();
        Some(copy)
    }
}

#[test]
fn supplied_witness_storages_conform() {
    block_on(check_witness_storage(&Supplied::Memory)).assert_passed_except(&[DURABLE, ATOMIC]);
    block_on(check_witness_storage(&Supplied::Files)).assert_passed_except(&[ATOMIC]);
}

#[derive(Clone, Copy, Debug)]
enum Bug {
    None,
    Alters(fn(&mut SnapshotMeta<Kv>)),
    Loses(Loss),
    KeepsFirstRecord,
    SavesWhenPolled,
    OmitsFsync,
    DeletesFirst,
}

/// Every version of the record, the latest last.
type Disk = Arc<Mutex<Vec<Option<SnapshotMeta<Kv>>>>>;

kv_samples!(Bug);

impl WitnessStorageFactory<Kv> for Bug {
    type Disk = Disk;

    fn disk(&self) -> Disk {
        Disk::default()
    }

    async fn open(&self, disk: &Disk) -> io::Result<Witness<Kv>> {
        Ok(Witness::new(Broken(*self, disk.clone())))
    }

    fn crashed(&self, disk: &Disk) -> Option<Disk> {
        let mut versions = disk.lock().unwrap().clone();
        versions.pop_if(|_| matches!(self, Self::OmitsFsync));
        Some(Arc::new(versions.into()))
    }

    fn crashes(&self, disk: &Disk) -> Vec<Disk> {
        disk.lock()
            .unwrap()
            .iter()
            .rev()
            .take(2)
            .map(|version| Arc::new(vec![version.clone()].into()))
            .collect()
    }
}

struct Broken(Bug, Disk);

impl WitnessStorage<Kv> for Broken {
    fn load(&self) -> BoxFuture<'static, io::Result<Option<SnapshotMeta<Kv>>>> {
        Box::pin(ready(Ok(self.1.lock().unwrap().last().cloned().flatten())))
    }

    fn save(&self, meta: &SnapshotMeta<Kv>) -> BoxFuture<'static, io::Result<()>> {
        let (mut meta, disk, mut versions) = (meta.clone(), self.1.clone(), self.1.lock().unwrap());
        match self.0 {
            Bug::None | Bug::OmitsFsync => {}
            Bug::Alters(alter) => alter(&mut meta),
            Bug::Loses(loss) => loss.apply(&mut meta.membership.membership),
            Bug::KeepsFirstRecord => meta = versions.first().cloned().flatten().unwrap_or(meta),
            Bug::DeletesFirst => versions.push(None),
            Bug::SavesWhenPolled => {
                return Box::pin(async move {
                    disk.lock().unwrap().push(Some(meta));
                    Ok(())
                });
            }
        }
        versions.push(Some(meta));
        Box::pin(ready(Ok(())))
    }
}

#[test]
fn witness_suite_catches_every_planted_bug() {
    openconsensus_tests::conformance::hide_check_names();
    block_on(check_witness_storage(&Bug::None)).assert_passed_except(&[]);
    let bugs = [
        (Bug::Alters(|meta| meta.last.term &= 0xffff_ffff), FIELDS),
        (Bug::Alters(|meta| meta.last.index &= 0xffff_ffff), FIELDS),
        (Bug::Alters(|meta| meta.time = LogTime::ZERO), FIELDS),
        (Bug::Alters(|meta| meta.membership.log_id = meta.last), FIELDS),
        (Bug::KeepsFirstRecord, FIELDS),
        (Bug::SavesWhenPolled, "calls_take_effect_in_order"),
        (Bug::OmitsFsync, DURABLE),
        (Bug::DeletesFirst, ATOMIC),
    ];
    for (number, (bug, check)) in
        bugs.into_iter().chain(LOSSES.map(|loss| (Bug::Loses(loss), FIELDS))).enumerate()
    {
        let report = block_on(check_witness_storage(&bug));
        assert!(report.failed().contains(&check), "bug {number}, {bug:?}: {report}");
    }
}

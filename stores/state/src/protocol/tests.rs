//! The failure paths of the protocol, on a backend in memory.

use std::io::ErrorKind;
use std::{assert_matches, fs};

use openconsensus_memstore::kv::Kv;
use tempfile::TempDir;

use super::*;
use crate::codec::tests::postcard;
use crate::error::invalid_data;

struct Fake {
    temp: TempDir,
    dir: SnapshotDir<Kv>,
    current: Option<Current<Kv>>,
    /// The result of the next commit.
    failure: Option<Failure>,
    is_corrupt: bool,
}

impl Backend<Kv> for Fake {
    type Staged = ();

    fn dir(&self) -> &SnapshotDir<Kv> {
        &self.dir
    }

    fn current(&self) -> io::Result<Option<Current<Kv>>> {
        Ok(self.current.clone())
    }

    fn install_bytes(&self, _: u64) -> u64 {
        0
    }

    fn stage(&mut self, _: &AppliedState<Kv>, mut content: impl Read) -> Result<(), Failure> {
        Ok(content.read_to_end(&mut Vec::new()).map(drop)?)
    }

    fn commit(&mut self, current: Current<Kv>, _: Option<()>) -> Result<(), Failure> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.current = Some(current);
        Ok(())
    }

    fn check_health(&self) -> io::Result<()> {
        if self.is_corrupt { Err(invalid_data("a page is corrupt")) } else { Ok(()) }
    }
}

impl Fake {
    /// A backend whose current snapshot ends at index 5.
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::new(Folder::new(temp.path(), 0), "test".into(), postcard(), 1);
        let mut fake = Self { temp, dir, current: None, failure: None, is_corrupt: false };
        fake.build(5).unwrap();
        fake
    }

    fn write(&self, index: Index) -> Built<Kv> {
        let applied = AppliedState { last_applied: LogId::new(1, index), ..AppliedState::default() };
        self.dir.write(self.create_file().unwrap(), applied, |output| output.write_all(b"state")).unwrap()
    }

    fn build(&mut self, index: Index) -> Result<SnapshotMeta<Kv>, Failure> {
        let built = self.write(index);
        publish(self, built, None)
    }

    fn install(&mut self, index: Index) -> Result<(), Failure> {
        let built = self.write(index);
        let meta = built.meta();
        install(self, Received { unfinished: built.unfinished }, &meta)
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.temp.path()).unwrap();
        let mut names: Vec<_> =
            entries.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

const FIRST: &str = "00000001-at-5.snapshot";

/// A rename whose directory fsync fails leaves such a file. Its name sorts after that of the next snapshot.
#[test]
fn uncommitted_file_does_not_displace_next_snapshot() {
    let mut fake = Fake::new();
    fs::write(fake.temp.path().join("00000002-at-9.snapshot"), "never committed").unwrap();
    fake.build(10).unwrap();
    assert_eq!(fake.files(), ["00000002-at-10.snapshot"]);
    assert_eq!(open_current(&mut fake).unwrap().unwrap().0.last.index, 10);
}

#[test]
fn overtaken_build_is_discarded() {
    let mut fake = Fake::new();
    assert_eq!(fake.build(4).unwrap().last.index, 4);
    assert_eq!(fake.files(), [FIRST]);
}

#[test]
fn outdated_snapshot_is_not_installed() {
    let mut fake = Fake::new();
    let meta = fake.write(4).meta();
    let early = begin_receiving(&fake, LogId::new(1, 5), &meta).unwrap_err();
    for failure in [early, fake.install(4).unwrap_err()] {
        assert_matches!(failure, Failure::Rejected(error) if error.kind() == ErrorKind::InvalidInput);
    }
    assert_eq!(fake.files(), [FIRST]);
}

#[test]
fn rejected_commit_removes_new_file() {
    let mut fake = Fake::new();
    fake.failure = Some(Failure::Rejected(ErrorKind::StorageFull.into()));
    assert_matches!(fake.install(6), Err(Failure::Rejected(error)) if error.kind() == ErrorKind::StorageFull);
    assert_eq!(fake.files(), [FIRST]);
}

#[test]
fn fatal_commit_keeps_both_files_and_erases_error_kind() {
    let mut fake = Fake::new();
    fake.failure = Some(Failure::Fatal(ErrorKind::StorageFull.into()));
    assert_matches!(fake.install(6), Err(Failure::Fatal(error)) if error.kind() == ErrorKind::Other);
    assert_eq!(fake.files(), [FIRST, "00000002-at-6.snapshot"]);
}

#[test]
fn corrupt_store_is_not_reported_as_corrupt_snapshot() {
    let mut fake = Fake::new();
    fake.is_corrupt = true;
    assert_matches!(fake.install(6), Err(Failure::Fatal(error)) if error.kind() == ErrorKind::Other);
    assert_eq!(fake.files(), [FIRST]);
}

#[test]
fn stray_file_that_cannot_be_removed_blocks_no_snapshot() {
    let mut fake = Fake::new();
    fs::create_dir(fake.temp.path().join("00000099-at-1.snapshot")).unwrap();
    fake.build(6).unwrap();
    fake.install(7).unwrap();
    assert_eq!(open_current(&mut fake).unwrap().unwrap().0.last.index, 7);
}

#[test]
fn lost_snapshot_directory_does_not_pass_for_a_full_disk() {
    let temp = tempfile::tempdir().unwrap();
    let folder = Folder::new(&temp.path().join("snapshots"), 4);
    folder.check_room_for_state(1).unwrap();
    assert_eq!(folder.unfinished().err().unwrap().kind(), ErrorKind::NotFound);
}

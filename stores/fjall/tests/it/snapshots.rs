//! Installs, disk space, and snapshots of the redb store.

use std::io;

use openconsensus::{ApplyBatch, PostcardCodec, RaftStateMachine};
use openconsensus_fjall::BoxError;
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_redb::RedbStateMachine;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::redb::TableDefinition;

use crate::helpers::*;

#[test]
fn a_view_outlives_an_install_and_then_its_database_is_removed() {
    let [from, to] = [directory(), directory()];
    let (mut leader, mut follower) =
        (open(from.path()).unwrap(), open_as(to.path(), Pairs, &options(1)).unwrap());
    apply(&mut leader, puts(100..200)).unwrap();
    apply(&mut follower, puts(0..10)).unwrap();
    let (view, before) = (follower.reader().view().unwrap(), contents_of(&follower));
    transfer(&mut leader, &mut follower).unwrap();
    assert_eq!(contents_of(&follower), contents_of(&leader));
    assert_eq!(contents(&view).unwrap(), before);
    drop(view);
    assert_eq!(names(&to.path().join("state.fjall")), ["2", "header", "lock"]);
}

#[test]
fn a_snapshot_in_progress_does_not_keep_a_dropped_state_locked() {
    let dir = directory();
    let mut machine = open(dir.path()).unwrap();
    apply(&mut machine, puts(0..10)).unwrap();
    let build = machine.build_snapshot();
    drop(machine);
    let mut reopened = open(dir.path()).unwrap();
    assert!(futures::executor::block_on(build).unwrap_err().to_string().contains("closed"));
    apply(&mut reopened, puts(0..10)).unwrap();
    assert_eq!(names(&dir.path().join("snapshots")), [""; 0]);
}

#[test]
fn overwritten_rows_do_not_pile_up_on_disk() {
    let dir = directory();
    let mut machine = open_as(dir.path(), Pairs, &options(1)).unwrap();
    for round in 0..60 {
        apply(&mut machine, [put("k", vec![round; 100_000])]).unwrap();
    }
    drop(machine);
    let bytes: usize = files(dir.path()).unwrap().values().map(Vec::len).sum();
    assert!(bytes < 3_500_000, "{bytes} bytes are left of 6,000,000");
}

/// Declares [`PAIRS`] on redb, with plain bytes.
struct OnRedb;

impl openconsensus_redb::Application<Kv> for OnRedb {
    fn tables(&self) -> Vec<openconsensus_redb::StateTable> {
        vec![openconsensus_redb::StateTable::new(TableDefinition::<&[u8], &[u8]>::new(PAIRS.name()))]
    }

    fn apply(
        &self,
        _: &openconsensus_redb::Transaction<'_>,
        _: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        Err("this application only receives snapshots".into())
    }
}

#[test]
fn rows_and_sessions_move_to_redb_and_back_by_snapshot() {
    let [first, second, third] = [directory(), directory(), directory()];
    let mut origin = open(first.path()).unwrap();
    let sessions = crate::kill::advance(&mut origin, 50);
    let mut redb = RedbStateMachine::open_with_codec(
        second.path().join("state"),
        second.path().join("snapshots"),
        &identity(),
        OnRedb,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap();
    transfer(&mut origin, &mut redb).unwrap();
    let mut back = open(third.path()).unwrap();
    transfer(&mut redb, &mut back).unwrap();
    assert_eq!(contents_of(&back), contents_of(&origin));
    assert_eq!(futures::executor::block_on(back.sessions()).unwrap().unwrap(), sessions);
}

#[test]
fn a_snapshot_with_typed_redb_tables_is_unsupported() {
    let [from, to] = [directory(), directory()];
    let mut redb = RedbStateMachine::open_with_codec(
        from.path().join("state"),
        from.path().join("snapshots"),
        &identity(),
        KvApplication,
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap();
    apply(&mut redb, puts(0..3)).unwrap();
    assert_eq!(
        transfer(&mut redb, &mut open(to.path()).unwrap()).unwrap_err().kind(),
        io::ErrorKind::Unsupported
    );
    assert_eq!(names(&to.path().join("state.fjall")), ["1", "header", "lock"]);
}

//! Files of format version 1 open with all their data, and new files have the documented bytes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::executor::block_on;
use openconsensus::{PostcardCodec, RaftStateMachine};
use openconsensus_fjall::Backup;
use openconsensus_store_state::record::decode;

use crate::helpers::{contents_of, directory, files, open, write_files};
use crate::kill::{advance, expected};

const SNAPSHOT: &str = "snapshots/00000001-at-20.snapshot";

/// The files of a directory by path, in postcard.
fn golden() -> BTreeMap<PathBuf, Vec<u8>> {
    decode(include_bytes!("../../golden/format-1.bin")).unwrap()
}

/// Writes the state from which the golden files were recorded.
fn write(dir: &Path) {
    let mut machine = open(dir).unwrap();
    advance(&mut machine, 20);
    block_on(machine.build_snapshot()).unwrap();
    advance(&mut machine, 30);
}

#[test]
fn format_1_opens_with_all_data() {
    let [dir, restored, fresh] = [directory(), directory(), directory()];
    write_files(dir.path(), &golden());
    let (mut machine, mut restored) = (open(dir.path()).unwrap(), open(restored.path()).unwrap());
    assert_eq!(contents_of(&machine), expected(30));
    assert_eq!(block_on(machine.sessions()).unwrap().unwrap(), advance(&mut open(fresh.path()).unwrap(), 30));
    assert_eq!(block_on(machine.current_snapshot()).unwrap().unwrap().meta.last.index, 20);
    advance(&mut machine, 40);
    drop(machine);
    assert_eq!(contents_of(&open(dir.path()).unwrap()), expected(40));

    block_on(restored.install_snapshot(
        Backup::open_with_codec(dir.path().join(SNAPSHOT), PostcardCodec).unwrap().snapshot().unwrap(),
    ))
    .unwrap();
    assert_eq!(contents_of(&restored), expected(20));
}

#[test]
fn new_files_have_the_bytes_of_format_1() {
    let dir = directory();
    write(dir.path());
    let (new, old) = (files(dir.path()).unwrap(), golden());
    for path in ["state.fjall/header", SNAPSHOT].map(Path::new) {
        assert_eq!(new[path], old[path], "{path:?}");
    }
    let documented =
        b"openconsensus fjall state\x01\0\0\0\x0apostcard/2\x04test\x011\x01\x01\x1700000001-at-20.snapshot";
    assert!(new[Path::new("state.fjall/header")][4..].starts_with(documented));
}

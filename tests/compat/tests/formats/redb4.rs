//! The tables that redb 4 wrote open whole, or are rejected unchanged until the application declares their
//! encoding.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entry, Groups, LogId, Payload, PostcardCodec, RaftStateMachine, Snapshot,
    TypeConfig,
};
use openconsensus_redb::redb::{Legacy, ReadableTable, TableDefinition, TypeName, Value};
use openconsensus_redb::{
    Application, Backup, BoxError, GroupsOptions, Identity, OpenError, Options, RedbGroups, RedbStateMachine,
    StateReader, StateTable, Transaction,
};
use openconsensus_tests::directory;
use tempfile::{TempDir, tempdir};

use crate::stores::{unpack, wal};

const OPTIONS: &str = r#"None Some("") Some("Ada")"#;
const CONFIRM: &str = "`StateTable::with_legacy_encoding`";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Names;

impl TypeConfig for Names {
    type Command = ();
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes((): &()) -> u64 {
        1
    }
}

/// A hand-written type, whose name does not tell that it encodes an `Option`.
#[derive(Debug)]
struct Profile<const IS_LEGACY: bool>;

impl<const IS_LEGACY: bool> Value for Profile<IS_LEGACY> {
    type SelfType<'a> = Option<String>;
    type AsBytes<'a> = Vec<u8>;

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(data: &'a [u8]) -> Option<String>
    where
        Self: 'a,
    {
        if IS_LEGACY {
            <Option<Legacy<String>>>::from_bytes(data)
        } else {
            <Option<String>>::from_bytes(data)
        }
    }

    fn as_bytes<'a, 'b: 'a>(value: &'a Option<String>) -> Vec<u8> {
        if IS_LEGACY { <Option<Legacy<String>>>::as_bytes(value) } else { <Option<String>>::as_bytes(value) }
    }

    fn type_name() -> TypeName {
        TypeName::new("Profile")
    }
}

/// An application with one table of `V`. A command stores `row`, if there is one.
struct Program<V> {
    is_confirmed: bool,
    row: Option<&'static [u8]>,
    values: PhantomData<fn() -> V>,
}

impl<V> Clone for Program<V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for Program<V> {}

fn plain<V>() -> Program<V> {
    Program { is_confirmed: false, row: None, values: PhantomData }
}

fn confirmed<V>() -> Program<V> {
    Program { is_confirmed: true, ..plain() }
}

impl<V: Value + 'static> Application<Names> for Program<V> {
    fn tables(&self) -> Vec<StateTable> {
        let table = StateTable::new(Self::TABLE);
        vec![if self.is_confirmed { table.with_legacy_encoding() } else { table }]
    }

    fn apply(&self, transaction: &Transaction<'_>, _: &ApplyBatch<Names>) -> Result<Vec<()>, BoxError> {
        if let Some(row) = self.row {
            transaction.open_table(Self::TABLE)?.insert(0, V::from_bytes(row))?;
        }
        Ok(vec![()])
    }
}

impl<V: Value + 'static> Program<V> {
    const TABLE: TableDefinition<'static, u64, V> = TableDefinition::new("names");

    fn open(self, dir: &Path) -> Result<RedbStateMachine<Names, Self>, OpenError> {
        let (file, snapshots) = (dir.join("state.redb"), dir.join("snapshots"));
        RedbStateMachine::open_with_codec(
            file,
            snapshots,
            &identity(),
            self,
            PostcardCodec,
            &Options::default(),
        )
    }

    fn open_host(self, dir: &Path) -> Result<RedbGroups<Names, PostcardCodec>, OpenError> {
        let options = GroupsOptions::default().wal(wal());
        RedbGroups::open_with(dir.join("host"), &identity(), self, PostcardCodec, &options)
    }

    /// Installs `snapshot` in the state in `dir`, and in a group of its host.
    fn install(self, dir: &Path, snapshot: impl Fn() -> Snapshot<Names>) -> [io::Result<()>; 2] {
        let host = self.open_host(dir).unwrap();
        let (_log, mut group) = block_on(host.open(7, 1)).unwrap();
        let mut state = self.open(dir).unwrap();
        [block_on(state.install_snapshot(snapshot())), block_on(group.install_snapshot(snapshot()))]
    }

    /// The rows and the digest in `dir`, which must be equal in its state and its host.
    fn content(self, dir: &Path) -> (String, String) {
        let rows = |reader: StateReader<Names>| {
            let table = reader.view().unwrap().open_table(Self::TABLE).unwrap();
            let rows = table.iter().unwrap().map(|row| format!("{:?}", row.unwrap().1.value()));
            Vec::from_iter(rows).join(" ")
        };
        let (mut state, host) = (self.open(dir).unwrap(), self.open_host(dir).unwrap());
        let (_log, mut group) = block_on(host.open(7, 1)).unwrap();
        let content = (rows(state.reader()), block_on(state.state_digest()).unwrap());
        assert_eq!((rows(host.reader(7).unwrap()), block_on(group.state_digest()).unwrap()), content);
        (content.0, content.1.to_string())
    }

    /// The files in `dir` open, and its backup restores, with `rows` and the recorded digest.
    fn assert_whole(self, dir: &Path, rows: &str) {
        let expected = (rows.to_owned(), fs::read_to_string(dir.join("digest")).unwrap());
        let restored = tempdir().unwrap();
        self.install(restored.path(), backup(dir)).into_iter().for_each(Result::unwrap);
        // The second pass opens what this program has closed.
        for dir in [dir, restored.path(), dir] {
            assert_eq!(self.content(dir), expected);
        }
    }

    /// The files in `dir` and its backup are rejected with each of `remedies`, and nothing changes.
    fn assert_rejected(self, dir: &Path, remedies: &[&str]) {
        let before = directory::read(dir, &[]).unwrap();
        let opened = [self.open(dir).map(drop), self.open_host(dir).map(drop)];
        assert!(directory::read(dir, &[]).unwrap() == before, "a file changed");
        let restored = tempdir().unwrap();
        let installed = self.install(restored.path(), backup(dir));
        assert_eq!(self.content(restored.path()).0, "");
        for result in opened.into_iter().map(|opened| opened.map_err(io::Error::from)).chain(installed) {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
            let text = error.to_string();
            assert!(text.contains("names") && remedies.iter().all(|remedy| text.contains(remedy)), "{text}");
        }
    }
}

fn identity() -> Identity {
    Identity::new("names", 1)
}

fn golden(name: &str) -> (TempDir, PathBuf) {
    let root = unpack("redb-4", name);
    let dir = root.path().join(name);
    (root, dir)
}

fn backup(dir: &Path) -> impl Fn() -> Snapshot<Names> + use<> {
    let backup = Backup::open_with_codec(dir.join("backup"), PostcardCodec).unwrap();
    move || backup.snapshot().unwrap()
}

/// The path of the only snapshot of the state in `dir`.
fn snapshot_file(dir: &Path) -> PathBuf {
    fs::read_dir(dir.join("snapshots")).unwrap().next().unwrap().unwrap().path()
}

#[test]
fn strings_are_whole() {
    let (_root, dir) = golden("string");
    plain::<String>().assert_whole(&dir, r#""" "" "Ada""#);
}

#[test]
fn options_are_rejected_until_they_are_declared_legacy() {
    let (_root, dir) = golden("option");
    plain::<Option<String>>().assert_rejected(&dir, &["`Option<Legacy<T>>`"]);
    confirmed::<Option<String>>().assert_rejected(&dir, &["`Option<Legacy<T>>`"]);
    plain::<Option<Legacy<String>>>().assert_whole(&dir, OPTIONS);
}

#[test]
fn a_hand_written_type_is_rejected_unless_it_is_confirmed() {
    let (_root, dir) = golden("own");
    plain::<Profile<false>>().assert_rejected(&dir, &["`Option<Legacy<T>>`", CONFIRM]);
    confirmed::<Profile<true>>().assert_whole(&dir, OPTIONS);
    plain::<Profile<false>>().assert_rejected(&dir, &[CONFIRM]);
}

#[test]
fn a_hand_written_type_is_found_inside_a_tuple() {
    let (_root, dir) = golden("nested");
    plain::<(u8, Profile<false>)>().assert_rejected(&dir, &[CONFIRM]);
    confirmed::<(u8, Profile<true>)>().assert_whole(&dir, r#"(1, None) (1, Some("")) (1, Some("Ada"))"#);
}

#[test]
fn a_restore_succeeds_in_the_directory_that_rejected_it() {
    let ((_root, dir), restored) = (golden("own"), tempdir().unwrap());
    assert!(plain::<Profile<false>>().install(restored.path(), backup(&dir)).iter().all(Result::is_err));
    confirmed::<Profile<true>>().install(restored.path(), backup(&dir)).into_iter().for_each(Result::unwrap);
    assert_eq!(confirmed::<Profile<true>>().content(restored.path()).0, OPTIONS);
}

/// A node on redb 4 can then install it during a rolling upgrade.
#[test]
fn the_snapshot_of_a_confirmed_table_has_the_bytes_that_redb_4_wrote() {
    let (_root, dir) = golden("own");
    let mut state = confirmed::<Profile<true>>().open(&dir).unwrap();
    block_on(state.remove_snapshot()).unwrap();
    block_on(state.build_snapshot()).unwrap();
    assert_eq!(fs::read(snapshot_file(&dir)).unwrap(), fs::read(dir.join("backup")).unwrap());
}

#[test]
fn new_data_of_a_hand_written_type_needs_no_confirmation_and_takes_none() {
    let (written, restored) = (tempdir().unwrap(), tempdir().unwrap());
    let program = Program::<Profile<false>> { row: Some(b"Ada"), ..plain() };
    let mut state = program.open(written.path()).unwrap();
    let entries = vec![Entry::new(LogId::new(1, 1), Payload::Command(()))];
    block_on(state.apply(ApplyBatch::new(&AppliedState::default(), entries.into()))).unwrap();
    block_on(state.build_snapshot()).unwrap();
    let (dir, digest) = (restored.path(), block_on(state.state_digest()).unwrap());
    fs::copy(snapshot_file(written.path()), dir.join("backup")).unwrap();
    fs::write(dir.join("digest"), digest.to_string()).unwrap();
    program.install(dir, backup(dir)).into_iter().for_each(Result::unwrap);
    program.assert_whole(dir, r#"Some("Ada")"#);
    confirmed::<Profile<true>>().assert_rejected(dir, &[&format!("without {CONFIRM}")]);
}

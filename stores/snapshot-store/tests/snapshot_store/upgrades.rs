//! A later version adds a field to the state, and an earlier one opens the data only if it would lose
//! nothing.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, MessagePackCodec, Payload, RaftStateMachine, RemovedField,
    Schema, Stamp,
};
use openconsensus_snapshot_store::{Backup, OpenError, State};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::helpers::{Map, Node, assert_mentions, image, open, rejected, snapshot_file};

#[derive(Debug, Serialize, Deserialize)]
enum OldCommand {
    Add(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Old {
    sum: u64,
}

impl State for Old {
    type Command = OldCommand;
    type Response = ();

    fn apply(&mut self, OldCommand::Add(number): &OldCommand, _: Stamp) {
        self.sum += number;
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum NewCommand {
    Add(u64),
    Label(String),
}

/// With `LABEL_VERSION` 1, it forgets to declare that its new command needs a new version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct New<const LABEL_VERSION: u32> {
    sum: u64,
    #[serde(default)]
    labels: BTreeMap<String, u64>,
}

impl<const LABEL_VERSION: u32> State for New<LABEL_VERSION> {
    type Command = NewCommand;
    type Response = ();

    const SCHEMA: Schema = Schema::new("sum", 1..=LABEL_VERSION);

    fn command_version(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Label(_)) { LABEL_VERSION } else { 1 }
    }

    fn apply(&mut self, command: &NewCommand, _: Stamp) {
        match command {
            NewCommand::Add(number) => self.sum += number,
            NewCommand::Label(label) => drop(self.labels.insert(label.clone(), self.sum)),
        }
    }
}

/// Runs one version: writes a command, compacts the log, and returns the state.
async fn run<S: State>(dir: &Path, command: S::Command) -> S {
    let node = Node::<S>::alone(dir).await;
    node.raft.write(command).await.unwrap();
    node.compact().await;
    let state = node.state().await;
    node.raft.shutdown().await;
    state
}

#[track_caller]
fn assert_too_new<S: State>(dir: &Path, cause: &str) {
    let error = rejected(dir, || open::<S>(dir, 1));
    assert_matches!(error, OpenError::UnsupportedFormat { .. }, "{error}");
    assert_mentions(error, cause);
}

#[tokio::test]
async fn a_rollback_works_until_a_new_command_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_eq!(run::<Old>(dir, OldCommand::Add(1)).await.sum, 1);
    assert_eq!(run::<New<2>>(dir, NewCommand::Add(2)).await.sum, 3);
    assert_eq!(run::<Old>(dir, OldCommand::Add(4)).await.sum, 7);

    let node = Node::<New<2>>::alone(dir).await;
    node.raft.write(NewCommand::Label("seven".into())).await.unwrap();
    openconsensus::unstable::abort(&node.raft).await;
    assert_too_new::<Old>(dir, "schema version 2 is required");
    // Now only the snapshot has the command.
    assert_eq!(
        run::<New<2>>(dir, NewCommand::Add(1)).await,
        New { sum: 8, labels: [("seven".into(), 7)].into() }
    );
    assert_too_new::<Old>(dir, "schema version 2 is required");
    assert_eq!(Node::<New<2>>::alone(dir).await.raft.schema_version_in_use(), 2);
}

#[tokio::test]
async fn an_old_version_drops_no_field_in_use_even_without_a_new_schema_version() {
    let [dir, follower] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    run::<New<1>>(dir.path(), NewCommand::Add(1)).await;
    run::<New<1>>(dir.path(), NewCommand::Label("one".into())).await;
    assert_too_new::<Old>(dir.path(), "would drop the field or key `labels`");

    let file = snapshot_file(dir.path());
    let backup = Backup::open_with_codec(file, MessagePackCodec);
    let (_log, mut old) = open::<Old>(follower.path(), 2).unwrap();
    let error = old.install_snapshot(backup.unwrap().snapshot().unwrap()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert_eq!(old.reader().read(Old::clone).unwrap(), Old::default());
    assert!(image(&follower.path().join("snapshots")).is_empty());
}

#[tokio::test]
async fn a_new_version_drops_a_field_only_if_it_says_so() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Renamed<const REMOVED_IN: u32> {
        #[serde(default)]
        total: u64,
    }
    impl<const REMOVED_IN: u32> State for Renamed<REMOVED_IN> {
        type Command = OldCommand;
        type Response = ();
        const SCHEMA: Schema = Schema::new("sum", 1..=2);
        const FIELDS_REMOVED_IN: u32 = REMOVED_IN;
        fn apply(&mut self, OldCommand::Add(number): &OldCommand, _: Stamp) {
            self.total += number;
        }
    }
    let dir = tempfile::tempdir().unwrap();
    run::<Old>(dir.path(), OldCommand::Add(1)).await;
    assert_too_new::<Renamed<1>>(dir.path(), "would drop the field or key `sum`");
    assert_mentions(open::<Renamed<3>>(dir.path(), 1).err().unwrap(), "above the versions of the schema");
    assert_eq!(run::<Renamed<2>>(dir.path(), OldCommand::Add(4)).await.total, 4);
}

/// The state of a program with the given schema version, in any shape.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Writer<const VERSION: u32>(Value);

impl<const VERSION: u32> State for Writer<VERSION> {
    type Command = Value;
    type Response = ();

    const SCHEMA: Schema = Schema::new("orders", 1..=VERSION);

    fn apply(&mut self, state: &Value, _: Stamp) {
        self.0 = state.clone();
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Orders {
    #[serde(alias = "counter")]
    next_id: u64,
    #[serde(skip_serializing)]
    legacy: RemovedField,
}

impl Default for Orders {
    fn default() -> Self {
        Self { next_id: 1, legacy: RemovedField }
    }
}

impl State for Orders {
    type Command = Value;
    type Response = ();

    const SCHEMA: Schema = Schema::new("orders", 1..=2);

    fn apply(&mut self, _: &Value, _: Stamp) {}
}

/// Opens a snapshot of `stored` as `Orders`, and returns its `next_id`.
fn next_id<const WRITER: u32>(stored: &Value) -> Option<u64> {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state) = open::<Writer<WRITER>>(dir.path(), 1).unwrap();
    let entries = vec![Entry::new(LogId::new(1, 1), Payload::Command(stored.clone()))];
    block_on(state.apply(ApplyBatch::new(&AppliedState::default(), entries.into()))).unwrap();
    block_on(state.build_snapshot()).unwrap();
    drop((log, state));
    match open::<Orders>(dir.path(), 1) {
        Ok((_log, state)) => Some(state.reader().read(|orders| orders.next_id).unwrap()),
        Err(error) => {
            assert_mentions(error, "would drop the field or key `other`");
            None
        }
    }
}

#[test]
fn only_a_rollback_drops_a_zero_and_no_default_masks_a_rename() {
    for (stored, upgrade, rollback) in [
        (json!({ "counter": 4711, "legacy": [7] }), Some(4711), Some(4711)),
        (json!({ "next_id": 7, "other": null }), Some(7), Some(7)),
        (json!({ "next_id": 7, "other": 0 }), None, Some(7)),
        (json!({ "next_id": 7, "other": { "mallory": false } }), None, None),
        (json!({ "other": 4711 }), None, None),
        (json!({ "other": 0 }), None, None),
    ] {
        let opened = [next_id::<1>(&stored), next_id::<2>(&stored), next_id::<3>(&stored)];
        assert_eq!(opened, [upgrade, upgrade, rollback], "{stored}");
    }
}

#[tokio::test]
async fn the_data_of_another_application_is_not_reported_as_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    run::<Old>(dir.path(), OldCommand::Add(1)).await;
    assert_too_new::<Map>(dir.path(), "cannot decode the state as `nodes::helpers::Map`");
}

//! Any serde state either survives a snapshot, or is rejected with the cause while the log still has
//! everything.

use std::assert_matches;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, MessagePackCodec, Payload, PurgeError, RaftMetrics,
    RaftStateMachine, Schema, Stamp, TypeConfig,
};
use openconsensus_snapshot_store::{Backup, Identity, State, Types, check_round_trip, open_with};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::helpers::{Map, Node, assert_mentions, open, put, rejected, small, snapshot_file};

/// Wraps any value as a `State`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Holder<T> {
    value: T,
}

impl<T> State for Holder<T>
where
    T: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): &(), _: Stamp) {}
}

fn check<T>(value: T) -> std::io::Result<()>
where
    Holder<T>: State,
{
    check_round_trip(&Holder { value })
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    total: u64,
    #[serde(skip)]
    recent: Vec<u64>,
}

impl State for Visits {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, visitor: &u64, _: Stamp) {
        self.total += 1;
        self.recent.push(*visitor);
    }
}

#[test]
fn hash_maps_and_the_attributes_of_serde_survive() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Host {
            address: IpAddr,
            #[serde(flatten)]
            labels: HashMap<String, Value>,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            ports: Vec<u16>,
        },
    }
    let labels =
        (0..100).map(|number| (format!("label {number}"), serde_json::json!([number, null]))).collect();
    check(vec![Tagged::Host { address: [127, 0, 0, 1].into(), labels, ports: Vec::new() }]).unwrap();
    check(HashMap::<_, HashSet<_>>::from_iter((0..100).map(|n| ((n, n % 2 == 0), (0..n).collect()))))
        .unwrap();
    check((u128::MAX, i64::MIN, f64::INFINITY, 'ß', ())).unwrap();
    check(Visits { total: 7, recent: Vec::new() }).unwrap();
}

#[test]
fn a_state_that_does_not_survive_is_rejected_with_the_cause() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Chain(Option<Box<(u8, Self)>>);
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct NoDefault {
        #[serde(skip_serializing_if = "String::is_empty")]
        note: String,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Job {
        #[serde(skip)]
        Running,
    }
    let visits = |n| (format!("secret {n}"), Visits { total: n, recent: (0..n / 99).collect() });
    let error = check(HashMap::<_, _>::from_iter((0..100).map(visits))).unwrap_err().to_string();
    assert_mentions(&error, "the field `value.recent` differs after decoding; look for `#[serde(skip)]`");
    assert!(!error.contains("secret"), "{error}");
    assert_mentions(check(BTreeMap::from([(1, Some(None::<u8>))])).unwrap_err(), "the field `value` differs");
    assert_mentions(check(vec![f64::NAN]).unwrap_err(), "NaN");
    assert_mentions(check(NoDefault::default()).unwrap_err(), "missing field `note`");
    assert_mentions(check(vec![Job::Running]).unwrap_err(), "Job::Running cannot be serialized");
    let deep = (0..200).fold(Chain(None), |chain, _| Chain(Some(Box::new((0, chain)))));
    assert_mentions(check(deep).unwrap_err(), "nested too deep");
}

#[tokio::test]
async fn a_skipped_field_fails_the_snapshot_and_the_log_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Visits>::alone(dir.path()).await;
    node.raft.write(7).await.unwrap();
    assert_mentions(node.raft.snapshot().await.unwrap_err(), "the field `recent` differs");
    assert_matches!(node.raft.purge_log(1).await, Err(PurgeError::NotInSnapshot { .. }));
    assert_eq!(std::fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 0);
    node.raft.write(8).await.unwrap();
    node.raft.shutdown().await;
    assert_eq!(
        Node::<Visits>::alone(dir.path()).await.state().await,
        Visits { total: 2, recent: vec![7, 8] }
    );
}

/// Applies the commands and builds a snapshot. Returns `read` of the state, which must be the same after a
/// restart and after a restore.
fn back_up<S: State, T: Debug + PartialEq>(
    commands: impl IntoIterator<Item = S::Command>,
    read: impl Fn(&S) -> T,
) -> std::io::Result<T> {
    let [dir, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (log, mut state) = open::<S>(dir.path(), 1).unwrap();
    let entries = (1..)
        .zip(commands)
        .map(|(index, command)| Entry::new(LogId::new(1, index), Payload::Command(command)));
    block_on(state.apply(ApplyBatch::new(&AppliedState::default(), entries.collect::<Vec<_>>().into())))
        .unwrap();
    block_on(state.build_snapshot())?;
    let expected = state.reader().read(&read)?;
    drop((log, state));
    assert_eq!(open::<S>(dir.path(), 1).unwrap().1.reader().read(&read)?, expected);
    let backup = Backup::open_with_codec(snapshot_file(dir.path()), MessagePackCodec).unwrap();
    let (_log, mut state) = open::<S>(restored.path(), 2).unwrap();
    block_on(state.install_snapshot(backup.snapshot().unwrap())).unwrap();
    assert_eq!(state.reader().read(&read)?, expected);
    Ok(expected)
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sensors {
    latest: HashMap<u8, (f64, Option<Value>)>,
    #[serde(skip)]
    has_seen_zero: bool,
}

impl State for Sensors {
    type Command = (u8, f64, Value);
    type Response = ();

    fn apply(&mut self, (sensor, value, labels): &Self::Command, _: Stamp) {
        self.latest.insert(*sensor, (*value, Some(labels.clone())));
        self.has_seen_zero |= *sensor == 0;
    }
}

#[test]
fn any_value_that_a_command_can_carry_is_backed_up_and_restored() {
    let read = |state: &Sensors| {
        BTreeMap::from_iter(
            state.latest.iter().map(|(sensor, (value, labels))| (*sensor, (value.to_bits(), labels.clone()))),
        )
    };
    let deep = (0..127).fold(json!(1), |inner, _| Value::Array(vec![inner]));
    let odd = [(1, f64::NAN, json!(1)), (2, -0.0, deep), (3, 1.5, Value::Null)];
    for chosen in [&odd[..1], &odd[1..2], &odd[2..], &odd] {
        let commands = (10..50).map(|sensor| (sensor, 0.5, json!({ "a, b": [null] }))).chain(chosen.to_vec());
        assert_eq!(back_up(commands, read).unwrap().len(), 40 + chosen.len());
    }
}

#[test]
fn a_nan_does_not_hide_a_skipped_field() {
    let error = back_up::<Sensors, _>([(0, f64::NAN, json!(1))], |_| ()).unwrap_err();
    assert_mentions(error, "the field `has_seen_zero` differs");
}

/// Each revision owns the previous one, which adds two levels of nesting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Revision {
    previous: Option<Box<Self>>,
}

impl State for Revision {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, count: &u32, _: Stamp) {
        (0..*count).for_each(|_| *self = Self { previous: Some(std::mem::take(self).into()) });
    }
}

#[test]
fn deeply_nested_state_never_overflows_the_stack() {
    let depth = |state: &Revision| {
        std::iter::successors(state.previous.as_ref(), |next| next.previous.as_ref()).count()
    };
    assert_eq!(back_up([8191], depth).unwrap(), 8191);
    assert_mentions(back_up([8192], depth).unwrap_err(), "nested too deep");
    assert_mentions(back_up([100_000], depth).unwrap_err(), "nested too deep");
    assert_mentions(back_up(vec![8; 270_000], depth).unwrap_err(), "nested too deep");
}

#[test]
fn an_unusable_initial_state_is_rejected_before_any_file_exists() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Seed(u64);
    impl Default for Seed {
        fn default() -> Self {
            static NEXT: AtomicU64 = AtomicU64::new(0);
            Self(NEXT.fetch_add(1, Ordering::Relaxed))
        }
    }
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Panics(#[serde(deserialize_with = "panics")] u8);
    fn panics<'de, D: serde::Deserializer<'de>>(_: D) -> Result<u8, D::Error> {
        panic!("not today")
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_mentions(rejected(dir, || open::<Holder<Seed>>(dir, 1)), "`Default` returns different states");
    assert_mentions(rejected(dir, || open::<Holder<Panics>>(dir, 1)), "panicked: not today");
}

#[test]
fn only_the_default_type_config_takes_schema_and_priority_from_the_state() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Declared;
    impl State for Declared {
        type Command = ();
        type Response = ();
        const SCHEMA: Schema = Schema::new("declared", 1..=2);
        fn apply(&mut self, (): &(), _: Stamp) {}
        fn election_priority(id: u64, _: &str) -> u32 {
            id as u32
        }
    }
    assert_eq!(Types::<Declared>::election_priority(7, &String::new()), 7);
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Own;
    impl TypeConfig for Own {
        type Command = ();
        type Response = ();
        type NodeId = u16;
        type Node = IpAddr;
        const SCHEMA: Schema = Declared::SCHEMA;
        fn command_bytes((): &()) -> u64 {
            1
        }
    }
    let (dir, identity) = (tempfile::tempdir().unwrap(), Identity::new("test", 1));
    let error =
        rejected(dir.path(), || open_with::<Declared, Own, _>(&dir, &identity, MessagePackCodec, &small()));
    assert_mentions(error, "declared/1-2");
    open_with::<Holder<u8>, Own, _>(&dir, &identity, MessagePackCodec, &small()).unwrap();
}

#[test]
fn the_default_size_of_a_command_counts_its_contents() {
    let bytes = Types::<Map>::command_bytes(&put("key", &"x".repeat(5000)));
    assert!((5003..5100).contains(&bytes), "{bytes}");
    let deep = (1, 0.5, (0..100_000).fold(json!(1), |inner, _| Value::Array(vec![inner])));
    assert!(Types::<Sensors>::command_bytes(&deep) < 100, "the node rejects it when it encodes it");
    std::mem::forget(deep);
}

#[tokio::test]
async fn metrics_and_errors_survive_json() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Visits>::alone(dir.path()).await;
    node.raft.write(7).await.unwrap();
    let metrics = node.raft.metrics().latest();
    let (text, value) = (serde_json::to_string(&*metrics).unwrap(), json!({ "raft": *metrics }));
    let from_text: RaftMetrics<Types<Visits>> = serde_json::from_str(&text).unwrap();
    for read in [from_text, serde_json::from_value(value["raft"].clone()).unwrap()] {
        assert_eq!((read.store, &read.membership), (metrics.store, &metrics.membership));
        assert_eq!(serde_json::to_string(&read).unwrap(), text);
    }

    fn assert_survives<E: Debug + PartialEq + Serialize + DeserializeOwned>(error: E) {
        assert_eq!(serde_json::from_value::<E>(json!(error)).unwrap(), error);
    }
    assert_survives(node.raft.snapshot().await.unwrap_err());
    assert_survives(node.raft.purge_log(1).await.unwrap_err());
    assert_survives(node.raft.initialize([(1, String::new())].into()).await.unwrap_err());
    node.raft.shutdown().await;
    assert_survives(node.raft.write(8).await.unwrap_err());
    assert_survives(node.raft.read().await.unwrap_err());
    assert_survives(node.raft.add_learner(2, String::new(), None).await.unwrap_err());
}

/// Serializes as a list, in the order of its hash set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "Vec<u32>", from = "Vec<u32>")]
struct Listed(HashSet<u32>);

impl Default for Listed {
    fn default() -> Self {
        vec![1, 2].into()
    }
}

impl From<Vec<u32>> for Listed {
    fn from(list: Vec<u32>) -> Self {
        Self(list.into_iter().collect())
    }
}

impl From<Listed> for Vec<u32> {
    fn from(listed: Listed) -> Self {
        listed.0.into_iter().collect()
    }
}

#[test]
fn state_that_serializes_in_hash_order_works_but_has_no_digest() {
    let dir = tempfile::tempdir().unwrap();
    let (_log, mut state) = open::<Holder<Listed>>(dir.path(), 1).unwrap();
    assert_mentions(block_on(state.state_digest()).unwrap_err(), "Listed>` cannot be compared");
    assert_mentions(check(Listed::default()).unwrap_err(), "cannot be compared");
    block_on(state.build_snapshot()).unwrap();
}

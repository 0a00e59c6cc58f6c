//! A map as the state, nodes that run on the store, and images of directories.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openconsensus::{Config, InitializeError, MessagePackCodec, Raft, RoleName, Stamp, TokioRuntime};
use openconsensus_snapshot_store::{
    Identity, OpenError, Options, State, StateReader, Stores, Types, open_with,
};
use openconsensus_tests::MemNetwork;
use openconsensus_tests::directory;
pub(crate) use openconsensus_tests::directory::Image;
use serde::{Deserialize, Serialize};

pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Map(pub(crate) HashMap<String, String>);

impl State for Map {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(&mut self, (key, value): &Self::Command, _: Stamp) -> Option<String> {
        self.0.insert(key.clone(), value.clone())
    }
}

pub(crate) fn put(key: &str, value: &str) -> (String, String) {
    (key.into(), value.into())
}

pub(crate) fn map(pairs: &[(&str, &str)]) -> Map {
    Map(pairs.iter().map(|(key, value)| put(key, value)).collect())
}

pub(crate) fn small() -> Options {
    let mut options = Options::default();
    options.wal.segment_bytes = 64 << 10;
    options
}

pub(crate) fn open<S: State>(dir: &Path, id: u64) -> Result<Stores<S>, OpenError> {
    open_with(dir, &Identity::new("test", id), MessagePackCodec, &small())
}

pub(crate) struct Node<S: State> {
    pub(crate) raft: Raft<Types<S>>,
    pub(crate) reader: StateReader<S>,
}

impl<S: State> Node<S> {
    pub(crate) async fn start(dir: &Path, id: u64, network: &MemNetwork<Types<S>>) -> Self {
        let (log, state) = open::<S>(dir, id).unwrap();
        let reader = state.reader();
        let raft =
            Raft::start(id, Config::default(), TokioRuntime, network.node(id), log, state).await.unwrap();
        raft.skip_start_wait();
        network.connect(raft.clone());
        Self { raft, reader }
    }

    /// Starts or restarts node 1 as the only voter.
    pub(crate) async fn alone(dir: &Path) -> Self {
        let node = Self::start(dir, 1, &MemNetwork::new(1)).await;
        node.lead().await;
        node
    }

    pub(crate) async fn lead(&self) {
        match self.raft.initialize([(1, address(1))].into()).await {
            Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        self.raft.wait(TIMEOUT).role(RoleName::Leader).await.unwrap();
    }

    pub(crate) async fn state(&self) -> S {
        self.raft.read().await.unwrap();
        self.reader.read(S::clone).unwrap()
    }

    /// Builds a snapshot and purges the log up to it.
    pub(crate) async fn compact(&self) {
        let last = self.raft.snapshot().await.unwrap().last;
        assert_eq!(self.raft.purge_log(last.index).await.unwrap(), last);
    }
}

pub(crate) fn address(id: u64) -> String {
    format!("node-{id}:7000")
}

pub(crate) fn image(dir: &Path) -> Image {
    directory::read(dir, &[]).unwrap()
}

pub(crate) fn restore(image: &Image) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    write_image(image, dir.path());
    dir
}

pub(crate) fn write_image(image: &Image, dir: &Path) {
    directory::write(image, dir).unwrap();
}

pub(crate) fn snapshot_file(dir: &Path) -> PathBuf {
    let files: Vec<_> =
        fs::read_dir(dir.join("snapshots")).unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    files[0].clone()
}

/// The error of an open that must fail and change no file.
#[track_caller]
pub(crate) fn rejected<T>(dir: &Path, open: impl FnOnce() -> Result<T, OpenError>) -> OpenError {
    let before = image(dir);
    let error = open().err().expect("the stores opened");
    assert!(image(dir) == before, "the directory changed: {error}");
    error
}

#[track_caller]
pub(crate) fn assert_mentions(error: impl ToString, expected: &str) {
    let text = error.to_string();
    assert!(text.contains(expected), "{text:?} lacks {expected:?}");
}

//! The node id, the cluster name and the codec are passed to the node, its stores and its network, and may
//! disagree.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use openconsensus::{
    CommandGuard, Config, EntryCodec, Host, InstallSnapshot, InstallSnapshotResponse, Message,
    MessagePackCodec, NetworkError, Owner, PostcardCodec, Raft, RaftNetwork, SnapshotStream, StartError,
    TokioRuntime,
};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Identity, RedbGroups, RedbLog};
use openconsensus_tests::MemNetwork;

use crate::groups::options;
use crate::helpers::{identity, open, open_state, put};

async fn start(dir: &Path, id: u64) -> Result<Raft<Kv>, StartError> {
    let (log, state) = open(dir, &identity(), KvApplication).unwrap();
    Raft::start(id, Config::default(), TokioRuntime, MemNetwork::new(1).node(id), log, state).await
}

async fn start_host(dir: &Path, id: u64) -> Result<Host<Kv>, StartError> {
    let groups = RedbGroups::open_with(dir, &identity(), KvApplication, PostcardCodec, &options()).unwrap();
    Host::start(id, Config::default(), TokioRuntime, MemNetwork::new(1).node(id), groups).await
}

#[tokio::test]
async fn node_rejects_the_stores_of_another_member() {
    let dir = tempfile::tempdir().unwrap();
    let raft = start(dir.path(), 1).await.unwrap();
    raft.skip_start_wait();
    raft.initialize(BTreeMap::from([(1, "first".into())])).await.unwrap();
    raft.shutdown().await;
    let text = start(dir.path(), 2).await.unwrap_err().to_string();
    assert!(text.contains("node 2 was given the stores of node 1") && !text.contains("replace"), "{text}");
    start(dir.path(), 1).await.unwrap().session().write(&put("key", "value")).await.unwrap();
}

#[tokio::test]
async fn host_rejects_the_stores_of_another_host() {
    let dir = tempfile::tempdir().unwrap();
    let groups = RedbGroups::open_with(&dir, &identity(), KvApplication, PostcardCodec, &options()).unwrap();
    openconsensus::Groups::open(&groups, 7, 1).await.unwrap();
    drop(groups);
    let text = start_host(dir.path(), 2).await.unwrap_err().to_string();
    assert!(text.contains("host 2 was given the stores of host 1"), "{text}");
    assert!(start_host(dir.path(), 1).await.unwrap().get(7).is_some());
}

#[tokio::test]
async fn lock_error_after_a_drop_suggests_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    drop(start(dir.path(), 1).await.unwrap());
    let text = open(dir.path(), &identity(), KvApplication).unwrap_err().to_string();
    assert!(text.contains("this process") && text.contains("`shutdown`"), "{text}");
}

/// Captures log output.
#[derive(Default)]
struct Logged(Mutex<Vec<u8>>);

impl io::Write for &Logged {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The warnings that `work` logs on this thread.
async fn warnings(work: impl Future<Output = ()>) -> String {
    let logged = Arc::new(Logged::default());
    let subscriber =
        tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(logged.clone());
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    work.await;
    String::from_utf8(logged.0.lock().unwrap().clone()).unwrap()
}

#[tokio::test]
async fn mismatched_identity_logs_a_warning() {
    let [same, other_id, mixed, host] = [(); 4].map(|()| tempfile::tempdir().unwrap());
    assert_eq!(warnings(async { start(same.path(), 1).await.unwrap().shutdown().await }).await, "");

    let text = warnings(async { start(other_id.path(), 2).await.unwrap().shutdown().await }).await;
    assert!(text.contains(r#"log: node 1 of cluster "test"; state machine: node 1 of"#), "{text}");

    let log = RedbLog::open_with_codec(
        mixed.path().join("log.redb"),
        &Identity::new("else", 1),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )
    .unwrap();
    let (network, state) = (MemNetwork::new(1).node(1), open_state(mixed.path()));
    let started = Raft::start(1, Config::default(), TokioRuntime, network, log, state);
    let text = warnings(async { started.await.unwrap().shutdown().await }).await;
    assert!(text.contains(r#"cluster "else"; state machine: node 1 of cluster "test""#), "{text}");

    let text = warnings(async { start_host(host.path(), 2).await.unwrap().shutdown().await }).await;
    assert!(text.contains(r#"stores: node 1 of cluster "test""#), "{text}");
}

/// A network without peers that has the codec of this name.
struct Encoding(&'static str);

impl RaftNetwork<Kv> for Encoding {
    fn send(&self, _: u64, _: Option<&String>, _: Vec<Message<Kv>>) {}

    fn send_snapshot(
        &self,
        _: u64,
        _: &String,
        _: InstallSnapshot<Kv>,
        _: SnapshotStream,
    ) -> impl Future<Output = Result<InstallSnapshotResponse, NetworkError>> + Send + 'static {
        std::future::pending()
    }

    fn owner(&self) -> Option<Owner> {
        Some(Owner::new("test", 1).with_codec(self.0))
    }

    fn command_guard(&self) -> Option<CommandGuard<Kv>> {
        None
    }
}

#[tokio::test]
async fn codec_other_than_the_networks_logs_a_warning() {
    let (stored, other) =
        (<PostcardCodec as EntryCodec<Kv>>::NAME, <MessagePackCodec as EntryCodec<Kv>>::NAME);
    for codec in [stored, other] {
        let [node, host] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (log, state) = open(node.path(), &identity(), KvApplication).unwrap();
        let groups =
            RedbGroups::open_with(&host, &identity(), KvApplication, PostcardCodec, &options()).unwrap();
        let node = Raft::start(1, Config::default(), TokioRuntime, Encoding(codec), log, state);
        let host = Host::start(1, Config::default(), TokioRuntime, Encoding(codec), groups);
        for (part, text) in [
            ("state machine", warnings(async { node.await.unwrap().shutdown().await }).await),
            ("stores", warnings(async { host.await.unwrap().shutdown().await }).await),
        ] {
            let is_expected = if codec == stored {
                text.is_empty()
            } else {
                text.contains(&format!("{part}: {stored}; network: {other}"))
            };
            assert!(is_expected, "{part} with {codec}: {text}");
        }
    }
}

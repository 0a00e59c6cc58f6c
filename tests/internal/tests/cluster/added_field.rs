//! A rolling upgrade that adds a field to a state with a `HashMap`, on each supplied store. The stores have
//! threads, so it runs on the real clock.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use openconsensus::{
    ApplyBatch, Comparison, Config, Groups, MessagePackCodec, NoDigest, Raft, RaftLogStorage,
    RaftStateMachine, Stamp, StateDigest, TokioRuntime,
};
use openconsensus_fjall as fjall;
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::redb::TableDefinition;
use openconsensus_redb::{self as redb, BoxError, Identity, RedbGroups, RowDigest, StoresBuilder};
use openconsensus_snapshot_store as snapshot_store;
use openconsensus_tests::{ClusterOptions, MemNetwork, put};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A row, or the whole state of the snapshot store.
trait Profile: snapshot_store::State<Command = Command, Response = Response> + DeserializeOwned + Debug {
    fn encoded(command: &Command) -> serde_json::Result<(&str, Vec<u8>)> {
        let (Command::Put { key, .. }, mut profile) = (command, Self::default()) else { unreachable!() };
        profile.label(command);
        Ok((key, serde_json::to_vec(&profile)?))
    }

    fn label(&mut self, command: &Command);
}

macro_rules! profile {
    ($name:ident $(, $added:ident)?) => {
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename = "Profile")]
        struct $name {
            labels: HashMap<String, u8>,
            $(#[serde(default)] $added: Vec<String>,)?
        }

        impl Profile for $name {
            fn label(&mut self, command: &Command) {
                let Command::Put { key, .. } = command else { unreachable!() };
                self.labels.extend((0..12).map(|number| (format!("{key} {number}"), number)));
                if key == "bug" {
                    self.labels.insert(Vec::from_iter(self.labels.keys().cloned()).concat(), 0);
                }
            }
        }

        impl snapshot_store::State for $name {
            type Command = Command;
            type Response = Response;

            fn apply(&mut self, command: &Command, _: Stamp) -> Response {
                self.label(command);
                Response::Previous(None)
            }
        }
    };
}

profile!(Old);
profile!(New, notes);

struct Rows<P>(PhantomData<P>);

fn decoded<P: Profile>(_: &str, value: &[u8]) -> Result<StateDigest, BoxError> {
    Ok(StateDigest::of(&serde_json::from_slice::<P>(value)?)?)
}

const IN_REDB: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("profiles");
const IN_FJALL: fjall::Table = fjall::Table::new("profiles");

impl<P: Profile> redb::Application<Kv> for Rows<P> {
    fn tables(&self) -> Vec<redb::StateTable> {
        vec![redb::StateTable::new(IN_REDB)]
    }

    fn apply(
        &self,
        tables: &redb::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        for (_, command) in batch.commands() {
            let (key, value) = P::encoded(command)?;
            tables.open_table(IN_REDB)?.insert(key, &value[..])?;
        }
        Ok(vec![Response::Previous(None); batch.commands_len()])
    }

    fn row_digest(&self) -> Option<RowDigest> {
        Some(decoded::<P>)
    }
}

impl<P: Profile> fjall::Application<Kv> for Rows<P> {
    fn tables(&self) -> Vec<fjall::Table> {
        vec![IN_FJALL]
    }

    fn apply(
        &self,
        tables: &mut fjall::Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        for (_, command) in batch.commands() {
            let (key, value) = P::encoded(command)?;
            tables.insert(IN_FJALL, key, value)?;
        }
        Ok(vec![Response::Previous(None); batch.commands_len()])
    }

    fn row_digest(&self) -> Option<RowDigest> {
        Some(decoded::<P>)
    }
}

#[derive(Clone, Copy, Debug)]
enum Store {
    Snapshots,
    Redb,
    RedbGroups,
    Fjall,
}

async fn run(
    id: u64,
    network: &MemNetwork<Kv>,
    stores: (impl RaftLogStorage<Kv>, impl RaftStateMachine<Kv>),
) -> Raft<Kv> {
    let config = Config { election_timeout_ms: 500, forward_writes: true, ..ClusterOptions::config() };
    let raft = Raft::start(id, config, TokioRuntime, network.node(id), stores.0, stores.1).await.unwrap();
    raft.skip_start_wait();
    network.connect(raft.clone());
    raft
}

impl Store {
    async fn start<P: Profile>(self, id: u64, root: &Path, network: &MemNetwork<Kv>) -> Raft<Kv> {
        let (dir, identity) = (root.join(id.to_string()), &Identity::new("test", id));
        let (rows, codec) = (Rows::<P>(PhantomData), MessagePackCodec);
        match self {
            Self::Snapshots => {
                let stores = snapshot_store::open_with::<P, Kv, _>(dir, identity, codec, &Default::default());
                run(id, network, stores.unwrap()).await
            }
            Self::Redb => {
                run(id, network, StoresBuilder::with_codec(dir, identity, codec).open(rows).unwrap()).await
            }
            Self::RedbGroups => {
                let groups = RedbGroups::open(dir, identity, rows, codec).unwrap();
                run(id, network, groups.open(1, id).await.unwrap()).await
            }
            Self::Fjall => {
                run(id, network, fjall::open_with(dir, identity, rows, codec, &Default::default()).unwrap())
                    .await
            }
        }
    }
}

/// Writes `key`, and then compares until all nodes have taken part.
async fn compare_after(nodes: &BTreeMap<u64, Raft<Kv>>, key: &str) -> Comparison<Kv> {
    nodes[&1].session().write(&put(key, "")).await.unwrap();
    let has_digest = |digest: &Result<_, _>| matches!(digest, Ok(_) | Err(NoDigest::OtherTypes));
    loop {
        for raft in nodes.values() {
            match raft.compare_replicas(TIMEOUT).await {
                Ok(found) if found.digests.values().filter(|it| has_digest(it)).count() == 3 => return found,
                Ok(_) | Err(_) => tokio::task::yield_now().await,
            }
        }
    }
}

async fn upgrade_loses_no_node(store: Store) {
    let (root, network, mut nodes) = (tempfile::tempdir().unwrap(), MemNetwork::new(1), BTreeMap::new());
    for id in 1..=3 {
        nodes.insert(id, store.start::<Old>(id, root.path(), &network).await);
    }
    nodes[&1].initialize((1..=3).map(|id| (id, format!("node-{id}"))).collect()).await.unwrap();
    assert!(compare_after(&nodes, "first").await.is_consistent(), "{store:?}");
    for id in [3, 1, 2] {
        nodes.remove(&id).unwrap().leave().await.ok();
        network.disconnect(id);
        nodes.insert(id, store.start::<New>(id, root.path(), &network).await);
        let comparison = compare_after(&nodes, &id.to_string()).await;
        assert!(comparison.diverged().is_empty(), "{store:?}: {comparison}");
        assert_eq!(comparison.is_consistent(), id == 2, "{store:?}: {comparison}");
    }
    assert!(nodes.values().all(|raft| raft.metrics().has_diverged() == Some(false)), "{store:?}");
    assert!(!compare_after(&nodes, "bug").await.diverged().is_empty(), "{store:?}");
    futures::future::join_all(nodes.values().map(Raft::shutdown)).await;
}

#[tokio::test]
async fn rolling_upgrade_that_adds_a_field_loses_no_node() {
    let stores = [Store::Snapshots, Store::Redb, Store::RedbGroups, Store::Fjall];
    tokio::time::timeout(TIMEOUT, futures::future::join_all(stores.map(upgrade_loses_no_node)))
        .await
        .unwrap();
}

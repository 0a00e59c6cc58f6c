//! Writes the contents of `stores.tar.gz` into a directory. Build it against the stores on redb 4.6.0.

use std::fs;
use std::path::Path;

use futures::TryStreamExt;
use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, Groups, LogId, Payload, PostcardCodec, RaftLogStorage,
    RaftStateMachine, TypeConfig,
};
use openconsensus_redb::redb::{TableDefinition, TypeName, Value};
use openconsensus_redb::{
    Application, BoxError, GroupsOptions, Identity, Options, RedbGroups, RedbStateMachine, StateTable,
    Transaction,
};
use openconsensus_wal::WalOptions;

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

#[derive(Debug)]
struct Profile;

impl Value for Profile {
    type SelfType<'a> = Option<String>;
    type AsBytes<'a> = Vec<u8>;

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(data: &'a [u8]) -> Option<String>
    where
        Self: 'a,
    {
        <Option<String>>::from_bytes(data)
    }

    fn as_bytes<'a, 'b: 'a>(value: &'a Option<String>) -> Vec<u8> {
        <Option<String> as Value>::as_bytes(value)
    }

    fn type_name() -> TypeName {
        TypeName::new("Profile")
    }
}

struct Table<V: Value + 'static>(fn(Option<String>) -> V::SelfType<'static>);

impl<V: Value + 'static> Application<Names> for Table<V> {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(TableDefinition::<u64, V>::new("names"))]
    }

    fn apply(&self, transaction: &Transaction<'_>, _: &ApplyBatch<Names>) -> Result<Vec<()>, BoxError> {
        let mut table = transaction.open_table(TableDefinition::<u64, V>::new("names"))?;
        for (key, name) in (0..).zip([None, Some(""), Some("Ada")]) {
            table.insert(key, self.0(name.map(String::from)))?;
        }
        Ok(vec![()])
    }
}

async fn write<V: Value + 'static>(dir: &Path, row: fn(Option<String>) -> V::SelfType<'static>) {
    let entries: Entries<Names> = vec![Entry::new(LogId::new(1, 1), Payload::Command(()))].into();
    let batch = || ApplyBatch::new(&AppliedState::default(), entries.clone());
    let (identity, options) = (Identity::new("names", 1), Options::default());
    let (file, snapshots) = (dir.join("state.redb"), dir.join("snapshots"));
    let mut state = RedbStateMachine::open_with_codec(
        file,
        snapshots,
        &identity,
        Table::<V>(row),
        PostcardCodec,
        &options,
    )
    .unwrap();
    state.apply(batch()).await.unwrap();
    state.build_snapshot().await.unwrap();
    fs::write(dir.join("digest"), state.state_digest().await.unwrap().to_string()).unwrap();
    let parts: Vec<_> = state.current_snapshot().await.unwrap().unwrap().data.try_collect().await.unwrap();
    fs::write(dir.join("backup"), parts.concat()).unwrap();

    let options =
        GroupsOptions::default().wal(WalOptions { segment_bytes: 1 << 16, ..WalOptions::default() });
    let host =
        RedbGroups::open_with(dir.join("host"), &identity, Table::<V>(row), PostcardCodec, &options).unwrap();
    let (mut log, mut state) = host.open(7, 1).await.unwrap();
    log.load().await.unwrap();
    log.append(entries.clone(), 0).await.unwrap();
    state.apply(batch()).await.unwrap();
}

fn main() {
    let root = std::env::var("RECORD_STORES").unwrap();
    let root = Path::new(&root);
    block_on(write::<String>(&root.join("string"), Option::unwrap_or_default));
    block_on(write::<Option<String>>(&root.join("option"), |name| name));
    block_on(write::<Profile>(&root.join("own"), |name| name));
    block_on(write::<(u8, Profile)>(&root.join("nested"), |name| (1, name)));
}

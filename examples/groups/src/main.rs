//! Multi-Raft: a thousand durable counters, each a Raft group, on three hosts connected by gRPC. Each `cargo run -p
//! groups` increments them all.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use futures::future::try_join_all;
use futures::{FutureExt, TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Config, GroupId, Groups, Host, InitializeError, PostcardCodec,
    RaftStateMachine, SessionRow, Sessions, Snapshot, SnapshotMeta, TokioRuntime, TypeConfig,
    snapshot_stream,
};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_wal::{HostLog, Identity, WalLog, WalOptions};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Counter;

impl TypeConfig for Counter {
    type Command = i64;
    type Response = i64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &i64) -> u64 {
        8
    }
}

/// A number in memory, whose snapshots are a small file. After a restart it begins with the last one, and the library applies again
/// what came afterwards.
struct Sum {
    file: PathBuf,
    state: State,
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct State {
    sum: i64,
    /// What the library remembers of sessions, so that a write that is repeated counts once.
    sessions: BTreeMap<[u8; 24], Vec<u8>>,
    applied: AppliedState<Counter>,
}

impl Sum {
    fn open(file: PathBuf) -> io::Result<Self> {
        let state = if file.exists() { decode(&fs::read(&file)?)? } else { State::default() };
        Ok(Self { file, state })
    }

    /// All or nothing, also in a crash: the file is whole before it has its name.
    fn save(&self) -> io::Result<SnapshotMeta<Counter>> {
        let bytes = postcard::to_stdvec(&self.state).map_err(io::Error::other)?;
        let new = self.file.with_extension("new");
        fs::write(&new, &bytes)?;
        fs::File::open(&new)?.sync_all()?;
        fs::rename(&new, &self.file)?;
        fs::File::open(self.file.parent().unwrap_or(&self.file))?.sync_all()?;
        Ok(SnapshotMeta::of(&self.state.applied, Some(bytes.len() as u64)))
    }
}

fn decode(bytes: &[u8]) -> io::Result<State> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

impl RaftStateMachine<Counter> for Sum {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Counter>> {
        Ok(self.state.applied.clone())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Counter>>> {
        let rows = self.state.sessions.iter().map(|(key, value)| Ok((*key, value.clone().into())));
        Sessions::load::<PostcardCodec>(rows).map(Some)
    }

    async fn apply(&mut self, batch: ApplyBatch<Counter>) -> io::Result<Vec<i64>> {
        let mut sums = Vec::new();
        for (_, number) in batch.commands() {
            self.state.sum = self.state.sum.wrapping_add(*number);
            sums.push(self.state.sum);
        }
        for SessionRow { key, value } in batch.session_rows::<PostcardCodec>(&sums)? {
            match value {
                Some(value) => self.state.sessions.insert(key, value),
                None => self.state.sessions.remove(&key),
            };
        }
        self.state.applied = batch.applied_state().clone();
        Ok(sums)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Counter>>> {
        std::future::ready(self.save()).boxed()
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Counter>>> {
        if !self.file.exists() {
            return Ok(None);
        }
        let bytes = fs::read(&self.file)?;
        let meta = SnapshotMeta::of(&decode(&bytes)?.applied, Some(bytes.len() as u64));
        Ok(Some(Snapshot { meta, data: snapshot_stream(stream::iter([Ok(bytes.into())])) }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Counter>) -> io::Result<()> {
        let chunks: Vec<_> = snapshot.data.try_collect().await?;
        self.state = decode(&chunks.concat())?;
        self.save().map(|_| ())
    }
}

/// What a host keeps: one log for all counters, and a file for each.
struct Counters {
    host: u64,
    folder: PathBuf,
    log: HostLog<Counter, PostcardCodec>,
}

impl Groups<Counter> for Counters {
    type Log = WalLog<Counter, PostcardCodec>;
    type StateMachine = Sum;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        // By default a node has its host's id. If you override `TypeConfig::host`, store the id that `open` gets.
        Ok(self.log.groups().into_iter().map(|group| (group, self.host)).collect())
    }

    async fn open(&self, group: GroupId, _: u64) -> io::Result<(Self::Log, Sum)> {
        Ok((self.log.group(group).await?, Sum::open(self.folder.join(group.to_string()))?))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        let file = self.folder.join(group.to_string());
        let (marker, directory) = (file.with_extension("removing"), fs::File::open(&self.folder)?);
        // The snapshot becomes the marker, so one atomic step removes it and records the removal.
        if file.exists() { fs::rename(file, &marker) } else { fs::write(&marker, "") }?;
        directory.sync_all()?;
        self.log.remove(group).await?;
        fs::remove_file(marker)?;
        directory.sync_all()
    }

    async fn unfinished_removals(&self) -> io::Result<Vec<GroupId>> {
        let files = fs::read_dir(&self.folder)?.collect::<io::Result<Vec<_>>>()?;
        let marked = |file: &fs::DirEntry| file.file_name().to_str()?.strip_suffix(".removing")?.parse().ok();
        Ok(files.iter().filter_map(marked).collect())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = std::env::args().nth(1).unwrap_or("groups-data".into());
    let port: u16 = std::env::args().nth(2).unwrap_or("7500".into()).parse()?;
    let counters: GroupId = std::env::args().nth(3).unwrap_or("1000".into()).parse()?;
    let nodes: BTreeMap<u64, _> = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", port + id as u16))).into();
    let mut hosts = BTreeMap::new();
    for (&id, address) in &nodes {
        let server = GrpcServer::bind(address).await?;
        let network = GrpcNetwork::<Counter>::new(GrpcConfig::new("counters"), id)?;
        let folder = PathBuf::from(format!("{dir}/{id}"));
        let log = HostLog::open(folder.join("log"), &Identity::new("counters", id), &WalOptions::default())?;
        let config = Config { election_timeout_ms: 1000, ..Config::default() };
        let host = Host::start(id, config, TokioRuntime, network.clone(), Counters { host: id, folder, log })
            .await?;
        hosts.insert(id, (host.clone(), server.serve(network.service(host), None)));
    }
    // The leaders are spread over the hosts: each of them begins a third of the groups.
    let count = async |group: GroupId| {
        let raft = hosts[&(group % 3 + 1)].0.open(group, group % 3 + 1).await?;
        match raft.initialize(nodes.clone()).await {
            Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
            result => result?,
        }
        // A session repeats a write until there is an answer: after a restart nobody leads yet.
        anyhow::Ok(raft.session().write(&1).await?)
    };
    let sums = try_join_all((1..=counters).map(count)).await?;
    println!("{counters} counters have counted to {} together", sums.iter().sum::<i64>());
    Ok(())
}

//! Backup, restore and recovery from quorum loss in the library, on redb.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use openconsensus::{MessagePackCodec, Raft, TokioRuntime, recover_cluster, restore_cluster};
use openconsensus_memstore::kv::Kv;
use openconsensus_redb::kv::KvApplication;
use openconsensus_redb::{Backup, BoxError, Identity, StoresBuilder, Survivor};

/// Works on any running node. The backup contains every write acknowledged before the call.
async fn back_up(raft: &Raft<Kv>, file: &Path) -> Result<(), BoxError> {
    let mut snapshot = raft.open_snapshot(raft.read().await?).await?;
    let mut file = File::create_new(file)?;
    while let Some(part) = snapshot.data.next().await {
        file.write_all(&part?)?;
    }
    Ok(file.sync_all()?)
}

/// Creates a cluster in an empty directory. `nodes` lists all its nodes, and this one has the lowest id.
async fn restore(file: &Path, dir: &Path, id: u64, nodes: BTreeMap<u64, String>) -> Result<(), BoxError> {
    let backup = Backup::open_with_codec(file, MessagePackCodec)?.snapshot()?;
    let (log, state) = StoresBuilder::with_codec(dir, &Identity::new("kv", id), MessagePackCodec).open(KvApplication)?;
    restore_cluster(id, nodes, TokioRuntime, log, state, backup).await?;
    Ok(())
}

/// Creates a cluster from the most up-to-date survivor, given copies of all surviving directories.
async fn recover(copies: &[PathBuf], address: String) -> Result<(), BoxError> {
    let survivors = copies.iter().map(|dir| Survivor::<Kv>::look_with_codec(dir, MessagePackCodec));
    let survivors = survivors.collect::<Result<Vec<_>, _>>()?;
    let latest = Survivor::latest(&survivors)?.ok_or("nothing is left: restore a backup")?;
    let Survivor { folder: dir, identity, log_lost, .. } = &survivors[latest.place];
    println!("{identity} is the most up to date; writes after entry {} may be lost", latest.complete_upto);
    if let Some(lost) = log_lost {
        return Err(format!("{lost}; the documentation of `log_lost` says how to go on with the state alone").into());
    }
    let (log, state) = StoresBuilder::with_codec(dir, identity, MessagePackCodec).open(KvApplication)?;
    recover_cluster(identity.node.parse()?, address, TokioRuntime, log, state).await?;
    Ok(())
}

/// Starts the only node of a cluster, writes to it, and returns how many keys it has.
async fn run(dir: &Path, id: u64, key: &str, file: Option<&Path>) -> Result<u64, BoxError> {
    use openconsensus::{Config, InitializeError, RoleName};
    use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork};
    let address = "127.0.0.1:7401".to_owned();
    let network = GrpcNetwork::with_codec(GrpcConfig::new("kv"), id, MessagePackCodec)?;
    let (log, state) = StoresBuilder::with_codec(dir, &Identity::new("kv", id), MessagePackCodec).open(KvApplication)?;
    let reader = openconsensus_redb::kv::KvReader::new(&state);
    let raft = Raft::start(id, Config::default(), TokioRuntime, network, log, state).await?;
    // This cluster never grows.
    raft.skip_start_wait();
    match raft.initialize([(id, address)].into()).await {
        Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    raft.wait(std::time::Duration::from_secs(20)).role(RoleName::Leader).await?;
    raft.write(openconsensus_memstore::kv::Command::Put { key: key.into(), value: vec![1] }).await?;
    if let Some(file) = file {
        back_up(&raft, file).await?;
    }
    let keys = reader.len()?;
    raft.shutdown().await;
    Ok(keys)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let [old, new, file] = ["old", "new", "file"].map(|name| dir.path().join(name));
    assert_eq!(run(&old, 1, "a", Some(&file)).await?, 1);
    restore(&file, &new, 7, [(7, "127.0.0.1:7401".into())].into()).await?;
    assert_eq!(run(&new, 7, "b", None).await?, 2);
    recover(&[new.clone()], "127.0.0.1:7401".into()).await?;
    assert_eq!(run(&new, 7, "c", None).await?, 3);
    Ok(())
}

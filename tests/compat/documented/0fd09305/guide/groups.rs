use std::collections::BTreeMap;

use openconsensus::{Config, Host, MessagePackCodec, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{Identity, RedbGroups};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let groups = RedbGroups::open(&dir, &Identity::new("orders", 1), KvApplication, MessagePackCodec)?;
    let server = GrpcServer::bind("127.0.0.1:0").await?;
    let nodes = BTreeMap::from([(1, server.local_addr().to_string())]);
    let network = GrpcNetwork::with_codec(GrpcConfig::new("orders"), 1, MessagePackCodec)?;
    let config = Config { election_timeout_ms: 500, ..Config::default() };
    let options = groups.host_options();
    let host = Host::start_with(1, config, TokioRuntime, network.clone(), groups.clone(), options).await?;
    let serving = server.serve(network.service(host.clone()), None);

    // Create node 1 of group 7, and write.
    let raft = host.open(7, 1).await?;
    raft.initialize(nodes).await?;
    raft.session().write(&Command::Put { key: "a".into(), value: b"1".to_vec() }).await?;

    // A linearizable read. With your own tables, use `reader.view()?.open_table(..)`.
    let reader = groups.reader(7).ok_or("group 7 is not here")?;
    raft.read().await?;
    assert_eq!(KvReader::from(reader).get("a")?, Some(b"1".to_vec()));
    serving.shutdown().await;
    host.shutdown().await;
    Ok(())
}

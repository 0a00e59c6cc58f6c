use openconsensus::{Config, EntryCodec, Raft, RaftStateMachine, TokioRuntime, TypeConfig};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};
use openconsensus_wal::{Identity, WalLog, WalOptions};

async fn start<C: TypeConfig<NodeId = u64, Node = String>, K: EntryCodec<C>>(
    id: u64,
    address: &str,
    state: impl RaftStateMachine<C>,
) -> anyhow::Result<(Raft<C>, Serving)> {
    let identity = Identity::new("example", id);
    let log = WalLog::<C, K>::open(format!("data/{id}/log"), &identity, &WalOptions::default())?;
    let server = GrpcServer::bind(address).await?;
    let network = GrpcNetwork::<C, K>::new(GrpcConfig::new("example"), id)?;
    let raft = Raft::start(id, Config::default(), TokioRuntime, network.clone(), log, state).await?;
    Ok((raft.clone(), server.serve(network.service(raft), None)))
}

use openconsensus::{Config, MembershipChange, MessagePackCodec, Raft, RaftNetwork, TokioRuntime, ZoneLoss};
use openconsensus_memstore::kv::Kv;
use openconsensus_wal::{Identity, WalLog, WalOptions, WitnessFiles};

type Error = Box<dyn std::error::Error>;

async fn start_witness(network: impl RaftNetwork<Kv>) -> Result<Raft<Kv>, Error> {
    let log = WalLog::<Kv, MessagePackCodec>::open(
        "data/log",
        &Identity::new("orders", 3),
        &WalOptions::default(),
    )?;
    let witness = WitnessFiles::open("data")?.witness::<Kv, MessagePackCodec>(0);
    Ok(Raft::start(3, Config::default(), TokioRuntime, network, log, witness).await?)
}

async fn require_two_zones(leader: &Raft<Kv>) -> Result<(), Error> {
    let zones = [(1, "east"), (2, "east"), (3, "west")].map(|(id, zone)| (id, zone.to_owned()));
    leader.change_membership(MembershipChange::SetZones(zones.into()), None).await?;
    leader.change_membership(MembershipChange::SetCommitZones(2), None).await?;
    Ok(())
}

#[tokio::main]
async fn main() {
    use openconsensus_tests::{Cluster, ClusterOptions};
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    let leader = cluster.raft(cluster.leader().await);
    require_two_zones(&leader).await.unwrap();
    assert_eq!(leader.metrics().latest().membership.membership.zone_loss("west"), ZoneLoss::BlocksWrites);
}

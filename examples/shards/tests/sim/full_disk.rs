//! Hosts whose disks are nearly full.

use std::assert_matches;
use std::sync::Arc;

use openconsensus_store_common::reserve::Reserve;
use openconsensus_tests::sim_runtime::Sim;
use shards::client::Error;
use shards::protocol::Invalid;
use shards::scheduler::Goals;

use crate::control::{two_regions, until};
use crate::scenario;

#[test]
fn a_nearly_full_leader_rejects_puts_but_reads_and_deletes() {
    async fn run(sim: &Sim) {
        let (world, dir) = (two_regions(sim, 3, Goals::default()).await, tempfile::tempdir().unwrap());
        let reserve = Arc::new(Reserve::open_with(dir.path(), 1 << 20, |_| Ok(1 << 20)).unwrap());
        let map = until(&world, "the map", |_| true).await.map;
        let leader = map.conditions[&map.directory.find(b"x").unwrap().region.id].leader % 1000;
        for host in (1..=3).filter(|host| *host != leader) {
            world.running(host).await.set_reserve(reserve.clone());
        }
        world.client().put(b"x", Some(vec![1])).await.expect("a full follower redirects");

        world.running(leader).await.set_reserve(reserve);
        let client = world.client();
        let commit = async |value: Option<Vec<u8>>| {
            let mut transaction = client.begin().await.unwrap();
            transaction.put(b"a", None);
            transaction.put(b"y", value);
            transaction.commit_and_unlock().await.map(drop)
        };
        for result in [client.put(b"y", Some(vec![2])).await, commit(Some(vec![2])).await] {
            assert_matches!(result, Err(Error::Invalid(Invalid::DiskFull(_))));
        }
        assert_eq!(
            client.scan(b"", b"", 9).await.unwrap(),
            [(b"a".into(), b"a".into()), (b"x".into(), vec![1])]
        );
        client.put(b"x", None).await.unwrap();
        commit(None).await.unwrap();
        assert_eq!(client.scan(b"", b"", 9).await.unwrap(), []);
    }
    scenario(|sim| sim.run(run(sim)));
}

//! When a client stops retrying.

use super::*;

/// Applies the first request and drops its response. Then overwrites `b`, and rejects writes that start at
/// `b` until GC has removed its old value.
struct OutageAfterFirst {
    cluster: Cluster,
    splits: bool,
    end: Option<Duration>,
}

impl Faults for OutageAfterFirst {
    async fn deliver(&mut self, request: Request) -> Result<Reply, Failure> {
        let now = self.cluster.runtime.elapsed();
        let Some(end) = self.end else {
            self.cluster.send(&request).await.unwrap();
            let other =
                Client::new(self.cluster.runtime.clone(), self.cluster.links.clone(), vec![HOST.into()]);
            other.put(b"b", Some(vec![2])).await.unwrap();
            if self.splits {
                self.cluster.toggle_boundary(b'b').await;
            }
            self.end = Some(now + 4 * RETENTION_MIN);
            return Err(Failure::Unknown);
        };
        let Request::Change { command: Command::Write { writes, .. }, .. } = &request else { panic!() };
        if now < end && writes[0].key == b"b" {
            return Err(Failure::Unavailable("overloaded".into()));
        }
        self.cluster.send(&request).await
    }
}

#[test]
fn a_write_is_not_resent_when_gc_may_have_removed_its_first_copy() {
    async fn run(sim: &Sim, keys: &[u8]) {
        let (world, cluster) = Cluster::start(sim).await;
        let (client, _) = client(&world, OutageAfterFirst { cluster, splits: 1 < keys.len(), end: None });
        let writes = keys.iter().map(|key| (vec![*key], Some(vec![1]))).collect();
        let result = client.clone().with_timeout(10 * RETENTION_MIN).put_all(writes).await;
        assert_eq!(client.get(b"b").await, Ok(Some(vec![2])));
        assert_eq!(result, Err(Error::Unknown));
    }
    for keys in [&b"ab"[..], b"b"] {
        scenario(|sim| sim.run(run(sim, keys)));
    }
}

#[test]
fn a_write_outlasts_an_outage_that_is_shorter_than_its_timeout() {
    async fn run(sim: &Sim) {
        let (world, cluster) = Cluster::start(sim).await;
        let (hasty, patient) = (world.client(), world.client().with_timeout(Duration::from_mins(1)));
        world.cut_clients(&[1]);
        let heal = async {
            cluster.runtime.let_pass(Duration::from_secs(30)).await;
            world.cut_clients(&[]);
        };
        let (hasty, patient, ()) = futures::join!(hasty.put(b"a", None), patient.put(b"b", None), heal);
        assert!(hasty.is_err() && patient.is_ok(), "{hasty:?}, {patient:?}");
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn no_host_is_tried_after_the_timeout() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 3, Goals::default()).await;
        let client = world.client().with_timeout(Duration::from_millis(500));
        world.client().put(b"a", None).await.unwrap();
        client.time().await.unwrap();
        world.cut_clients(&[1, 2, 3]);
        let start = sim.world().elapsed();
        client.time().await.unwrap_err();
        // The simulated transport waits a second for each host.
        assert!(sim.world().elapsed() - start < Duration::from_secs(2));
    }
    scenario(|sim| sim.run(run(sim)));
}

#[test]
fn a_write_that_may_not_be_resent_fails_before_its_timeout() {
    async fn run(sim: &Sim) {
        let world = World::start(sim, 1, Goals::default()).await;
        let client = world.client().with_timeout(10 * RETENTION_MIN);
        client.put(b"a", None).await.unwrap();
        world.cut_clients(&[1]);
        let start = sim.world().elapsed();
        assert_eq!(client.put(b"a", None).await, Err(Error::Unknown));
        assert!(sim.world().elapsed() - start < RETENTION_MIN);
    }
    scenario(|sim| sim.run(run(sim)));
}

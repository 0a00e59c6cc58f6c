//! Late calls, lost calls and slow connects cost about their own length.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use futures::join;
use openconsensus::WriteError;
use openconsensus_memstore::kv::{Command, Response};

use super::{Cluster, ELECTION_TIMEOUT, ms, on_both, put};

#[test]
fn requests_through_a_follower_resume_after_a_stall() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            for stall in [100, 130, 1000].map(ms) {
                let fault = async {
                    wire.world.let_pass(ms(20)).await;
                    wire.set(|link| link.stalled_until = wire.world.elapsed() + stall);
                };
                let (slowest, ()) = join!(slowest_request(&cluster, 4, 8), fault);
                assert!(slowest < stall + 3 * ELECTION_TIMEOUT, "{:?}: {slowest:?} for {stall:?}", wire.api);
            }
        })
    });
}

#[test]
fn requests_through_a_follower_resume_whichever_call_is_lost() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            for nth in 1..=16 {
                wire.set(|link| link.lost_call = Some(link.calls + nth));
                let slowest = slowest_request(&cluster, 1, 3).await;
                assert!(slowest < 3 * ELECTION_TIMEOUT, "{:?}: {slowest:?} for call {nth}", wire.api);
                wire.world.let_pass(ms(200)).await;
            }
            assert_eq!(wire.link().lost, 16);
        })
    });
}

#[test]
fn a_failed_call_delays_a_large_session_write_no_longer_than_a_small_one() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            let (session, command, began) =
                (cluster.nodes[1].0.session(), put(100_000), wire.world.elapsed());
            wire.set(|link| link.bytes_max = Some(50_000));
            let repair = async {
                wire.world.let_pass(ms(50)).await;
                wire.set(|link| link.bytes_max = None);
            };
            assert_eq!(join!(session.write(&command), repair).0.unwrap(), Response::Previous(None));
            assert_eq!(wire.link().oversized, 1);
            assert!(wire.world.elapsed() - began < 3 * ELECTION_TIMEOUT, "{:?}", wire.api);
        })
    });
}

#[test]
fn a_stall_leaves_no_plain_write_waiting() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            wire.set(|link| link.stalled_until = wire.world.elapsed() + ms(100));
            let began = wire.world.elapsed();
            let write = async |number: u64| {
                wire.world.let_pass(ms(10 * number)).await;
                let result = cluster.nodes[1].0.write(put(10)).await;
                assert_matches!(result, Ok(_) | Err(WriteError::Unknown { .. }));
            };
            join_all((0..10).map(write)).await;
            assert!(wire.world.elapsed() - began < 3 * ELECTION_TIMEOUT, "{:?}", wire.api);
        })
    });
}

#[test]
fn a_forwarded_write_succeeds_whichever_lane_is_faster() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 3).await;
            wire.set(|link| link.jitter = ms(10));
            let writer = async |_| {
                for _ in 0..25 {
                    wire.world.let_pass(ms(wire.world.random() % 10)).await;
                    cluster.nodes[1].0.write(put(10)).await.unwrap();
                }
            };
            join_all((0..8).map(writer)).await;
        })
    });
}

#[test]
fn a_session_writes_through_a_learner_beyond_the_election_timeout() {
    on_both(&|wire| {
        Box::pin(async move {
            let mut cluster = Cluster::of(&wire, 1).await;
            cluster.catch_up(0, 0).await;
            wire.set(|link| link.delay = ms(200));
            let (session, command) = (cluster.nodes[1].0.session(), put(10));
            tokio::select! {
                biased;
                response = session.write(&command) => assert_eq!(response.unwrap(), Response::Previous(None)),
                () = wire.world.let_pass(ms(4000)) => panic!("{:?}: the session still retries", wire.api),
            }
        })
    });
}

#[test]
fn slow_connects_delay_a_bootstrap_and_a_failover_by_a_few_connects() {
    for connect in [200, 1000].map(ms) {
        on_both(&|wire| {
            Box::pin(async move {
                wire.set(|link| link.connect = connect);
                let mut cluster = Cluster::empty(&wire, 3).await;
                cluster.nodes[0].0.skip_start_wait();
                let (began, limit) = (wire.world.elapsed(), 3 * connect + 4 * ELECTION_TIMEOUT);
                cluster.nodes[0]
                    .0
                    .initialize((1..=3).map(|id| (id, id.to_string())).collect())
                    .await
                    .unwrap();
                let bootstrap = wire.world.elapsed() - began;
                cluster.nodes.remove(0).0.shutdown().await;
                cluster.nodes[0].0.session().write(&put(10)).await.unwrap();
                let failover = wire.world.elapsed() - began - bootstrap;
                println!("{:?}, {connect:?}: bootstrap {bootstrap:?}, failover {failover:?}", wire.api);
                assert!(bootstrap.max(failover) < limit);
            })
        });
    }
}

/// A fault may cause an election, and each lane may then have to connect again.
#[test]
fn drawn_stalls_losses_and_connects_delay_requests_only_briefly() {
    on_both(&|wire| {
        Box::pin(async move {
            let (cluster, mut random) = (Cluster::of(&wire, 3).await, wire.world.generator());
            for _ in 0..6 {
                let [stall, connect] = [(); 2].map(|()| ms(random.u64(..=1000) >> random.u32(..6)));
                let [delay, jitter, onset] = [5, 3, 20].map(|max| ms(random.u64(..=max)));
                let lost = random.bool().then(|| random.u64(1..40));
                wire.set(|link| (link.delay, link.jitter, link.connect) = (delay, jitter, connect));
                wire.set(|link| link.lost_call = lost.map(|nth| link.calls + nth));
                let fault = async {
                    wire.world.let_pass(onset).await;
                    wire.set(|link| link.stalled_until = wire.world.elapsed() + stall);
                };
                let (slowest, ()) = join!(slowest_request(&cluster, random.u64(1..5), 6), fault);
                let limit = stall + 3 * connect + 8 * ELECTION_TIMEOUT;
                assert!(slowest < limit, "{:?}: {slowest:?} for {:?}", wire.api, (stall, connect, lost));
                wire.world.let_pass(ms(2000)).await;
            }
        })
    });
}

/// Each client of node 2 alternates session writes and reads. No write may be applied twice.
async fn slowest_request(cluster: &Cluster, clients: u64, rounds: u8) -> Duration {
    let (raft, world) = (&cluster.nodes[1].0, &cluster.wire.world);
    let client = async |number: u64| {
        let (session, key, mut slowest) = (raft.session(), world.random().to_string(), Duration::ZERO);
        for round in 0..rounds {
            world.let_pass(ms(number)).await;
            let began = world.elapsed();
            let command = Command::Put { key: key.as_str().into(), value: vec![round] };
            let response = session.write(&command).await.unwrap();
            assert_eq!(response, Response::Previous(round.checked_sub(1).map(|round| vec![round])));
            let written = world.elapsed();
            raft.read().await.unwrap();
            slowest = slowest.max(written - began).max(world.elapsed() - written);
        }
        slowest
    };
    join_all((0..clients).map(client)).await.into_iter().max().unwrap()
}

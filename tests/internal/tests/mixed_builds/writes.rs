//! A version 2 command is rejected while any member is old, whichever node receives it. A member that was
//! rolled back too late stops.

use futures::join;
use openconsensus_tests::panics::catch;
use openconsensus_tests::sim_runtime::Sim;

use super::builds::Build::{New, NewOnly, Old};
use super::builds::assert_fails;
use super::cluster::{Cluster, ms, run, simulate};

/// Adds an old learner, node 4, while follower 3 lags and so does not know of it.
async fn with_lagging_follower(cluster: &Cluster) {
    cluster.bootstrap(&[New, New, New]).await;
    cluster.links().lagging.insert(3);
    cluster.start(4, Old).await.unwrap();
    cluster.add_learner(1, 4).await.unwrap();
}

#[test]
fn lagging_follower_returns_leader_error() {
    simulate(2, async |cluster| {
        with_lagging_follower(cluster).await;
        let on_leader = cluster.write(1, 2).await;
        assert_fails(&on_leader, "needs schema version 2, but node 4 has schema app/1-1");
        assert_eq!(cluster.write(3, 2).await, on_leader);
    });
}

#[test]
fn new_only_follower_returns_leader_error() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[New, NewOnly, Old]).await;
        let on_leader = cluster.write(1, 2).await;
        assert_fails(&on_leader, "node 3 has schema app/1-1");
        assert_eq!(cluster.write(2, 2).await, on_leader);
        // Old commands that were queued at the same time are not affected.
        assert_eq!(cluster.write_all(2, &[1, 2, 1]).await, [Ok(()), on_leader, Ok(())]);
        cluster.start(3, New).await.unwrap();
        cluster.write(2, 2).await.unwrap();
    });
}

#[test]
fn leader_rejects_version_that_its_build_lacks() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[Old, New, New]).await;
        let on_informed_node = cluster.write(2, 2).await;
        assert_fails(&on_informed_node, "node 1 has schema app/1-1");
        cluster.links().misinformed.insert(2);
        assert_eq!(cluster.write(2, 2).await, on_informed_node);
    });
}

#[test]
fn new_only_leader_is_blocked_by_old_member_but_not_dead_one() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[NewOnly, New, New]).await;
        cluster.start(3, Old).await.unwrap();
        assert_fails(&cluster.write(1, 2).await, "it has schema app/1-1");
        cluster.start(3, New).await.unwrap();
        let write = cluster.write(1, 2);
        cluster.kill(3);
        write.await.unwrap();
    });
}

#[test]
fn version_check_preserves_write_order_per_node() {
    for via in [1, 2] {
        simulate(2, async |cluster| {
            cluster.bootstrap(&[NewOnly, NewOnly, New]).await;
            cluster.links().handshake = ms(200);
            let (outcomes, ()) = join!(cluster.write_all(via, &[2, 1, 2, 1]), async {
                cluster.world.let_pass(ms(20)).await;
                cluster.write(3, 1).await.unwrap();
            });
            assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Ok(())]);
            cluster.converge().await;
            let ids: Vec<_> =
                cluster.disk(1).count.state().commands.iter().map(|command| command.id).collect();
            assert_eq!(ids, [(1, 0), (0, 0), (0, 1), (0, 2), (0, 3)]);
        });
    }
}

#[test]
fn write_awaiting_version_check_fails_on_step_down() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[NewOnly, New, New]).await;
        cluster.links().handshake = ms(200);
        let (outcome, ()) = join!(cluster.write(1, 2), async {
            cluster.world.let_pass(ms(20)).await;
            cluster.node(1).transfer(3).await.unwrap();
        });
        assert_fails(&outcome, "not the leader");
        cluster.write(1, 2).await.unwrap();
    });
}

#[test]
fn version_in_use_is_writable_while_member_is_down() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[New, New, New]).await;
        cluster.write(1, 2).await.unwrap();
        cluster.converge().await;
        cluster.node(1).transfer(2).await.unwrap();
        cluster.converge().await;
        cluster.kill(1);
        assert_eq!(join!(cluster.write(2, 2), cluster.write(3, 2)), (Ok(()), Ok(())));
    });
}

#[test]
fn unsupported_command_or_snapshot_stops_node_until_upgrade() {
    for is_snapshot in [false, true] {
        simulate(2, async |cluster| {
            cluster.bootstrap(&[New, New, New]).await;
            cluster.write(1, 1).await.unwrap();
            cluster.converge().await;
            let before = cluster.disk(3).count.state();
            cluster.links().lagging.insert(3);
            cluster.write(1, 2).await.unwrap();
            let entry = cluster.disk(1).count.state().applied.last_applied;
            if is_snapshot {
                cluster.node(1).compact().await.unwrap();
            }
            cluster.start(3, Old).await.unwrap();
            cluster.links().lagging.clear();
            let fatal = Err(cluster.until("node 3 to stop", || cluster.status(3).fatal).await);
            for part in [&format!("entry {entry}"), "schema version 2", "app/1-1", "a build that supports it"]
            {
                assert_fails(&fatal, part);
            }
            assert_eq!(cluster.disk(3).count.state(), before);
            cluster.start(3, New).await.unwrap();
            cluster.converge().await;
            assert_eq!(cluster.status(3).version_in_use, 2);
        });
    }
}

/// The test asserts nothing itself, so only the fleet's safety oracle can fail it.
#[test]
fn safety_oracle_compares_replicas_of_different_builds() {
    for seed in [1, 2] {
        let test = async |cluster: &Cluster| {
            cluster.bootstrap(&[New, Old]).await;
            cluster.disk(2).count.corrupt();
            cluster.write(1, 1).await.unwrap();
            cluster.world.let_pass(ms(500)).await;
        };
        let outcome = catch(|| run(&Sim::new(seed), test)).map_err(|panic| panic.message);
        assert_fails(&outcome, "the oracle of group 7: nodes 1 and 2 differ at index");
    }
}

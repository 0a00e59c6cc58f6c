//! An old node cannot join a cluster whose log has a version 2 command, whichever node is asked to add it.

use std::collections::BTreeMap;

use futures::join;
use openconsensus::{AppliedState, AsyncRuntime, MembershipChange, Stamp, begin_split_off};
use openconsensus_tests::sim_runtime::fleet::State;

use super::builds::Build::{New, NewOnly, Old};
use super::builds::assert_fails;
use super::cluster::{ms, simulate};

const IN_USE: &str = "it has schema app/1-1, and the cluster uses version 2";

#[test]
fn old_node_cannot_join_through_any_follower() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[New, NewOnly, New]).await;
        cluster.disk(3).apply_faults.stall();
        cluster.write(1, 2).await.unwrap();
        cluster.start(4, Old).await.unwrap();
        let on_leader = cluster.add_learner(1, 4).await;
        assert_fails(&on_leader, IN_USE);
        for via in [2, 3] {
            assert_eq!(cluster.add_learner(via, 4).await, on_leader);
            let nodes = (1..=4).map(|id| (id, 0)).collect();
            let change = MembershipChange::Set { voters: [1, 2, 4].into(), nodes };
            assert_eq!(cluster.node(via).change(change).await, on_leader);
        }
        cluster.start(4, New).await.unwrap();
        cluster.add_learner(3, 4).await.unwrap();
    });
}

#[test]
fn old_node_cannot_join_while_first_new_command_is_unapplied() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[New, New, New]).await;
        cluster.disk(1).apply_faults.stall();
        cluster.disk(2).apply_faults.stall();
        cluster.write(3, 2).await.unwrap();
        cluster.start(4, Old).await.unwrap();
        assert_fails(&cluster.add_learner(1, 4).await, IN_USE);

        // The next leader did not check the command's version itself.
        cluster.node(1).transfer(2).await.unwrap();
        cluster.world.let_pass(ms(20)).await;
        cluster.write(3, 1).await.unwrap();
        assert_fails(&cluster.add_learner(2, 4).await, "retry in a moment");
        cluster.start(5, New).await.unwrap();
        cluster.add_learner(2, 5).await.unwrap();
        cluster.disk(1).apply_faults.release();
        cluster.disk(2).apply_faults.release();
        cluster.converge().await;
        assert_fails(&cluster.add_learner(2, 4).await, IN_USE);
    });
}

#[test]
fn old_node_join_and_first_new_command_are_mutually_exclusive() {
    for offset_ms in 0..8 {
        simulate(2, async |cluster| {
            cluster.bootstrap(&[New, New, New]).await;
            cluster.start(4, Old).await.unwrap();
            let write = async {
                cluster.world.let_pass(ms(offset_ms)).await;
                cluster.write(1, 2).await
            };
            let add = async {
                cluster.world.let_pass(ms(4)).await;
                cluster.add_learner(1, 4).await
            };
            let outcomes = join!(write, add);
            assert_ne!(outcomes.0.is_ok(), outcomes.1.is_ok(), "{offset_ms} ms: {outcomes:?}");
        });
    }
}

#[test]
fn without_sessions_joiner_needs_version_that_all_members_support() {
    simulate(2, async |cluster| {
        cluster.keep_sessions(false);
        cluster.bootstrap(&[New, Old]).await;
        cluster.start(3, Old).await.unwrap();
        cluster.add_learner(1, 3).await.unwrap();
        for id in [2, 3] {
            cluster.start(id, New).await.unwrap();
        }
        cluster.write(1, 2).await.unwrap();
        for id in 1..=3 {
            cluster.converge().await;
            cluster.start(id, New).await.unwrap();
        }
        cluster.converge().await;
        cluster.start(4, Old).await.unwrap();
        assert_fails(&cluster.add_learner(1, 4).await, "the cluster may use version 2");
    });
}

/// The application copies its state to the new group, but no session rows.
#[test]
fn old_node_cannot_join_group_split_from_new_state() {
    simulate(2, async |cluster| {
        cluster.bootstrap(&[New]).await;
        cluster.write(1, 2).await.unwrap();
        let State { applied, count, commands, .. } = cluster.disk(1).count.state();
        cluster.kill(1);
        let at = Stamp { log_id: applied.last_applied, time: cluster.world.wall_clock().into() };
        let applied =
            AppliedState::split_off(&applied.membership.membership, at, &[(1, 2)].into(), 1).unwrap();
        let mut disk = cluster.disk(2);
        begin_split_off(&applied, &mut disk.log).await.unwrap();
        disk.count.install(State { applied, count, commands, rows: BTreeMap::new() });
        cluster.start(2, New).await.unwrap();
        cluster.converge().await;

        cluster.start(3, Old).await.unwrap();
        assert_fails(&cluster.add_learner(2, 3).await, "the cluster may use version 2");
        cluster.start(3, New).await.unwrap();
        cluster.add_learner(2, 3).await.unwrap();
        cluster.converge().await;

        // The group remains marked as split off after its first leader has left.
        cluster.node(2).change(MembershipChange::SetVoters([3].into())).await.unwrap();
        cluster.converge().await;
        cluster.start(4, Old).await.unwrap();
        assert_fails(&cluster.add_learner(3, 4).await, "the cluster may use version 2");
    });
}

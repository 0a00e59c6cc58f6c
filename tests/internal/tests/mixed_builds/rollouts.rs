//! Seeded upgrades, rollbacks, joins, writes and faults, in any order.

use openconsensus::MembershipChange;
use openconsensus_tests::LinkFaults;

use super::builds::Build::{New, NewOnly, Old};
use super::cluster::{Cluster, ms, simulate};

const VOTERS: u64 = 3;
const STEPS: usize = 40;

#[test]
fn no_member_gets_unsupported_command() {
    roll_out(6);
}

#[test]
#[ignore = "needs ten seconds of CPU"]
fn no_member_gets_unsupported_command_with_many_seeds() {
    roll_out(50);
}

fn roll_out(seeds: u64) {
    simulate(seeds, async |cluster| {
        let mut random = cluster.world.generator();
        cluster.keep_sessions(0 < random.u8(..4));
        cluster.bootstrap(&[(); VOTERS as usize].map(|()| if random.u8(..6) == 0 { Old } else { New })).await;
        if random.bool() {
            cluster.network.set_faults(LinkFaults { drop: 0.02, ..LinkFaults::rough() });
        }
        for _ in 0..STEPS {
            if random.u8(..3) == 0 {
                disturb(cluster, &mut random);
            } else {
                operate(cluster, &mut random).await;
            }
            let pause_ms_max = [2, 10, 50, 400][random.usize(..4)];
            cluster.world.let_pass(ms(random.u64(..pause_ms_max))).await;
        }
        heal(cluster);
        cluster.network.calm();
        // Let in-flight requests finish and commit while the old builds still run.
        cluster.world.let_pass(ms(1500)).await;
        for id in cluster.running() {
            if let Some(fatal) = cluster.status(id).fatal {
                assert!(fatal.contains("a build that supports it"), "node {id}: {fatal}");
            }
            cluster.start(id, New).await.unwrap();
        }
        cluster.converge().await;
        cluster.write(random.u64(1..=VOTERS), 2).await.unwrap();
        cluster.converge().await;
    });
}

async fn operate(cluster: &Cluster, random: &mut fastrand::Rng) {
    let running = cluster.running();
    let [via, id] = [(); 2].map(|()| running[random.usize(..running.len())]);
    match random.u8(..12) {
        0..4 => {
            let versions: Vec<_> = (0..random.usize(1..4)).map(|_| random.u32(1..=2)).collect();
            cluster.spawn(cluster.write_all(via, &versions));
        }
        4..7 => {
            let learner = running.len() as u64 + 1;
            cluster.start(learner, [Old, Old, New, NewOnly][random.usize(..4)]).await.unwrap();
            cluster.spawn(cluster.add_learner(via, learner));
        }
        7 if VOTERS < id => cluster.spawn(cluster.node(via).change(MembershipChange::Remove([id].into()))),
        7 => cluster.spawn(cluster.node(via).transfer(id)),
        8 => cluster.spawn(cluster.node(via).compact()),
        9 if may_roll_back(cluster, id) => {
            if let Err(error) = cluster.start(id, Old).await {
                assert!(error.contains("schema version 2 is required"), "{error}");
                cluster.start(id, New).await.unwrap();
            }
        }
        _ => {
            let old = running.into_iter().find(|id| cluster.links().builds[id] == Old);
            cluster.start(old.unwrap_or(id), New).await.unwrap();
        }
    }
}

/// Whether an operator may roll back node `id`: before any version 2 command, or at any time for a learner
/// that stores the version in use.
fn may_roll_back(cluster: &Cluster, id: u64) -> bool {
    let has_new_command = |id| {
        let log = cluster.disk(id).log;
        let entries = log.entries(log.state().purged.index + 1..log.state().last.index + 1);
        entries.iter().any(|entry| entry.payload.command().is_some_and(|command| command.version == 2))
    };
    let is_open = cluster.oracle().first_new_command().is_none() && !(1..=VOTERS).any(has_new_command);
    is_open || VOTERS < id && cluster.disks[&id].lock().keeps_sessions
}

fn disturb(cluster: &Cluster, random: &mut fastrand::Rng) {
    let running = cluster.running();
    let [id, peer] = [(); 2].map(|()| running[random.usize(..running.len())]);
    match random.u8(..7) {
        0 | 1 => drop(cluster.links().lagging.insert(id)),
        2 | 3 => cluster.disk(id).apply_faults.stall(),
        4 => cluster.links().cut.extend([(id, peer), (peer, id)]),
        5 => cluster.links().cut.extend(running.iter().flat_map(|peer| [(id, *peer), (*peer, id)])),
        _ => heal(cluster),
    }
}

fn heal(cluster: &Cluster) {
    cluster.links().cut.clear();
    cluster.links().lagging.clear();
    cluster.running().into_iter().for_each(|id| cluster.disk(id).apply_faults.release());
}

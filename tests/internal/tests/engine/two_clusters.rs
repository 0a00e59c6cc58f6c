//! Two clusters with the same node ids can reach each other, as after an address mix-up. Misrouted messages
//! must have no effect.

use std::collections::BTreeSet;

use fastrand::Rng;
use openconsensus::Config;
use openconsensus::engine::Input;
use openconsensus_internal_tests::engines::{Cluster, ELECTION_TIMEOUT_MS, Letter, What};

use crate::identity::{initialize, place_store};

/// Three voters with cluster id `number`, and store ids that follow it.
fn bootstrapped(number: u64) -> Cluster {
    let mut cluster = Cluster::empty(Config::default());
    (1..=3).for_each(|id| place_store(&mut cluster, id, number + id));
    initialize(&mut cluster, 1, number.into(), 1..=3);
    cluster
}

/// A random node writes, campaigns, crashes or restarts. `command` must be unique.
fn disturb(cluster: &mut Cluster, rng: &mut Rng, command: u64) {
    let id = rng.u64(1..=3);
    if !cluster.node(id).is_alive() {
        return cluster.restart(id);
    }
    match rng.u64(0..10) {
        0 => cluster.crash(id),
        1 => cluster.step(id, Input::ForceCampaign),
        _ => {
            cluster.write(cluster.leader().unwrap_or(id), command);
        }
    }
}

/// Snapshots are never misrouted, because their responses return on the same dedicated connection.
fn is_misrouted(msg: &Letter, rng: &mut Rng) -> bool {
    matches!(msg.what, What::Message(_)) && rng.u64(0..4) == 0
}

/// Both clusters use similar campaign, round and term numbers, so only the cluster and store ids distinguish
/// their messages. The invariants of both are checked at every step.
#[test]
fn misrouted_messages_do_not_mix_clusters() {
    for seed in 0..20 {
        let mut rng = Rng::with_seed(seed);
        let mut clusters = [bootstrapped(100), bootstrapped(200)];
        for round in 0..300 {
            for here in [0, 1] {
                if rng.u64(0..8) == 0 {
                    disturb(&mut clusters[here], &mut rng, 2 * round + here as u64);
                }
                clusters[here].run_timers(rng.u64(1..20));
                for msg in clusters[here].intercept(|_| true) {
                    if is_misrouted(&msg, &mut rng) {
                        clusters[1 - here].deliver(msg.clone());
                    }
                    clusters[here].deliver(msg);
                }
            }
        }
        let commands = clusters.each_mut().map(|cluster| {
            cluster.recover();
            cluster.run(ELECTION_TIMEOUT_MS);
            let rejected: u64 = (1..=3).map(|id| cluster.metrics(id).counters.messages_refused).sum();
            assert!(0 < rejected, "seed {seed}: no message was misrouted");
            cluster.commands(1).into_iter().collect::<BTreeSet<u64>>()
        });
        assert!(commands.iter().all(|commands| 5 < commands.len()), "seed {seed}: {commands:?}");
        assert!(commands[0].is_disjoint(&commands[1]), "seed {seed}: {commands:?}");
    }
}

//! A hung group must not harm the other groups on its host.

use futures::future::join_all;
use openconsensus::{Config, Raft};

use super::fleet::{Counter, Fleet, TIMEOUT, ms, on_hosts};

/// The writes that 16 clients complete in 100 ms.
async fn throughput(fleet: &Fleet, raft: &Raft<Counter>) -> u64 {
    let end = fleet.world.elapsed() + ms(100);
    let client = async |_| {
        let mut writes = 0;
        while fleet.world.elapsed() < end {
            raft.write(1024).await.unwrap();
            writes += 1;
        }
        writes
    };
    fleet.within(TIMEOUT * 10, "writes", join_all((0..16).map(client))).await.into_iter().sum()
}

#[test]
fn hung_state_machine_does_not_exhaust_shared_byte_budget() {
    on_hosts(async |fleet| {
        let (hung, healthy) = (fleet.bootstrap(1, &[1, 2, 3]).await, fleet.bootstrap(2, &[1, 2, 3]).await);
        let before = throughput(fleet, &healthy).await;
        fleet.replica(1, 1).unwrap().apply_faults.stall();
        // The small writes use up the rest of the byte budget.
        for (count, bytes) in [((Config::default().uncommitted_bytes_max >> 20) - 1, 1 << 20), (1024, 1024)] {
            for hung in std::iter::repeat_n(hung.clone(), count as usize) {
                fleet.spawn(async move { hung.write(bytes).await });
            }
            fleet.world.let_pass(ms(1)).await;
        }
        fleet.world.let_pass(TIMEOUT).await;
        let after = throughput(fleet, &healthy).await;
        assert!(before * 8 <= after * 10, "{before} writes before, {after} after");
    });
}

#[test]
fn four_hung_groups_do_not_block_other_snapshots() {
    for hung_machine in [1, 2] {
        on_hosts(async |fleet| {
            for group in 1..=5 {
                let leader = fleet.bootstrap(group, &[1, 2, 3]).await;
                fleet.live(group, 2).unwrap().shutdown().await;
                leader.write(1).await.unwrap();
                leader.purge_log(leader.snapshot().await.unwrap().last.index).await.unwrap();
                if group < 5 {
                    fleet.replica(group, hung_machine).unwrap().apply_faults.stall();
                    fleet.spawn(async move { leader.write(1).await });
                }
                fleet.open(group, 2).await;
                fleet.world.let_pass(TIMEOUT).await;
            }
            if hung_machine == 2 {
                // Until the progress timeout, a hung install is indistinguishable from a slow one.
                fleet.world.let_pass(ms(Config::default().tuning.snapshot_progress_timeout_ms)).await;
            }
            fleet.soon("the snapshot of group 5", || fleet.replica(5, 2).unwrap().count.get() == 1).await;
        });
    }
}

/// Stalls the logs of groups `1..=hung` out of 20 on `machines`, writes to group 1, and counts the other
/// groups' elections.
async fn elections_after_stall(fleet: &Fleet, hung: u64, machines: &[u64]) -> u64 {
    let leader = join_all((1..=20).map(|group| fleet.bootstrap(group, &[1, 2, 3]))).await.remove(0);
    fleet.quiesced(1).await;
    let terms = || (2..=20).filter_map(|group| fleet.metrics(group).map(|node| node.term).max()).sum::<u64>();
    let before = terms();
    for machine in machines {
        (1..=hung).for_each(|group| fleet.replica(group, *machine).unwrap().log_faults.stall());
    }
    fleet.spawn(async move { leader.write(1).await });
    fleet.world.let_pass(TIMEOUT * 20).await;
    terms() - before
}

#[test]
fn one_hung_log_costs_other_groups_no_election() {
    on_hosts(async |fleet| {
        assert_eq!(elections_after_stall(fleet, 1, &[1, 2]).await, 0);
    });
}

#[test]
fn hung_disk_moves_every_leadership_once() {
    on_hosts(async |fleet| {
        assert_eq!(elections_after_stall(fleet, 20, &[1]).await, 19);
        assert!((1..=20).all(|group| fleet.leader(group).unwrap().id != 1));
    });
}

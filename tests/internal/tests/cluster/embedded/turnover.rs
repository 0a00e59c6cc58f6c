//! Workers join as learners under new ids, and leave again.

use openconsensus::{ByteForm, MembershipChange, PostcardCodec};
use openconsensus_tests::put;

use super::{REQUEST_BYTES_MAX, Servers, TIMEOUT, addresses, compact, wait_for_install};
use crate::run_for_ms;

async fn check_turnover(workers: u64) {
    let servers = Servers::plain();
    let leader = servers.start(1).await;
    leader.initialize(addresses([1])).await.unwrap();
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    compact(&leader).await;
    let tasks_before = tasks();
    for number in 1..=workers {
        // Unordered, and of full width.
        let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        compact(&leader).await;
        let worker = servers.start(id).await;
        leader.add_learner(id, id.to_string(), Some(TIMEOUT)).await.unwrap();
        wait_for_install(&worker).await;
        worker.write(put("worker", id.to_string())).await.unwrap();
        leader.change_membership(MembershipChange::Remove([id].into()), None).await.unwrap();
        worker.wait(TIMEOUT).removed(id).await.unwrap();
        let _network = servers.networks.lock().unwrap().remove(&id);
    }
    let header = leader.snapshot().await.unwrap().to_bytes::<PostcardCodec>().unwrap();
    assert!((header.len() as u64) < REQUEST_BYTES_MAX, "{} bytes", header.len());
    run_for_ms(120_000).await;
    assert!(tasks() <= tasks_before && leader.metrics().latest().peers.is_empty(), "{} tasks", tasks());
}

#[tokio::test(start_paused = true)]
async fn workers_keep_joining_over_small_requests() {
    check_turnover(170).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "needs a long run"]
async fn thousands_of_workers_keep_joining_over_small_requests() {
    check_turnover(std::env::var("WORKERS").map_or(2000, |count| count.parse().unwrap())).await;
}

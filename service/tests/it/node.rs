//! The builder: leader tasks, failures and restarts.

mod config;
mod files;
#[cfg(target_os = "linux")]
mod kills;
mod leases;

use std::assert_matches;
use std::mem::DropGuard;

use futures::StreamExt;
use futures::channel::mpsc;
use openconsensus_harness::poll;
use openconsensus_service::{Admin, ClientError, Exit};
use tokio::time::timeout;

use crate::common::{Cluster, INTERVAL, TIMEOUT, add, addresses, builder, options};

#[tokio::test]
async fn leader_task_ends_with_its_leadership_and_cannot_write_afterwards() {
    let ((started, mut starts), (ended, mut ends)) = (mpsc::unbounded(), mpsc::unbounded());
    let cluster = Cluster::start(3, |builder| {
        let (started, ended) = (started.clone(), ended.clone());
        builder.leader_task(move |leader| {
            let _ = started.unbounded_send(leader.term());
            let ended = ended.clone();
            let guard = DropGuard::new(leader, move |leader| drop(ended.unbounded_send(leader)));
            async move {
                let _guard = guard;
                std::future::pending().await
            }
        })
    })
    .await;
    let first_term = timeout(TIMEOUT, starts.next()).await.unwrap().unwrap();

    // An election on a loaded machine can fail a transfer, but it also ends the task.
    let admin = cluster.admin();
    let deposed = poll(TIMEOUT, INTERVAL, async || {
        let _ = admin.transfer(None).await;
        ends.try_recv()
    });
    let deposed = deposed.await.unwrap();
    assert_eq!(deposed.term(), first_term);
    assert!(first_term < timeout(TIMEOUT, starts.next()).await.unwrap().unwrap());

    // The same node leads again, in a later term.
    let regained = poll(TIMEOUT, INTERVAL, async || admin.transfer(Some(deposed.id())).await);
    regained.await.unwrap();
    deposed.write(add("late", 1)).await.unwrap_err();
    cluster.shutdown().await;
}

#[tokio::test]
async fn panic_of_a_leader_task_stops_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let address = addresses(1).remove(0);
    let builder = builder(dir.path(), &address).id(1).initial_members([(1, address.clone())]);
    let builder = builder.leader_task(|leader| async move {
        let runs = leader.write(add("runs", 1)).await.unwrap();
        panic!("run {runs} failed");
    });
    // The second round shows that a shutdown frees the port and the directory, and keeps the state.
    for run in 1..=2 {
        let node = builder.start().await.unwrap();
        let failure = timeout(TIMEOUT, node.failed()).await.unwrap();
        assert_eq!(failure.exit, Exit::Fatal);
        assert!(failure.text.contains(&format!("run {run} failed")), "{failure}");
        node.shutdown().await;
    }
}

#[tokio::test]
async fn comparison_without_a_leader_ends_at_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path(), "127.0.0.1:0").wait_to_be_added().start().await.unwrap();
    let admin = Admin::new(vec![node.address().into()], options()).with_timeout(10 * INTERVAL);
    let compared = timeout(TIMEOUT, admin.compare(10 * TIMEOUT)).await.unwrap();
    assert_matches!(compared, Err(ClientError::Unavailable { .. }));
    node.shutdown().await;
}

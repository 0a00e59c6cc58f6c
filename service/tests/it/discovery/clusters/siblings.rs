//! One backup is restored on each node, and the nodes run without `--peers`.

use std::ops::Range;

use openconsensus_service::NodeBuilder;

use super::{
    Pods, assert_does_not_start, assert_rejects_clients, backed_up, client, restore_with, swap_volumes,
};
use crate::common::{Counters, add};

#[tokio::test]
#[ignore = "needs some seconds"]
async fn only_the_first_restored_node_starts() {
    let mut pods = backed_up(5).await;
    pods.stop(0..3).await;
    // On the old machines, the backup names the others. On new ones, `--init` does.
    for (nodes, init, flags) in
        [(0..2, None, &[][..]), (0..2, None, &["--no-fence"]), (3..5, Some(3..5), &[])]
    {
        restore_each(&pods, nodes.clone(), flags).await;
        let first = nodes.start;
        pods.spawn(first, with_id(&pods, first, init.clone()));
        pods.await_status(first, "/health", 200).await;
        assert_does_not_start(with_id(&pods, first + 1, init)).await;
        assert_eq!(client(&pods, first).write(&add("n", 1)).await.unwrap(), 8);
        pods.stop([first]).await;
    }
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn restored_nodes_that_have_both_started_wait_until_one_is_emptied() {
    let mut pods = backed_up(3).await;
    pods.stop(0..3).await;
    restore_each(&pods, 0..2, &[]).await;
    // Each passes its check, as nodes do that start at the same moment.
    with_id(&pods, 1, None).start().await.unwrap().shutdown().await;
    pods.spawn(0, with_id(&pods, 0, None));
    pods.await_status(0, "/health", 200).await;
    pods.spawn(1, with_id(&pods, 1, None));
    for pod in 0..2 {
        assert_rejects_clients(&pods, pod).await;
    }
    pods.wipe(1).await;
    pods.spawn(1, with_id(&pods, 1, None));
    pods.await_status(0, "/health", 200).await;
    assert_eq!(client(&pods, 0).write(&add("n", 1)).await.unwrap(), 8);
    pods.stop(0..2).await;
}

#[tokio::test]
#[ignore = "needs some seconds"]
async fn rehearsal_on_an_old_members_machine_serves_beside_the_restored_cluster() {
    let mut pods = backed_up(3).await;
    swap_volumes(&mut pods, 0..3).await;
    for (pod, flags) in [(0, &[][..]), (1, &["--no-fence"])] {
        restore_each(&pods, pod..pod + 1, flags).await;
        pods.spawn(pod, with_id(&pods, pod, None));
        pods.await_status(pod, "/health", 200).await;
    }
    pods.stop([0]).await;
    pods.spawn(0, with_id(&pods, 0, None));
    pods.await_status(0, "/health", 200).await;
    pods.stop(0..2).await;
}

async fn restore_each(pods: &Pods, nodes: Range<usize>, flags: &[&str]) {
    for pod in nodes {
        drop(std::fs::remove_dir_all(pods.dir(pod)));
        restore_with(pods, pod, pod, &[flags, &["--id", &(pod + 1).to_string()]].concat()).await;
    }
}

fn with_id(pods: &Pods, pod: usize, init: Option<Range<usize>>) -> NodeBuilder<Counters> {
    let node = pods.builder(pod).id(pod as u64 + 1);
    match init {
        Some(init) => node.initial_members(init.map(|pod| (pod as u64 + 1, pods.addresses[pod].clone()))),
        None => node.wait_to_be_added(),
    }
}

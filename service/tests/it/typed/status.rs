//! The status of a node with a state in memory.

use super::*;

#[tokio::test]
async fn state_in_memory_has_the_size_of_its_snapshot() {
    let cluster = Cluster::start(1, |builder| builder).await;
    let (admin, address) = (cluster.admin(), &cluster.addresses[0]);
    let measured = async || {
        let status = admin.status(address).await.unwrap();
        if status.log_bytes == 0 { Err("the measurement has timed out") } else { Ok(status.state_bytes) }
    };
    assert_eq!(poll(TIMEOUT, INTERVAL, measured).await, Ok(0), "there is no snapshot yet");

    client::<Counters>([address]).write(&add(&"n".repeat(100_000), 1)).await.unwrap();
    let size = admin.snapshot(address).await.unwrap().size_bytes.unwrap();
    assert!(100_000 < size);
    let has_size = async || measured().await.ok().filter(|bytes| *bytes == size).ok_or("another size");
    poll(TIMEOUT, INTERVAL, has_size).await.unwrap();
    cluster.shutdown().await;
}

//! Counts the bytes that one node writes to disk for small puts, on top of a state of a given size.

use std::time::{Duration, Instant};

use openconsensus_bench::{Failure, Sample, written_bytes_of};

use crate::cluster::{Cluster, Program, put, value};

/// The state consists of values of this size.
const LARGE_BYTES: u64 = 10_000;
const LARGE_PER_REQUEST: usize = 100;

/// The small puts overwrite this many other keys.
const SMALL_KEYS: u64 = 1000;

/// A node is idle once it writes nothing for this long.
const IDLE_TIME: Duration = Duration::from_secs(1);

pub(crate) async fn measure(program: &Program, state_bytes: u64, puts: u64) -> Result<Sample, Failure> {
    let cluster = Cluster::start(program, 1, None).await?;
    let (client, large) =
        (cluster.client().with_timeout(Duration::from_secs(60)), value(LARGE_BYTES as usize));
    let keys: Vec<u64> = (SMALL_KEYS..SMALL_KEYS + state_bytes / LARGE_BYTES).collect();
    for keys in keys.chunks(LARGE_PER_REQUEST) {
        client.apply_many(keys.iter().map(|key| put(*key, &large)).collect()).await?;
    }
    let process = cluster.processes[0].id().ok_or("the node has exited")?;
    let (before, start) = (written_when_idle(process).await?, Instant::now());
    for request in 0..puts / SMALL_KEYS {
        client.apply_many((0..SMALL_KEYS).map(|key| put(key, &request.to_le_bytes())).collect()).await?;
    }
    let rate = puts as f64 / start.elapsed().as_secs_f64();
    let written = written_when_idle(process).await? - before;
    Ok(Sample::new().with("written_mb", written as f64 / 1e6).with("puts_per_s", rate))
}

async fn written_when_idle(process: u32) -> Result<u64, Failure> {
    loop {
        let before = written_bytes_of(process)?;
        tokio::time::sleep(IDLE_TIME).await; // the length of the observation
        if written_bytes_of(process)? == before {
            return Ok(before);
        }
    }
}

//! `Load`: background writers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use crate::client::put;
use crate::cluster::Cluster;
use crate::eventually::eventually;
use crate::writes::Writes;

/// Closed-loop clients that write a new key with every request.
///
/// They keep the runtime busy, so a paused tokio clock advances only if the test calls
/// `tokio::time::advance`.
#[derive(Debug)]
pub struct Load {
    writes: Arc<Writes>,
    is_stopping: Arc<AtomicBool>,
    writers: JoinSet<()>,
}

impl Load {
    /// Starts `writers` clients of `cluster`. Their keys start with `prefix`.
    pub fn start(cluster: &Cluster, prefix: &str, writers: usize) -> Self {
        let mut load = Self { writes: Arc::default(), is_stopping: Arc::default(), writers: JoinSet::new() };
        for writer in 0..writers {
            let mut client = cluster.client();
            let writes = load.writes.clone();
            let is_stopping = load.is_stopping.clone();
            let prefix = format!("{prefix}/{writer}");
            let writer = async move {
                let mut count = 0_u64;
                while !is_stopping.load(Ordering::Relaxed) {
                    count += 1;
                    let key = format!("{prefix}/{count:08}");
                    let outcome = client.write(put(&key, Writes::value_of(&key))).await;
                    writes.record(&key, &outcome);
                }
            };
            openconsensus::send_or_local!(load.writers.spawn(writer), load.writers.spawn_local(writer));
        }
        load
    }

    /// The outcomes so far.
    pub fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Waits until `count` more writes are acknowledged.
    pub async fn acknowledged(&self, count: usize) {
        let goal = self.writes.acknowledged() + count;
        let what = format!("{count} more acknowledged writes");
        eventually(&what, || {
            let acknowledged = self.writes.acknowledged();
            if goal <= acknowledged { Ok(()) } else { Err(acknowledged) }
        })
        .await;
    }

    /// Lets every client finish its write in flight, and returns all outcomes.
    ///
    /// # Panics
    ///
    /// If a client panicked.
    pub async fn stop(mut self) -> Arc<Writes> {
        self.is_stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.writers.join_next().await {
            ended.expect("a writer panicked");
        }
        self.writes
    }
}

//! Clients whose reads must be linearizable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openconsensus_tests::{Cluster, Register, eventually};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// A register with one writer and a reader on every node. [`stop`](Self::stop) checks the history.
pub(crate) struct RegisterLoad {
    cluster: Cluster,
    register: Arc<Register>,
    is_stopping: Arc<AtomicBool>,
    reads: Arc<AtomicU64>,
    tasks: JoinSet<()>,
}

impl RegisterLoad {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let mut load = Self {
            cluster: cluster.clone(),
            register: Arc::new(Register::new("register")),
            is_stopping: Arc::default(),
            reads: Arc::default(),
            tasks: JoinSet::new(),
        };
        let (mut client, register, is_stopping) =
            (cluster.client(), load.register.clone(), load.is_stopping.clone());
        load.tasks.spawn(async move {
            while !is_stopping.load(Ordering::Relaxed) {
                register.write(&mut client).await;
            }
        });
        for id in cluster.running() {
            let (client, register) = (cluster.client(), load.register.clone());
            let (is_stopping, reads) = (load.is_stopping.clone(), load.reads.clone());
            load.tasks.spawn(async move {
                while !is_stopping.load(Ordering::Relaxed) {
                    if register.read_at(&client, id).await {
                        reads.fetch_add(1, Ordering::Relaxed);
                    } else {
                        sleep(Duration::from_millis(5)).await; // paces the attempts
                    }
                }
            });
        }
        load
    }

    /// Waits for `count` more successful reads.
    pub(crate) async fn reads(&self, count: u64) {
        let goal = self.reads.load(Ordering::Relaxed) + count;
        eventually("more reads", || {
            let reads = self.reads.load(Ordering::Relaxed);
            if goal <= reads { Ok(()) } else { Err(reads) }
        })
        .await;
    }

    pub(crate) async fn stop(mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a client panicked");
        }
        self.register.read(&mut self.cluster.client()).await;
        self.register.check();
    }
}

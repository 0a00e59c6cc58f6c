//! `RudeClients`: misbehaving clients, which must not affect the others.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use openconsensus::{AsyncRuntime, BoxFuture, Payload};
use openconsensus_memstore::kv::{Command, Kv};

use super::cluster::SimCluster;
use super::kv::KvApplication;

/// So many futures are kept without being polled; then the oldest is dropped.
const KEPT_MAX: usize = 20;

/// Clients who ask through a future that they poll once and keep, who do not read the answers to a stream of writes, and who give
/// up half-way. They stop when this is dropped.
#[derive(Debug)]
pub(super) struct RudeClients {
    is_over: Arc<AtomicBool>,
}

impl RudeClients {
    pub(super) fn start(cluster: &SimCluster<KvApplication>) -> Self {
        let is_over = Arc::<AtomicBool>::default();
        let (own, stops) = (cluster.clone(), is_over.clone());
        cluster.world().spawn(async move { run(&own, &stops).await });
        Self { is_over }
    }
}

impl Drop for RudeClients {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::SeqCst);
    }
}

async fn run(cluster: &SimCluster<KvApplication>, is_over: &AtomicBool) {
    let mut random = cluster.world().generator();
    let mut kept: VecDeque<BoxFuture<'static, ()>> = VecDeque::new();
    let mut written = 0;
    while !is_over.load(Ordering::SeqCst) {
        cluster.world().let_pass(Duration::from_millis(random.u64(1..100))).await;
        let Some(id) = cluster.some_leader() else { continue };
        let raft = cluster.raft(id);
        let commands: Vec<Command> = (0..random.u64(1..30))
            .map(|_| {
                written += 1;
                let command =
                    Command::Put { key: "rude".to_owned(), value: written.to_string().into_bytes() };
                cluster.seen.oracle.attempted(&format!("{:?}", Payload::<Kv>::Command(command.clone())));
                command
            })
            .collect();
        let mut asked: BoxFuture<'static, ()> = match random.u8(0..4) {
            0 => Box::pin(async move { drop(raft.read().await) }),
            1 => Box::pin(async move { drop(raft.write_many(commands).await) }),
            2 => Box::pin(async move { drop(pin!(raft.write_stream(commands)).next().await) }),
            _ => Box::pin(async move {
                drop(
                    futures::future::join_all(commands.into_iter().map(|command| raft.write(command))).await,
                );
            }),
        };
        // Once, so that something is asked for.
        if (&mut asked).now_or_never().is_none() && random.bool() {
            kept.push_back(asked);
        }
        if KEPT_MAX < kept.len() {
            kept.pop_front();
        }
    }
}

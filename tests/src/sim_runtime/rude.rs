//! `RudeClients`: misbehaving clients, which must not affect the others.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use openconsensus::{AsyncRuntime, BoxFuture, Payload, Raft, SessionNumbers};
use openconsensus_memstore::kv::{Command, Kv};

use super::cancel::{cancel, cancel_and_repeat};
use super::cluster::SimCluster;
use super::kv::KvApplication;
use super::oracle::{shown_in_any_session, shown_in_session};

/// So many futures are kept without being polled; then the oldest is dropped.
const KEPT_MAX: usize = 20;

/// Clients who ask through a future that they poll once and keep, who do not read the answers to a stream of writes, and who
/// cancel and repeat their calls. They stop when this is dropped.
#[derive(Debug)]
pub(super) struct RudeClients {
    is_over: Arc<AtomicBool>,
}

impl RudeClients {
    pub(super) fn start(cluster: &SimCluster<KvApplication>) -> Self {
        cluster.shared.repeats_shutdowns.store(true, Ordering::SeqCst);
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
        if let Some(any) = cluster.some_node().filter(|_| random.u8(0..3) == 0) {
            written += 1;
            cluster.world().spawn(call_repeatedly(cluster.clone(), cluster.raft(any), written));
        }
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

/// Cancels one call at a random point, and repeats it if that is safe. A write must be applied at most once.
async fn call_repeatedly(cluster: SimCluster<KvApplication>, raft: Raft<Kv>, number: u64) {
    let (world, oracle) = (cluster.world(), &cluster.seen.oracle);
    let command = Command::Put { key: "rude".to_owned(), value: number.to_string().into_bytes() };
    match world.random() % 8 {
        0 | 1 => {
            oracle.attempted(&shown_in_any_session(&format!("{command:?}")));
            cancel(world, raft.session().write(&command).map(drop)).await;
        }
        2 | 3 => {
            let numbers = SessionNumbers::new(raft.new_session());
            let write = numbers.begin().name();
            oracle.attempted(&shown_in_session(&write, &command));
            // Each set of clients counts from 1, so a `Session` of another set may write an equal command.
            oracle.attempted(&shown_in_any_session(&format!("{command:?}")));
            cancel_and_repeat(world, || raft.write_in_session(write, command.clone()).map(drop)).await;
        }
        4 => {
            oracle.attempted(&format!("{:?}", Payload::<Kv>::Command(command.clone())));
            cancel(world, raft.write(command).map(drop)).await;
        }
        5 => cancel_and_repeat(world, || raft.read().map(drop)).await,
        6 => cancel_and_repeat(world, || raft.open_snapshot(0).map(drop)).await,
        _ => {
            let upto = raft.metrics().latest().snapshot.index;
            cancel_and_repeat(world, || raft.purge_log(upto).map(drop)).await;
        }
    }
}

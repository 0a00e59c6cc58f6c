//! `MisbehavingClients`: misbehaving clients, which must not affect the others.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use openconsensus::{AsyncRuntime, BoxFuture, Payload, Raft, SessionNumbers};
use openconsensus_memstore::kv::Command;

use super::campaign::{Group, RankedKv};
use super::cancel::{cancel, cancel_and_repeat};
use super::oracle::{any_session_key, session_key};

/// The maximum number of futures that are kept without being polled.
const KEPT_MAX: usize = 20;

/// Clients that poll a future once and then keep it, ignore the responses of a write stream, cancel and
/// repeat calls, and wait only for a commit. Dropping this value stops them.
#[derive(Debug)]
pub(super) struct MisbehavingClients {
    is_stopped: Arc<AtomicBool>,
}

impl MisbehavingClients {
    pub(super) fn start(cluster: &Group) -> Self {
        cluster.shared.repeats_shutdowns.store(true, Ordering::SeqCst);
        let is_stopped = Arc::<AtomicBool>::default();
        let (own, stops) = (cluster.clone(), is_stopped.clone());
        cluster.world().spawn(async move { run(&own, &stops).await });
        Self { is_stopped }
    }
}

impl Drop for MisbehavingClients {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }
}

async fn run(cluster: &Group, is_stopped: &AtomicBool) {
    let mut random = cluster.world().generator();
    let mut kept: VecDeque<BoxFuture<'static, ()>> = VecDeque::new();
    let mut written = 0;
    loop {
        cluster.world().let_pass(Duration::from_millis(random.u64(1..100))).await;
        // A call that began after the stop could write while the group is expected to be stable.
        if is_stopped.load(Ordering::SeqCst) {
            return;
        }
        let Some(id) = cluster.some_leader() else { continue };
        if let Some(any) = cluster.some_node().filter(|_| random.u8(0..3) == 0) {
            written += 1;
            cluster.spawn_request(call_repeatedly(cluster.clone(), cluster.raft(any), written));
            let command = Command::Put { key: "hasty".to_owned(), value: written.to_string().into_bytes() };
            cluster.spawn_request(cluster.clone().write_until_committed(any, command));
        }
        let raft = cluster.raft(id);
        let commands: Vec<Command> = (0..random.u64(1..30))
            .map(|_| {
                written += 1;
                let command =
                    Command::Put { key: "rude".to_owned(), value: written.to_string().into_bytes() };
                cluster
                    .observed
                    .oracle
                    .record_attempt(&format!("{:?}", Payload::<RankedKv>::Command(command.clone())));
                command
            })
            .collect();
        let mut request: BoxFuture<'static, ()> = match random.u8(0..4) {
            0 => Box::pin(async move { drop(raft.read().await) }),
            1 => Box::pin(async move { drop(raft.write_many(commands).await) }),
            2 => Box::pin(async move { drop(pin!(raft.write_stream(commands)).next().await) }),
            _ => Box::pin(async move {
                drop(
                    futures::future::join_all(commands.into_iter().map(|command| raft.write(command))).await,
                );
            }),
        };
        // Poll once, to submit the request.
        if (&mut request).now_or_never().is_none() && random.bool() {
            kept.push_back(request);
        }
        if KEPT_MAX < kept.len() {
            kept.pop_front();
        }
    }
}

/// Cancels one call at a random point, and repeats it if that is safe. A write must be applied at most once.
async fn call_repeatedly(cluster: Group, raft: Raft<RankedKv>, number: u64) {
    let (world, oracle) = (cluster.world(), &cluster.observed.oracle);
    let command = Command::Put { key: "rude".to_owned(), value: number.to_string().into_bytes() };
    match world.random() % 8 {
        0 | 1 => {
            oracle.record_attempt(&any_session_key(&format!("{command:?}")));
            cancel(world, raft.session().write(&command).map(drop)).await;
        }
        2 | 3 => {
            let numbers = SessionNumbers::new(raft.new_session());
            let write = numbers.begin().name();
            oracle.record_attempt(&session_key(&write, &command));
            // Each set of clients counts from 1, so a `Session` of another set may write an equal command.
            oracle.record_attempt(&any_session_key(&format!("{command:?}")));
            cancel_and_repeat(world, || raft.write_in_session(write, command.clone()).map(drop)).await;
        }
        4 => {
            oracle.record_attempt(&format!("{:?}", Payload::<RankedKv>::Command(command.clone())));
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

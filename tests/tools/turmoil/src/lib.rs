//! Three nodes under turmoil, with crashes and partitions. A seed repeats every call, byte for byte.
//!
//! `cargo test` in this directory runs it. To get the same in your own simulation:
//!
//! * Wrap `TokioRuntime`, and take `seed` and `wall_clock` from the simulation. Set turmoil's `rng_seed` too.
//! * Implement a `ByteTransport` on `turmoil::net`.
//! * Use stores without threads, and create them outside the host, so that they survive a crash.
//! * Run one simulation at a time in a process. The order in which a crash drops tasks depends on tokio's
//!   process-wide task ids, which this file aligns before each run.
#![cfg(test)]

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use openconsensus::{AsyncRuntime, ByteNetwork, ByteTransport, Config, PostcardCodec, Raft, TokioRuntime};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

const PORT: u16 = 7000;

/// `TokioRuntime`, but with the simulation's randomness and wall clock.
#[derive(Clone)]
struct Seeded(Arc<Mutex<fastrand::Rng>>);

impl AsyncRuntime for Seeded {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        TokioRuntime.spawn(task);
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        TokioRuntime.sleep_until(deadline)
    }

    fn seed(&self) -> u64 {
        self.0.lock().unwrap().u64(..)
    }

    fn wall_clock(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000) + turmoil::sim_elapsed().unwrap_or_default()
    }
}

#[derive(Clone, Default, PartialEq)]
struct Trace {
    calls: Vec<(Duration, Vec<u8>)>,
    writes: usize,
}

/// Makes each call on a connection of its own.
struct Tcp(Arc<Mutex<Trace>>);

impl ByteTransport<Kv> for Tcp {
    async fn call(&self, _: u64, host: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.0.lock().unwrap().calls.push((turmoil::sim_elapsed().unwrap(), request.clone()));
        let (mut socket, mut response) = (TcpStream::connect((host.as_str(), PORT)).await?, Vec::new());
        socket.write_all(&request).await?;
        socket.shutdown().await?;
        socket.read_to_end(&mut response).await.map(|_| response)
    }
}

async fn serve(listener: TcpListener, network: ByteNetwork<Kv, PostcardCodec>) {
    while let Ok((mut socket, _)) = listener.accept().await {
        let (network, mut request) = (network.clone(), Vec::new());
        tokio::spawn(async move {
            socket.read_to_end(&mut request).await?;
            socket.write_all(&network.handle(request).await?).await
        });
    }
}

fn host(id: u64) -> String {
    format!("node-{id}")
}

async fn node(
    id: u64,
    runtime: Seeded,
    (log, disk): (MemLog<Kv>, KvDisk),
    trace: Arc<Mutex<Trace>>,
) -> turmoil::Result {
    let network = ByteNetwork::new(runtime.clone(), Tcp(trace.clone()), "test", id, host(id));
    let machine = MemStateMachine::persistent(&disk);
    let raft = Raft::start(id, Config::default(), runtime, network.clone(), log, machine).await?;
    network.attach(&raft);
    tokio::spawn(serve(TcpListener::bind(("0.0.0.0", PORT)).await?, network));
    if id == 1 && !raft.is_initialized() {
        raft.initialize((1..=3).map(|id| (id, host(id))).collect()).await?;
    }
    loop {
        let result = raft.write(Command::Put { key: host(id), value: vec![1] }).await;
        trace.lock().unwrap().writes += usize::from(result.is_ok());
        tokio::time::sleep(Duration::from_millis(100)).await; // paces the writes
    }
}

/// Tokio drops a crashed host's tasks in an order that depends on the low bits of their process-wide ids. A
/// process that makes only one run does not need this.
fn align_task_ids() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    while !runtime.spawn(async {}).id().to_string().parse::<u64>().unwrap().is_multiple_of(64) {}
}

fn run(seed: u64) -> Trace {
    align_task_ids();
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(Duration::from_mins(1))
        .max_message_latency(Duration::from_millis(10))
        .build();
    let runtime = Seeded(Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))));
    let trace = Arc::<Mutex<Trace>>::default();
    for id in 1..=3 {
        // The stores outlive a crash.
        let (stores, runtime, trace) = ((MemLog::new(), KvDisk::new()), runtime.clone(), trace.clone());
        sim.host(host(id), move || node(id, runtime.clone(), stores.clone(), trace.clone()));
    }
    let write_ten = |sim: &mut turmoil::Sim| {
        let goal = trace.lock().unwrap().writes + 10;
        while trace.lock().unwrap().writes < goal {
            sim.step().unwrap();
            assert!(sim.elapsed() < Duration::from_mins(1), "seed {seed}: writes have stopped");
        }
    };
    for id in 1..=3 {
        write_ten(&mut sim);
        sim.crash(host(id));
        write_ten(&mut sim);
        sim.bounce(host(id));
        sim.partition(host(id), host(id % 3 + 1));
        write_ten(&mut sim);
        sim.repair(host(id), host(id % 3 + 1));
    }
    trace.lock().unwrap().clone()
}

#[test]
fn a_seed_repeats_its_run() {
    let (first, second) = ([1, 2, 3].map(run), [1, 2, 3].map(run));
    assert!(first == second && first[0] != first[1]);
}

//! The workload: clients that each issue one operation at a time, and record it in a shared history.

mod kv;

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openconsensus_tests::linearizability::{
    History, KvModel, KvRequest, KvResponse, Model, Outcome, Recorder,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The client history of a run against `kv` or `shards`.
pub type KvHistory = History<KvRequest, KvResponse>;

pub(crate) type HistoryOf<W> = History<<W as Model>::Request, <W as Model>::Response>;

/// The longest pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 20;

/// The first client id of the read-only clients.
const FIRST_READER_ID: u64 = 101;

/// The first client id of the final reads.
const FIRST_FINAL_READER_ID: u64 = 201;

/// The number of keys in use at a time. It is small, so that clients contend.
const KEYS: u64 = 8;

/// How often the workload moves to new keys. This keeps each key's history short, and the old keys reveal
/// data that is lost later.
const KEY_LIFETIME: Duration = Duration::from_secs(20);

/// The consistency of the workload's reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Linearizable reads.
    Linearizable,
    /// Stale reads that are recorded as linearizable. The checker must find violations.
    Stale,
}

/// A type that a history can hold.
pub(crate) trait Recordable: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Recordable for T {}

/// Chooses operations on single keys. Its model specifies their responses.
pub(crate) trait Workload:
    Model<Key = String, Request: Recordable, Response: Recordable> + Default + 'static
{
    /// What a client remembers of earlier responses.
    type Memory: Default + Send;

    /// A read of `key`.
    fn read(key: String) -> Self::Request;

    /// A random operation of `client` on `key`. No other operation has the number `unique`.
    fn choose(
        key: String,
        client: u64,
        unique: u64,
        memory: &Self::Memory,
        rng: &mut fastrand::Rng,
    ) -> Self::Request;

    fn remember(_memory: &mut Self::Memory, _key: String, _response: &Self::Response) {}

    fn is_write(request: &Self::Request) -> bool;
}

/// Reads and writes single keys of a store.
pub(crate) trait Client<W: Workload = KvModel>: Send + 'static {
    /// Executes `request`, and returns its outcome. A failed read is [`Outcome::Absent`].
    fn execute(
        &mut self,
        request: &W::Request,
        rng: &mut fastrand::Rng,
    ) -> impl Future<Output = Outcome<W::Response>> + Send;
}

/// The operations that a client issues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mix {
    ReadWrite,
    ReadOnly,
}

/// The running clients. Dropping it aborts them.
pub(crate) struct Load<W: Workload> {
    shared: Arc<Shared<W>>,
    must_stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

struct Shared<W: Workload> {
    start: Instant,
    recorder: Recorder<W::Request, W::Response>,
    /// Numbers the operations, so that each value is unique.
    values: AtomicU64,
    /// The latest start time of an acknowledged write, in nanoseconds since the start of the run.
    last_write_start: watch::Sender<u64>,
}

impl<W: Workload> Load<W> {
    /// Starts the clients. `writers` also read; `seed` determines their choices.
    pub(crate) fn start<C: Client<W>>(writers: Vec<C>, readers: Vec<C>, seed: u64) -> Self {
        let start = Instant::now();
        let shared = Arc::new(Shared {
            start,
            recorder: Recorder::with_clock(move || start.elapsed()),
            values: AtomicU64::new(0),
            last_write_start: watch::Sender::new(0),
        });
        let must_stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let writers = (1..).zip(writers).map(|(id, client)| (id, client, Mix::ReadWrite));
        let readers = (FIRST_READER_ID..).zip(readers).map(|(id, client)| (id, client, Mix::ReadOnly));
        for (id, client, mix) in writers.chain(readers) {
            let rng = fastrand::Rng::with_seed(seed.wrapping_mul(1_000_003).wrapping_add(id));
            tasks.spawn(run_client((id, mix), client, shared.clone(), rng, must_stop.subscribe()));
        }
        Self { shared, must_stop, clients: tasks }
    }

    /// The time since the start of the run, on the history's clock.
    pub(crate) fn now(&self) -> Duration {
        self.shared.start.elapsed()
    }

    /// Waits until a write that started at or after `since` is acknowledged. Returns `false` on timeout.
    pub(crate) async fn wait_for_write(&self, since: Duration, timeout: Duration) -> bool {
        let since = nanos(since);
        let mut last_write_start = self.shared.last_write_start.subscribe();
        tokio::time::timeout(timeout, last_write_start.wait_for(|began| since <= *began)).await.is_ok()
    }

    /// Stops all clients once their in-flight operations complete.
    pub(crate) async fn stop(&mut self) {
        self.must_stop.send_replace(true);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client does not panic");
        }
    }

    /// Has each of `readers` read every key that was ever used, so that the history covers the final state.
    /// Fails if a read fails.
    pub(crate) async fn read_all(&self, readers: Vec<impl Client<W>>) -> Result<(), String> {
        let history = self.shared.recorder.history();
        let keys: BTreeSet<_> =
            history.operations().iter().map(|operation| W::default().key(&operation.request)).collect();
        let mut rng = fastrand::Rng::with_seed(0);
        for (id, mut client) in (FIRST_FINAL_READER_ID..).zip(readers) {
            for key in &keys {
                let request = W::read(key.clone());
                let call = self.shared.recorder.call(id, request.clone());
                match client.execute(&request, &mut rng).await {
                    Outcome::Returned(response) => call.returned(response),
                    Outcome::Absent | Outcome::Unknown => {
                        let reader = id - FIRST_FINAL_READER_ID + 1;
                        return Err(format!("the final read of {key} by reader {reader} failed"));
                    }
                }
            }
        }
        Ok(())
    }

    /// The history so far.
    pub(crate) fn history(&self) -> HistoryOf<W> {
        self.shared.recorder.history()
    }
}

impl<W: Workload> Shared<W> {
    /// A random key among those in use.
    fn key(&self, rng: &mut fastrand::Rng) -> String {
        let era = self.start.elapsed().as_secs() / KEY_LIFETIME.as_secs();
        format!("era{era}-key{}", rng.u64(0..KEYS))
    }
}

/// Issues random operations until told to stop.
async fn run_client<W: Workload>(
    (id, mix): (u64, Mix),
    mut client: impl Client<W>,
    shared: Arc<Shared<W>>,
    mut rng: fastrand::Rng,
    must_stop: watch::Receiver<bool>,
) {
    let mut memory = W::Memory::default();
    while !*must_stop.borrow() {
        let key = shared.key(&mut rng);
        let request = match mix {
            Mix::ReadOnly => W::read(key.clone()),
            Mix::ReadWrite => {
                W::choose(key.clone(), id, shared.values.fetch_add(1, Ordering::Relaxed), &memory, &mut rng)
            }
        };
        let called = nanos(shared.start.elapsed());
        let call = shared.recorder.call(id, request.clone());
        let outcome = client.execute(&request, &mut rng).await;
        if let Outcome::Returned(response) = &outcome {
            if W::is_write(&request) {
                shared
                    .last_write_start
                    .send_if_modified(|began| std::mem::replace(began, called.max(*began)) < called);
            }
            W::remember(&mut memory, key, response);
        }
        call.ended(outcome);
        tokio::time::sleep(Duration::from_millis(rng.u64(0..PAUSE_MS_MAX))).await; // paces the clients
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

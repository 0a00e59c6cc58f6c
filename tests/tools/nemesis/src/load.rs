//! The workload: clients that each issue one operation at a time, and record it in a shared history.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openconsensus_tests::linearizability::{History, KvAction, KvRequest, KvResponse, Outcome, Recorder};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The client history of a run.
pub type KvHistory = History<KvRequest, KvResponse>;

/// The longest pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 20;

/// The first client id of the read-only clients.
const FIRST_READER_ID: u64 = 101;

/// The first client id of the final reads.
const FIRST_FINAL_READER_ID: u64 = 201;

/// The number of keys in use at a time. It is small, so that clients contend.
const KEYS: u64 = 8;

/// How often the workload moves to new keys. This keeps each key's history short, and the old keys reveal data that is
/// lost later.
const KEY_LIFETIME: Duration = Duration::from_secs(20);

/// The consistency of the workload's reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Linearizable reads.
    Linearizable,
    /// Stale reads that are recorded as linearizable. The checker must find violations.
    Stale,
}

/// Reads and writes single keys of a store.
pub(crate) trait Client: Send + 'static {
    /// Executes `request`, and returns its outcome. A failed read is [`Outcome::Absent`].
    fn execute(
        &mut self,
        request: &KvRequest,
        rng: &mut fastrand::Rng,
    ) -> impl Future<Output = Outcome<KvResponse>> + Send;
}

/// The operations that a client issues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mix {
    ReadWrite,
    ReadOnly,
}

/// The running clients. Dropping it aborts them.
#[derive(Debug)]
pub(crate) struct Load {
    shared: Arc<Shared>,
    must_stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    start: Instant,
    recorder: Recorder<KvRequest, KvResponse>,
    /// Numbers the values, so that each is unique.
    values: AtomicU64,
    /// The latest start time of an acknowledged write, in nanoseconds since the start of the run.
    last_write_start: watch::Sender<u64>,
}

impl Load {
    /// Starts the clients. `writers` also read; `seed` determines their choices.
    pub(crate) fn start<C: Client>(writers: Vec<C>, readers: Vec<C>, seed: u64) -> Self {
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

    /// Has each of `readers` read every key that was ever used, so that the history covers the final state. Fails if a
    /// read fails.
    pub(crate) async fn read_all(&self, readers: Vec<impl Client>) -> Result<(), String> {
        let history = self.shared.recorder.history();
        let keys: BTreeSet<_> =
            history.operations().iter().map(|operation| operation.request.key.clone()).collect();
        let mut rng = fastrand::Rng::with_seed(0);
        for (id, mut client) in (FIRST_FINAL_READER_ID..).zip(readers) {
            for key in &keys {
                let request = KvRequest::get(key);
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
    pub(crate) fn history(&self) -> KvHistory {
        self.shared.recorder.history()
    }
}

impl Shared {
    /// A random key among those in use.
    fn key(&self, rng: &mut fastrand::Rng) -> String {
        let era = self.start.elapsed().as_secs() / KEY_LIFETIME.as_secs();
        format!("era{era}-key{}", rng.u64(0..KEYS))
    }
}

/// Issues random operations until told to stop.
async fn run_client(
    (id, mix): (u64, Mix),
    mut client: impl Client,
    shared: Arc<Shared>,
    mut rng: fastrand::Rng,
    must_stop: watch::Receiver<bool>,
) {
    // The last value that this client read for each key, which its next compare-and-set expects.
    let mut last_read: BTreeMap<String, Option<String>> = BTreeMap::new();
    while !*must_stop.borrow() {
        let key = shared.key(&mut rng);
        let fresh = || format!("v{}", shared.values.fetch_add(1, Ordering::Relaxed));
        let action = match rng.u32(0..20) {
            _ if mix == Mix::ReadOnly => KvAction::Get,
            0..9 => KvAction::Get,
            9..15 => KvAction::Put(fresh()),
            15..19 => {
                let expected = last_read.get(&key).cloned().flatten();
                KvAction::CompareAndSet { expected, value: (rng.u32(0..8) != 0).then(fresh) }
            }
            _ => KvAction::Delete,
        };
        let request = KvRequest { key: key.clone(), action };
        let called = nanos(shared.start.elapsed());
        let call = shared.recorder.call(id, request.clone());
        let outcome = client.execute(&request, &mut rng).await;
        if let Outcome::Returned(response) = &outcome {
            if request.action != KvAction::Get {
                shared
                    .last_write_start
                    .send_if_modified(|began| std::mem::replace(began, called.max(*began)) < called);
            }
            match response {
                KvResponse::Value(value) => drop(last_read.insert(key, value.clone())),
                KvResponse::Compared { set: false, actual } => drop(last_read.insert(key, actual.clone())),
                KvResponse::Done
                | KvResponse::Previous(_)
                | KvResponse::NotSet
                | KvResponse::Compared { set: true, .. } => {}
            }
        }
        call.ended(outcome);
        tokio::time::sleep(Duration::from_millis(rng.u64(0..PAUSE_MS_MAX))).await; // paces the clients
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

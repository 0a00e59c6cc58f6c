//! `Load`: clients that do one thing after the other, and record what they ask for and what becomes of it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openconsensus_tests::linearizability::{History, KvAction, KvRequest, KvResponse, Outcome, Recorder};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// What the clients of a campaign saw.
pub type KvHistory = History<KvRequest, KvResponse>;

/// How long a client rests between two operations, at most.
const PAUSE_MS_MAX: u64 = 20;

/// The clients that read at one node have numbers from here on.
const READERS: u64 = 101;

/// The readers of the end have numbers from here on.
const LAST_READERS: u64 = 201;

/// How many keys are in use at one time. Few, so that clients meet.
const KEYS: u64 = 8;

/// How often all keys are given up for new ones. Histories of a key stay short, and old keys show what is lost late.
const KEYS_LAST: Duration = Duration::from_secs(20);

/// How reads are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Linearizable, as they are recorded.
    Linearizable,
    /// From what a node has at the moment, and recorded as if they were linearizable: the checker must notice.
    Stale,
}

/// Reads and writes single keys of a store.
pub(crate) trait Client: Send + 'static {
    /// Does what a request says, and tells what has become of it. For a read that was not answered that is [`Outcome::Absent`].
    fn ask(
        &mut self,
        request: &KvRequest,
        rng: &mut fastrand::Rng,
    ) -> impl Future<Output = Outcome<KvResponse>> + Send;
}

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Habit {
    Anything,
    Reads,
}

/// Clients at work. They end when it is dropped.
#[derive(Debug)]
pub(crate) struct Load {
    shared: Arc<Shared>,
    must_stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    begin: Instant,
    recorder: Recorder<KvRequest, KvResponse>,
    /// Numbers the values, so that each is written once.
    values: AtomicU64,
    /// The latest time at which a write began that was acknowledged, in nanoseconds since the beginning.
    served: watch::Sender<u64>,
}

impl Load {
    /// Clients that write and read, and others that only read. What they choose follows from `seed`.
    pub(crate) fn start<C: Client>(writers: Vec<C>, readers: Vec<C>, seed: u64) -> Self {
        let begin = Instant::now();
        let shared = Arc::new(Shared {
            begin,
            recorder: Recorder::with_clock(move || begin.elapsed()),
            values: AtomicU64::new(0),
            served: watch::Sender::new(0),
        });
        let must_stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let writers = (1..).zip(writers).map(|(number, client)| (number, client, Habit::Anything));
        let readers = (READERS..).zip(readers).map(|(number, client)| (number, client, Habit::Reads));
        for (number, client, habit) in writers.chain(readers) {
            let rng = fastrand::Rng::with_seed(seed.wrapping_mul(1_000_003).wrapping_add(number));
            tasks.spawn(work((number, habit), client, shared.clone(), rng, must_stop.subscribe()));
        }
        Self { shared, must_stop, clients: tasks }
    }

    /// The time since the beginning, as it is in the history.
    pub(crate) fn now(&self) -> Duration {
        self.shared.begin.elapsed()
    }

    /// Waits until a write that began after `since` is acknowledged. `false` when that takes longer than `timeout`.
    pub(crate) async fn is_served(&self, since: Duration, timeout: Duration) -> bool {
        let since = nanos(since);
        let mut served = self.shared.served.subscribe();
        tokio::time::timeout(timeout, served.wait_for(|began| since <= *began)).await.is_ok()
    }

    /// Ends all clients after the operations that they wait for.
    pub(crate) async fn stop(&mut self) {
        self.must_stop.send_replace(true);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client does not panic");
        }
    }

    /// Each of these clients reads every key that was ever used, so that the end of the history says what has remained. The error
    /// says who was not answered.
    pub(crate) async fn read_all(&self, readers: Vec<impl Client>) -> Result<(), String> {
        let history = self.shared.recorder.history();
        let keys: BTreeSet<_> =
            history.operations().iter().map(|operation| operation.request.key.clone()).collect();
        // They read one after the other.
        let mut rng = fastrand::Rng::with_seed(0);
        for (number, mut client) in (LAST_READERS..).zip(readers) {
            for key in &keys {
                let request = KvRequest::get(key);
                let call = self.shared.recorder.call(number, request.clone());
                match client.ask(&request, &mut rng).await {
                    Outcome::Returned(response) => call.returned(response),
                    Outcome::Absent | Outcome::Unknown => {
                        let place = number - LAST_READERS + 1;
                        return Err(format!("in the end {key} could not be read by reader {place}"));
                    }
                }
            }
        }
        Ok(())
    }

    /// What the clients have seen so far.
    pub(crate) fn history(&self) -> KvHistory {
        self.shared.recorder.history()
    }
}

impl Shared {
    /// One of the keys that are in use now.
    fn key(&self, rng: &mut fastrand::Rng) -> String {
        let era = self.begin.elapsed().as_secs() / KEYS_LAST.as_secs();
        format!("era{era}-key{}", rng.u64(0..KEYS))
    }
}

/// One client: it does one thing after the other until it must stop.
async fn work(
    (number, habit): (u64, Habit),
    mut client: impl Client,
    shared: Arc<Shared>,
    mut rng: fastrand::Rng,
    must_stop: watch::Receiver<bool>,
) {
    // What this client saw last, which is what it expects in a comparison.
    let mut seen: BTreeMap<String, Option<String>> = BTreeMap::new();
    while !*must_stop.borrow() {
        let key = shared.key(&mut rng);
        let fresh = || format!("v{}", shared.values.fetch_add(1, Ordering::Relaxed));
        let action = match rng.u32(0..20) {
            _ if habit == Habit::Reads => KvAction::Get,
            0..9 => KvAction::Get,
            9..15 => KvAction::Put(fresh()),
            15..19 => {
                let expected = seen.get(&key).cloned().flatten();
                KvAction::CompareAndSet { expected, value: (rng.u32(0..8) != 0).then(fresh) }
            }
            _ => KvAction::Delete,
        };
        let request = KvRequest { key: key.clone(), action };
        let called = nanos(shared.begin.elapsed());
        let call = shared.recorder.call(number, request.clone());
        let outcome = client.ask(&request, &mut rng).await;
        if let Outcome::Returned(response) = &outcome {
            if request.action != KvAction::Get {
                shared.served.send_if_modified(|began| std::mem::replace(began, called.max(*began)) < called);
            }
            match response {
                KvResponse::Value(value) => drop(seen.insert(key, value.clone())),
                KvResponse::Compared { set: false, actual } => drop(seen.insert(key, actual.clone())),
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

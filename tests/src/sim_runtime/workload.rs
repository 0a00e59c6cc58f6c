//! `KvWorkload`: key-value clients that record their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openconsensus::{AsyncRuntime, MaybeSend, MaybeSync, SessionNumbers, TypeConfig};
use openconsensus_memstore::kv::{self, Kv};

use super::group::SimGroup;
use crate::client::Outcome;
use crate::linearizability::{History, KvAction, KvRequest, KvResponse, Recorder};

/// How long the clients may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// Clients of a simulated key-value group, which record a history for the linearizability checker. Each has
/// one request in flight at a time: a put, delete or compare-and-set through the leader, or a read on any
/// node. Half of the reads use leases.
pub struct KvWorkload<S, C: TypeConfig<NodeId = u64> = Kv> {
    group: SimGroup<C, S>,
    recorder: Recorder<KvRequest, KvResponse>,
    is_stopped: Arc<AtomicBool>,
    running: Arc<AtomicU64>,
}

/// The parameters of a [`KvWorkload`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkloadOptions {
    /// The number of clients.
    pub clients: u64,
    /// The number of keys that they share.
    pub keys: u64,
    /// The maximum pause between two requests of a client.
    pub pause_max: Duration,
}

impl Default for WorkloadOptions {
    /// Five clients, five keys, pauses of up to 40 ms.
    fn default() -> Self {
        Self { clients: 5, keys: 5, pause_max: Duration::from_millis(40) }
    }
}

impl<S, C> KvWorkload<S, C>
where
    S: Clone + MaybeSend + MaybeSync + 'static,
    C: TypeConfig<NodeId = u64, Command = kv::Command, Response = kv::Response>,
{
    /// Starts the clients. `read_key` reads the value of a key from the stores of a host.
    pub fn start(
        group: &SimGroup<C, S>,
        options: WorkloadOptions,
        read_key: impl Fn(&S, &str) -> Option<Vec<u8>> + MaybeSend + MaybeSync + 'static,
    ) -> Self {
        let read_key = Arc::new(read_key);
        let workload = Self {
            group: group.clone(),
            recorder: Recorder::with_clock(group.world().clock()),
            is_stopped: Arc::default(),
            running: Arc::new(AtomicU64::new(options.clients)),
        };
        for number in 0..options.clients {
            let client = Client {
                group: group.clone(),
                read_key: read_key.clone(),
                recorder: workload.recorder.clone(),
                random: group.world().generator(),
                number,
                writes: 0,
                session: if number % 2 == 1 { group.session() } else { None },
                last_read: vec![None; options.keys as usize],
                options,
            };
            let (is_stopped, running) = (workload.is_stopped.clone(), workload.running.clone());
            group.world().spawn(async move {
                client.run(&is_stopped).await;
                running.fetch_sub(1, Ordering::SeqCst);
            });
        }
        workload
    }

    /// How many operations have had a response so far.
    pub fn returned(&self) -> usize {
        self.recorder.counts().returned
    }

    /// Lets every client finish its current request, and returns the history.
    ///
    /// # Panics
    ///
    /// If a client does not finish within a minute of virtual time.
    pub async fn stop(self) -> History<KvRequest, KvResponse> {
        self.is_stopped.store(true, Ordering::SeqCst);
        let has_ended = || (self.running.load(Ordering::SeqCst) == 0).then_some(());
        self.group.until(STOP_TIMEOUT, "all clients to end", has_ended).await;
        self.recorder.history()
    }
}

struct Client<C: TypeConfig<NodeId = u64>, S, F> {
    group: SimGroup<C, S>,
    read_key: Arc<F>,
    recorder: Recorder<KvRequest, KvResponse>,
    random: fastrand::Rng,
    number: u64,
    writes: u64,
    /// Every other client writes in a session.
    session: Option<SessionNumbers>,
    /// The last value read from each key, which the next compare-and-set expects.
    last_read: Vec<Option<String>>,
    options: WorkloadOptions,
}

impl<C, S, F> Client<C, S, F>
where
    C: TypeConfig<NodeId = u64, Command = kv::Command, Response = kv::Response>,
    S: Clone + MaybeSend + MaybeSync + 'static,
    F: Fn(&S, &str) -> Option<Vec<u8>>,
{
    async fn run(mut self, is_stopped: &AtomicBool) {
        while !is_stopped.load(Ordering::SeqCst) {
            let key = self.random.usize(..self.last_read.len());
            match self.random.u8(0..10) {
                0..=3 => self.read(key).await,
                4 => self.write(key, KvAction::Delete).await,
                5..=7 => {
                    let value = self.next_value();
                    self.write(key, KvAction::Put(value)).await;
                }
                _ => {
                    let (expected, value) = (self.last_read[key].clone(), Some(self.next_value()));
                    self.write(key, KvAction::CompareAndSet { expected, value }).await;
                }
            }
            let pause = self.options.pause_max.mul_f64(self.random.f64());
            self.group.world().let_pass(pause).await;
        }
    }

    /// A unique value, so that a read identifies the write that it saw.
    fn next_value(&mut self) -> String {
        self.writes += 1;
        format!("{}.{}", self.number, self.writes)
    }

    async fn read(&mut self, key: usize) {
        let name = format!("k{key}");
        let by_lease = self.random.bool();
        // Lease reads are most likely to be stale on a leader that may have been deposed.
        let leader = if by_lease && self.random.bool() { self.group.some_leader() } else { None };
        let Some(node) = leader.or_else(|| self.group.some_node()) else { return };
        let call = self.recorder.call(self.number, KvRequest::get(&*name));
        let stores =
            if by_lease { self.group.read_by_lease(node).await } else { self.group.read(node).await };
        let Some(stores) = stores else {
            call.absent();
            return;
        };
        self.last_read[key] = (self.read_key)(&stores, &name).map(text);
        self.group.world().note(format_args!(
            "client {} of group {} reads {name} at n{node}: {:?}",
            self.number,
            self.group.id(),
            self.last_read[key]
        ));
        call.returned(KvResponse::Value(self.last_read[key].clone()));
    }

    async fn write(&mut self, key: usize, action: KvAction) {
        let name = format!("k{key}");
        let command = command(&name, &action);
        let shown = format!("client {} of group {}: {command:?}", self.number, self.group.id());
        self.group.world().note(format_args!("{shown}"));
        let call = self.recorder.call(self.number, KvRequest { key: name, action });
        let timeout = Duration::from_millis(self.random.u64(20..3000));
        let outcome = match &self.session {
            Some(session) => self.group.write_once(session, command, timeout).await,
            None => self.group.write_within(command, timeout).await,
        };
        self.group.world().note(format_args!("{shown}: {outcome:?}"));
        match outcome {
            Outcome::Applied(response) => call.returned(to_model_response(response)),
            Outcome::Absent => call.absent(),
            Outcome::Unknown => call.unknown(),
        }
    }
}

fn command(key: &str, action: &KvAction) -> kv::Command {
    let key = key.to_owned();
    let bytes = |value: &String| value.clone().into_bytes();
    match action {
        KvAction::Put(value) => kv::Command::Put { key, value: bytes(value) },
        KvAction::Delete => kv::Command::Delete { key },
        KvAction::CompareAndSet { expected, value } => kv::Command::CompareAndSet {
            key,
            expected: expected.as_ref().map(bytes),
            value: value.as_ref().map(bytes),
        },
        KvAction::Get => unreachable!("a read is no command"),
    }
}

/// Converts a response for the history.
fn to_model_response(response: kv::Response) -> KvResponse {
    match response {
        kv::Response::Previous(previous) => KvResponse::Previous(previous.map(text)),
        kv::Response::Compared { set, actual } => KvResponse::Compared { set, actual: actual.map(text) },
        kv::Response::Batch(_) | kv::Response::Long { .. } => {
            unreachable!("the workload writes no batches or long values")
        }
    }
}

fn text(value: Vec<u8>) -> String {
    String::from_utf8(value).expect("clients write text")
}

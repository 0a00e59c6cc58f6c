//! Runs the demo's load and import against a correct mock server, and against faulty ones.

#[path = "../../../tests/it/script/admin.rs"]
mod admin;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Status};

use super::{Load, Serving, SharedWritten};
use crate::client::{Client, ClientOptions, Command, Response};
use crate::demo::check::{Expected, FaultKind, Findings};
use crate::demo::import::{Import, SharedImported};
use crate::demo::report::Tally;
use crate::proto::failure::Kind;
use crate::proto::kv_server::{Kv, KvServer};
use crate::proto::*;

/// A fault that the server injects into every 20th request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Nothing,
    /// Reports an unknown outcome. This is legal.
    Unknown,
    /// Rejects a write without applying it. This is legal.
    Rejects,
    /// Acknowledges a write without applying it.
    LosesWrite,
    /// Rejects a write, but applies it.
    AppliesRejected,
    /// Applies a write twice.
    AppliesTwice,
    /// Serves a read with the previous value.
    StaleRead,
}

#[derive(Debug, Default)]
struct State {
    values: BTreeMap<String, Vec<u8>>,
    before: BTreeMap<String, Option<Vec<u8>>>,
    /// Cached responses, by session sequence number.
    cached: BTreeMap<u64, CommandResponse>,
    requests: u64,
}

#[derive(Clone, Debug)]
struct Server {
    fault: Fault,
    state: Arc<Mutex<State>>,
}

impl State {
    fn apply(&mut self, command: Command) -> Response {
        match command {
            Command::Put { key, value } => Response::Previous(self.set(key, Some(value))),
            Command::Delete { key } => Response::Previous(self.set(key, None)),
            Command::CompareAndSet { key, expected, value } => {
                let actual = self.values.get(&key).cloned();
                let set = actual == expected;
                if set {
                    self.set(key, value);
                }
                Response::Compared { set, actual }
            }
            Command::Batch(_) => panic!("the demo sends no batches"),
        }
    }

    fn set(&mut self, key: String, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let previous = match value {
            Some(value) => self.values.insert(key.clone(), value),
            None => self.values.remove(&key),
        };
        self.before.insert(key, previous.clone());
        previous
    }
}

fn failure(kind: Kind) -> Option<Failure> {
    Some(Failure { kind: kind.into(), text: "injected failure".into(), ..Failure::default() })
}

type RpcResult<T> = Result<tonic::Response<T>, Status>;

#[async_trait::async_trait]
impl Kv for Server {
    type ApplyStreamStream = tokio_stream::Empty<Result<ApplyResponse, Status>>;
    type ScanStream = tokio_stream::Empty<Result<ScanPage, Status>>;
    type WatchStream = tokio_stream::Empty<Result<WatchAnswer, Status>>;

    async fn apply(&self, request: Request<ApplyRequest>) -> RpcResult<ApplyResponse> {
        let ApplyRequest { commands, numbers, .. } = request.into_inner();
        let commands = commands.into_iter();
        let commands: Vec<Command> = commands.map(|command| command.try_into().unwrap()).collect();
        let mut state = self.state.lock().unwrap();
        let cached = numbers.iter().map(|number| state.cached.get(number).cloned());
        if let Some(responses) = cached.collect() {
            return Ok(tonic::Response::new(ApplyResponse { failure: None, responses }));
        }
        state.requests += 1;
        // A write with an unknown outcome is applied in half of the cases.
        let (now, next) = (state.requests.is_multiple_of(20), state.requests % 20 == 10);
        let (is_applied, repeated, failure) = match self.fault {
            Fault::Unknown if now => (true, false, failure(Kind::Unknown)),
            Fault::Unknown if next => (false, false, failure(Kind::Unknown)),
            Fault::Rejects if now => (false, false, failure(Kind::Dropped)),
            Fault::LosesWrite if now => (false, false, None),
            Fault::AppliesRejected if now => (true, false, failure(Kind::Dropped)),
            Fault::AppliesTwice if now => (true, true, None),
            _ => (true, false, None),
        };
        let mut scratch = State::default();
        if !is_applied {
            scratch.values.clone_from(&state.values);
        }
        let target = if is_applied { &mut *state } else { &mut scratch };
        let mut responses: Vec<_> = commands.iter().cloned().map(|command| target.apply(command)).collect();
        if repeated {
            responses = commands.into_iter().map(|command| target.apply(command)).collect();
        }
        let mut responses: Vec<_> = responses.into_iter().map(CommandResponse::from).collect();
        let is_unknown = failure.as_ref().is_some_and(|failure: &Failure| failure.kind() == Kind::Unknown);
        if is_applied && (failure.is_none() || is_unknown) {
            state.cached.extend(numbers.into_iter().zip(responses.iter().cloned()));
        }
        if failure.is_some() {
            responses.clear();
        }
        Ok(tonic::Response::new(ApplyResponse { failure, responses }))
    }

    async fn begin_session(&self, _: Request<BeginSessionRequest>) -> RpcResult<Session> {
        Ok(tonic::Response::new(Session::default()))
    }

    async fn apply_stream(
        &self,
        _: Request<tonic::Streaming<ApplyRequest>>,
    ) -> RpcResult<Self::ApplyStreamStream> {
        Err(Status::unimplemented("not needed"))
    }

    async fn get(&self, request: Request<GetRequest>) -> RpcResult<GetResponse> {
        let key = request.into_inner().key;
        let mut state = self.state.lock().unwrap();
        state.requests += 1;
        let value = match state.before.get(&key) {
            Some(before) if self.fault == Fault::StaleRead && state.requests.is_multiple_of(20) => {
                before.clone()
            }
            Some(_) | None => state.values.get(&key).cloned(),
        };
        Ok(tonic::Response::new(GetResponse { failure: None, value }))
    }

    async fn scan(&self, _: Request<ScanRequest>) -> RpcResult<Self::ScanStream> {
        Err(Status::unimplemented("not needed"))
    }

    async fn watch(&self, _: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        Err(Status::unimplemented("not needed"))
    }

    async fn checksum(&self, _: Request<ChecksumRequest>) -> RpcResult<ChecksumResponse> {
        Err(Status::unimplemented("not needed"))
    }
}

/// The result of one run.
#[derive(Debug)]
struct RunResult {
    tally: Tally,
    faults: Vec<FaultKind>,
    contents: Findings,
    /// Attempts that were retried because their outcome was unknown.
    unknown_retried: u64,
}

/// Runs the clients and an import for at least 1500 requests, then checks the server's contents.
async fn run(fault: Fault) -> RunResult {
    // Client and server share this thread, so time is measured in scheduler rounds, and a busy machine causes
    // no timeout. Left to itself, the paused clock would jump to the next timeout whenever all tasks wait for
    // a socket.
    let mut clock = JoinSet::new();
    clock.spawn(async {
        loop {
            tokio::time::advance(Duration::from_micros(100)).await;
        }
    });
    let server = Server { fault, state: Arc::default() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let incoming = TcpListenerStream::new(listener);
    // An empty message is the default session.
    let admin = |method: String| std::future::ready((method == "BeginSession").then(Vec::new)).boxed();
    let service = admin::WithAdmin { kv: KvServer::new(server.clone()), admin };
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));

    let client = Client::new(vec![address.clone()], ClientOptions::default());
    let (written, imported, serving) =
        (SharedWritten::default(), SharedImported::default(), Serving::default());
    serving.add(&address);
    let load = Load::start(4, &client, &serving, &written, 1);
    let batches = (0..50).map(|batch| (0..4).map(|line| (format!("{batch}/{line}"), vec![batch])).collect());
    let import = Import::start(batches.collect(), &client, &imported);
    let figures = import.finish((0, Duration::ZERO)).await.unwrap();
    assert_eq!(figures.lines, 200);
    let enough = async {
        while server.state.lock().unwrap().requests < 1500 {
            tokio::time::sleep(Duration::from_millis(5)).await; // paces the polling
        }
    };
    tokio::time::timeout(Duration::from_mins(1), enough).await.expect("too few requests");
    let batches_resent = figures.batches_resent;
    let figures = load.stop().await.unwrap();

    let (written, imported) = (written.lock(), imported.lock());
    let contents = server.state.lock().unwrap().values.clone();
    RunResult {
        tally: figures.tally,
        unknown_retried: client.unknown_attempts() + batches_resent,
        faults: written.faults().iter().map(|fault| fault.kind).collect(),
        contents: Expected { imported: &imported, written: &written }.check_contents(&contents),
    }
}

#[tokio::test(start_paused = true)]
async fn correct_server_passes() {
    let result = run(Fault::Nothing).await;
    assert!(result.faults.is_empty() && result.contents.is_clean(), "{result:?}");
    assert_eq!((result.tally.unknown, result.tally.reads_failed, result.unknown_retried), (0, 0, 0));
    assert!(200 < result.tally.acknowledged && 200 < result.tally.reads, "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn client_retries_unknown_outcomes_and_rejections() {
    let result = run(Fault::Unknown).await;
    assert!(result.faults.is_empty() && result.contents.is_clean(), "{result:?}");
    assert!(result.tally.unknown == 0 && 0 < result.unknown_retried, "{result:?}");
    let result = run(Fault::Rejects).await;
    assert!(result.faults.is_empty() && result.contents.is_clean(), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn detects_lost_writes() {
    let result = run(Fault::LosesWrite).await;
    assert!(result.faults.contains(&FaultKind::Outdated), "{result:?}");
    assert!(0 < result.contents.lost, "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn detects_applied_rejected_writes() {
    // The client retries, so the write is applied twice.
    let result = run(Fault::AppliesRejected).await;
    assert!(result.faults.contains(&FaultKind::Twice), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn detects_duplicate_writes() {
    let result = run(Fault::AppliesTwice).await;
    assert!(result.faults.contains(&FaultKind::Twice), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn detects_stale_reads() {
    let result = run(Fault::StaleRead).await;
    assert!(result.faults.contains(&FaultKind::Outdated), "{result:?}");
    assert!(result.contents.is_clean(), "{result:?}");
}

//! A mock server for the client protocol, which replies as a test has scripted.

mod admin;

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use kv::proto::failure::Kind;
use kv::proto::kv_server::{Kv, KvServer};
use kv::proto::*;
use openconsensus_service::proto as protocol;
use prost::Message as _;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Status, Streaming};

/// How the server replies to one request.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Done,
    Fails(Kind, Option<String>),
    /// Never responds to this request, but still to others.
    Never,
    /// Responds to no request any more, not even for its status.
    Hangs,
    /// Succeeds after this many milliseconds.
    Delayed(u64),
    /// Succeeds once the server has received this many requests. The other requests succeed immediately.
    Barrier(usize),
}

/// Plays the scripted replies in order, and succeeds once they run out. Records every call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    replies: Arc<Mutex<VecDeque<Reply>>>,
    calls: Arc<Mutex<Vec<&'static str>>>,
    /// The keys of the requests in flight.
    keys: Arc<Mutex<BTreeSet<String>>>,
    overlaps: Arc<Mutex<Vec<String>>>,
    is_hung: Arc<AtomicBool>,
    /// The number of commands applied for each streamed request.
    batches: Arc<Mutex<Vec<usize>>>,
    /// The session sequence numbers of all commands received.
    numbers: Arc<Mutex<Vec<u64>>>,
}

impl Script {
    async fn next(&self, what: &'static str) -> Option<Failure> {
        self.calls.lock().unwrap().push(what);
        let reply = self.replies.lock().unwrap().pop_front().unwrap_or(Reply::Done);
        match reply {
            Reply::Done => None,
            Reply::Never => std::future::pending().await,
            Reply::Hangs => {
                self.is_hung.store(true, Ordering::Relaxed);
                std::future::pending().await
            }
            Reply::Delayed(ms) => {
                tokio::time::sleep(Duration::from_millis(ms)).await; // paces the responses
                None
            }
            Reply::Barrier(count) => {
                for _ in 1..count {
                    self.replies.lock().unwrap().push_back(Reply::Done);
                }
                while self.calls() < count {
                    tokio::time::sleep(Duration::from_millis(1)).await; // paces the polling
                }
                None
            }
            Reply::Fails(kind, leader_address) => {
                let text = format!("told to say {}", kind.as_str_name());
                Some(Failure { kind: kind.into(), text, leader_id: None, leader_address })
            }
        }
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls.lock().unwrap().len()
    }

    /// Returns the number of calls to the method `what`.
    pub(crate) fn calls_to(&self, what: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|call| **call == what).count()
    }

    /// Returns the sequence numbers of all commands received, in order.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.numbers.lock().unwrap().clone()
    }

    /// Returns the number of commands applied for each streamed request.
    pub(crate) fn batches(&self) -> Vec<usize> {
        self.batches.lock().unwrap().clone()
    }
}

impl Script {
    /// Returns the keys that two concurrent requests wrote.
    pub(crate) fn overlaps(&self) -> Vec<String> {
        self.overlaps.lock().unwrap().clone()
    }

    /// Marks the keys of a request as in flight for a moment, and records overlaps with other requests.
    async fn track_keys(&self, commands: &[Command]) {
        let keys: Vec<String> = commands.iter().flat_map(keys_of).collect();
        for key in &keys {
            if !self.keys.lock().unwrap().insert(key.clone()) {
                self.overlaps.lock().unwrap().push(key.clone());
            }
        }
        tokio::time::sleep(Duration::from_millis(3)).await; // paces the responses, so that requests overlap
        for key in &keys {
            self.keys.lock().unwrap().remove(key);
        }
    }
}

fn keys_of(command: &Command) -> Vec<String> {
    match &command.command {
        Some(command::Command::Put(put)) => vec![put.key.clone()],
        Some(command::Command::Batch(batch)) => batch.commands.iter().flat_map(keys_of).collect(),
        other => panic!("{other:?} sets no key"),
    }
}

type RpcResult<T> = Result<tonic::Response<T>, Status>;

#[async_trait::async_trait]
impl Kv for Script {
    type ApplyStreamStream = BoxStream<'static, Result<ApplyResponse, Status>>;
    type ScanStream = tokio_stream::Iter<std::vec::IntoIter<Result<ScanPage, Status>>>;

    type WatchStream = tokio_stream::Iter<std::vec::IntoIter<Result<WatchAnswer, Status>>>;

    /// Always succeeds. It consumes no scripted reply and is not recorded.
    async fn begin_session(&self, _: Request<BeginSessionRequest>) -> RpcResult<Session> {
        Ok(tonic::Response::new(Session::default()))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> RpcResult<ApplyResponse> {
        self.numbers.lock().unwrap().extend(&request.get_ref().numbers);
        let failure = self.next("apply").await;
        self.track_keys(&request.get_ref().commands).await;
        let count = request.get_ref().commands.len();
        let response = CommandResponse::from(openconsensus_memstore::kv::Response::Previous(None));
        let responses = vec![response; if failure.is_some() { 0 } else { count }];
        Ok(tonic::Response::new(ApplyResponse { failure, responses }))
    }

    async fn apply_stream(
        &self,
        requests: Request<Streaming<ApplyRequest>>,
    ) -> RpcResult<Self::ApplyStreamStream> {
        let script = self.clone();
        let reply = move |request: Result<ApplyRequest, Status>| {
            let script = script.clone();
            async move {
                let request = request?;
                script.numbers.lock().unwrap().extend(&request.numbers);
                let failure = script.next("apply_stream").await;
                let count = if failure.is_some() { 0 } else { request.commands.len() };
                script.batches.lock().unwrap().push(count);
                let response = CommandResponse::from(openconsensus_memstore::kv::Response::Previous(None));
                Ok(ApplyResponse { failure, responses: vec![response; count] })
            }
        };
        Ok(tonic::Response::new(requests.into_inner().map(reply).buffered(64).boxed()))
    }

    async fn get(&self, _: Request<GetRequest>) -> RpcResult<GetResponse> {
        let failure = self.next("get").await;
        Ok(tonic::Response::new(GetResponse { failure, value: Some(b"value".to_vec()) }))
    }

    async fn scan(&self, _: Request<ScanRequest>) -> RpcResult<Self::ScanStream> {
        let failure = self.next("scan").await;
        let items = vec![KeyValue { key: "k".into(), value: b"v".to_vec() }];
        Ok(tonic::Response::new(tokio_stream::iter(vec![Ok(ScanPage { failure, items })])))
    }

    async fn watch(&self, _: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        let failure = self.next("watch").await;
        let reply = WatchAnswer { failure, ..WatchAnswer::default() };
        Ok(tonic::Response::new(tokio_stream::iter(vec![Ok(reply)])))
    }

    async fn checksum(&self, _: Request<ChecksumRequest>) -> RpcResult<ChecksumResponse> {
        let failure = self.next("checksum").await;
        Ok(tonic::Response::new(ChecksumResponse { failure, ..ChecksumResponse::default() }))
    }
}

impl Script {
    /// The encoded response to a method of the administration protocol.
    async fn admin(self, method: String) -> Option<Vec<u8>> {
        let member = |failure| protocol::MemberResponse { failure, index: 7, note: None }.encode_to_vec();
        let done = |failure| protocol::DoneResponse { failure }.encode_to_vec();
        Some(match method.as_str() {
            // Clients probe with these two, so they consume no scripted reply and are not recorded.
            "BeginSession" => Session::default().encode_to_vec(),
            "Status" => {
                if self.is_hung.load(Ordering::Relaxed) {
                    std::future::pending::<()>().await;
                }
                let mut response = protocol::StatusResponse::default();
                response.status = Some(protocol::NodeStatus::default());
                response.encode_to_vec()
            }
            "Backup" => {
                protocol::BackupPart { failure: self.next("backup").await, data: Vec::new() }.encode_to_vec()
            }
            "AddMember" => member(self.next("add_member").await),
            "PromoteMembers" => member(self.next("promote_members").await),
            "ReplaceMember" => member(self.next("replace_member").await),
            "RemoveMembers" => member(self.next("remove_members").await),
            "DemoteMembers" => member(self.next("demote_members").await),
            "MoveMember" => member(self.next("move_member").await),
            "Campaign" => {
                protocol::CampaignResponse { failure: self.next("campaign").await, term: 3 }.encode_to_vec()
            }
            "PauseElections" => done(self.next("pause_elections").await),
            "PauseHeartbeats" => done(self.next("pause_heartbeats").await),
            "ForgetLeader" => done(self.next("forget_leader").await),
            "Config" => done(self.next("config").await),
            "Transfer" => {
                protocol::TransferResponse { failure: self.next("transfer").await, leader: 2 }.encode_to_vec()
            }
            "Snapshot" => {
                let failure = self.next("snapshot").await;
                protocol::SnapshotResponse { failure, index: 9, term: 2, size_bytes: None }.encode_to_vec()
            }
            "Purge" => protocol::PurgeResponse { failure: self.next("purge").await, index: 9, term: 2 }
                .encode_to_vec(),
            _ => return None,
        })
    }
}

/// Starts a server on a free port. Returns its address and its script.
pub(crate) async fn server(replies: Vec<Reply>) -> (String, Script) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (address, serve(listener, replies))
}

/// Starts a server on an existing listener.
pub(crate) fn serve(listener: TcpListener, replies: Vec<Reply>) -> Script {
    let script = Script { replies: Arc::new(Mutex::new(replies.into())), ..Script::default() };
    let (kv, shared) = (KvServer::new(script.clone()).max_decoding_message_size(1 << 20), script.clone());
    let service = admin::WithAdmin { kv, admin: move |method| shared.clone().admin(method).boxed() };
    let server = tonic::transport::Server::builder();
    tokio::spawn(server.serve_with_incoming(service, TcpListenerStream::new(listener)));
    script
}

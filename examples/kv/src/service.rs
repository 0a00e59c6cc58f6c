//! Serves `kv.proto`: the calls on keys and values.

mod changes;
mod free_space;
mod pages;

use std::sync::Arc;
use std::time::Duration;

use openconsensus::{Freshness, Index, Raft};
use openconsensus_memstore::kv::{self, Kv};
use openconsensus_redb::kv::KvReader;
use openconsensus_service::proto::in_session;
use openconsensus_service::server::outgoing::{ResponseStream, only};
use openconsensus_service::server::{RequestPermits, serve_stream};
use openconsensus_service::unstable::AdminService;
use openconsensus_service::unstable::failures::{IntoFailure, not_ready, refused};
use openconsensus_store_common::reserve::Reserve;
use tonic::{Request, Response, Status, Streaming};

use crate::proto::kv_server::Kv as KvProtocol;
use crate::proto::{self, Answer, Failure};
use pages::Scans;

pub use changes::Changes;

type RpcResult<T> = Result<Response<T>, Status>;

/// Serves the client protocol of one node.
#[derive(Debug)]
pub struct KvService {
    raft: Raft<Kv>,
    reader: KvReader,
    scans: Scans,
    changes: Arc<Changes>,
    admin: Arc<AdminService<Kv>>,
}

impl KvService {
    /// Serves the node of `admin`. `reader` reads its state, `changes` records its changes for watches, and
    /// `scan_time_max` limits a scan.
    pub(crate) fn new(
        admin: Arc<AdminService<Kv>>,
        (reader, changes): (KvReader, Arc<Changes>),
        scan_time_max: Duration,
    ) -> Self {
        let scans = Scans::new(reader.clone(), admin.scan_limit().clone(), scan_time_max);
        Self { raft: admin.raft().clone(), reader, scans, changes, admin }
    }

    fn respond<A: Answer>(&self, call: &'static str, response: A) -> RpcResult<A> {
        self.admin.outcomes().count(call, &response);
        Ok(Response::new(response))
    }

    /// Waits until the local state satisfies `freshness`, and returns the read index.
    async fn confirm(&self, freshness: impl Into<Freshness>) -> Result<Index, Failure> {
        self.raft.read_with(freshness.into()).await.map_err(IntoFailure::into_failure)
    }

    async fn read(&self, request: &proto::GetRequest) -> Result<Option<Vec<u8>>, Failure> {
        let freshness = request.freshness.map_or(Freshness::Latest, Freshness::from);
        if let Freshness::Entry(index) = freshness {
            self.admin.check_position(index, &request.cluster_id)?;
        }
        self.confirm(freshness).await?;
        let view = self.reader.fresh_view().await.map_err(not_ready)?;
        // A point read takes microseconds, less than a switch to a blocking thread.
        view.get(&request.key).map_err(not_ready)
    }

    /// The index after which a new watch starts.
    async fn start_watch(&self, request: &proto::WatchRequest) -> Result<Index, Failure> {
        if let Some(after) = request.after {
            self.admin.check_position(after, &request.cluster_id)?;
        }
        self.changes.start_index(&self.raft, request.after).await
    }
}

/// Applies a request, and builds its response.
async fn apply(raft: &Raft<Kv>, reserve: &Reserve, request: proto::ApplyRequest) -> proto::ApplyResponse {
    match apply_all(raft, reserve, request).await {
        Ok(responses) => proto::ApplyResponse {
            failure: None,
            responses: responses.into_iter().map(proto::CommandResponse::from).collect(),
        },
        Err(failure) => proto::ApplyResponse { failure: Some(failure), responses: Vec::new() },
    }
}

async fn apply_all(
    raft: &Raft<Kv>,
    reserve: &Reserve,
    request: proto::ApplyRequest,
) -> Result<Vec<kv::Response>, Failure> {
    raft.check_load().map_err(IntoFailure::into_failure)?;
    let proto::ApplyRequest { commands, no_wait, session, numbers } = request;
    let commands: Result<Vec<kv::Command>, _> = commands.into_iter().map(kv::Command::try_from).collect();
    let mut commands = commands.map_err(refused)?;
    commands.iter().try_for_each(check_command)?;
    if let Err(failure) = free_space::check(reserve, &commands) {
        // Another leader may have space. A follower redirects the client below.
        match raft.metrics().latest().leader {
            Some(leader) if leader == raft.id() => return Err(failure),
            Some(_) => {}
            None => return Err(not_ready(failure.text)),
        }
    }
    let written = match (session, no_wait) {
        (Some(session), _) => {
            let commands = in_session(session, &numbers, commands).map_err(refused)?;
            if no_wait { raft.try_write_many(commands).await } else { raft.write_many(commands).await }
        }
        (None, false) if commands.len() == 1 => {
            raft.write(commands.remove(0)).await.map(|response| vec![response])
        }
        (None, false) => raft.write_many(commands).await,
        (None, true) => raft.try_write_many(commands).await,
    };
    written.map_err(IntoFailure::into_failure)
}

fn check_command(command: &kv::Command) -> Result<(), Failure> {
    match command {
        kv::Command::Put { key, .. }
        | kv::Command::Delete { key }
        | kv::Command::CompareAndSet { key, .. } => {
            if key.is_empty() {
                Err(refused("the key is empty"))
            } else {
                Ok(())
            }
        }
        kv::Command::Batch(commands) => commands.iter().try_for_each(|command| match command {
            kv::Command::Batch(_) => Err(refused("a batch is nested in a batch")),
            kv::Command::Put { .. } | kv::Command::Delete { .. } | kv::Command::CompareAndSet { .. } => {
                check_command(command)
            }
        }),
    }
}

#[async_trait::async_trait]
impl KvProtocol for KvService {
    type ApplyStreamStream = ResponseStream<proto::ApplyResponse>;
    type ScanStream = pages::Pages;
    type WatchStream = ResponseStream<proto::WatchAnswer>;

    async fn begin_session(&self, _: Request<proto::BeginSessionRequest>) -> RpcResult<proto::Session> {
        Ok(Response::new(self.admin.begin_session()))
    }

    async fn apply(&self, request: Request<proto::ApplyRequest>) -> RpcResult<proto::ApplyResponse> {
        // The request counts against the intake limit until this returns.
        let _held = RequestPermits::of(request.extensions());
        let response = apply(&self.raft, &self.admin.info().reserve, request.into_inner()).await;
        self.respond("apply", response)
    }

    async fn apply_stream(
        &self,
        requests: Request<Streaming<proto::ApplyRequest>>,
    ) -> RpcResult<ResponseStream<proto::ApplyResponse>> {
        let held = RequestPermits::of(requests.extensions());
        let (raft, admin) = (self.raft.clone(), self.admin.clone());
        let stopped = async move { raft.stopped().await };
        let handle = move |request| {
            let admin = admin.clone();
            async move {
                let response = apply(admin.raft(), &admin.info().reserve, request).await;
                admin.outcomes().count("apply", &response);
                response
            }
        };
        Ok(Response::new(serve_stream(requests.into_inner(), held, stopped, handle)))
    }

    async fn get(&self, request: Request<proto::GetRequest>) -> RpcResult<proto::GetResponse> {
        let (failure, value) = match self.read(request.get_ref()).await {
            Ok(value) => (None, value),
            Err(failure) => (Some(failure), None),
        };
        self.respond("get", proto::GetResponse { failure, value })
    }

    async fn scan(&self, request: Request<proto::ScanRequest>) -> RpcResult<pages::Pages> {
        let request = request.into_inner();
        let begun = match self.confirm(request.consistency()).await {
            Ok(_) => self.scans.scan(request).await,
            Err(failure) => Err(failure),
        };
        let page = proto::ScanPage { failure: begun.as_ref().err().cloned(), items: Vec::new() };
        self.admin.outcomes().count("scan", &page);
        Ok(Response::new(begun.unwrap_or_else(|_| only(page))))
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> RpcResult<Self::WatchStream> {
        let request = request.into_inner();
        let after = self.start_watch(&request).await;
        let response = proto::WatchAnswer { failure: after.as_ref().err().cloned(), ..Default::default() };
        self.admin.outcomes().count("watch", &response);
        Ok(match after {
            Ok(after) => self.changes.watch(request, after, self.raft.clone()).into_response(),
            Err(_) => Response::new(only(response)),
        })
    }

    async fn checksum(&self, _: Request<proto::ChecksumRequest>) -> RpcResult<proto::ChecksumResponse> {
        let failed = |failure| proto::ChecksumResponse { failure: Some(failure), ..Default::default() };
        if self.admin.raft().is_witness() {
            return self.respond("checksum", failed(refused("this node is a witness, which has no state")));
        }
        self.respond("checksum", self.scans.checksum().await.unwrap_or_else(failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_empty_keys_and_nested_batches() {
        let put = |key: &str| kv::Command::Put { key: key.into(), value: Vec::new() };
        assert_eq!(check_command(&put("k")), Ok(()));
        assert_eq!(check_command(&kv::Command::Batch(vec![put("k"), put("l")])), Ok(()));
        for (invalid, expected) in [
            (put(""), "the key is empty"),
            (kv::Command::Delete { key: String::new() }, "the key is empty"),
            (kv::Command::Batch(vec![put("k"), put("")]), "the key is empty"),
            (kv::Command::Batch(vec![kv::Command::Batch(Vec::new())]), "nested"),
        ] {
            let failure = check_command(&invalid).unwrap_err();
            assert!(failure.text.contains(expected), "{failure:?}");
            assert_eq!(failure.kind(), proto::failure::Kind::Refused);
        }
    }
}

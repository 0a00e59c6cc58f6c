//! `DataService`: serves `data.proto` for an [`Application`].

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use openconsensus::{Freshness, Index, LeaderHint, Raft, WriteError};
use openconsensus_store_state::StoredConfig;
use prost::Message;
use tonic::{Response, Status};

use super::recorded::AppliedBatch;
use crate::application::{CommandOf, TypesOf};
use crate::grpc::raw::{
    Methods, RawServer, Responses, StreamHandler, decode, streaming, unary, unknown_method,
};
use crate::payload::catch_panic;
use crate::proto::data::{
    self, Applied, COMMANDS_MAX, Encoding, Gap, Payload, QueryRequest, QueryResponse, SubscribeRequest,
    SubscribeResponse, WriteRequest, WriteResponse,
};
use crate::proto::{DoneResponse, Failure, in_session};
use crate::server::failures::{IntoFailure, failed, not_ready, refused};
use crate::server::history::Format;
use crate::server::{ConcurrencyLimit, RequestPermits, ensure_disk_space, serve_stream};
use crate::store::Queryable;
use crate::{Application, NodeHandle, NodeTypes, Services};

/// Each query occupies a blocking thread, of which tokio has 512.
const QUERIES_MAX: usize = 64;

/// Larger writes are decoded on a blocking thread, so that they do not delay heartbeats.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Decoding may take many times the memory of the request.
const DECODERS_MAX: usize = 4;

pub(super) struct DataService<A: Application> {
    node: NodeHandle<A>,
    queries: ConcurrencyLimit,
    decoders: ConcurrencyLimit,
}

impl<A: Application> DataService<A> {
    pub(super) fn services(node: &NodeHandle<A>) -> Services {
        let service = Self {
            node: node.clone(),
            queries: ConcurrencyLimit::new(QUERIES_MAX, "queries"),
            decoders: ConcurrencyLimit::new(DECODERS_MAX, "large writes"),
        };
        node.manage(RawServer::new(service.into(), node.request_bytes_max()), &["Write", "WriteStream"])
    }

    async fn write(&self, request: Bytes) -> WriteResponse {
        let failed = |failure| WriteResponse { failure: Some(failure), ..Default::default() };
        let response = self.try_write(request).await.unwrap_or_else(failed);
        self.node.admin().outcomes().count("write", &response);
        response
    }

    async fn try_write(&self, request: Bytes) -> Result<WriteResponse, Failure> {
        // First, because only the leader's disk space and version count.
        check_leader(self.node.raft())?;
        self.node.raft().check_load().map_err(IntoFailure::into_failure)?;
        let is_small = request.len() <= INLINE_BYTES_MAX;
        let request = decode_write(request)?;
        let (encoding, session) = (encoding(request.encoding)?, request.session);
        let numbers: Vec<_> = request.commands.iter().map(|command| command.number).collect();
        let limit = self.node.raft().config().command_bytes_max;
        let parse = move || {
            crate::payload::check_sizes(&request.commands, encoding, limit)?;
            parse_commands::<A>(request.commands, encoding)
        };
        let commands = if is_small { parse()? } else { run_blocking(&self.decoders, parse).await? };
        ensure_disk_space(&self.node.admin().info().reserve, || commands.iter().all(A::only_deletes))?;
        let commands = match session {
            Some(session) => in_session(session, &numbers, commands).map_err(refused)?,
            None => commands.into(),
        };
        let responses = self.node.raft().write_many(commands).await.map_err(IntoFailure::into_failure)?;
        Ok(WriteResponse {
            failure: None,
            responses: responses.iter().map(|response| Payload::of(response, encoding)).collect(),
            index: self.node.reader().history.last(),
        })
    }

    async fn query(&self, request: QueryRequest) -> Result<QueryResponse, Failure> {
        let encoding = encoding(request.encoding)?;
        let freshness = request.freshness.map_or(Freshness::Latest, Freshness::from);
        if let Freshness::Entry(index) = freshness {
            self.node.admin().check_position(index, &request.cluster_id)?;
        }
        let now = self.node.await_state(freshness).await.map_err(IntoFailure::into_failure)?;
        let (reader, running) = (self.node.reader().clone(), self.node.begin_query().await);
        let evaluate = move || {
            let _running = running;
            let query = request.query.unwrap_or_default().parse(encoding);
            let query = query.map_err(|error| refused(format!("invalid query: {error}")))?;
            let (output, index) = <A as Application>::Store::read_slowly(&reader, |state| {
                catch_panic(|| A::query_at(state, query, now).map_err(|error| error.to_string()))
            })
            .map_err(not_ready)?;
            let output = Payload::of(&output.map_err(failed)?, encoding);
            match &output.error {
                Some(error) => Err(failed(format!("cannot encode the output: {error}"))),
                None => Ok(QueryResponse { failure: None, output: Some(output), index }),
            }
        };
        run_blocking(&self.queries, evaluate).await
    }

    async fn subscribe(&self, request: SubscribeRequest) -> Response<Responses> {
        let (raft, history) = (self.node.raft(), &self.node.reader().history);
        let start = async {
            if let Some(after) = request.after {
                self.node.admin().check_position(after, &request.cluster_id)?;
            }
            Ok((encoding(request.encoding)?, history.start(raft, request.after).await?))
        };
        let start: Result<_, Failure> = start.await;
        let failure = match &start {
            Ok((_, after)) => after.is_err().then(|| refused("gap")),
            Err(failure) => Some(failure.clone()),
        };
        self.node.admin().outcomes().count("subscribe", &DoneResponse { failure });
        match start {
            Ok((encoding, Ok(after))) => {
                let pages = history.stream(raft.clone(), AppliedFormat::new(encoding), after);
                pages.into_response().map(StreamExt::boxed)
            }
            Ok((_, Err(gap))) => Response::new(unary(&AppliedFormat::<TypesOf<A>>::gap(gap))),
            Err(failure) => Response::new(unary(&AppliedFormat::<TypesOf<A>>::failure(failure))),
        }
    }
}

impl<A: Application> Methods for DataService<A> {
    const NAME: &'static str = data::SERVICE;

    async fn call(&self, method: &str, request: Bytes) -> Result<Responses, Status> {
        let outcomes = self.node.admin().outcomes();
        Ok(match method {
            "Write" => unary(&self.write(request).await),
            "Query" => {
                let failed = |failure| QueryResponse { failure: Some(failure), ..Default::default() };
                let response = self.query(decode(request)?).await.unwrap_or_else(failed);
                outcomes.count("query", &response);
                unary(&response)
            }
            _ => return Err(unknown_method(method)),
        })
    }

    async fn respond(&self, method: &str, request: Bytes) -> Result<Response<Responses>, Status> {
        match method {
            "Subscribe" => Ok(self.subscribe(decode(request)?).await),
            _ => self.call(method, request).await.map(Response::new),
        }
    }

    fn stream_handler(self: &Arc<Self>, method: &str) -> Option<StreamHandler> {
        let service = (method == "WriteStream").then(|| self.clone())?;
        Some(StreamHandler(Box::new(move |requests| {
            let (service, raft) = (service.clone(), service.node.raft().clone());
            let handle = move |request| {
                let service = service.clone();
                async move { service.write(request).await }
            };
            let (permits, stopped) =
                (RequestPermits::of(requests.extensions()), async move { raft.stopped().await });
            streaming(serve_stream(requests.into_inner(), permits, stopped, handle))
        })))
    }
}

fn check_leader<C: NodeTypes>(raft: &Raft<C>) -> Result<(), Failure> {
    let metrics = raft.metrics().latest();
    if let Some(fatal) = &metrics.fatal {
        return Err(fatal.clone().into_failure());
    }
    if metrics.leader == Some(metrics.id) {
        return Ok(());
    }
    let nodes = metrics.membership.membership.nodes();
    let leader = metrics.leader.map(|id| LeaderHint { id, node: nodes.get(&id).cloned() });
    Err(WriteError::<C>::NotLeader { leader }.into_failure())
}

fn encoding(number: i32) -> Result<Encoding, Failure> {
    Encoding::try_from(number)
        .map_err(|_| refused(format!("unknown encoding {number}: use JSON or MESSAGE_PACK")))
}

/// Counts the commands of a [`WriteRequest`] without allocating.
#[derive(Message)]
struct CommandCount {
    #[prost(message, repeated, tag = "1")]
    commands: Vec<()>,
}

fn decode_write(request: Bytes) -> Result<WriteRequest, Failure> {
    let count = CommandCount::decode(request.clone()).map_err(refused)?.commands.len();
    if COMMANDS_MAX < count {
        return Err(refused(format!(
            "the request has {count} commands, and may have {COMMANDS_MAX}: split it"
        )));
    }
    WriteRequest::decode(request).map_err(refused)
}

fn parse_commands<A: Application>(
    commands: Vec<data::Command>,
    encoding: Encoding,
) -> Result<Vec<CommandOf<A>>, Failure> {
    let count = commands.len();
    let parse = |(command, position): (data::Command, usize)| {
        let checked = command.payload.unwrap_or_default().parse(encoding).and_then(|command| {
            catch_panic(|| A::validate(&command).map_err(|error| error.to_string())).map(|()| command)
        });
        checked.map_err(|error| match count {
            1 => refused(format!("invalid command: {error}")),
            _ => refused(format!("invalid command {position} of {count}: {error}")),
        })
    };
    commands.into_iter().zip(1..).map(parse).collect()
}

/// Holds a permit until `run` returns, even if the client disconnects.
async fn run_blocking<T: Send + 'static>(
    limit: &ConcurrencyLimit,
    run: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let permit = limit.acquire().await?;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        run()
    });
    task.await.map_err(not_ready)?
}

pub(super) struct AppliedFormat<C>(Encoding, PhantomData<C>);

impl<C> AppliedFormat<C> {
    pub(super) fn new(encoding: Encoding) -> Self {
        Self(encoding, PhantomData)
    }
}

impl<C: StoredConfig> Format for AppliedFormat<C> {
    type Batch = AppliedBatch<C>;
    type Entry = Applied;
    type Response = SubscribeResponse;

    fn entries(&self, batch: &AppliedBatch<C>, after: Index) -> impl Iterator<Item = (Index, Applied)> {
        batch.after(after).map(|(index, time, command, response)| {
            let applied = Applied {
                index,
                timestamp_ms: time.as_millis(),
                command: Some(Payload::of(command, self.0)),
                response: Some(Payload::of(response, self.0)),
            };
            (applied.index, applied)
        })
    }

    fn page(commands: Vec<Applied>, upto: Index) -> SubscribeResponse {
        SubscribeResponse { commands, upto, ..Default::default() }
    }

    fn gap(gap: Gap) -> SubscribeResponse {
        SubscribeResponse { gap: Some(gap), upto: gap.after, ..Default::default() }
    }

    fn failure(failure: Failure) -> SubscribeResponse {
        SubscribeResponse { failure: Some(failure), ..Default::default() }
    }
}

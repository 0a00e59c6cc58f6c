//! `Client`: the typed client of an application.

use std::fmt;
use std::marker::PhantomData;
use std::num::NonZero;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use openconsensus::{ClusterId, EntryCodec, Freshness, Index, MessagePackCodec, TypeConfig};
use openconsensus_store_state::StoredConfig;
use prost::Message;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::rpc::{EncodedRequests, send_stream, send_unary};
use super::{
    Admin, ClientError, ClientOptions, Connection, Merger, Responses, Safety, Stub, SubscribeError,
    Subscription, Target, WriteProtocol,
};
use crate::application::TypesOf;
use crate::grpc::raw::decode;
use crate::proto::Session;
use crate::proto::data::{self, Encoding, Payload, QueryRequest, QueryResponse, WriteRequest, WriteResponse};
use crate::{Application, CommandOf, Program, ResponseOf};

/// A client of the application `A`. It finds the leader, and retries until its
/// [timeout](ClientOptions::timeout).
///
/// Clones share connections and the session, and calls run concurrently. It dereferences to [`Admin`].
///
/// Concurrent writes of up to 16 KiB are merged into the requests of one stream, so the metric
/// `requests_total` counts fewer requests than commands. If a request fails, its commands are retried one by
/// one. The client keeps as many writes in flight as the cluster completes in about a third of the timeout,
/// up to 2 MiB. Further writes queue, and fail with `Busy` if they cannot leave the queue in time. Once many
/// callers have timed out, the client shortens the queue, and the writes beyond it fail with `Busy` too.
pub struct Client<A> {
    admin: Admin,
    merger: Merger<Write>,
    application: PhantomData<fn() -> A>,
}

impl<A: Application> Client<A> {
    /// A client that reaches the cluster through `endpoints`, each a `host:port`; see [`Connection::new`].
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::with_options(endpoints, ClientOptions::default())
    }

    /// As [`new`](Self::new), with other timeouts or TLS.
    pub fn with_options(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: ClientOptions,
    ) -> Self {
        Connection::new(A::PROFILE, endpoints.into_iter().map(Into::into).collect(), options).into()
    }

    /// See [`Connection::with_timeout`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { admin: Connection::with_timeout(self, timeout).into(), ..self.clone() }
    }

    /// See [`Connection::with_cluster_id`].
    #[must_use]
    pub fn with_cluster_id(&self, id: ClusterId) -> Self {
        Connection::with_cluster_id(self, id).into()
    }

    /// Applies `command` exactly once, and returns its response. If the future is dropped, it is applied at
    /// most once.
    ///
    /// # Errors
    ///
    /// `Unknown` if the command may have been applied, or was applied but its response is unreadable. After
    /// any other error it was not applied.
    pub async fn write(&self, command: &CommandOf<A>) -> Result<ResponseOf<A>, ClientError> {
        Ok(self.write_indexed(command).await?.0)
    }

    /// As [`write`](Self::write), and also returns a log index at or after the command, for
    /// [`Freshness::Entry`].
    ///
    /// # Errors
    ///
    /// As for `write`.
    pub async fn write_indexed(&self, command: &CommandOf<A>) -> Result<(ResponseOf<A>, Index), ClientError> {
        let command = encode_command::<TypesOf<A>>(command)?;
        let (response, index) = write_merged(&self.merger, self, command).await?;
        self.note_index(index);
        Ok((response.parse_result().map_err(ClientError::unreadable_response)?, index))
    }

    /// Applies up to [`COMMANDS_MAX`](data::COMMANDS_MAX) commands in order, each exactly once. Other writes
    /// may interleave.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). After `Unknown`, some of the commands may have been applied.
    pub async fn write_many(&self, commands: &[CommandOf<A>]) -> Result<Vec<ResponseOf<A>>, ClientError> {
        let commands = commands.iter().map(encode_command::<TypesOf<A>>).collect::<Result<_, _>>()?;
        let written = self.write_encoded(commands, Encoding::MessagePack).await?;
        let responses: Result<_, _> = written.responses.iter().map(Payload::parse_result).collect();
        responses.map_err(ClientError::unreadable_response)
    }

    /// Evaluates a linearizable query: it sees every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// `Failed` with the application's error, or `Unavailable` if no node can serve it in time.
    pub async fn query(&self, query: &A::Query) -> Result<A::Output, ClientError> {
        self.query_with(query, Freshness::Latest).await
    }

    /// Evaluates a query on any node that satisfies `freshness`.
    ///
    /// The index of [`Freshness::Entry`] is valid in one cluster only, like that of
    /// [`subscribe`](Self::subscribe).
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn query_with(&self, query: &A::Query, freshness: Freshness) -> Result<A::Output, ClientError> {
        Ok(self.query_indexed(query, freshness).await?.0)
    }

    /// As [`query_with`](Self::query_with), and also returns the last log index in the state that the query
    /// read. [Subscribe](Self::subscribe) after it to get exactly the later commands.
    ///
    /// # Errors
    ///
    /// As for [`query`](Self::query).
    pub async fn query_indexed(
        &self,
        query: &A::Query,
        freshness: Freshness,
    ) -> Result<(A::Output, Index), ClientError> {
        let query = Payload::of(query, Encoding::MessagePack);
        query.bytes().map_err(|error| ClientError::Refused(format!("invalid query: {error}")))?;
        let (output, index) =
            self.query_encoded(Target::Any, query, Encoding::MessagePack, freshness).await?;
        let unreadable = |error| ClientError::Failed(format!("cannot decode the output: {error}"));
        Ok((output.parse_result().map_err(unreadable)?, index))
    }

    /// Subscribes to the commands after the log index `after`. With `None`, it starts during this call.
    ///
    /// An index is valid in one cluster only. To resume in another process, store the
    /// [`cluster_id`](Connection::cluster_id) with it, and use [`with_cluster_id`](Self::with_cluster_id).
    /// Without that, a restored or recovered cluster refuses an index below the first that this client has
    /// returned.
    ///
    /// # Errors
    ///
    /// As for [`Subscription::next`].
    pub async fn subscribe(
        &self,
        after: impl Into<Option<Index>>,
    ) -> Result<Subscription<A>, SubscribeError> {
        Subscription::start(self, after.into()).await
    }
}

impl<A> From<Connection> for Client<A> {
    fn from(connection: Connection) -> Self {
        Self { admin: connection.into(), merger: Merger::default(), application: PhantomData }
    }
}

impl<A> Deref for Client<A> {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.admin
    }
}

impl<A> Clone for Client<A> {
    fn clone(&self) -> Self {
        Self { admin: self.admin.clone(), merger: self.merger.clone(), application: PhantomData }
    }
}

impl<A> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.admin).finish()
    }
}

/// Rejects a command that would arrive as another one. The node cannot check that, because it never sees the
/// original.
fn encode_command<C: StoredConfig>(command: &C::Command) -> Result<Payload, ClientError> {
    let invalid = |error: String| ClientError::Refused(format!("invalid command: {error}"));
    if <C as TypeConfig>::VERIFY_COMMANDS {
        let mut bytes = Vec::new();
        <MessagePackCodec as EntryCodec<C>>::encode_command(command, &mut bytes)
            .and_then(|()| <MessagePackCodec as EntryCodec<C>>::read_back_command(command, bytes.into()))
            .map_err(|error| invalid(error.0))?;
    }
    let payload = Payload::of(command, Encoding::MessagePack);
    payload.bytes().map_err(invalid)?;
    Ok(payload)
}

impl ClientError {
    /// `Unknown` is the only variant after which callers do not assume that nothing happened.
    pub(crate) fn unreadable_response(error: String) -> Self {
        Self::Unknown { reason: format!("the write was applied, but its response is unreadable: {error}") }
    }
}

// These calls are not generic, so they are compiled once for all applications.
impl Connection {
    /// The result has one response for each command.
    pub(crate) fn write_encoded(
        &self,
        commands: Vec<Payload>,
        encoding: Encoding,
    ) -> BoxFuture<'_, Result<WriteResponse, ClientError>> {
        Box::pin(async move {
            let Some(count) = NonZero::new(commands.len()) else { return Ok(WriteResponse::default()) };
            let send = |node, session, numbers| {
                let request = Write::request(session, numbers, commands.clone());
                Write::unary(node, WriteRequest { encoding: encoding.into(), ..request })
            };
            let written = self.retrying_when_busy().write_once(count, send).await?;
            match written.responses.len() {
                responses if responses == count.get() => Ok(written),
                responses => Err(ClientError::unreadable_response(format!(
                    "{responses} responses to {count} commands"
                ))),
            }
        })
    }

    pub(crate) fn query_encoded<'a>(
        &'a self,
        target: Target<'a>,
        query: Payload,
        encoding: Encoding,
        freshness: Freshness,
    ) -> BoxFuture<'a, Result<(Payload, Index), ClientError>> {
        let entry = if let Freshness::Entry(index) = freshness { Some(index) } else { None };
        let request = QueryRequest {
            query: Some(query),
            encoding: encoding.into(),
            freshness: Some(freshness.into()),
            cluster_id: self.cluster_of(entry),
        };
        async move {
            let (plan, path) = (self.plan(target, Safety::Read), path("Query"));
            let response: QueryResponse = self.unary(plan, &path, Request::new(request)).await?;
            self.note_index(response.index);
            Ok((response.output.unwrap_or_default(), response.index))
        }
        .boxed()
    }
}

/// Not generic, so it is compiled once for all applications.
fn write_merged<'a>(
    merger: &'a Merger<Write>,
    connection: &'a Connection,
    command: Payload,
) -> BoxFuture<'a, Result<(Payload, Index), ClientError>> {
    merger.write(connection, command).boxed()
}

/// The calls `Write` and `WriteStream`, with MessagePack.
struct Write;

impl WriteProtocol for Write {
    type Command = Payload;
    type Output = (Payload, Index);
    type Request = WriteRequest;
    type Response = WriteResponse;

    /// With its framing, such a request still counts as small, so a node does not queue it after large ones.
    const REQUEST_BYTES_MAX: usize = 48 << 10;

    fn size_bytes(command: &Payload) -> usize {
        command.encoded_len()
    }

    fn request(session: Session, numbers: Vec<u64>, commands: Vec<Payload>) -> WriteRequest {
        let command = |(payload, number)| data::Command { payload: Some(payload), number };
        let commands = commands.into_iter().zip(numbers).map(command).collect();
        WriteRequest { commands, encoding: Encoding::MessagePack.into(), session: Some(session) }
    }

    fn outputs(response: WriteResponse) -> Vec<(Payload, Index)> {
        response.responses.into_iter().map(|payload| (payload, response.index)).collect()
    }

    fn unary(
        node: Stub,
        request: WriteRequest,
    ) -> BoxFuture<'static, Result<Response<WriteResponse>, Status>> {
        let request = Request::new(Bytes::from(request.encode_to_vec()));
        Box::pin(async move {
            let (metadata, bytes, extensions) = send_unary(node, &path("Write"), request).await?.into_parts();
            Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
        })
    }

    fn stream(
        node: Stub,
        requests: ReceiverStream<WriteRequest>,
    ) -> BoxFuture<'static, Result<Responses<WriteResponse>, Status>> {
        let requests =
            Request::new(EncodedRequests(requests.map(|request| request.encode_to_vec().into()).boxed()));
        Box::pin(async move {
            let responses = send_stream(node, &path("WriteStream"), requests).await?.into_inner();
            Ok(responses.map(|bytes| decode(bytes?)).boxed())
        })
    }
}

pub(super) fn path(method: &str) -> String {
    format!("/{}/{method}", data::SERVICE)
}

//! `Writer`: batches the commands of many callers on one stream.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use openconsensus_service::unstable::{Merger, Responses, Stub, WriteProtocol};
use prost::Message;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Client, ClientError, Command, Response, generated};
use crate::proto::{self, ApplyRequest, ApplyResponse};

/// Batches the commands of concurrent callers on one stream to the leader, which amortizes the cost of a
/// request. A single sequential caller gains nothing over [`Client`].
///
/// Each command is a separate write with its own outcome. Clones share the stream. Needs a tokio runtime.
#[derive(Clone, Debug)]
pub struct Writer {
    client: Client,
    merger: Merger<Apply>,
}

impl Client {
    /// A writer that shares the connections of this client. Connects when the first command is written.
    pub fn writer(&self) -> Writer {
        Writer { client: self.clone(), merger: Merger::default() }
    }
}

impl Writer {
    /// As [`Client::apply`].
    ///
    /// # Errors
    ///
    /// As [`Client::apply`].
    pub async fn apply(&self, command: Command) -> Result<Response, ClientError> {
        let response = self.merger.write_on_stream(&self.client, command.into()).await?;
        Response::try_from(response).map_err(|error| ClientError::Unknown { reason: error.to_string() })
    }
}

/// The calls `Apply` and `ApplyStream`.
struct Apply;

impl WriteProtocol for Apply {
    type Command = proto::Command;
    type Output = proto::CommandResponse;
    type Request = ApplyRequest;
    type Response = ApplyResponse;

    fn size_bytes(command: &proto::Command) -> usize {
        command.encoded_len()
    }

    fn request(session: proto::Session, numbers: Vec<u64>, commands: Vec<proto::Command>) -> ApplyRequest {
        ApplyRequest { commands, no_wait: false, session: Some(session), numbers }
    }

    fn outputs(response: ApplyResponse) -> Vec<proto::CommandResponse> {
        response.responses
    }

    fn unary(
        node: Stub,
        request: ApplyRequest,
    ) -> BoxFuture<'static, Result<tonic::Response<ApplyResponse>, Status>> {
        async move { generated(node).apply(request).await }.boxed()
    }

    fn stream(
        node: Stub,
        requests: ReceiverStream<ApplyRequest>,
    ) -> BoxFuture<'static, Result<Responses<ApplyResponse>, Status>> {
        async move { Ok(generated(node).apply_stream(requests).await?.into_inner().boxed()) }.boxed()
    }
}

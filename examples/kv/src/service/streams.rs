//! Streamed writes: requests are applied concurrently, and responses are sent in request order.

use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openconsensus::Raft;
use openconsensus_memstore::kv::Kv;
use openconsensus_store_common::reserve::Reserve;
use tonic::Status;

use super::apply;
use crate::legacy;
use crate::proto::{ApplyRequest, ApplyResponse};
use openconsensus_service::server::Outcomes;
use openconsensus_service::server::RequestPermits;
use openconsensus_service::server::outgoing::{Outgoing, ResponseStream, Stopped, UNREAD_MAX};

/// Maximum requests in flight on one stream. Flow control holds back the rest, so a client that does not read its
/// responses blocks only itself.
const REQUESTS_MAX: usize = 64;

/// Maximum buffered responses. The connection sends all that are buffered in one write.
const RESPONSES_MAX: usize = 16;

/// Serves one stream. When the client closes it or the node stops, it ends after the responses to the requests in
/// flight. It is aborted if the client stops reading.
pub(super) fn serve(
    raft: Raft<Kv>,
    reserve: Arc<Reserve>,
    requests: impl Stream<Item = Result<ApplyRequest, Status>> + Send + 'static,
    held: Arc<RequestPermits>,
    outcomes: Outcomes,
) -> ResponseStream<ApplyResponse> {
    let (outgoing, responses) = Outgoing::new(RESPONSES_MAX);
    tokio::spawn(async move {
        let stopped = raft.stopped();
        let handle = move |request: Result<ApplyRequest, Status>| {
            let (raft, reserve, outcomes, bytes) =
                (raft.clone(), reserve.clone(), outcomes.clone(), held.take());
            async move {
                let request = request?;
                let budget = legacy::stream_value_bytes_max(&request);
                let response = legacy::limit(apply(&raft, &reserve, request).await, budget);
                outcomes.count("apply", &response);
                drop(bytes);
                Ok(response)
            }
        };
        // `buffered` starts the requests in order, regardless of their outcomes.
        let requests = requests.take_until(Box::pin(stopped));
        let mut completed = pin!(requests.map(handle).buffered(REQUESTS_MAX));
        while let Some(response) = completed.next().await {
            match outgoing.send(response).await {
                Ok(()) => {}
                Err(Stopped::Gone) => return,
                Err(Stopped::Unread) => {
                    let text =
                        format!("no response was read for {} s: read while you write", UNREAD_MAX.as_secs());
                    return outgoing.end_with(Err(Status::aborted(text)));
                }
            }
        }
    });
    responses
}

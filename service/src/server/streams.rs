//! Streamed writes: requests are applied concurrently, and responses are sent in request order.

use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::RequestPermits;
use super::outgoing::{Outgoing, ResponseStream, Stopped, UNREAD_MAX, spawn};

/// Maximum requests in flight on one stream. Flow control holds back the others.
const REQUESTS_MAX: usize = 64;

/// Maximum buffered responses. The connection sends all that are buffered in one write.
const RESPONSES_MAX: usize = 16;

/// Serves a stream of writes with `handle`, in a task. `permits` are [those of the call](RequestPermits::of).
///
/// When the client closes the stream or `stopped` resolves, the call ends after the responses to the requests
/// in flight. The first error in `requests` ends it likewise, as its status. It is aborted if the client
/// stops reading.
pub fn serve_stream<Q: Send + 'static, R: Send + 'static, F: Future<Output = R> + Send + 'static>(
    requests: impl Stream<Item = Result<Q, Status>> + Send + 'static,
    permits: Arc<RequestPermits>,
    stopped: impl Future<Output: Send> + Send + 'static,
    handle: impl Fn(Q) -> F + Send + 'static,
) -> ResponseStream<R> {
    let (outgoing, responses) = Outgoing::new(RESPONSES_MAX);
    spawn(Box::pin(async move {
        let handle = move |request: Result<Q, Status>| {
            let (permits, handling) = (permits.take(), request.map(&handle));
            async move {
                let response = handling?.await;
                drop(permits);
                Ok(response)
            }
        };
        // This ends at the first error. tonic would go on, and take the payload of an oversized request for
        // further requests.
        let requests = stream::try_unfold(Box::pin(requests), |mut requests| async move {
            Ok(requests.try_next().await?.map(|request| (request, requests)))
        });
        // `buffered` starts the requests in order, regardless of their outcomes.
        let requests = requests.take_until(Box::pin(stopped));
        let mut completed = pin!(requests.map(handle).buffered(REQUESTS_MAX));
        loop {
            // A stream that waits for the byte budget does not notice a disconnect by itself.
            let response = tokio::select! {
                biased;
                response = completed.next() => response,
                () = outgoing.closed() => None,
            };
            let Some(response) = response else { return };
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
    }));
    responses
}

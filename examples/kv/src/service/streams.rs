//! Requests that come as a stream: carried out beside each other, answered in their order.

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
use openconsensus_service::server::Held;
use openconsensus_service::server::Outcomes;
use openconsensus_service::server::outgoing::{Answers, Outgoing, Stopped, UNREAD_MAX};

/// So many requests of one stream may be under way. The next ones wait in the connection, whose windows then close: so
/// a client that does not take its answers holds up nobody but itself.
const REQUESTS_MAX: usize = 64;

/// So many answers wait to be taken together: a connection writes at once what it finds.
const ANSWERS_MAX: usize = 16;

/// Ends when the client ends its requests or this node has stopped, behind the answers to those under way; and when the
/// client does not take its answers.
pub(super) fn answer_all(
    raft: Raft<Kv>,
    reserve: Arc<Reserve>,
    requests: impl Stream<Item = Result<ApplyRequest, Status>> + Send + 'static,
    held: Arc<Held>,
    outcomes: Outcomes,
) -> Answers<ApplyResponse> {
    let (outgoing, answers) = Outgoing::new(ANSWERS_MAX);
    tokio::spawn(async move {
        let stopped = raft.stopped();
        let answer = move |request: Result<ApplyRequest, Status>| {
            let (raft, reserve, outcomes, bytes) =
                (raft.clone(), reserve.clone(), outcomes.clone(), held.take());
            async move {
                let request = request?;
                let budget = legacy::stream_value_bytes_max(&request);
                let answer = legacy::limit(apply(&raft, &reserve, request).await, budget);
                outcomes.count("apply", &answer);
                drop(bytes);
                Ok(answer)
            }
        };
        // They are begun in their order, whatever becomes of them.
        let requests = requests.take_until(Box::pin(stopped));
        let mut answered = pin!(requests.map(answer).buffered(REQUESTS_MAX));
        while let Some(answer) = answered.next().await {
            match outgoing.send(answer).await {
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
    answers
}

//! Rejects the calls of clients while another cluster may be serving them at the node's expected addresses,
//! and once the node stays out of its cluster.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use hyper::body::{Body as HttpBody, Frame};
use openconsensus_network_grpc::Next;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};

/// Whether the node serves clients. Clones share the state.
#[derive(Clone)]
pub(super) struct Gate {
    state: Arc<watch::Sender<State>>,
    /// Why the node gets no more updates for the rest of its run.
    exclusion: Arc<OnceLock<String>>,
}

#[derive(Clone, PartialEq)]
enum State {
    /// The first round of probes is in flight. Calls wait for it.
    Undecided,
    Open,
    Closed(String),
}

impl State {
    fn reason(&self) -> Option<String> {
        match self {
            Self::Closed(reason) => Some(reason.clone()),
            Self::Undecided | Self::Open => None,
        }
    }
}

impl Gate {
    pub(super) fn undecided() -> Self {
        Self { state: Arc::new(watch::Sender::new(State::Undecided)), exclusion: Arc::default() }
    }

    /// Rejects all further calls of clients, whatever the probes find.
    pub(super) fn exclude(&self, reason: &str) {
        self.exclusion.get_or_init(|| reason.into());
    }

    /// Opens the gate, or closes it for a `reason`. Returns the reason for which it was closed before.
    pub(super) fn set(&self, reason: Option<String>) -> Option<String> {
        self.state.send_replace(reason.map_or(State::Open, State::Closed)).reason()
    }

    /// Why the node serves no clients now.
    pub(super) fn check(&self) -> Result<(), String> {
        match &*self.state.borrow() {
            State::Undecided => Err("the node is probing its expected addresses".into()),
            State::Open => Ok(()),
            State::Closed(reason) => Err(reason.clone()),
        }
    }

    /// Like [`check`](Self::check), after the first round of probes.
    pub(super) async fn decided(&self) -> Result<(), String> {
        // The gate owns the sender, so the wait cannot fail.
        let _ = self.state.subscribe().wait_for(|state| *state != State::Undecided).await;
        self.check()
    }

    /// Why the gate is closed, once that is decided.
    pub(super) fn reason(&self) -> Option<String> {
        self.state.borrow().reason()
    }

    /// Passes `request` on while the gate is open. Clients know that a call had no effect if it fails with
    /// `FAILED_PRECONDITION`.
    pub(super) fn pass(
        &self,
        request: http::Request<Body>,
        next: Next,
    ) -> BoxFuture<http::Response<Body>, !> {
        if let Some(reason) = self.exclusion.get() {
            return std::future::ready(Ok(Status::failed_precondition(reason).into_http())).boxed();
        }
        let request = request.map(|body| Body::new(GatedBody { body, gate: self.clone() }));
        if self.check().is_ok() {
            return next.call(request);
        }
        let gate = self.clone();
        async move {
            match gate.decided().await {
                Ok(()) => next.call(request).await,
                Err(reason) => Ok(Status::failed_precondition(reason).into_http()),
            }
        }
        .boxed()
    }
}

/// Ends a stream of writes that was opened before the gate closed. Its earlier writes may have been applied.
struct GatedBody {
    body: Body,
    gate: Gate,
}

impl HttpBody for GatedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| self.gate.check().map_err(Status::unavailable).and(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    #[test]
    fn open_stream_ends_when_the_gate_closes() {
        let frames = futures::stream::repeat_with(|| Ok::<_, Status>(Frame::data(Bytes::from("write"))));
        let gate = Gate::undecided();
        gate.set(None);
        let mut body = GatedBody { body: Body::new(StreamBody::new(frames)), gate: gate.clone() };
        assert!(block_on(body.frame()).unwrap().is_ok());
        gate.set(Some("a rival serves".into()));
        assert_eq!(block_on(body.frame()).unwrap().unwrap_err().message(), "a rival serves");
    }
}

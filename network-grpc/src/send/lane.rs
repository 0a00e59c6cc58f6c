//! The task of one lane: keeps a call to the peer open, and reconnects when it fails.

use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt, stream};
use openconsensus::unstable::panic_message;
use openconsensus::{EntryCodec, Schema, TypeConfig};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status, Streaming};

use crate::config::GrpcConfig;
use crate::connection::endpoint::ErrorChain;
use crate::connection::keepalive;
use crate::proto::{Hello, MessagesRequest, MessagesResponse, MessagesStart, Welcome, messages_request};
use crate::receive::undecodable;
use crate::send::frames::{self, Frame, Frames, Requests};
use crate::send::peer::{Lane, Link, Peer, PeerErrorKind};
use crate::send::reporter::Reporter;
use crate::send::routes::Routes;
use crate::wire::compression;
use crate::wire::handshake::LocalNode;
use crate::wire::versions::{self, Negotiated, WIRE_VERSION};

/// Sends the messages of one lane to one address of a peer, until the route is retired or the network is
/// dropped.
pub(crate) struct LaneTask<C: TypeConfig, K> {
    pub(crate) local: Arc<LocalNode<C>>,
    pub(crate) routes: Arc<Routes<C>>,
    pub(crate) peer: Arc<Peer<C>>,
    /// The address in the membership, before the resolver is applied.
    pub(crate) address: String,
    pub(crate) lane: Lane,
    pub(crate) reporter: Arc<Reporter<C>>,
    /// Its sender is dropped together with the network.
    pub(crate) network: watch::Receiver<()>,
    pub(crate) codec: PhantomData<fn() -> K>,
}

type Failure = (PeerErrorKind, String);

/// A call whose handshake has succeeded. It starts sending when it receives its request stream through
/// `frames`.
struct Call<C: TypeConfig, K> {
    /// The address that was dialled.
    target: String,
    hello: Hello,
    negotiated: Negotiated,
    /// Why the peer drops this node's entries.
    undecodable: Option<String>,
    request_bytes_max: u64,
    compresses: bool,
    frames: oneshot::Sender<Frames<C, K>>,
    responses: Streaming<MessagesResponse>,
}

impl<C: TypeConfig, K: EntryCodec<C>> LaneTask<C, K> {
    pub(crate) async fn run(self) {
        let (mut network, mut retired) = (self.network.clone(), self.peer.retired.subscribe());
        tokio::select! {
            biased;
            // The value never changes, so this resolves when the network is dropped.
            _ = network.changed() => {}
            _ = retired.wait_for(|retired| *retired) => {}
            () = self.reconnect_despite_panics() => {}
        }
        self.link().closed();
        // Releases callers of `peer_schema`.
        self.link()
            .failed_while_idle(PeerErrorKind::Broken, self.describe(&self.address, "the route is closed"));
    }

    fn link(&self) -> &Link<C> {
        self.peer.link(self.lane)
    }

    /// A panic of the application's connector or resolver fails one connection. No other task would take over
    /// this lane.
    async fn reconnect_despite_panics(&self) {
        while let Err(panic) = AssertUnwindSafe(self.reconnect()).catch_unwind().await {
            let text = panic_message(&*panic).unwrap_or("a panic without a message");
            let reason = format!("the transport has panicked: {text}");
            self.link().closed();
            self.link().failed(PeerErrorKind::Unreachable, self.describe(&self.address, &reason));
            self.reporter.report_unreachable(self.peer.id);
            self.link().queue.clear();
            let (config, ms) = (&self.local.config, Duration::from_millis);
            self.link().back_off(ms(config.backoff_ms_max), ms(config.backoff_ms_min)).await;
        }
    }

    /// Never returns. Dropping it closes the connection.
    async fn reconnect(&self) {
        let config = &self.local.config;
        let mut delays = reconnect_delays(config);
        let mut limit = config.connect_timeout();
        // Reused after a failure, so that the peer ends the broken call before it reads the next.
        let mut hello = self.local.hello(self.peer.id);
        loop {
            let has_messages = tokio::select! {
                biased;
                () = self.link().queue.filled() => true,
                () = self.link().connect_requested.notified() => false,
                () = self.time_to_probe() => false,
            };
            let target = self.local.resolve(self.peer.id, &self.address);
            match self.open_within(&target, hello.clone(), &mut limit).await {
                Ok(mut call) => {
                    let opened = Instant::now();
                    let text = loop {
                        hello = call.hello.clone();
                        match self.run_call(call).await {
                            Ok(replacement) => call = replacement,
                            Err(text) => break text,
                        }
                    };
                    self.link().closed();
                    self.link().failed(PeerErrorKind::Broken, text);
                    self.reporter.report_unreachable(self.peer.id);
                    // A short-lived call counts as a failure, so the delay keeps growing.
                    if Duration::from_millis(config.backoff_ms_max) <= opened.elapsed() {
                        delays = reconnect_delays(config);
                    }
                }
                Err((kind, text)) => {
                    if has_messages && !self.is_withheld(&target) {
                        self.link().failed(kind, text);
                    } else {
                        self.link().failed_while_idle(kind, text);
                    }
                    // A report would also slow down the groups that use the working address.
                    if !self.routes.is_connected_elsewhere(&self.peer) {
                        self.reporter.report_unreachable(self.peer.id);
                    }
                    // The queued messages will be stale when the peer is back.
                    self.link().queue.clear();
                }
            }
            let delay = delays.next().unwrap_or(Duration::from_millis(config.backoff_ms_max));
            self.link().back_off(delay, Duration::from_millis(config.backoff_ms_min)).await;
        }
    }

    /// Resolves after one keepalive interval if the last attempt failed, so that the error clears even if no
    /// message is sent. A lane that is no longer needed drops its error instead.
    async fn time_to_probe(&self) {
        if self.link().has_failed() {
            sleep(self.local.config.keepalive_interval()).await;
            if self.link().is_needed() {
                return;
            }
            self.link().clear_error();
        }
        std::future::pending().await
    }

    /// Sends messages until the call fails, or is replaced. Returns the replacement.
    async fn run_call(&self, call: Call<C, K>) -> Result<Call<C, K>, String> {
        let Call {
            target,
            negotiated,
            undecodable,
            request_bytes_max,
            compresses,
            frames,
            mut responses,
            ..
        } = call;
        tracing::debug!(peer = %self.peer.id, lane = ?self.lane, address = %target, "connected");
        self.link().opened(negotiated);
        if let Some(reason) = undecodable {
            self.link().failed(PeerErrorKind::Refused, reason);
        }
        let open = OpenCall { link: self.link(), number: self.link().queue.begin_call() };
        let limit = usize::try_from(request_bytes_max).unwrap_or(usize::MAX);
        // This fails only if the connection has broken, and then the response stream fails too.
        drop(
            frames
                .send(Frames::new(self.peer.clone(), self.lane, open.number, limit).compressing(compresses)),
        );
        let mut ended = std::pin::pin!(async {
            tokio::select! {
                reason = self.receive(&mut responses) => reason,
                () = self.max_age_reached() => "the connection reached its maximum age without a replacement".into(),
            }
        });
        let replacement = tokio::select! {
            biased;
            reason = &mut ended => return Err(self.describe(&target, &reason)),
            replacement = self.replacement() => replacement,
        };
        // The peer ends the call when it has read everything, so no message is lost or reordered. Keepalive
        // bounds the wait.
        drop(open);
        ended.await;
        Ok(replacement)
    }

    /// Resolves when only a new handshake could show that the peer's credentials are still valid.
    async fn max_age_reached(&self) {
        match self.local.connector.connection_age_max() {
            Some(age_max) if !self.local.connector.revalidates() => sleep(age_max).await,
            _ => std::future::pending().await,
        }
    }

    /// Opens a replacement call, starting at half the maximum connection age.
    async fn replacement(&self) -> Call<C, K> {
        let Some(age_max) = self.local.connector.connection_age_max() else {
            return std::future::pending().await;
        };
        sleep(age_max / 2).await;
        loop {
            let mut limit = self.local.config.connect_timeout_max();
            let target = self.local.resolve(self.peer.id, &self.address);
            match self.open_within(&target, self.local.hello(self.peer.id), &mut limit).await {
                Ok(call) => return call,
                Err(_) if self.is_withheld(&target) => {}
                Err((_, text)) => {
                    tracing::warn!("keeping a connection, because its replacement failed: {text}")
                }
            }
            sleep(age_max / 20).await;
        }
    }

    /// Whether the resolver has asked not to dial the peer.
    fn is_withheld(&self, target: &str) -> bool {
        target.is_empty() && !self.address.is_empty()
    }

    /// Opens a call within `limit`, then adapts `limit` to the measured time. With a fixed limit, a slow link
    /// might never complete a handshake.
    async fn open_within(
        &self,
        target: &str,
        hello: Hello,
        limit: &mut Duration,
    ) -> Result<Call<C, K>, Failure> {
        let (config, started) = (&self.local.config, Instant::now());
        if self.is_withheld(target) {
            return Err((
                PeerErrorKind::Unreachable,
                self.describe(&self.address, "the resolver has no address for it"),
            ));
        }
        let opened = timeout(*limit, self.open(target, hello)).await.unwrap_or_else(|_| {
            let (limit, configured) = (limit.as_millis(), config.connect_timeout_ms);
            let reason = format!("no response within {limit} ms (connect_timeout_ms is {configured})");
            Err((PeerErrorKind::Unreachable, reason))
        });
        let shortest = if opened.is_ok() { config.connect_timeout() } else { *limit };
        *limit = (started.elapsed().min(*limit) * 2).clamp(shortest, config.connect_timeout_max());
        opened.map_err(|(kind, reason)| (kind, self.describe(target, &reason)))
    }

    async fn open(&self, target: &str, hello: Hello) -> Result<Call<C, K>, Failure> {
        let config = &self.local.config;
        let connected = self.local.connect(self.peer.id, target).await;
        let channel = connected.map_err(|error| (error.kind(), error.to_string()))?;
        let (frames, frames_receiver) = oneshot::channel::<Frames<C, K>>();
        let batches = stream::once(frames_receiver).flat_map(stream::iter).flatten();
        let request = request(config, &C::SCHEMA, hello.clone(), self.lane, batches.boxed());
        let rejected = |status: Status| (kind(&status), describe(&status));
        let opened = frames::call(channel, config.message_bytes_max_usize(), request).await;
        let (metadata, mut responses, _) = opened.map_err(rejected)?.into_parts();
        let response = responses.message().await.map_err(rejected)?;
        let Some(MessagesResponse { welcome: Some(Welcome { message_bytes_max }), .. }) = response else {
            return Err((PeerErrorKind::Broken, "it ended the call without a welcome".into()));
        };
        let negotiated = versions::negotiate(&C::SCHEMA, &metadata, WIRE_VERSION);
        let undecodable = metadata.get_bin(undecodable::REASON_KEY).and_then(|value| value.to_bytes().ok());
        Ok(Call {
            target: target.to_owned(),
            hello,
            negotiated: negotiated.map_err(|reason| (PeerErrorKind::Refused, reason))?,
            undecodable: undecodable.map(|reason| String::from_utf8_lossy(&reason).into_owned()),
            request_bytes_max: message_bytes_max.min(config.message_bytes_max),
            compresses: self.lane == Lane::Bulk
                && self.local.compresses()
                && compression::is_announced(&metadata),
            frames,
            responses,
        })
    }

    /// Delivers the peer's responses until the call ends, and returns why it did.
    async fn receive(&self, responses: &mut Streaming<MessagesResponse>) -> String {
        loop {
            let batch = match responses.message().await {
                // That of a keepalive is empty.
                Ok(Some(response)) => response.batch,
                Ok(None) => return "it ended the call".into(),
                Err(status) => return describe(&status),
            };
            match self.routes.undecodable.decode::<C, K>(batch) {
                Ok(messages) => {
                    for message in messages {
                        self.reporter.receive(self.peer.id, message).await;
                    }
                }
                Err(error) => return format!("its response is invalid: {error}"),
            }
        }
    }

    fn describe(&self, address: &str, reason: &str) -> String {
        let what = match self.lane {
            Lane::Urgent => "control messages",
            Lane::Bulk => "entries",
        };
        format!("cannot send {what} to node {} at {address}: {reason}", self.peer.id)
    }
}

/// Endless exponential backoff. Each delay is drawn from the upper half of its range, so that nodes that lost
/// the same peer do not all reconnect at once. backon's jitter adds up to the base delay, so the base is half
/// the range.
fn reconnect_delays(config: &GrpcConfig) -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(Duration::from_millis(config.backoff_ms_min) / 2)
        .with_max_delay(Duration::from_millis(config.backoff_ms_max) / 2)
        .with_jitter()
        .without_max_times()
        .build()
}

/// A `Messages` request that sends the handshake and then `batches`.
pub(crate) fn request(
    config: &GrpcConfig,
    schema: &Schema,
    hello: Hello,
    lane: Lane,
    batches: BoxStream<'static, Frame>,
) -> Request<Requests> {
    let start = MessagesStart { hello: Some(hello), lane: lane.to_proto().into() };
    let start = MessagesRequest { kind: Some(messages_request::Kind::Start(start)) };
    let mut request = Request::new(Requests(stream::iter([Frame::Plain(start)]).chain(batches).boxed()));
    versions::announce(schema, request.metadata_mut());
    keepalive::request(config, request.metadata_mut());
    request
}

/// Ends the request stream of the open call when dropped.
struct OpenCall<'a, C: TypeConfig> {
    link: &'a Link<C>,
    number: u64,
}

impl<C: TypeConfig> Drop for OpenCall<'_, C> {
    fn drop(&mut self) {
        self.link.queue.end_call();
    }
}

/// Classifies a failed call.
pub(super) fn kind(status: &Status) -> PeerErrorKind {
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented | Code::Unauthenticated => {
            PeerErrorKind::Refused
        }
        Code::Unavailable => PeerErrorKind::Unreachable,
        _ => PeerErrorKind::Broken,
    }
}

/// The message of a status, followed by its sources.
pub(crate) fn describe(status: &Status) -> String {
    let text = if status.message().is_empty() { status.code().description() } else { status.message() };
    match std::error::Error::source(status) {
        Some(cause) if text == cause.to_string() => ErrorChain(cause).to_string(),
        Some(cause) if !text.contains(&cause.to_string()) => format!("{text}: {}", ErrorChain(cause)),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnect_delay_doubles_up_to_max() {
        let config = GrpcConfig { backoff_ms_min: 20, backoff_ms_max: 100, ..GrpcConfig::new("c") };
        let mut delays = reconnect_delays(&config);
        for bound in [20, 40, 80, 100, 100].map(Duration::from_millis) {
            let delay = delays.next().unwrap();
            assert!(bound / 2 <= delay && delay <= bound, "{delay:?} is outside the upper half of {bound:?}");
        }
    }
}

//! The task of one lane: keeps a call to the peer open, and tries again when it breaks.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{EntryCodec, TypeConfig};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::backoff::Backoff;
use crate::endpoint::{Chain, ConnectError};
use crate::frames::Frames;
use crate::hello::Local;
use crate::peer::{Lane, Link, Peer, PeerErrorKind};
use crate::proto::raft_client::RaftClient;
use crate::proto::{MessagesResponse, Welcome};
use crate::report::Reporter;
use crate::undecodable;
use crate::versions::{self, WIRE_VERSION};

/// Carries the messages of one lane to one peer, until the network is gone.
pub(crate) struct LaneTask<C: TypeConfig, K> {
    pub(crate) local: Arc<Local<C>>,
    pub(crate) peer: Arc<Peer<C>>,
    pub(crate) lane: Lane,
    pub(crate) reporter: Arc<Reporter<C>>,
    /// Its sender is dropped together with the network.
    pub(crate) network: watch::Receiver<()>,
    pub(crate) codec: PhantomData<fn() -> K>,
}

/// Why an attempt to carry messages is over.
enum End {
    /// The peer is at another address now.
    Moved,
    /// The connection would soon be too old. The next call has this one.
    Replaced(Fresh),
    Failed(PeerErrorKind, String),
}

/// A connection on which no call has been made.
struct Fresh {
    address: Arc<str>,
    channel: Channel,
}

impl<C: TypeConfig, K: EntryCodec<C>> LaneTask<C, K> {
    pub(crate) async fn run(self) {
        let mut network = self.network.clone();
        tokio::select! {
            biased;
            // It never changes: this resolves when the network is gone.
            _ = network.changed() => {}
            () = self.carry() => {}
        }
        self.link().closed();
    }

    fn link(&self) -> &Link<C> {
        self.peer.link(self.lane)
    }

    /// Never returns. Dropping it closes what is open.
    async fn carry(&self) {
        let config = &self.local.config;
        let mut backoff = Backoff::new(config.backoff_ms_min, config.backoff_ms_max);
        let mut limit = config.connect_timeout();
        let mut address = self.peer.address();
        let mut fresh = None;
        loop {
            // Nobody is called before there is something to say, or a failure to be confirmed or forgotten.
            let has_messages = tokio::select! {
                biased;
                () = self.link().queue.filled() => true,
                () = self.link().wanted.notified() => false,
                () = self.time_to_test(), if fresh.is_none() => false,
                // The peer would close it if it were not used.
                () = std::future::ready(()), if fresh.is_some() => false,
            };
            let mut opened = None;
            let end = self.call(&mut address, fresh.take(), &mut limit, &mut opened).await;
            self.link().closed();
            // A call that soon broke again proves nothing: the next attempt waits longer.
            if opened.is_some_and(|at| config.backoff_ms_max <= millis(at.elapsed())) {
                backoff.reset();
            }
            match end {
                End::Moved => backoff.reset(),
                End::Replaced(connection) => fresh = Some(connection),
                End::Failed(kind, text) => {
                    if has_messages || opened.is_some() {
                        self.link().failed(kind, text);
                    } else {
                        self.link().failed_again(kind, text);
                    }
                    self.reporter.report_unreachable(self.peer.id);
                    if opened.is_none() {
                        // By the time the peer is back, what waits now is stale.
                        self.link().queue.clear();
                    }
                    self.wait(&mut backoff, &mut address).await;
                }
            }
        }
    }

    /// Resolves after a while if the last attempt failed. A peer that this node has nothing to say to may be back, and
    /// those who look at [`last_error`](crate::GrpcNetwork::last_error) should not be told otherwise for ever.
    async fn time_to_test(&self) {
        if !self.link().has_failed() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(self.local.config.keepalive_interval()).await;
    }

    /// Waits for the next attempt. A new address is tried at once.
    async fn wait(&self, backoff: &mut Backoff, address: &mut watch::Receiver<Option<Arc<str>>>) {
        let wait = backoff.wait();
        tokio::select! {
            biased;
            _ = address.changed() => backoff.reset(),
            () = self.link().back_off(wait, backoff.min()) => {}
        }
    }

    /// Opens a call within `limit`, and keeps it open for as long as possible. The next one may take longer if this was too
    /// short: a busy machine would otherwise begin one handshake after the other, and finish none.
    async fn call(
        &self,
        address: &mut watch::Receiver<Option<Arc<str>>>,
        fresh: Option<Fresh>,
        limit: &mut Duration,
        opened: &mut Option<Instant>,
    ) -> End {
        // Before the address is read: if it changes afterwards, this call is over and takes nothing.
        let call = OpenCall { link: self.link(), number: self.link().queue.begin_call() };
        let target =
            address.borrow_and_update().clone().expect("whoever sends to a peer has an address of it");
        let config = &self.local.config;
        let fresh = fresh.filter(|fresh| fresh.address == target).map(|fresh| fresh.channel);
        let mut responses = tokio::select! {
            biased;
            _ = address.changed() => return End::Moved,
            result = timeout(*limit, self.open(&target, fresh, call.number)) => match result {
                Ok(Ok(responses)) => responses,
                Ok(Err((kind, reason))) => return End::Failed(kind, self.describe(&target, &reason)),
                Err(_) => {
                    let reason = format!(
                        "no response within {} ms (connect_timeout_ms is {})",
                        limit.as_millis(),
                        config.connect_timeout_ms
                    );
                    *limit = (*limit * 2).min(config.connect_timeout_max());
                    return End::Failed(PeerErrorKind::Unreachable, self.describe(&target, &reason));
                }
            },
        };
        let since = Instant::now();
        *opened = Some(since);
        *limit = config.connect_timeout();
        tracing::debug!(peer = %self.peer.id, lane = ?self.lane, address = %target, "connected");
        tokio::select! {
            biased;
            _ = address.changed() => End::Moved,
            reason = self.answered(&mut responses) => {
                End::Failed(PeerErrorKind::Broken, self.describe(&target, &reason))
            }
            replacement = self.replacement(&target, since) => match replacement {
                Ok(channel) => {
                    // The peer ends the call when it has taken all that was sent: nothing is lost.
                    self.link().queue.end_call();
                    let _ended = timeout(*limit, self.answered(&mut responses)).await;
                    End::Replaced(Fresh { address: target, channel })
                }
                Err(error) => End::Failed(error.kind(), self.describe(&target, &error.to_string())),
            },
        }
    }

    /// Resolves when the connection that has been open `since` has reached half of its greatest age, with another one; or with
    /// an error when there was none before its end.
    async fn replacement(&self, address: &str, since: Instant) -> Result<Channel, ConnectError> {
        let connector = self.local.connector.as_ref();
        let Some(age_max) = connector.and_then(|connector| connector.connection_age_max()) else {
            return std::future::pending().await;
        };
        tokio::time::sleep_until(since + age_max / 2).await;
        loop {
            match self.local.connect(self.peer.id, address).await {
                Ok(channel) => return Ok(channel),
                Err(error) if since + age_max <= Instant::now() => return Err(error),
                Err(_) => tokio::time::sleep(age_max / 20).await,
            }
        }
    }

    /// Connects and introduces this node. Returns when the peer has welcomed it: then messages flow, for as long as
    /// the call is open.
    async fn open(
        &self,
        address: &str,
        fresh: Option<Channel>,
        call: u64,
    ) -> Result<Streaming<MessagesResponse>, (PeerErrorKind, String)> {
        let channel = match fresh {
            Some(channel) => channel,
            None => {
                let connected = self.local.connect(self.peer.id, address).await;
                connected.map_err(|error| (error.kind(), error.to_string()))?
            }
        };
        let (welcomed, awaited) = oneshot::channel();
        let hello = self.local.hello(self.peer.id);
        let frames = Frames::<C, K>::new(self.peer.clone(), self.lane, call, hello, awaited);
        let refused = |status: Status| (kind(&status), describe(&status));
        let mut client =
            RaftClient::new(channel).max_decoding_message_size(self.local.config.message_bytes_max_usize());
        let mut request = Request::new(frames);
        versions::announce(&C::SCHEMA, request.metadata_mut());
        let (metadata, mut responses, _) = client.messages(request).await.map_err(refused)?.into_parts();
        let response = responses.message().await.map_err(refused)?;
        let Some(MessagesResponse { welcome: Some(Welcome { message_bytes_max }), .. }) = response else {
            return Err((PeerErrorKind::Broken, "it ended the call without a welcome".into()));
        };
        // A peer of wire version 6 does not check the schema, so this side must.
        let negotiated = versions::negotiate(&C::SCHEMA, &metadata, WIRE_VERSION);
        self.link().opened(negotiated.map_err(|reason| (PeerErrorKind::Refused, reason))?);
        if let Some(reason) =
            metadata.get_bin(undecodable::REASON_KEY).and_then(|value| value.to_bytes().ok())
        {
            self.link().failed(PeerErrorKind::Refused, String::from_utf8_lossy(&reason).into_owned());
        }
        let limit = message_bytes_max.min(self.local.config.message_bytes_max);
        // The receiver of this is gone only if the connection broke already, which the responses tell.
        let _sent = welcomed.send(usize::try_from(limit).unwrap_or(usize::MAX));
        Ok(responses)
    }

    /// Hands on what the peer answers, until it no longer listens. Returns the reason.
    async fn answered(&self, responses: &mut Streaming<MessagesResponse>) -> String {
        loop {
            let message = match responses.message().await {
                Ok(Some(MessagesResponse { message: Some(message), .. })) => message,
                // One that comes from a later release does no harm.
                Ok(Some(_)) => continue,
                Ok(None) => return "it ended the call".into(),
                Err(status) => return describe(&status),
            };
            match self.peer.undecodable.decode::<C, K>(message) {
                Ok(None) => {}
                Ok(Some(message)) => self.reporter.receive(self.peer.id, message).await,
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

/// The call that is open. Its stream of requests ends when this is dropped.
struct OpenCall<'a, C: TypeConfig> {
    link: &'a Link<C>,
    number: u64,
}

impl<C: TypeConfig> Drop for OpenCall<'_, C> {
    fn drop(&mut self) {
        self.link.queue.end_call();
    }
}

fn kind(status: &Status) -> PeerErrorKind {
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented | Code::Unauthenticated => {
            PeerErrorKind::Refused
        }
        Code::Unavailable => PeerErrorKind::Unreachable,
        _ => PeerErrorKind::Broken,
    }
}

/// The text of a status, with what caused it.
pub(crate) fn describe(status: &Status) -> String {
    let text = if status.message().is_empty() { status.code().description() } else { status.message() };
    match std::error::Error::source(status) {
        Some(cause) if !text.contains(&cause.to_string()) => format!("{text}: {}", Chain(cause)),
        _ => text.to_owned(),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

//! The lanes to a peer at one address, and their latest failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use openconsensus::{AnyError, NetworkError, Schema, TypeConfig};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::config::GrpcConfig;
use crate::proto;
use crate::send::queue::{Queue, WhenFull};
use crate::wire::versions::Negotiated;

/// The latest failure in communicating with a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct PeerError {
    /// The kind of failure.
    pub kind: PeerErrorKind,
    /// A description with the peer, its address and the relevant values.
    pub text: String,
    /// When it happened.
    pub at: SystemTime,
}

/// The kinds of peer failure, each with its own remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerErrorKind {
    /// The address is invalid or does not respond. The network keeps retrying; start the peer or correct its
    /// address.
    Unreachable,
    /// One side rejected the other: the cluster, node id, codec or version differs, a certificate is not
    /// accepted, or the peer cannot decode this node's entries. Correct what the text names.
    Refused,
    /// An established connection failed. The network reconnects.
    Broken,
    /// A message was dropped because it exceeds the request size limit, or cannot be encoded. Raise
    /// [`message_bytes_max`](crate::GrpcConfig::message_bytes_max) on both sides.
    Unsendable,
}

impl PeerErrorKind {
    /// The corresponding error for the node.
    pub(crate) fn with(self, reason: AnyError) -> NetworkError {
        match self {
            Self::Unreachable => NetworkError::Unreachable(reason),
            Self::Refused => NetworkError::Refused(reason),
            Self::Broken | Self::Unsendable => NetworkError::Aborted(reason),
        }
    }
}

/// The state of the connections to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer's address in the membership, if known. If groups use several addresses, this field and the
    /// connection state describe the most recently used one.
    pub address: Option<String>,
    /// Whether the connection for votes, heartbeats and responses is open.
    pub urgent_connected: bool,
    /// Whether the connection for appends is open.
    pub bulk_connected: bool,
    /// The number of queued messages.
    pub queued_messages: u64,
    /// The size of the queued messages.
    pub queued_bytes: u64,
    /// The number of messages dropped, because the queue was full, the peer was unreachable, or they were
    /// [unsendable](PeerErrorKind::Unsendable).
    pub dropped_messages: u64,
    /// The latest failure. A later success clears it, as do ten seconds without a message for the peer.
    pub last_error: Option<PeerError>,
    /// The negotiated wire version, while the peer is connected.
    pub wire_version: Option<u32>,
}

/// The two lanes to a peer. Each has its own connection, so neither flow control nor packet loss on bulk data
/// can delay a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Urgent,
    Bulk,
}

impl Lane {
    pub(crate) fn to_proto(self) -> proto::Lane {
        match self {
            Self::Urgent => proto::Lane::Urgent,
            Self::Bulk => proto::Lane::Bulk,
        }
    }

    pub(crate) fn from_proto(lane: proto::Lane) -> Option<Self> {
        match lane {
            proto::Lane::Unspecified => None,
            proto::Lane::Urgent => Some(Self::Urgent),
            proto::Lane::Bulk => Some(Self::Bulk),
        }
    }
}

/// A peer at one address.
#[derive(Debug)]
pub(crate) struct Peer<C: TypeConfig> {
    pub(crate) id: C::NodeId,
    urgent: Link<C>,
    bulk: Link<C>,
    /// Set when the address is no longer used, which ends the tasks of both lanes.
    pub(crate) retired: watch::Sender<bool>,
}

/// The state of one lane, shared by the network, the lane task and the receiving side.
#[derive(Debug)]
pub(crate) struct Link<C: TypeConfig> {
    pub(crate) queue: Queue<C>,
    started: AtomicBool,
    /// When the node last had a message or a schema query for this lane.
    needed: Mutex<Instant>,
    /// Asks the lane task to open a call even if no message is queued.
    pub(crate) connect_requested: Notify,
    /// The handshake of the open call. Watchers also wake when an attempt fails.
    negotiated: watch::Sender<Option<Negotiated>>,
    is_backing_off: AtomicBool,
    peer_alive: Notify,
    error_log: Mutex<ErrorLog>,
}

/// The latest error, and the state that rate-limits logging.
#[derive(Debug, Default)]
pub(crate) struct ErrorLog {
    pub(crate) error: Option<PeerError>,
    /// The kind and time of the last error that was logged as a warning or higher.
    logged: Option<(PeerErrorKind, Instant)>,
    /// The times of the first and the last error of the latest outage.
    outage: Option<(Instant, Instant)>,
}

/// A shorter outage causes no warning, because the peer may only be starting or stopping.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// Repeated failures of one kind are logged at most once in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A lane that the node has not used for this long stops dialling. Its peer may have left the cluster.
const NEEDED_FOR: Duration = Duration::from_secs(10);

impl<C: TypeConfig> Peer<C> {
    pub(crate) fn new(id: C::NodeId, config: &GrpcConfig) -> Self {
        Self {
            id,
            urgent: Link::new(config, WhenFull::DropOldest),
            bulk: Link::new(config, WhenFull::DropNewest),
            retired: watch::Sender::new(false),
        }
    }

    pub(crate) fn link(&self, lane: Lane) -> &Link<C> {
        match lane {
            Lane::Urgent => &self.urgent,
            Lane::Bulk => &self.bulk,
        }
    }

    /// Ends the backoff of both lanes, because a message from the peer shows that it is alive.
    pub(crate) fn on_message_received(&self) {
        for link in [&self.urgent, &self.bulk] {
            if link.is_backing_off.load(Ordering::Relaxed) {
                link.peer_alive.notify_one();
            }
        }
    }

    pub(crate) fn status(&self) -> PeerStatus {
        let (urgent, bulk) = (self.urgent.queue.counts(), self.bulk.queue.counts());
        let errors = [self.urgent.error(), self.bulk.error()];
        PeerStatus {
            address: None,
            urgent_connected: self.urgent.wire_version().is_some(),
            bulk_connected: self.bulk.wire_version().is_some(),
            queued_messages: urgent.0 + bulk.0,
            queued_bytes: urgent.1 + bulk.1,
            dropped_messages: urgent.2 + bulk.2,
            wire_version: self.urgent.wire_version(),
            last_error: errors.into_iter().flatten().max_by_key(|error| error.at),
        }
    }
}

impl<C: TypeConfig> Link<C> {
    fn new(config: &GrpcConfig, when_full: WhenFull) -> Self {
        Self {
            queue: Queue::new(config.queue_messages_max, config.queue_bytes_max, when_full),
            started: AtomicBool::new(false),
            needed: Mutex::new(Instant::now()),
            connect_requested: Notify::new(),
            negotiated: watch::Sender::new(None),
            is_backing_off: AtomicBool::new(false),
            peer_alive: Notify::new(),
            error_log: Mutex::default(),
        }
    }

    /// Returns `true` exactly once, to the caller that must spawn the lane task.
    pub(crate) fn must_start(&self) -> bool {
        !self.started.load(Ordering::Relaxed) && !self.started.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn has_started(&self) -> bool {
        self.started.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_needed(&self) {
        *self.needed.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.needed.lock().unwrap_or_else(PoisonError::into_inner).elapsed() < NEEDED_FOR
    }

    pub(crate) fn clear_error(&self) {
        self.error_log().error = None;
    }

    /// Records a successful handshake, and clears the error.
    pub(crate) fn opened(&self, negotiated: Negotiated) {
        self.negotiated.send_replace(Some(negotiated));
        self.error_log().on_connected();
    }

    pub(crate) fn closed(&self) {
        self.negotiated.send_replace(None);
    }

    pub(crate) fn wire_version(&self) -> Option<u32> {
        self.negotiated.borrow().as_ref().map(|negotiated| negotiated.wire_version)
    }

    /// The schema that the peer announced on the open call. Without a call it asks for one, and waits unless
    /// the last attempt failed.
    pub(crate) async fn peer_schema(&self) -> Result<Schema, NetworkError> {
        let mut negotiated = self.negotiated.subscribe();
        loop {
            if let Some(negotiated) = &*negotiated.borrow_and_update() {
                return Ok(negotiated.peer_schema.clone());
            }
            self.connect_requested.notify_one();
            if let Some(error) = self.error() {
                return Err(error.kind.with(AnyError::error(error.text)));
            }
            negotiated.changed().await.expect("the link owns the sender");
        }
    }

    /// Waits for `wait`. A message from the peer ends the wait early, but not before `min`: otherwise a peer
    /// that can send but not accept connections would be dialled for each of its messages.
    pub(crate) async fn back_off(&self, wait: Duration, min: Duration) {
        self.is_backing_off.store(true, Ordering::Relaxed);
        let woken = async {
            tokio::time::sleep(min).await;
            self.peer_alive.notified().await;
        };
        // Both outcomes mean that the next attempt is due.
        let _elapsed = tokio::time::timeout(wait, woken).await;
        self.is_backing_off.store(false, Ordering::Relaxed);
    }

    /// Records an error, and logs it subject to the rate limit.
    pub(crate) fn failed(&self, kind: PeerErrorKind, text: String) {
        self.error_log().add(kind, text);
        self.negotiated.send_modify(|_| ());
    }

    /// Records an error while no message is waiting. It is logged only at debug level, because the peer may
    /// have left the cluster.
    pub(crate) fn failed_while_idle(&self, kind: PeerErrorKind, text: String) {
        tracing::debug!("{text}");
        self.error_log().error = Some(PeerError { kind, text, at: SystemTime::now() });
        self.negotiated.send_modify(|_| ());
    }

    /// Whether an error is recorded that no later success has cleared.
    pub(crate) fn has_failed(&self) -> bool {
        self.error_log().error.is_some()
    }

    fn error(&self) -> Option<PeerError> {
        self.error_log().error.clone()
    }

    fn error_log(&self) -> MutexGuard<'_, ErrorLog> {
        self.error_log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ErrorLog {
    /// Records an error, and logs it subject to the rate limit.
    pub(crate) fn add(&mut self, kind: PeerErrorKind, text: String) {
        let now = Instant::now();
        // A connection that keeps breaking is one outage.
        let ongoing = self.outage.filter(|(_, last)| self.error.is_some() || now < *last + OUTAGE_MIN);
        let since = ongoing.map_or(now, |(since, _)| since);
        self.outage = Some((since, now));
        let is_brief =
            matches!(kind, PeerErrorKind::Unreachable | PeerErrorKind::Broken) && now < since + OUTAGE_MIN;
        let is_repeated = self.logged.is_some_and(|(logged, at)| logged == kind && now < at + LOG_INTERVAL);
        if is_brief && ongoing.is_none() {
            tracing::info!("{text}");
        } else if is_brief || is_repeated {
            tracing::debug!("{text}");
        } else {
            self.logged = Some((kind, now));
            match kind {
                PeerErrorKind::Unsendable => tracing::error!("{text}"),
                PeerErrorKind::Unreachable | PeerErrorKind::Refused | PeerErrorKind::Broken => {
                    tracing::warn!("{text}");
                }
            }
        }
        self.error = Some(PeerError { kind, text, at: SystemTime::now() });
    }

    fn on_connected(&mut self) {
        (self.error, self.logged) = (None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn outage_causes_a_warning_only_if_it_lasts() {
        let mut log = ErrorLog::default();
        for reconnects in [false, true] {
            for second in 0..=OUTAGE_MIN.as_secs() {
                log.add(PeerErrorKind::Broken, String::new());
                assert_eq!(log.logged.is_some(), second == OUTAGE_MIN.as_secs(), "after {second} s");
                if reconnects {
                    log.on_connected();
                }
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            log.on_connected();
            tokio::time::advance(OUTAGE_MIN).await;
        }
        log.add(PeerErrorKind::Refused, String::new());
        assert!(log.logged.is_some(), "waiting does not end a rejection");
    }
}

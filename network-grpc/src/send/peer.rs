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

/// What went wrong with a peer last.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct PeerError {
    /// What kind of failure it is.
    pub kind: PeerErrorKind,
    /// What happened, with the peer, its address and the values that matter.
    pub text: String,
    /// When it happened.
    pub at: SystemTime,
}

/// Kinds of failures, by what helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerErrorKind {
    /// The address is invalid or does not respond. The network keeps retrying; start the peer or correct its address.
    Unreachable,
    /// The peer rejected this node: the cluster, node id or version differs. Correct the
    /// configuration that the text names.
    Refused,
    /// The connection broke. It is opened again.
    Broken,
    /// A message was dropped because it is larger than a request may be, or cannot be encoded. Raise
    /// [`message_bytes_max`](crate::GrpcConfig::message_bytes_max) on both sides.
    Unsendable,
}

impl PeerErrorKind {
    /// What the node is told.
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
    /// Its address in the membership, if known. If groups name several, this and the connection state are of the one used last.
    pub address: Option<String>,
    /// Whether votes, heartbeats and answers can leave.
    pub urgent_connected: bool,
    /// Whether appends can leave.
    pub bulk_connected: bool,
    /// Messages that wait to be sent.
    pub queued_messages: u64,
    /// Bytes of messages that wait to be sent.
    pub queued_bytes: u64,
    /// Messages that were dropped, because the queue was full or the peer could not be reached.
    pub dropped_messages: u64,
    /// The latest failure that no later success has made obsolete.
    pub last_error: Option<PeerError>,
    /// The negotiated wire version, while the peer is connected.
    pub wire_version: Option<u32>,
}

/// The two lanes to a peer. Each has a connection of its own: neither flow control nor a lost packet of bulk data can
/// hold up a heartbeat.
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

/// One lane to a peer, shared by those who send, the task that carries, and those who hear of the peer.
#[derive(Debug)]
pub(crate) struct Link<C: TypeConfig> {
    pub(crate) queue: Queue<C>,
    started: AtomicBool,
    /// Opens a call although no message is queued.
    pub(crate) wanted: Notify,
    /// The handshake of the open call. Watchers also wake when an attempt fails.
    negotiated: watch::Sender<Option<Negotiated>>,
    is_backing_off: AtomicBool,
    heard: Notify,
    trouble: Mutex<Trouble>,
}

/// What went wrong last, and what the log says of it.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    pub(crate) error: Option<PeerError>,
    /// What was written to the log last, and when.
    logged: Option<(PeerErrorKind, Instant)>,
}

/// A failure that repeats is written to the log so often at most.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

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

    /// The peer lives: whoever waits to try again need not wait any longer.
    pub(crate) fn heard(&self) {
        for link in [&self.urgent, &self.bulk] {
            if link.is_backing_off.load(Ordering::Relaxed) {
                link.heard.notify_one();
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
            wanted: Notify::new(),
            negotiated: watch::Sender::new(None),
            is_backing_off: AtomicBool::new(false),
            heard: Notify::new(),
            trouble: Mutex::default(),
        }
    }

    /// True for the one caller that has to start the task of this lane.
    pub(crate) fn must_start(&self) -> bool {
        !self.started.load(Ordering::Relaxed) && !self.started.swap(true, Ordering::Relaxed)
    }

    /// The peer listens: what went wrong before is over.
    pub(crate) fn opened(&self, negotiated: Negotiated) {
        self.negotiated.send_replace(Some(negotiated));
        *self.trouble() = Trouble::default();
    }

    pub(crate) fn closed(&self) {
        self.negotiated.send_replace(None);
    }

    pub(crate) fn wire_version(&self) -> Option<u32> {
        self.negotiated.borrow().as_ref().map(|negotiated| negotiated.wire_version)
    }

    /// The schema that the peer announced on the open call. Without a call it asks for one, and waits unless the last attempt failed.
    pub(crate) async fn peer_schema(&self) -> Result<Schema, NetworkError> {
        let mut negotiated = self.negotiated.subscribe();
        loop {
            if let Some(negotiated) = &*negotiated.borrow_and_update() {
                return Ok(negotiated.peer_schema.clone());
            }
            self.wanted.notify_one();
            if let Some(error) = self.error() {
                return Err(error.kind.with(AnyError::error(error.text)));
            }
            negotiated.changed().await.expect("the link owns the sender");
        }
    }

    /// Waits for `wait`, or until the peer is heard of, but at least for `min`: a peer that talks and cannot be
    /// reached must not be called at every word.
    pub(crate) async fn back_off(&self, wait: Duration, min: Duration) {
        self.is_backing_off.store(true, Ordering::Relaxed);
        let woken = async {
            tokio::time::sleep(min).await;
            self.heard.notified().await;
        };
        // Over or heard of: either way it is time for the next attempt.
        let _over = tokio::time::timeout(wait, woken).await;
        self.is_backing_off.store(false, Ordering::Relaxed);
    }

    /// Remembers what went wrong, and writes it to the log if that has not been done lately.
    pub(crate) fn failed(&self, kind: PeerErrorKind, text: String) {
        self.trouble().add(kind, text);
        self.negotiated.send_modify(|_| ());
    }

    /// Remembers what still is wrong with a peer that nothing is to be sent to. It may have left for good, so it is no
    /// news.
    pub(crate) fn failed_again(&self, kind: PeerErrorKind, text: String) {
        tracing::debug!("{text}");
        self.trouble().error = Some(PeerError { kind, text, at: SystemTime::now() });
        self.negotiated.send_modify(|_| ());
    }

    /// Whether something went wrong that no later success has made obsolete.
    pub(crate) fn has_failed(&self) -> bool {
        self.trouble().error.is_some()
    }

    fn error(&self) -> Option<PeerError> {
        self.trouble().error.clone()
    }

    fn trouble(&self) -> MutexGuard<'_, Trouble> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Trouble {
    /// Remembers what went wrong, and writes it to the log if that has not been done lately.
    pub(crate) fn add(&mut self, kind: PeerErrorKind, text: String) {
        let is_news = match self.logged {
            None => true,
            Some((logged, at)) => logged != kind || LOG_INTERVAL <= at.elapsed(),
        };
        if is_news {
            self.logged = Some((kind, Instant::now()));
            match kind {
                PeerErrorKind::Unsendable => tracing::error!("{text}"),
                PeerErrorKind::Unreachable | PeerErrorKind::Refused | PeerErrorKind::Broken => {
                    tracing::warn!("{text}");
                }
            }
        } else {
            tracing::debug!("{text}");
        }
        self.error = Some(PeerError { kind, text, at: SystemTime::now() });
    }
}

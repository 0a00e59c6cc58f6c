//! Counts rejected inbound calls, and keeps the latest reason.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::send::peer::{ErrorLog, PeerError, PeerErrorKind};

/// The inbound calls that this node has rejected: they came from another cluster, were meant for another
/// node, or failed authentication. They indicate a wrong address, cluster name or certificate. A connection
/// without a valid certificate counts as one call, and so does each request from a leader whose entries this
/// node cannot decode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "RejectedCalls")]
pub struct RefusedCalls {
    /// The number of rejections since the network was created.
    pub count: u64,
    /// The latest rejection, with the caller's address and the reason. `None` if it is more than a minute
    /// old.
    pub last: Option<PeerError>,
    /// As `last`, among the calls of nodes that took this one for their peer. Clients never cause it.
    pub last_of_peer: Option<PeerError>,
    /// If `last` was a handshake under this cluster's name: the id of the node that the caller wanted to
    /// reach.
    pub last_recipient: Option<String>,
}

/// How long the latest rejection is reported.
const REPORTED_FOR: Duration = Duration::from_mins(1);

/// Reasons are truncated to this length, because the caller controls part of their text.
const REASON_CHARS_MAX: usize = 1000;

/// The source of [`RefusedCalls`].
#[derive(Debug, Default)]
pub(crate) struct Rejections(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    count: u64,
    error_log: ErrorLog,
    last_of_peer: Option<PeerError>,
    last_recipient: Option<String>,
}

impl Rejections {
    /// Records a rejection, and logs it subject to the rate limit.
    pub(crate) fn add(&self, caller: Option<SocketAddr>, reason: &str) {
        drop(self.record(caller, reason));
    }

    /// As [`add`](Self::add), for a call of the peer protocol.
    pub(crate) fn add_peer(&self, caller: Option<SocketAddr>, reason: &str, recipient: Option<&str>) {
        let mut state = self.record(caller, reason);
        state.last_of_peer = state.error_log.error.clone();
        state.last_recipient = recipient.map(sanitize);
    }

    fn record(&self, caller: Option<SocketAddr>, reason: &str) -> MutexGuard<'_, State> {
        let reason = sanitize(reason);
        let caller = caller.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string());
        let mut state = self.lock();
        state.count += 1;
        state.last_recipient = None;
        state.error_log.add(PeerErrorKind::Refused, format!("a call from {caller} is rejected: {reason}"));
        state
    }

    pub(crate) fn calls(&self) -> RefusedCalls {
        let State { count, error_log, last_of_peer, last_recipient } = &*self.lock();
        // If the clock was set back, the rejection counts as recent.
        let recent = |error: &Option<PeerError>| {
            error.clone().filter(|error| !error.at.elapsed().is_ok_and(|age| REPORTED_FOR < age))
        };
        let last = recent(&error_log.error);
        let last_recipient = last_recipient.clone().filter(|_| last.is_some());
        RefusedCalls { count: *count, last, last_of_peer: recent(last_of_peer), last_recipient }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sanitize(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Level, Metadata, Subscriber};

    use super::*;

    /// Counts warnings.
    struct Warnings(Arc<AtomicU64>);

    impl Subscriber for Warnings {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            *metadata.level() <= Level::WARN
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn repeated_rejections_bound_log_and_memory() {
        let (rejections, warnings) = (Rejections::default(), Arc::default());
        tracing::subscriber::with_default(Warnings(Arc::clone(&warnings)), || {
            (0..100).for_each(|n| rejections.add(None, &format!("caller {n}\n{}", "x".repeat(1 << 20))));
        });
        assert_eq!(warnings.load(Ordering::Relaxed), 1);
        let RefusedCalls { count, last, last_of_peer, .. } = rejections.calls();
        let text = last.expect("a recent rejection").text;
        assert_eq!((count, last_of_peer), (100, None));
        assert!(text.contains("caller 99x") && text.len() < 2 * REASON_CHARS_MAX, "{text}");
    }
}

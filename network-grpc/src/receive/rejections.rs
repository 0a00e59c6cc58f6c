//! Callers that are refused: how many there were, and who was the last.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::send::peer::{PeerError, PeerErrorKind, Trouble};

/// Calls that this node has refused at their first words: they came from another cluster, were for another node, or their
/// callers could not prove who they are. Somebody has a wrong address, name or certificate. A connection without a good
/// certificate counts as one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusedCalls {
    /// How many there were since the start.
    pub count: u64,
    /// The last one, with the address of the caller and the reason. `None` when that was more than a minute ago.
    pub last: Option<PeerError>,
}

/// For so long a caller is shown that has fallen silent.
const SHOWN: Duration = Duration::from_secs(60);

/// The most characters that are kept of a reason: the caller has chosen some of them.
const REASON_CHARS_MAX: usize = 1000;

/// Counts refused calls.
#[derive(Debug, Default)]
pub(crate) struct Refused(Mutex<(u64, Trouble)>);

impl Refused {
    /// One more. The log names it if it has named none lately.
    pub(crate) fn add(&self, caller: Option<SocketAddr>, reason: &str) {
        let reason: String = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        let caller = caller.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string());
        let (count, trouble) = &mut *self.lock();
        *count += 1;
        trouble.add(PeerErrorKind::Refused, format!("a call from {caller} is rejected: {reason}"));
    }

    pub(crate) fn calls(&self) -> RefusedCalls {
        let (count, trouble) = &*self.lock();
        // A clock that was set back makes it recent.
        let is_old = |error: &&PeerError| error.at.elapsed().is_ok_and(|age| SHOWN < age);
        RefusedCalls { count: *count, last: trouble.error.as_ref().filter(|error| !is_old(error)).cloned() }
    }

    fn lock(&self) -> MutexGuard<'_, (u64, Trouble)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
    fn callers_that_come_again_and_again_fill_neither_log_nor_memory() {
        let (refused, warnings) = (Refused::default(), Arc::default());
        tracing::subscriber::with_default(Warnings(Arc::clone(&warnings)), || {
            (0..100).for_each(|n| refused.add(None, &format!("caller {n}\n{}", "x".repeat(1 << 20))));
        });
        assert_eq!(warnings.load(Ordering::Relaxed), 1);
        let RefusedCalls { count, last } = refused.calls();
        let text = last.expect("it was just now").text;
        assert_eq!(count, 100);
        assert!(text.contains("caller 99x") && text.len() < 2 * REASON_CHARS_MAX, "{text}");
    }
}

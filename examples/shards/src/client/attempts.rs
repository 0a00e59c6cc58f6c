//! When a client retries a request, and how long it waits for each response.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use openconsensus::AsyncRuntime;

use super::{Client, Error};
use crate::limits::RETENTION_MIN;
use crate::protocol::{RESPONSE_TIMEOUT, Request, Transport};

/// The first pause before a retry. It is short, because a new region has a leader within milliseconds.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How long a write may be resent. A region recognizes a duplicate by the version that the first copy wrote,
/// which GC may remove after the retention. The margin is for the last copy's time in flight.
const RESEND_WINDOW: Duration = RETENTION_MIN.saturating_sub(Duration::from_secs(10));

/// When a write was first sent without a response, if it was. It may have been applied since.
#[derive(Clone, Copy, Default)]
pub(super) struct InDoubt(Option<Instant>);

impl InDoubt {
    pub(super) fn note(&mut self, request: &Request, sent: Instant) {
        if matches!(request, Request::Change { .. } | Request::Restore { .. }) {
            self.0.get_or_insert(sent);
        }
    }

    /// The error of a request whose last attempt failed with `cause`.
    pub(super) fn error(self, cause: Error) -> Error {
        if self.0.is_none() {
            return cause;
        }
        tracing::warn!(%cause, "a write got no response");
        Error::Unknown
    }
}

/// The retries of one request.
pub(super) struct Attempts {
    until: Instant,
    pause: Duration,
    /// The host of each attempt that got no response.
    timed_out: Vec<String>,
}

impl Attempts {
    /// Doubles each time that `host` does not respond. Otherwise no attempt would succeed on a slow link or
    /// disk.
    pub(super) fn response_timeout(&self, host: &str, now: Instant) -> Duration {
        let timeouts = self.timed_out.iter().filter(|other| *other == host).count();
        let doubled = RESPONSE_TIMEOUT.saturating_mul(2_u32.saturating_pow(timeouts as u32));
        doubled.min(self.until.saturating_duration_since(now)).max(RESPONSE_TIMEOUT)
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.until < now
    }

    pub(super) fn note_timeout(&mut self, host: &str) {
        self.timed_out.push(host.into());
    }

    /// Whether this is the first retry, which then needs no pause.
    pub(super) fn skip_first_pause(&mut self) -> bool {
        let is_first = self.pause == PAUSE;
        self.pause = self.pause.max(2 * PAUSE);
        is_first
    }
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    pub(super) fn attempts(&self) -> Attempts {
        Attempts { until: self.inner.runtime.now() + self.timeout, pause: PAUSE, timed_out: Vec::new() }
    }

    /// Runs a route lookup for the next attempt. Fails at the end of the resend window, if a write is in
    /// doubt.
    pub(super) async fn within_resend_window<V>(
        &self,
        in_doubt: InDoubt,
        lookup: impl Future<Output = Result<V, Error>>,
    ) -> Result<V, Error> {
        let Some(end) = in_doubt.0.map(|sent| sent + RESEND_WINDOW) else { return lookup.await };
        let runtime = &self.inner.runtime;
        let cause = match select(pin!(lookup), pin!(runtime.sleep_until(end))).await {
            Either::Left((Ok(found), _)) if runtime.now() < end => return Ok(found),
            Either::Left((Err(cause), _)) => cause,
            _ => Error::Unavailable(format!(
                "it is resent for at most {RESEND_WINDOW:?}, whatever the timeout"
            )),
        };
        Err(in_doubt.error(cause))
    }

    /// Waits before the next attempt. Returns `false` at the deadline.
    pub(super) async fn back_off(&self, attempts: &mut Attempts) -> bool {
        let at = self.inner.runtime.now() + attempts.pause;
        attempts.pause = (attempts.pause * 2).min(PAUSE_MAX);
        if attempts.has_expired(at) {
            return false;
        }
        self.inner.runtime.sleep_until(at).await;
        true
    }
}

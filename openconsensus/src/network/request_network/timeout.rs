//! `Timeout`: how long a lane waits for a response.
//!
//! An unanswered call blocks its lane, so the next must begin before the peer's election timer fires. But a
//! call may also be slow for good reason, so the timeout follows the measured latency and grows while calls
//! time out.

use std::time::Duration;

use super::lane::Kind;

/// Bulk data gets the shortest timeout once for each of these.
const UNIT_BYTES: u64 = 16 << 10;

pub(super) struct Timeout {
    kind: Kind,
    /// A decaying maximum of the latency per unit. `None` until the first response.
    latency: Option<Duration>,
    /// How many calls have timed out since one of their size succeeded.
    expired: u32,
    /// The size of the latest of them.
    expired_bytes: u64,
}

impl Timeout {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, latency: None, expired: 0, expired_bytes: 0 }
    }

    /// The timeout of a small call on a healthy link.
    pub(super) fn shortest(&self, election_timeout: Duration) -> Duration {
        self.latency.map_or(election_timeout, |latency| (2 * latency).max(election_timeout / 2))
    }

    /// The timeout of a call while `bytes` are in flight.
    pub(super) fn of(&self, bytes: u64, election_timeout: Duration) -> Duration {
        let shortest = self.shortest(election_timeout);
        let expired = if self.resembles_expired(bytes) { self.expired } else { 0 };
        if self.is_bulk(bytes) || expired == 0 {
            return shortest.saturating_mul(self.units(bytes)).saturating_mul(1 << expired.min(16));
        }
        // Small calls must notice the end of an outage. If the link has become slow instead, late responses
        // show it.
        shortest.max(election_timeout)
    }

    pub(super) fn on_response(&mut self, bytes: u64, elapsed: Duration) {
        self.latency = Some((elapsed / self.units(bytes)).max(self.latency.unwrap_or_default() * 7 / 8));
        if self.resembles_expired(bytes) {
            self.reset();
        }
    }

    /// Undoes the growth after timeouts.
    pub(super) fn reset(&mut self) {
        (self.expired, self.expired_bytes) = (0, 0);
    }

    pub(super) fn on_expiry(&mut self, bytes: u64) {
        self.expired = self.expired.saturating_add(1);
        self.expired_bytes = if self.is_bulk(bytes) { bytes } else { 0 };
    }

    /// The leader's probes succeed between its large appends, and say nothing about those.
    fn resembles_expired(&self, bytes: u64) -> bool {
        self.expired_bytes / 4 <= bytes
    }

    fn is_bulk(&self, bytes: u64) -> bool {
        match self.kind {
            Kind::Small => false,
            Kind::Bulk => true,
            Kind::Response => UNIT_BYTES < bytes,
        }
    }

    fn units(&self, bytes: u64) -> u32 {
        if self.is_bulk(bytes) { u32::try_from(1 + bytes / UNIT_BYTES).unwrap_or(u32::MAX) } else { 1 }
    }
}

//! Compares the links of a leader with those of its followers.
//!
//! Load control keeps the queue on a thin link short, so commits are not late. And no ordinary traffic shows how
//! fast the links between followers are. A leader whose entries wait therefore sends an empty ping after them,
//! which needs no fsync. If that waits too, each follower times a ping with as many bytes as those entries.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::{Dirty, Engine, millis};
use crate::message::signal::LinkSignal;
use crate::types::{Index, Term, TypeConfig};

use super::speed::{FASTER_SECONDS, VALID_TIMEOUTS, is_clearly_faster};

/// Fewer bytes show the length of a link, and not its bandwidth.
const BYTES_MIN: u64 = 16 << 10;
const PING_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Debug)]
pub(in crate::engine) struct Links<C: TypeConfig> {
    term: Term,
    /// On a leader, an entry that has waited for its commit since then.
    pending: Option<(Index, Instant)>,
    /// On a leader, the last entry before its latest ping.
    pinged: Index,
    ping: Option<Ping<C>>,
    comparison: Option<Comparison<C::NodeId>>,
}

/// A ping in flight. It ends when a quorum has responded.
#[derive(Clone, Debug)]
struct Ping<C: TypeConfig> {
    id: u16,
    sent_at: Instant,
    /// On a follower its size. On a leader the uncommitted bytes, which may all be ahead of it.
    bytes: u64,
    /// An earlier ping has followed the same entries. They have left the links, and wait for a disk.
    is_repeated: bool,
    responders: BTreeSet<C::NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Comparison<I> {
    /// It stays valid for one more stall timeout, so that a renewal leaves no gap.
    renew_at: Instant,
    /// The size of the followers' pings, until the first of them responds.
    requested: Option<u64>,
    best: Option<Measurement<I>>,
    /// Rises by the time that entries wait if a follower clearly beats their ping, and otherwise falls by it.
    late: Duration,
}

/// A ping of the follower with the fastest links.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Measurement<I> {
    pub(in crate::engine) follower: I,
    pub(in crate::engine) bytes: u64,
    pub(in crate::engine) time: Duration,
    /// This much of the time may not depend on the size.
    round_trip_max: Duration,
}

impl<I> Measurement<I> {
    fn beats(self, bytes: u64, time: Duration) -> bool {
        // A short time does not show that a link sustains its rate.
        let best = self.time.as_secs_f64().max(FASTER_SECONDS);
        let scaled = best * bytes as f64 / self.bytes as f64;
        is_clearly_faster(
            scaled.max(best.min(scaled + self.round_trip_max.as_secs_f64())),
            time.as_secs_f64(),
        )
    }
}

impl<C: TypeConfig> Links<C> {
    fn new(term: Term) -> Box<Self> {
        Box::new(Self { term, pending: None, pinged: 0, ping: None, comparison: None })
    }

    fn is_overdue(&self, now: Instant, config: &ValidConfig) -> bool {
        self.pending.is_some_and(|(_, since)| since + millis(config.election_timeout_ms) <= now)
    }

    /// How long the leader's ping has waited, if a follower clearly beats that.
    fn late_ping(&self, now: Instant) -> Option<Duration> {
        let ping = self.ping.as_ref()?;
        let time = now.saturating_duration_since(ping.sent_at);
        self.comparison?.best?.beats(ping.bytes, time).then_some(time)
    }

    fn end_leader_ping(&mut self, now: Instant, config: &ValidConfig) {
        let is_late = self.late_ping(now).is_some();
        let ping = self.ping.take().filter(|ping| !ping.is_repeated);
        if let (Some(ping), Some(Comparison { late, .. })) = (ping, &mut self.comparison) {
            let waited = millis(config.election_timeout_ms) + now.saturating_duration_since(ping.sent_at);
            *late = if is_late { *late + waited } else { late.saturating_sub(waited) };
        }
    }
}

impl<C: TypeConfig> Engine<C> {
    /// Runs at each tick of a leader.
    pub(in crate::engine) fn watch_links(&mut self, now: Instant) {
        let (committed, last) = (self.log.committed(), self.log.last().index);
        let bytes = self.log.sizes().between(committed, last);
        // A driver that does not time its stores has no load control either.
        let is_loaded = BYTES_MIN <= bytes && self.speeds.is_measured() && !self.is_witness();
        let links = self.links.take().filter(|links| links.term == self.term);
        let Some(mut links) = links.or_else(|| is_loaded.then(|| Links::new(self.term))) else { return };
        links.comparison.take_if(|comparison| comparison.renew_at + self.config.stall_timeout() <= now);
        // A ping that outlasts the commit of the entries before it was lost.
        if links.pending.is_none_or(|(index, _)| index <= committed) {
            links.end_leader_ping(now, &self.config);
            links.pending = is_loaded.then_some((last, now));
        }
        if is_loaded && links.ping.is_none() && links.is_overdue(now, &self.config) {
            links.ping = Some(Ping { bytes, is_repeated: links.pinged == last, ..self.send_ping(now, 0) });
            (links.pending, links.pinged) = (Some((last, now)), last);
        }
        self.links = Some(links).filter(|links| links.pending.is_some() || links.comparison.is_some());
    }

    /// Asks the followers to time their pings, if this leader's is overdue and the driver `permits` it.
    pub(crate) fn compare_links(&mut self, now: Instant, permits: impl FnOnce() -> bool) {
        let term = self.leading_term();
        let Some(links) = self.links.as_deref_mut().filter(|links| Some(links.term) == term) else { return };
        let is_due =
            links.is_overdue(now, &self.config) && links.comparison.is_none_or(|it| it.renew_at <= now);
        let Some(ping) = links.ping.as_ref().filter(|_| is_due && permits()) else { return };
        let bytes = ping.bytes.min(self.config.tuning.append_bytes_max).min(PING_BYTES_MAX);
        let renew_at = now + self.config.stall_timeout() * VALID_TIMEOUTS;
        let previous = links.comparison.filter(|it| it.requested.is_none());
        let (best, late) = previous.map(|it| (it.best, it.late)).unwrap_or_default();
        links.comparison = Some(Comparison { renew_at, requested: Some(bytes), best, late });
        let voters: Vec<_> = self.log.membership().full_voters().filter(|id| *id != self.id).collect();
        voters.into_iter().for_each(|id| self.send(id, LinkSignal::Request { bytes }.body()));
        self.dirty = self.dirty.max(Dirty::Outbox);
    }

    /// It goes to all members, as entries do, because they may share one uplink.
    fn send_ping(&mut self, now: Instant, bytes: u64) -> Ping<C> {
        let id = self.next_id() as u16;
        let peers: Vec<_> =
            self.log.membership().nodes().keys().copied().filter(|id| *id != self.id).collect();
        peers.into_iter().for_each(|peer| self.send(peer, LinkSignal::Ping { id, bytes }.body()));
        Ping { id, sent_at: now, bytes, is_repeated: false, responders: [self.id].into() }
    }

    #[cold]
    pub(in crate::engine) fn on_link_signal(&mut self, now: Instant, from: C::NodeId, signal: LinkSignal) {
        self.links.take_if(|links| links.term != self.term);
        self.dirty = self.dirty.max(Dirty::Outbox);
        match signal {
            LinkSignal::Ping { id, .. } => self.send(from, LinkSignal::Pong { id }.body()),
            LinkSignal::Pong { id } => self.on_pong(now, from, id),
            LinkSignal::Request { bytes } if self.leader() == Some(from) && bytes <= PING_BYTES_MAX => {
                let ping = self.send_ping(now, bytes);
                self.links.insert(Links::new(self.term)).ping = Some(ping);
            }
            LinkSignal::Request { .. } => {}
            LinkSignal::Response { time } => {
                if let Some(Links { comparison: Some(comparison), .. }) = self.links.as_deref_mut()
                    && let Some(bytes) = comparison.requested.take()
                {
                    let round_trip_max = millis(self.config.election_timeout_ms / 2);
                    comparison.best = Some(Measurement { follower: from, bytes, time, round_trip_max });
                }
            }
        }
    }

    fn on_pong(&mut self, now: Instant, from: C::NodeId, id: u16) {
        let (Some(leader), Some(links)) = (self.leader(), &mut self.links) else { return };
        let Some(ping) = links.ping.as_mut().filter(|ping| ping.id == id) else { return };
        ping.responders.insert(from);
        if !self.log.membership().is_quorum(|id| ping.responders.contains(&id)) {
            return;
        }
        if leader == self.id {
            links.end_leader_ping(now, &self.config);
            links.pending = Some((self.log.last().index, now));
        } else {
            let time = now.saturating_duration_since(ping.sent_at);
            self.links = None;
            self.send(leader, LinkSignal::Response { time }.body());
        }
    }

    pub(in crate::engine) fn fastest_links(&self) -> Option<Measurement<C::NodeId>> {
        self.links.as_deref().filter(|links| links.term == self.term)?.comparison?.best
    }

    /// For how long a follower's links have been clearly faster than this leader's. `None` without a measurement.
    pub(in crate::engine) fn links_late_for(&self, now: Instant) -> Option<Duration> {
        let links = self.links.as_deref().filter(|links| links.term == self.term)?;
        let comparison = links.comparison.filter(|comparison| comparison.best.is_some())?;
        Some(comparison.late + links.late_ping(now).unwrap_or_default())
    }
}

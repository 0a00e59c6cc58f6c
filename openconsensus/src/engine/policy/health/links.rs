//! Compares the links of a leader with those of its followers.
//!
//! Load control keeps the queue on a thin link short, so commits are not late. And no ordinary traffic shows how
//! fast the links between followers are. A leader whose entries wait therefore sends an empty ping after them,
//! which needs no fsync. If that waits too, each follower times a ping with as many bytes as those entries.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::millis;
use crate::engine::policy::{Action, NodeView, Policy, PolicySignal};
use crate::message::signal::LinkSignal;
use crate::types::{Index, Term, TypeConfig};

use super::speed::{FASTER_SECONDS, VALID_TIMEOUTS};

/// Fewer bytes show the length of a link, and not its bandwidth.
const BYTES_MIN: u64 = 16 << 10;
const PING_BYTES_MAX: u64 = 256 << 10;

/// A follower's links are clearly faster if they beat the leader's ping by this factor. That ping flatters the
/// leader, because up to a third of its bytes have already left. So links that are twice as fast reach it.
const FASTER_FACTOR: f64 = 1.4;

#[derive(Clone, Debug)]
pub(in crate::engine::policy) struct Links<C: TypeConfig> {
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
    /// On a follower its size. On a leader the uncommitted bytes, which may all be ahead of it, and twice that
    /// after a loss.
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
pub(in crate::engine::policy) struct Measurement<I> {
    pub(in crate::engine::policy) follower: I,
    pub(in crate::engine::policy) bytes: u64,
    pub(in crate::engine::policy) time: Duration,
    /// This much of the time may not depend on the size.
    round_trip_max: Duration,
}

impl<I> Measurement<I> {
    fn beats(self, bytes: u64, time: Duration) -> bool {
        // A short time does not show that a link sustains its rate.
        let best = self.time.as_secs_f64().max(FASTER_SECONDS);
        let scaled = best * bytes as f64 / self.bytes as f64;
        let expected = scaled.max(best.min(scaled + self.round_trip_max.as_secs_f64()));
        (FASTER_FACTOR * expected).max(expected + FASTER_SECONDS) <= time.as_secs_f64()
    }
}

impl<C: TypeConfig> Ping<C> {
    /// The record of an [`Action::Ping`].
    fn new(node: &NodeView<'_, C>, bytes: u64) -> Self {
        Self {
            id: node.next_id as u16,
            sent_at: node.now,
            bytes,
            is_repeated: false,
            responders: [node.id].into(),
        }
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

impl<C: TypeConfig> Policy<C> {
    /// Runs at each tick of a leader.
    pub(in crate::engine) fn watch_links(&mut self, node: &NodeView<'_, C>) -> Option<Action<C>> {
        let (committed, last) = (node.log.committed(), node.log.last().index);
        let bytes = node.log.sizes().between(committed, last);
        // A driver that does not time its stores has no load control either.
        let is_loaded = BYTES_MIN <= bytes && self.speeds.is_measured() && !node.is_witness;
        let links = self.links.take().filter(|links| links.term == node.term);
        let mut links = links.or_else(|| is_loaded.then(|| Links::new(node.term)))?;
        links.comparison.take_if(|comparison| comparison.renew_at + node.config.stall_timeout() <= node.now);
        // A ping that outlasts the commit of the entries before it was lost.
        if links.pending.is_none_or(|(index, _)| index <= committed) {
            links.end_leader_ping(node.now, node.config);
            links.pending = is_loaded.then_some((last, node.now));
        }
        let pings = is_loaded && links.ping.is_none() && links.is_overdue(node.now, node.config);
        if pings {
            let bytes = if is_resending(node) { 2 * bytes } else { bytes };
            links.ping = Some(Ping { bytes, is_repeated: links.pinged == last, ..Ping::new(node, 0) });
            (links.pending, links.pinged) = (Some((last, node.now)), last);
        }
        self.links = Some(links).filter(|links| links.pending.is_some() || links.comparison.is_some());
        pings.then_some(Action::Ping { bytes: 0 })
    }

    #[inline]
    pub(in crate::engine) fn is_watching_links(&self) -> bool {
        self.links.is_some()
    }

    /// Asks the followers to time their pings, if this leader's is overdue and the driver `permits` it.
    pub(in crate::engine) fn compare_links(
        &mut self,
        node: &NodeView<'_, C>,
        permits: impl FnOnce() -> bool,
    ) -> Option<Action<C>> {
        let term = node.as_leader().map(|_| node.term);
        let links = self.links.as_deref_mut().filter(|links| Some(links.term) == term)?;
        let is_due = links.is_overdue(node.now, node.config)
            && links.comparison.is_none_or(|it| it.renew_at <= node.now);
        let ping = links.ping.as_ref().filter(|_| is_due && permits())?;
        let bytes = ping.bytes.min(node.config.tuning.append_bytes_max).min(PING_BYTES_MAX);
        let renew_at = node.now + node.config.stall_timeout() * VALID_TIMEOUTS;
        let previous = links.comparison.filter(|it| it.requested.is_none());
        let (best, late) = previous.map(|it| (it.best, it.late)).unwrap_or_default();
        links.comparison = Some(Comparison { renew_at, requested: Some(bytes), best, late });
        let voters = node.log.membership().full_voters().filter(|id| *id != node.id).collect();
        Some(Action::Broadcast(voters, PolicySignal::Link(LinkSignal::Request { bytes })))
    }

    #[cold]
    pub(in crate::engine) fn on_link_signal(
        &mut self,
        node: &NodeView<'_, C>,
        from: C::NodeId,
        signal: LinkSignal,
    ) -> Option<Action<C>> {
        self.links.take_if(|links| links.term != node.term);
        match signal {
            LinkSignal::Ping { id, .. } => {
                Some(Action::Signal(from, PolicySignal::Link(LinkSignal::Pong { id })))
            }
            LinkSignal::Pong { id } => self.on_pong(node, from, id),
            LinkSignal::Request { bytes } if node.leader() == Some(from) && bytes <= PING_BYTES_MAX => {
                self.links.insert(Links::new(node.term)).ping = Some(Ping::new(node, bytes));
                Some(Action::Ping { bytes })
            }
            LinkSignal::Request { .. } => None,
            LinkSignal::Response { time } => {
                if let Some(Links { comparison: Some(comparison), .. }) = self.links.as_deref_mut()
                    && let Some(bytes) = comparison.requested.take()
                {
                    let round_trip_max = millis(node.config.election_timeout_ms / 2);
                    comparison.best = Some(Measurement { follower: from, bytes, time, round_trip_max });
                }
                None
            }
        }
    }

    fn on_pong(&mut self, node: &NodeView<'_, C>, from: C::NodeId, id: u16) -> Option<Action<C>> {
        let (leader, links) = (node.leader()?, self.links.as_mut()?);
        let ping = links.ping.as_mut().filter(|ping| ping.id == id)?;
        ping.responders.insert(from);
        if !node.log.membership().is_quorum(|id| ping.responders.contains(&id)) {
            return None;
        }
        if leader == node.id {
            links.end_leader_ping(node.now, node.config);
            links.pending = Some((node.log.last().index, node.now));
            None
        } else {
            let time = node.now.saturating_duration_since(ping.sent_at);
            self.links = None;
            Some(Action::Signal(leader, PolicySignal::Link(LinkSignal::Response { time })))
        }
    }

    pub(in crate::engine::policy) fn fastest_links(
        &self,
        node: &NodeView<'_, C>,
    ) -> Option<Measurement<C::NodeId>> {
        self.links.as_deref().filter(|links| links.term == node.term)?.comparison?.best
    }

    /// For how long a follower's links have been clearly faster than this leader's. `None` without a measurement.
    pub(in crate::engine::policy) fn links_late_for(&self, node: &NodeView<'_, C>) -> Option<Duration> {
        let links = self.links.as_deref().filter(|links| links.term == node.term)?;
        let comparison = links.comparison.filter(|comparison| comparison.best.is_some())?;
        Some(comparison.late + links.late_ping(node.now).unwrap_or_default())
    }
}

/// Whether every quorum includes a peer whose link may carry entries twice.
fn is_resending<C: TypeConfig>(node: &NodeView<'_, C>) -> bool {
    let is_clean =
        |id| node.as_leader().and_then(|it| it.peers.get(&id)).is_none_or(|peer| !peer.is_resending());
    !node.log.membership().is_quorum(is_clean)
}

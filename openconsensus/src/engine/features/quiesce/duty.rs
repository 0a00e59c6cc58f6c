//! The remaining duties of an idle leader. One predicate decides both whether it may quiesce and which timer
//! it needs while quiesced.
//!
//! A quiesced leader handles no failure itself, except that it probes for lost appends. It wakes when its
//! work is overdue.
//!
//! It has no periodic tick, so nothing else would retry a lost message. For example, it commits a write, its
//! `Commit` message is lost, and a follower never applies that write. So every step asserts that the timer
//! for the most urgent duty is set:
//!
//! * `Work`: after a heartbeat interval, the leader probes for lost appends. It wakes the group if a read has
//!   waited one interval, or a follower has not acknowledged for one election timeout.
//! * `Commit`: after two maximum election timeouts without client requests, it repeats the quiesce request,
//!   which carries the commit index.
//! * `Probe`: after a maximum election timeout, it sends the unresponsive member a heartbeat, and wakes the
//!   group if that member responds. A leader may quiesce without such a member, or one dead host would keep
//!   thousands of groups awake. The member may be unable to contact the leader when it returns: a new learner
//!   knows no addresses.
//! * `Nothing` needs no timer. It also covers unresponsive members on hosts that are down, because the driver
//!   wakes the leader when such a host returns. One leader on each host keeps probing, in case that host
//!   returns but sends no heartbeat.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::features::condition::View;
use crate::engine::features::policy::ApplyDelay;
use crate::engine::protocol::progress::Progress;
use crate::engine::protocol::progress::quiescence::Presence;
use crate::engine::{fingerprint, millis};
use crate::types::{Index, TypeConfig};

use super::Quiescence;

/// The most urgent duty of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum Duty {
    Nothing,
    /// A member is unresponsive, and must be probed.
    Probe,
    /// A follower has not acknowledged the commit index.
    Commit,
    /// A write, apply, read, snapshot, transfer or membership change is pending, or a response is.
    Work,
}

/// What a quiesced leader had sent at one time. It must all be acknowledged within an election timeout.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Checkpoint {
    at: Instant,
    last: Index,
    round: u64,
}

fingerprint!(Checkpoint { value: last, round; past: at });

/// The timers that a quiesced leader needs for its duty.
#[must_use]
pub(in crate::engine) struct Schedule {
    /// With a checkpoint, the leader needs a tick.
    pub(in crate::engine) checkpoint: Option<Checkpoint>,
    /// When to probe absent members, or to confirm the commit index.
    pub(in crate::engine) settle_at: Option<Instant>,
}

/// What a quiesced leader does at a tick.
pub(in crate::engine) enum QuiescedTick {
    /// Its work is overdue.
    Wake,
    /// Probe for lost appends, and keep the checkpoint until the next tick.
    Wait,
    /// Probe for lost appends. The checkpoint has been reached, and the next [`Schedule`] replaces it.
    Proceed,
}

/// Whether there has been no evidence of `peer` for so long that the group may quiesce without it. Its leader
/// has led `since` then.
pub(super) fn may_quiesce_without(
    config: &ValidConfig,
    since: Instant,
    now: Instant,
    peer: &Progress,
) -> bool {
    peer.silent_since(now, since) + millis(2 * config.election_timeout_ms_max()) <= now
}

impl Duty {
    /// The duty of a leader whose own log is committed and durable.
    #[inline(always)]
    pub(in crate::engine) fn of<C: TypeConfig>(view: View<'_, C>, apply_delay: &ApplyDelay) -> Self {
        let last = view.log.last().index;
        if view.leader.has_requests(view.log.membership()) || apply_delay.backlog().is_some() {
            return Self::Work;
        }
        view.leader.peers.values().map(|peer| Self::to(peer, view, last)).max().unwrap_or(Self::Nothing)
    }

    #[inline(always)]
    fn to<C: TypeConfig>(peer: &Progress, view: View<'_, C>, last: Index) -> Self {
        let View { leader, config, now, .. } = view;
        match peer.quiescence.presence {
            _ if peer.removal_deadline.is_some() => Self::Work,
            Presence::HostDown => Self::Nothing,
            Presence::Absent => Self::Probe,
            Presence::Awake | Presence::Accepted if may_quiesce_without(config, leader.since, now, peer) => {
                Self::Probe
            }
            Presence::Quiesced if peer.liveness.acked_round() < leader.round => Self::Work,
            _ if peer.matched() < last || peer.liveness.wrong_store().is_some() => Self::Work,
            _ if peer.quiescence.commit_acked < last => Self::Commit,
            _ => Self::Nothing,
        }
    }
}

impl Quiescence {
    /// `settle_at` is the current deadline of that timer.
    #[inline(always)]
    pub(in crate::engine) fn schedule<C: TypeConfig>(
        &self,
        view: View<'_, C>,
        duty: Duty,
        settle_at: Option<Instant>,
    ) -> Schedule {
        let View { leader, config, log, now, .. } = view;
        let checkpoint = Checkpoint { at: now, last: log.last().index, round: leader.round };
        let probes = leader.peers.values().any(|peer| peer.quiescence.presence == Presence::Absent);
        let confirms_at = self.confirms_at(config);
        // Also with work pending, so that steady writes do not starve the probes.
        let settle_at = if duty == Duty::Nothing {
            None
        } else if !probes && now < confirms_at {
            Some(confirms_at)
        } else {
            settle_at.or_else(|| Some(now + millis(config.election_timeout_ms_max())))
        };
        Schedule { checkpoint: (duty == Duty::Work).then_some(checkpoint), settle_at }
    }

    /// When a pause in writes is long enough to have the followers acknowledge the commit index.
    #[inline]
    pub(in crate::engine) fn confirms_at(&self, config: &ValidConfig) -> Instant {
        self.last + 2 * millis(config.election_timeout_ms_max())
    }
}

impl QuiescedTick {
    /// `interval` is the time between two ticks.
    pub(in crate::engine) fn of<C: TypeConfig>(view: View<'_, C>, interval: Duration) -> Self {
        let View { leader, config, now, .. } = view;
        let is_open = |checkpoint: &Checkpoint| {
            let lags = |peer: &Progress| {
                peer.matched() < checkpoint.last
                    || peer.liveness.acked_round() < checkpoint.round
                    || peer.liveness.wrong_store().is_some()
            };
            leader.peers.values().any(|peer| peer.quiescence.presence == Presence::Quiesced && lags(peer))
        };
        let open = leader.checkpoint.filter(is_open);
        let is_overdue = open.is_some_and(|open| open.at + millis(config.election_timeout_ms) <= now);
        if is_overdue || leader.oldest_read(config).is_some_and(|since| since + interval <= now) {
            Self::Wake
        } else {
            open.map_or(Self::Proceed, |_| Self::Wait)
        }
    }
}

//! The back-off, which lets leadership settle when no voter does better.
//!
//! A leader *resigns* when it gives up leadership of its own accord, and cannot know whether its successor
//! will do better. Suppose that all links drop large messages, so that no leader can commit. Each would
//! resign after one stall timeout, and leadership would circle at that rate for as long as the fault lasts.
//!
//! A leader's *tolerance* is how long it waits for a stalled commit or a late `apply` before it resigns. It
//! starts at the stall timeout, and doubles each time that the node leads again soon after resigning.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::{fingerprint, millis};
use crate::types::TypeConfig;

use super::decision::Trouble;
use super::{NodeView, Policy};

/// The tolerance doubles at most this many times: by default from 5 to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// A node leads again *soon* if it is elected within this many times the wait that preceded its resignation.
const RETURN_FACTOR: u32 = 8;

/// The back-off ends once a leader has had no trouble for this many stall timeouts. It would otherwise
/// prolong an unrelated fault, months later.
const CALM_TIMEOUTS: u32 = 4;

/// For how many maximum election timeouts a node reports [`CommitSlow`](crate::HealthFault::CommitSlow). That
/// covers the election of its successor.
const COMMIT_SLOW_TIMEOUTS: u64 = 10;

/// The latest time that this node gave up leadership to a voter that might do no better.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resignation {
    /// Its [`Backoff::returns`] at that time.
    returns: u32,
    /// An election before then continues that count.
    remembered_until: Instant,
    commit_slow_until: Option<Instant>,
}

fingerprint!(Resignation { value: returns; deadline: remembered_until, commit_slow_until });

/// The back-off of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    /// How often in a row leadership has returned soon after a resignation.
    pub(super) returns: u32,
    /// When it last had a trouble, or else when it was elected.
    troubled_at: Instant,
}

// The time only decides when to give up leadership, which is safe at any time.
fingerprint!(Backoff { value: returns; nothing: troubled_at });

impl Backoff {
    /// The back-off of a node that is elected now.
    pub(super) fn after(resignation: Option<&Resignation>, now: Instant) -> Self {
        let recent = resignation.filter(|it| now < it.remembered_until);
        Self { returns: recent.map_or(0, |it| it.returns.saturating_add(1)), troubled_at: now }
    }

    /// Continues the back-off while the leader has a trouble, even one that it still tolerates.
    pub(super) fn note_trouble(&mut self, now: Instant, config: &ValidConfig) {
        if self.troubled_at + config.stall_timeout() * CALM_TIMEOUTS <= now {
            self.returns = 0;
        }
        self.troubled_at = now;
    }
}

impl<C: TypeConfig> Policy<C> {
    pub(super) fn tolerance(&self, node: &NodeView<'_, C>) -> Duration {
        node.config.stall_timeout() * (1 << self.returns().min(DOUBLINGS_MAX))
    }

    /// Records that this leader gives up leadership because of `trouble`.
    pub(super) fn note_resignation(&mut self, node: &NodeView<'_, C>, trouble: Trouble) {
        let is_slow = matches!(trouble, Trouble::Outpaced(_));
        let waited = if is_slow { self.slowness_tolerance(node) } else { self.tolerance(node) };
        let commit_slow_until = matches!(trouble, Trouble::CommitLate { .. })
            .then(|| node.now + millis(COMMIT_SLOW_TIMEOUTS * node.config.election_timeout_ms_max()));
        let (returns, remembered_until) = (self.returns(), node.now + waited * RETURN_FACTOR);
        self.resignation = Some(Box::new(Resignation { returns, remembered_until, commit_slow_until }));
    }

    /// Whether this node has just stepped down because it could not commit.
    pub(super) fn has_failed_to_commit(&self, now: Instant) -> bool {
        self.resignation.as_ref().is_some_and(|last| Some(now) < last.commit_slow_until)
    }

    fn returns(&self) -> u32 {
        self.tenure.as_ref().map_or(0, |tenure| tenure.backoff.returns)
    }
}

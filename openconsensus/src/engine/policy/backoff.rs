//! The back-off of a leader's timeouts, which lets leadership settle when no voter does better.
//!
//! A leader cannot always know whether its successor will do better: under overload, or with entries that no
//! link carries, every leader is slow. So a node doubles its timeout each time that it has given up
//! leadership in vain, and starts from the stall timeout again otherwise.

use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::engine::fingerprint::{Fingerprint, Fingerprinted, fingerprint};
use crate::engine::millis;
use crate::health::{HealthFault, NodeHealth};
use crate::types::{Term, TypeConfig};

use super::{NodeView, Policy};

/// The timeout doubles at most this many times: by default from 5 to 320 seconds.
const DOUBLINGS_MAX: u32 = 6;

/// For how many stall timeouts a node remembers an overload. Two successors may each tolerate the longest delay meanwhile.
const MEMORY_TIMEOUTS: u32 = 2 << DOUBLINGS_MAX;

/// For how many timeouts a sign of overload lasts, and leadership that returns shows that an invited voter has failed.
const SUSPICION_TIMEOUTS: u32 = 4;

/// For how many maximum election timeouts a node reports [`HealthFault::CommitSlow`]. That covers the election of its successor.
const COMMIT_SLOW_TIMEOUTS: u64 = 10;

/// See [`Policy::trial_timeout`]. In maximum election timeouts.
const TRIAL_TIMEOUTS: u64 = 4;

/// How a leader came to lead.
#[derive(Clone, Debug)]
pub(super) struct Succession<C: TypeConfig> {
    /// The leader that transferred leadership to it.
    pub(super) predecessor: Option<C::NodeId>,
    elected_at: Instant,
    /// If it has replaced a slow leader: its election, or the latest time at which it tolerated a delay.
    overloaded_at: Option<Instant>,
    /// Clients have waited for the stall timeout under that leader.
    is_on_trial: bool,
}

impl<C: TypeConfig> Fingerprinted<C> for Succession<C> {
    fn fingerprint(&self, to: &mut Fingerprint<'_, C>) {
        // The remainder only decides when to give up leadership, which is safe at any time.
        to.value(self.predecessor.is_some());
    }
}

impl<C: TypeConfig> Succession<C> {
    pub(super) fn new(now: Instant, predecessor: Option<C::NodeId>) -> Self {
        Self { predecessor, elected_at: now, overloaded_at: None, is_on_trial: false }
    }

    /// Handles the first health report of `peer` in this term.
    pub(super) fn on_first_report(&mut self, peer: C::NodeId, health: NodeHealth, stall_timeout_ms: u64) {
        let fault = health.fault;
        // A leader that commits slowly steps down at once, so an ordinary election may follow.
        let has_led = self.predecessor == Some(peer) || fault == Some(HealthFault::CommitSlow);
        if has_led && fault.is_some_and(HealthFault::delays_clients) {
            self.overloaded_at.get_or_insert(self.elected_at);
            self.is_on_trial |= !health.is_only_outpaced(stall_timeout_ms);
        }
    }
}

/// The latest time that this node gave up leadership to a voter that might do no better.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resignation {
    term: Term,
    at: Instant,
    /// How many earlier ones were in vain, in a row.
    count: u32,
    /// The commit index minus the term. Each term starts with a no-op entry, so this grows only with commands.
    commands: i64,
    cause: Cause,
    /// Its successor was invited or lagged, and has failed if leadership returns soon.
    may_return: bool,
}

fingerprint!(Resignation { value: term, count, commands, cause, may_return; past: at });

/// Why a node gave up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Cause {
    SlowCommits,
    SlowStores,
    /// One that no load explains, such as zones that it cannot reach.
    Fault,
}

impl<C: TypeConfig> Policy<C> {
    /// How long this leader may delay its writes.
    pub(super) fn tolerance(&self, node: &NodeView<'_, C>) -> Duration {
        node.config.stall_timeout() * (1 << self.futile_resignations(node).min(DOUBLINGS_MAX))
    }

    /// How long its state machine may delay writes. The back-off applies only if it last resigned for being slow.
    pub(super) fn apply_tolerance(&self, node: &NodeView<'_, C>) -> Duration {
        let was_slow = self.resignation.as_ref().is_some_and(|last| last.cause != Cause::Fault);
        if was_slow { self.tolerance(node) } else { node.config.stall_timeout() }
    }

    /// How often in a row this leader has given up leadership in vain.
    pub(super) fn futile_resignations(&self, node: &NodeView<'_, C>) -> u32 {
        let Some((last, tenure)) =
            self.resignation.as_deref().filter(|it| it.term < node.term).zip(self.tenure.as_ref())
        else {
            return 0;
        };
        let timeout = node.config.stall_timeout();
        let has_returned = last.may_return
            && tenure.succession.elected_at
                < last.at + timeout * (SUSPICION_TIMEOUTS << last.count.min(DOUBLINGS_MAX));
        let is_remembered = node.now < last.at + timeout * MEMORY_TIMEOUTS;
        if commands(node) <= last.commands || has_returned && is_remembered {
            last.count.saturating_add(1)
        } else if self.suspects_overload(node) && is_remembered {
            last.count
        } else {
            0
        }
    }

    /// A shorter limit on the time to commit and apply, for a leader that has just replaced a slow one while a third could do better.
    ///
    /// Nothing shows a fault of its outgoing links before it leads. Clients have already waited for the stall timeout by then.
    pub(super) fn trial_timeout(&self, node: &NodeView<'_, C>) -> Option<Duration> {
        let view =
            node.peers().filter(|_| self.suspects_overload(node) && self.futile_resignations(node) == 0)?;
        let succession = self.tenure.as_ref().map(|tenure| &tenure.succession).filter(|it| it.is_on_trial)?;
        let stall_timeout = node.config.stall_timeout();
        (node.now < succession.elected_at + stall_timeout && view.has_quorum_elsewhere())
            .then(|| stall_timeout.min(millis(TRIAL_TIMEOUTS * node.config.election_timeout_ms_max())))
    }

    /// A delay of commits or applies that only overload excuses renews that suspicion.
    pub(super) fn note_delay(&mut self, node: &NodeView<'_, C>, commit_delay: Duration) {
        let delay = commit_delay.max(self.apply_delay.current(node.now));
        let is_outpaced =
            self.speeds.fault(node.now).is_some() || Some(Duration::ZERO) < self.links_late_for(node);
        if (node.config.stall_timeout() <= delay || is_outpaced)
            && self.suspects_overload(node)
            && let Some(tenure) = &mut self.tenure
        {
            tenure.succession.overloaded_at = Some(node.now);
        }
    }

    /// Records that this leader gives up leadership. Repeated attempts in one term count once.
    pub(super) fn note_resignation(&mut self, node: &NodeView<'_, C>, cause: Cause, may_return: bool) {
        let count = match self.resignation.as_deref() {
            Some(last) if last.term == node.term => last.count,
            // Being slow after a slow predecessor is a failed change of leader too, unless
            // `futile_resignations` has counted that change.
            last => {
                let (count, before) = (self.futile_resignations(node), last.map_or(0, |last| last.count));
                count.saturating_add((self.suspects_overload(node) && count <= before).into())
            }
        };
        let (term, commands) = (node.term, commands(node));
        self.resignation =
            Some(Box::new(Resignation { term, at: node.now, count, commands, cause, may_return }));
    }

    /// Whether this node has recently stepped down for slow commits.
    #[inline]
    pub(in crate::engine) fn has_committed_slowly(&self, now: Instant, config: &ValidConfig) -> bool {
        let period = || millis(COMMIT_SLOW_TIMEOUTS * config.election_timeout_ms_max());
        self.resignation
            .as_ref()
            .is_some_and(|last| last.cause == Cause::SlowCommits && now < last.at + period())
    }

    /// Whether this node has recently stepped down in `term` for slow commits, after an invited voter had shown a quorum
    /// without it. It then does not campaign. Its messages may queue on its links for seconds, and restart the election
    /// timers of the others.
    pub(in crate::engine) fn awaits_successor(&self, now: Instant, term: Term, config: &ValidConfig) -> bool {
        self.has_committed_slowly(now, config)
            && self.resignation.as_ref().is_some_and(|last| last.term == term && last.may_return)
    }

    /// Whether this leader has replaced a slow one, and has seen a recent sign that it is slow too.
    fn suspects_overload(&self, node: &NodeView<'_, C>) -> bool {
        let overloaded_at = self.tenure.as_ref().and_then(|tenure| tenure.succession.overloaded_at);
        overloaded_at.is_some_and(|at| node.now < at + node.config.stall_timeout() * SUSPICION_TIMEOUTS)
    }
}

fn commands<C: TypeConfig>(node: &NodeView<'_, C>) -> i64 {
    node.log.committed().cast_signed() - node.term.cast_signed()
}

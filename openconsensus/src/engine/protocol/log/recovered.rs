//! The stored state from which an engine starts, and its validation.

use crate::engine::protocol::log::sizes::Sizes;
use crate::entries::Entries;
use crate::storage::{AppliedState, LogState};
use crate::types::{HardState, LogId, LogTime, MembershipAt, Payload, TypeConfig};

use super::Log;
use super::tail::Tail;

/// The state that a driver reads from a node's log storage and state machine at start-up.
/// [`Recovery`](crate::engine::driving::Recovery) fills it in.
#[derive(Clone, Debug)]
pub struct Recovered<C: TypeConfig> {
    /// This node's id.
    pub id: C::NodeId,
    /// Seeds the request ids and election timeouts. It [must be
    /// random](crate::engine::driving#store-id-and-seed), and new at every start, or a response to the
    /// previous process can complete a request of this one.
    pub seed: u64,
    /// The stored hard state. An empty store [must first save a random store
    /// id](crate::engine::driving#store-id-and-seed); only a newly [split-off](AppliedState::split_off) group
    /// passes the default. The commit index is a hint, and may be beyond the log or lower than the applied
    /// index.
    pub hard_state: HardState<C>,
    /// The last purged entry.
    pub purged: LogId,
    /// The last entry of the log, or `purged` when there is none.
    pub last: LogId,
    /// The timestamp of the entry `last`. If that is the last applied entry, use the time in `applied`.
    pub time: LogTime,
    /// The first entry of each term after `purged`, in order.
    pub term_starts: Vec<LogId>,
    /// The memberships in the log after `applied.last_applied`, in order.
    pub memberships: Vec<MembershipAt<C>>,
    /// The state machine's position, which must be between `purged` and `last`.
    pub applied: AppliedState<C>,
    /// The last entry of the current snapshot, or [`LogId::ZERO`] if there is none.
    pub snapshot: LogId,
    /// Whether the node runs on a host: its driver monitors the hosts of the peers, so that the node may
    /// [quiesce](crate::engine::Engine::is_resting).
    pub is_on_host: bool,
}

impl<C: TypeConfig> Recovered<C> {
    /// The state of a node that has never run, except for its store id: set that in
    /// [`hard_state`](Self::hard_state).
    pub fn empty(id: C::NodeId, seed: u64) -> Self {
        Self {
            id,
            seed,
            hard_state: HardState::default(),
            purged: LogId::ZERO,
            last: LogId::ZERO,
            time: LogTime::ZERO,
            term_starts: Vec::new(),
            memberships: Vec::new(),
            applied: AppliedState::default(),
            snapshot: LogId::ZERO,
            is_on_host: false,
        }
    }

    /// The initial hard state of a node in a newly split-off group. `None` for any other node.
    pub(crate) fn first_hard_state(&self) -> Option<HardState<C>> {
        let &Self { id, hard_state, purged, last, .. } = self;
        self.applied.first_hard_state(id, &LogState { hard_state, purged, last })
    }

    /// Fills in the fields that describe the log, from its last purged entry and all `entries` after that.
    /// This suits a driver that has the whole log in memory. Set `applied` first.
    ///
    /// ```
    /// use openconsensus::engine::{Engine, Recovered};
    /// # use openconsensus::engine::ValidConfig;
    /// # use openconsensus::{Entries, Entry, HardState, LogId, Payload, StoreId, TypeConfig};
    /// # #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    /// # struct App;
    /// # impl TypeConfig for App {
    /// #     type Command = u64;
    /// #     type Response = ();
    /// #     type NodeId = u64;
    /// #     type Node = ();
    /// #     fn command_bytes(_: &u64) -> u64 { 8 }
    /// # }
    /// let entry = |term, index| Entry::new(LogId::new(term, index), Payload::Command(7));
    /// let log: Entries<App> = vec![entry(1, 1), entry(2, 2), entry(2, 3)].into();
    /// # let store = StoreId::new(fastrand::u128(..));
    /// let hard_state = HardState { term: 2, voted_for: Some(1), commit: 1, store, ..HardState::default() };
    /// let seed = fastrand::u64(..);
    /// let found = Recovered { hard_state, ..Recovered::empty(1, seed) }.with_log(LogId::ZERO, &log);
    /// let engine = Engine::new(ValidConfig::default(), found, std::time::Instant::now()).unwrap();
    /// assert_eq!(engine.last(), LogId::new(2, 3));
    /// ```
    #[must_use]
    pub fn with_log(mut self, purged: LogId, entries: &Entries<C>) -> Self {
        self.purged = purged;
        self.last = entries.last().unwrap_or(purged);
        self.time = self.applied.time.max(entries.time());
        for entry in entries.iter() {
            if self.term_starts.last().is_none_or(|start| start.term != entry.log_id.term) {
                self.term_starts.push(entry.log_id);
            }
            if let Payload::Membership(membership) = &entry.payload
                && self.applied.last_applied.index < entry.log_id.index
            {
                let at = MembershipAt { log_id: entry.log_id, membership: membership.clone() };
                self.memberships.push(at);
            }
        }
        self
    }
}

#[cfg(test)]
impl<C: TypeConfig> Recovered<C> {
    /// An empty store with its id.
    pub(crate) fn fresh(id: C::NodeId) -> Self {
        let hard_state = HardState { store: crate::StoreId::new(1), ..HardState::default() };
        Self { hard_state, ..Self::empty(id, 1) }
    }
}

impl<C: TypeConfig> Log<C> {
    pub(in crate::engine) fn recover(recovered: &Recovered<C>) -> Result<Self, String> {
        let Recovered { purged, last, applied, hard_state, .. } = recovered;
        let applied_at = applied.last_applied;
        if applied_at.index < purged.index || last.index < applied_at.index {
            return Err(format!("applied {applied_at} is not between purged {purged} and last {last}"));
        }
        let membership_at = applied.membership.log_id;
        if applied_at.index < membership_at.index || applied_at.term < membership_at.term {
            return Err(format!(
                "the state of {applied_at} has the membership of {membership_at}, a later entry"
            ));
        }
        if hard_state.term < last.term {
            return Err(format!(
                "the term is {}, but the log ends at {last}: the hard state was lost",
                hard_state.term
            ));
        }
        let mut log = Self {
            last: *last,
            written: last.index,
            stable: last.index,
            // The stored commit index is only a hint. Clamp it between the applied index and the end of the
            // log.
            committed: hard_state.commit.min(last.index).max(applied_at.index),
            dispatched: applied_at.index,
            applied: applied_at,
            terms: vec![*purged],
            tail: Tail::new(last.index + 1),
            sizes: Sizes::new(last.index),
            memberships: vec![applied.membership.clone()],
            former_addresses: Vec::new(),
        };
        log.memberships.extend(recovered.memberships.iter().cloned());
        // The first term start may just continue the term of the purged entry.
        let starts = recovered.term_starts.iter();
        log.terms.extend(starts.skip_while(|start| purged.index < start.index && start.term == purged.term));
        log.check_recovered()?;
        Ok(log)
    }

    fn check_recovered(&self) -> Result<(), String> {
        for [before, start] in self.terms.array_windows() {
            if start.index <= before.index || start.term <= before.term || self.last.index < start.index {
                return Err(format!(
                    "term start {start} cannot follow {before} in a log that ends at {}",
                    self.last
                ));
            }
        }
        let last_start = self.last_start();
        if last_start.term != self.last.term {
            return Err(format!("the log ends at {}, but its last term start is {last_start}", self.last));
        }
        if self.term_at(self.applied.index) != Some(self.applied.term) {
            return Err(format!("the state machine has applied {}, which is not in the log", self.applied));
        }
        for [before, after] in self.memberships.array_windows() {
            if after.log_id.index <= before.log_id.index {
                return Err(format!("membership {} does not follow {}", after.log_id, before.log_id));
            }
        }
        Ok(())
    }
}

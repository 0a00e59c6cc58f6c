//! Run-time assertions on the engine's state and transitions.

use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, Role};
use crate::types::{Index, Term, TypeConfig};

/// The values from before a step that `check_step` compares against.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before<C: TypeConfig> {
    term: Term,
    voted_for: Option<C::NodeId>,
    committed: Index,
    applied: Index,
    purged: Index,
}

impl<C: TypeConfig> Engine<C> {
    pub(super) fn before(&self) -> Before<C> {
        Before {
            term: self.term,
            voted_for: self.voted_for,
            committed: self.log.committed(),
            applied: self.log.applied().index,
            purged: self.log.purged().index,
        }
    }

    /// Asserts the invariants of a transition. It is cheap, so release builds run it too.
    #[inline(always)]
    pub(super) fn check_step(&self, time: Instant, before: Before<C>) {
        let now = self.before();
        let is_monotonic = before.term <= now.term
            && before.committed <= now.committed
            && before.applied <= now.applied
            && before.purged <= now.purged;
        let keeps_vote =
            before.voted_for == now.voted_for || before.term < now.term || before.voted_for.is_none();
        if !(is_monotonic && keeps_vote) {
            self.report_regression(before, is_monotonic);
        }
        if let Role::Leader(_) = self.role {
            assert!(self.voted_for == Some(self.id), "leader of term {} without its own vote", self.term);
            assert!(
                self.timers.is_set(Timer::Tick) || self.may_lack_tick(time),
                "the leader of term {} has no timer for its pending work",
                self.term
            );
        }
    }

    #[cold]
    fn report_regression(&self, before: Before<C>, is_monotonic: bool) -> ! {
        assert!(is_monotonic, "a term or index has decreased: it was {before:?}, and is {:?}", self.before());
        panic!("the vote of term {} changed from {:?} to {:?}", self.term, before.voted_for, self.voted_for);
    }

    /// Asserts the invariants of a state.
    #[inline]
    pub(super) fn check_now(&self) {
        let log = &self.log;
        let (purged, applied, dispatched) = (log.purged().index, log.applied().index, log.dispatched());
        let (committed, stable, written, last) =
            (log.committed(), log.stable(), log.written(), log.last().index);
        let is_apply_ordered =
            purged <= applied && applied <= dispatched && dispatched <= committed && committed <= last;
        let is_write_ordered = dispatched <= stable && stable <= written && written <= last;
        assert!(
            is_apply_ordered && is_write_ordered,
            "the log is out of order: purged {purged}, applied {applied}, dispatched {dispatched}, committed {committed}, \
             stable {stable}, written {written}, last {last}"
        );
        assert!(log.last().term <= self.term, "entry {} is from a later term than {}", log.last(), self.term);
        if let Role::Leader(leader) = &self.role {
            // `on_election_timeout` relies on this instead of checking the role.
            assert!(
                !self.timers.is_set(Timer::Election),
                "the leader of term {} has an election timer",
                self.term
            );
            for (peer, progress) in leader.peers.iter() {
                assert!(
                    progress.matched() < progress.next(),
                    "peer {peer}: matched {} at or beyond next {}",
                    progress.matched(),
                    progress.next()
                );
                assert!(
                    progress.matched() <= log.last().index,
                    "peer {peer} matches {} beyond the log's end {}",
                    progress.matched(),
                    log.last()
                );
            }
        }
    }
}

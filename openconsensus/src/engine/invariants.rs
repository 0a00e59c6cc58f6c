//! What must hold now, and between two steps.

use std::time::Instant;

use crate::entry::{Index, Term};
use crate::type_config::TypeConfig;

use super::timer::Timer;
use super::{Engine, Role};

/// What a step is compared with.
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

    /// What no transition may do. Cheap, so it is looked at in release builds too.
    #[inline(always)]
    pub(super) fn check_step(&self, time: Instant, before: Before<C>) {
        let now = self.before();
        let has_grown = before.term <= now.term
            && before.committed <= now.committed
            && before.applied <= now.applied
            && before.purged <= now.purged;
        let keeps_vote =
            before.voted_for == now.voted_for || before.term < now.term || before.voted_for.is_none();
        if !(has_grown && keeps_vote) {
            self.report_regression(before, has_grown);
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
    fn report_regression(&self, before: Before<C>, has_grown: bool) -> ! {
        assert!(
            has_grown,
            "something fell that may only grow: it was {before:?}, and is {:?}",
            self.before()
        );
        panic!("the vote of term {} changed from {:?} to {:?}", self.term, before.voted_for, self.voted_for);
    }

    /// What holds in every state.
    pub(super) fn check_now(&self) {
        let log = &self.log;
        let (purged, applied, dispatched) = (log.purged().index, log.applied().index, log.dispatched());
        let (committed, stable, written, last) =
            (log.committed(), log.stable(), log.written(), log.last().index);
        let is_handed_on =
            purged <= applied && applied <= dispatched && dispatched <= committed && committed <= last;
        let is_kept = dispatched <= stable && stable <= written && written <= last;
        assert!(
            is_handed_on && is_kept,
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

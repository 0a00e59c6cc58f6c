//! Reads on a new leader that cannot commit, because too few zones are up.
//!
//! A new leader does not know which of its inherited entries are committed, so a read waits for its own first
//! entry (thesis 6.4). Without enough zones that entry never commits. The leader can still learn the highest
//! index that any earlier leader has committed:
//!
//! * It is the last inherited entry, if that is known to be committed.
//! * Let P be the term of the last inherited entry. A leader commits new entries only along with one of its
//!   own term, and this leader has every committed entry, so no leader after P has committed any. A node that
//!   led in P or later, and knew the highest index then, therefore still knows it. This leader asks all peers
//!   for that index, and only such a node responds.
//!
//! If that node has crashed, no other can tell whether it acknowledged its last entries, and reads wait for
//! the zones.

use crate::engine::features::condition::View;
use crate::engine::protocol::leader::{Context, Leader};
use crate::engine::protocol::log::Log;
use crate::engine::{Engine, fingerprint, millis};
use crate::message::Body;
use crate::types::{Index, Term, TypeConfig};

/// The highest index that any leader up to `term` has committed. The leader of `term` records it when it
/// stops leading.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct FinalCommit {
    term: Term,
    index: Index,
}

fingerprint!(FinalCommit { value: term, index });

/// What a leader knows of the commit index of earlier leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::engine) enum Inherited {
    /// The membership requires no zones, so the leader's first entry will commit.
    Unneeded,
    /// It asks its peers under this request id.
    Asking(u64),
    /// Its own commit index is at least as high.
    Known,
}

impl<C: TypeConfig> Leader<C> {
    /// An index that covers all entries which earlier leaders have committed. `None` while reads must wait
    /// for one.
    pub(super) fn inherited_index(&self, log: &Log<C>) -> Option<Index> {
        if self.inherited == Inherited::Unneeded || self.term_start() <= log.committed() {
            return Some(self.term_start());
        }
        // The quorums of an uncommitted change of voters may be disjoint from those of a later leader.
        let (effective, committed) = (log.membership(), &log.committed_membership().membership);
        let is_settled = effective.voters() == committed.voters()
            && effective.outgoing_voters() == committed.outgoing_voters();
        (self.inherited == Inherited::Known && is_settled).then(|| log.committed())
    }

    /// Runs at the start of the term, and at each tick.
    pub(in crate::engine) fn ask_for_inherited(&self, cx: &mut Context<'_, C>) {
        if let Inherited::Asking(request_id) = self.inherited
            && cx.log.committed() < self.term_start()
        {
            self.peers.iter().for_each(|(peer, _)| cx.send(*peer, Body::CommitQuery { request_id }));
        }
    }

    pub(in crate::engine::protocol) fn on_inherited(
        &mut self,
        cx: &mut Context<'_, C>,
        request_id: u64,
        index: Index,
    ) {
        if self.inherited == Inherited::Asking(request_id) && index < self.term_start() {
            cx.commit_to(index);
            self.inherited = Inherited::Known;
        }
    }

    /// What this leader leaves to its successors at the end of `term`.
    pub(in crate::engine) fn final_commit(&self, term: Term, log: &Log<C>) -> Option<Box<FinalCommit>> {
        let is_known = self.inherited == Inherited::Known || self.term_start() <= log.committed();
        (is_known && 1 < log.membership().commit_zones())
            .then(|| Box::new(FinalCommit { term, index: log.committed() }))
    }
}

impl<C: TypeConfig> View<'_, C> {
    /// Whether a response may still arrive. A leader that transferred leadership now would leave an entry,
    /// and no node that could vouch for its term.
    pub(in crate::engine) fn awaits_inherited(self) -> bool {
        matches!(self.leader.inherited, Inherited::Asking(_))
            && self.log.committed() < self.leader.term_start()
            && self.now < self.leader.since + millis(self.config.election_timeout_ms)
    }
}

impl<C: TypeConfig> Engine<C> {
    /// What this node knows on its election, before it appends an entry.
    pub(in crate::engine::protocol) fn inherit(&mut self) -> Inherited {
        let last = self.log.last();
        let is_own = self.final_commit.take().is_some_and(|own| last.term <= own.term);
        if self.log.membership().commit_zones() <= 1 {
            Inherited::Unneeded
        } else if is_own || last.index <= self.log.committed() {
            Inherited::Known
        } else {
            Inherited::Asking(self.next_id())
        }
    }

    /// Responds to the leader of the current term, if no term since this node's own has committed an entry.
    pub(in crate::engine::protocol) fn on_commit_query(&mut self, from: C::NodeId, request_id: u64) {
        let Some(FinalCommit { term, index }) = self.final_commit.as_deref().copied() else { return };
        let is_from_leader = term < self.term && [self.leader(), self.voted_for].contains(&Some(from));
        // With an entry of the current term, this log has all that the leader inherited.
        let last = self.log.last();
        let inherited = self.log.last_not_above(last.index, self.term - 1).filter(|_| last.term == self.term);
        if is_from_leader && (term + 1 == self.term || inherited.is_some_and(|last| last.term <= term)) {
            self.send(from, Body::CommitQueryResponse { request_id, index });
        }
    }
}

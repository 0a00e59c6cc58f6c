//! Chooses the first term of a restored or recovered cluster.
//!
//! Neither a backup nor a survivor knows the terms that the old cluster reached later. A cluster holds far
//! fewer than one election a second, so the Unix time in seconds is above all of them, even if the old
//! cluster started from a restore too.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::RepairError;
use crate::message::rules::TERM_LEAP_MAX;
use crate::types::{ClusterId, HardState, Membership, Term, TypeConfig};

/// An empty node rejects terms above `TERM_LEAP_MAX`. This leaves 268 million elections, and is the Unix time
/// of the year 2097.
const FIRST_TERM_MAX: Term = TERM_LEAP_MAX - (1 << 28);

/// Options for [`restore_cluster_with`](crate::restore_cluster_with) and
/// [`recover_cluster_with`](crate::recover_cluster_with).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RepairOptions {
    after_term: Term,
    is_rehearsal: bool,
    replaced: Option<ClusterId>,
}

impl RepairOptions {
    /// Starts the new cluster in a term above `term`, whatever the clock shows. Pass the highest term that
    /// the old cluster may have reached, to keep [fencing tokens](crate::guide::reads#fencing-tokens) growing
    /// without relying on clocks.
    #[must_use]
    pub fn after_term(mut self, term: Term) -> Self {
        self.after_term = term;
        self
    }

    /// Creates a cluster that does not [fence](crate::guide::failures#fencing) the old one, nor yield to it:
    /// for a rehearsal or a clone.
    #[must_use]
    pub fn no_fence(mut self) -> Self {
        self.is_rehearsal = true;
        self
    }

    /// Fences `cluster` too, which the stores do not name because the application has filled them itself.
    #[must_use]
    pub fn fence(mut self, cluster: ClusterId) -> Self {
        self.replaced = Some(cluster);
        self
    }

    /// The ancestors of the cluster `new`, from stores with the membership `old`. A runtime with a fixed seed
    /// repeats ids.
    pub(crate) fn ancestors<C: TypeConfig>(&self, new: ClusterId, old: &Membership<C>) -> Vec<ClusterId> {
        let all = old.ancestors().iter().copied().chain([old.cluster()]).chain(self.replaced);
        all.filter(|id| !id.is_none() && *id != new && !self.is_rehearsal).collect()
    }
}

/// The lowest term in which a cluster that is created at `now` may start.
pub(crate) fn term_min(options: &RepairOptions, now: SystemTime) -> Result<Term, RepairError> {
    check_term(options.after_term)?;
    let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    Ok(seconds.clamp(options.after_term + 1, FIRST_TERM_MAX))
}

/// Fails if empty nodes could not join a cluster that starts after `term`.
pub(crate) fn check_term(term: Term) -> Result<(), RepairError> {
    if term < FIRST_TERM_MAX {
        Ok(())
    } else {
        Err(RepairError::TermTooHigh { term, max: FIRST_TERM_MAX - 1 })
    }
}

/// The first term of a cluster that is created from stores in term `stored`.
pub(crate) fn first_term(stored: Term, term_min: Term) -> Term {
    term_min.max(stored + 1)
}

/// The term and vote for a log that must have reached `term`. An interrupted repair may have saved a later
/// term, and neither a term nor its vote may go back.
pub(crate) fn raised_to<C: TypeConfig>(saved: HardState<C>, term: Term) -> HardState<C> {
    let (term, voted_for) = (term, None).max((saved.term, saved.voted_for));
    HardState { term, voted_for, ..HardState::default() }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;
    use crate::message::{Body, Message};
    use crate::testing::U64;

    fn first(after_term: Term, seconds: u64) -> Result<Term, RepairError> {
        term_min(&RepairOptions::default().after_term(after_term), UNIX_EPOCH + Duration::from_secs(seconds))
    }

    #[test]
    fn the_first_term_is_the_clock_or_above_the_floor() {
        assert_eq!([first(0, 500), first(499, 500), first(500, 500)].map(Result::unwrap), [500, 500, 501]);
        assert_eq!(term_min(&RepairOptions::default(), UNIX_EPOCH - Duration::from_secs(1)).unwrap(), 1);
    }

    #[test]
    fn no_clock_or_floor_yields_a_term_that_empty_nodes_reject() {
        for term in [first(0, 1 << 35), first(FIRST_TERM_MAX - 1, 0)] {
            assert!(Message::<U64>::new(term.unwrap() + 100_000_000, Body::TimeoutNow).check(0).is_ok());
        }
        for floor in [FIRST_TERM_MAX, Term::MAX] {
            assert_matches!(first(floor, 0), Err(RepairError::TermTooHigh { .. }));
        }
    }
}

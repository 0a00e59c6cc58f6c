//! Notices that a snapshot install has replaced the log, as it does if the snapshot is a copy of a database
//! that also holds the sender's log and vote.
//!
//! A log storage is loaded only once, so this check cannot read the hard state. It reads entries instead, and
//! compares them with what the node has written. Two empty logs look alike, but then only the hard state is
//! lost, and the writer saves that again after each install.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use crate::runtime::BoxFuture;
use crate::types::{Index, LogId, Term, TypeConfig};

use super::catch_up::CatchUp;

pub(super) type Check = BoxFuture<'static, io::Result<()>>;

/// The entries that a log should have.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    purged: Index,
    last: Index,
    /// Unknown after a truncation.
    last_term: Option<Term>,
}

impl Extent {
    pub(super) fn new(purged: LogId, last: LogId) -> Self {
        Self { purged: purged.index, last: last.index, last_term: Some(last.term) }
    }

    pub(super) fn append(&mut self, last: LogId) {
        self.last = last.index;
        self.last_term = Some(last.term);
    }

    pub(super) fn truncate(&mut self, from: Index) {
        self.last = self.last.min(from - 1);
        self.last_term = None;
    }

    pub(super) fn purge(&mut self, upto: Index) {
        self.purged = upto;
        self.last = self.last.max(upto);
    }

    /// How the entry that was `found` at `index` differs from the expected one.
    fn difference(self, index: Index, found: Option<LogId>) -> Option<String> {
        let Some(found) = found else {
            return (index <= self.last).then(|| format!("entry {index} is gone"));
        };
        let has_other_term = index == self.last && self.last_term.is_some_and(|term| term != found.term);
        (self.last < index || has_other_term).then(|| format!("this node never wrote its entry {found}"))
    }
}

/// Exists while a snapshot is installed.
pub(crate) struct LogCheck<C: TypeConfig> {
    pub(crate) reader: Arc<dyn CatchUp<C>>,
    /// The snapshot's last entry. The sender's log had that or the next one, unless it was empty.
    pub(crate) snapshot: Index,
}

impl<C: TypeConfig> LogCheck<C> {
    /// Fails if the log does not have `extent`. No write may be in flight while the future runs.
    pub(super) fn check(&self, extent: Extent) -> Check {
        let reader = self.reader.clone();
        let indexes = BTreeSet::from([extent.last, extent.last + 1, self.snapshot, self.snapshot + 1]);
        Box::pin(async move {
            for &index in indexes.range(extent.purged + 1..) {
                // An unreadable entry proves nothing, and the snapshot may be about to replace it.
                let Ok(found) = reader.log_id_at(index).await else { continue };
                if let Some(difference) = extent.difference(index, found) {
                    return Err(io::Error::other(format!(
                        "install_snapshot has replaced the log, and probably the vote: {difference}. If the log and \
                         the state share a database, an install must leave the log's entries and hard state \
                         untouched. Correct the program, then replace this node, with empty stores"
                    )));
                }
            }
            Ok(())
        })
    }
}

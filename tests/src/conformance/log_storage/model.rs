//! The reference model that log storages are compared with.

use std::fmt;
use std::ops::Range;

use openconsensus::{Entries, HardState, Index, LogId, LogState, TypeConfig};

use crate::conformance::fields::ensure_same;
use crate::conformance::verdict::{CheckError, describe};

/// The contents of a correct log storage.
#[derive(Clone, Debug)]
pub(super) struct Model<C: TypeConfig> {
    pub(super) hard_state: HardState<C>,
    /// The highest commit hint passed to `append`.
    pub(super) hint: Index,
    pub(super) purged: LogId,
    pub(super) entries: Entries<C>,
}

/// One write call of `RaftLogStorage`.
#[derive(Clone)]
pub(super) enum Write<C: TypeConfig> {
    HardState(HardState<C>),
    Append(Entries<C>, Index),
    Truncate(Index),
    Purge(LogId),
}

impl<C: TypeConfig> fmt::Display for Write<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HardState(state) => write!(f, "saving {state:?}"),
            Self::Append(entries, commit) => {
                write!(f, "appending {} with commit {commit}", describe(entries))
            }
            Self::Truncate(from) => write!(f, "truncating from {from}"),
            Self::Purge(upto) => write!(f, "purging up to {upto}"),
        }
    }
}

impl<C: TypeConfig> Default for Model<C> {
    fn default() -> Self {
        Self { hard_state: HardState::default(), hint: 0, purged: LogId::ZERO, entries: Entries::empty() }
    }
}

impl<C: TypeConfig> Model<C> {
    pub(super) fn last(&self) -> LogId {
        self.entries.last().unwrap_or(self.purged)
    }

    /// The log id at `index`, if that entry is stored or is the last purged one.
    pub(super) fn log_id(&self, index: Index) -> Option<LogId> {
        if index == self.purged.index {
            return Some(self.purged);
        }
        self.entries.at(index).map(|entry| entry.log_id)
    }

    /// The result that a reader must return.
    pub(super) fn read(&self, range: Range<Index>, bytes_max: u64) -> Entries<C> {
        if self.entries.at(range.start).is_none() {
            return Entries::empty();
        }
        self.entries.slice(range).limit_bytes(bytes_max)
    }

    pub(super) fn apply(&mut self, write: &Write<C>) {
        match write {
            Write::HardState(state) => self.hard_state = *state,
            Write::Append(entries, commit) => {
                self.entries = Entries::concat([self.entries.clone(), entries.clone()]);
                self.hint = self.hint.max(*commit);
            }
            Write::Truncate(from) => self.entries = self.entries.slice(0..*from),
            Write::Purge(upto) => {
                self.entries = self.entries.slice(upto.index + 1..Index::MAX);
                self.purged = *upto;
            }
        }
    }

    /// The states that a crash during `write` may leave: the complete write first, then no write, then each
    /// prefix of an append.
    pub(super) fn crash_states(&self, write: &Write<C>) -> Vec<Self> {
        let mut after = self.clone();
        after.apply(write);
        let mut allowed = vec![after, self.clone()];
        if let Write::Append(entries, commit) = write {
            for end in entries.range().skip(1) {
                let mut between = self.clone();
                between.apply(&Write::Append(entries.slice(0..end), *commit));
                allowed.push(between);
            }
        }
        allowed
    }

    /// Fails unless a store with these contents may return `state` from `load`.
    pub(super) fn check_state(&self, what: &str, state: &LogState<C>) -> Result<(), CheckError> {
        // Any commit index from the saved one to the highest hint is correct.
        let saved = self.hard_state;
        let commit = state.hard_state.commit.clamp(saved.commit, saved.commit.max(self.hint));
        let hard_state = HardState { commit, ..saved };
        ensure_same(what, state, &LogState { hard_state, purged: self.purged, last: self.last() })
    }
}

//! `Scope`: where in a database the tables and records of one state are.

use std::borrow::Cow;

use openconsensus::GroupId;

const STAGED: &str = "openconsensus.staged-";

/// The prefix of the table names and record keys of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The database has only this state.
    Whole,
    Group(GroupId),
    /// Tables that will replace those of a state once they are complete.
    Staged(u64),
}

impl Scope {
    /// The stored name of a table or record.
    pub(crate) fn name(self, name: &str) -> Cow<'_, str> {
        match self {
            Self::Whole => name.into(),
            Self::Group(group) => format!("{group}/{name}").into(),
            Self::Staged(number) => format!("{STAGED}{number}/{name}").into(),
        }
    }

    pub(crate) fn is_staged(stored_name: &str) -> bool {
        stored_name.starts_with(STAGED)
    }
}

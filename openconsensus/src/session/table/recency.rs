//! The order in which sessions are evicted: by the timestamp of their latest write, and then by id.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::types::{LogTime, SessionId};

use super::SessionMap;

/// Lists each session once, under a time that is at most its last use. A write leaves the list alone: only
/// the search for the oldest session corrects it.
#[derive(Clone, Debug, Default)]
pub(super) struct Recency(BinaryHeap<Reverse<(LogTime, SessionId)>>);

impl Recency {
    pub(super) fn list(&mut self, listed: LogTime, id: SessionId) {
        self.0.push(Reverse((listed, id)));
    }

    /// No session was last used before this time.
    #[inline]
    pub(super) fn earliest(&self) -> Option<LogTime> {
        self.0.peek().map(|Reverse((listed, _))| *listed)
    }

    /// Takes the first session off the list, if it is the least recently used one. Otherwise corrects its
    /// place.
    pub(super) fn take_first<R>(&mut self, sessions: &SessionMap<R>) -> Option<SessionId> {
        let Reverse((listed, id)) = self.0.pop()?;
        let last_used = sessions.get(&id)?.last_used;
        if listed == last_used {
            return Some(id);
        }
        self.list(last_used, id);
        None
    }
}

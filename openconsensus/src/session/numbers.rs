//! `SessionNumbers`: the client side of a session.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::table::OPEN_WRITES_MAX;
use crate::types::{SessionId, SessionWrite};

/// The client side of a session, which assigns sequence numbers.
///
/// ```
/// use openconsensus::{SessionId, SessionNumbers};
///
/// let numbers = SessionNumbers::new(SessionId { after: 500, random: 0x1234 });
/// let write = numbers.begin();
/// // Send the command together with `write.name()`, and retry until there is a response.
/// assert_eq!(write.name().number, 1);
/// // The response has arrived, or is no longer needed.
/// drop(write);
/// assert_eq!(numbers.begin().name().number, 2);
/// ```
#[derive(Debug)]
pub struct SessionNumbers {
    session: SessionId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    open: BTreeSet<u64>,
}

/// An open write. Dropping it lets the cluster discard the response.
#[derive(Debug)]
pub struct NumberedWrite<'a> {
    numbers: &'a SessionNumbers,
    number: u64,
}

impl SessionNumbers {
    /// Starts a session. The id must be unused.
    pub fn new(session: SessionId) -> Self {
        Self { session, state: Mutex::default() }
    }

    /// The session id.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Whether the session has capacity for more writes; if not, start another. False once half of
    /// [`Sessions::OPEN_WRITES_MAX`](crate::Sessions::OPEN_WRITES_MAX) writes have started since the oldest open one.
    pub fn has_room(&self) -> bool {
        let state = self.lock();
        let oldest = state.open.first().copied().unwrap_or(state.last);
        state.last - oldest < OPEN_WRITES_MAX as u64 / 2
    }

    /// Begins the next write.
    pub fn begin(&self) -> NumberedWrite<'_> {
        let mut state = self.lock();
        state.last += 1;
        let number = state.last;
        state.open.insert(number);
        NumberedWrite { numbers: self, number }
    }

    /// Ignores poisoning, because no panic can leave the state inconsistent.
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NumberedWrite<'_> {
    /// The id to send with the command. Call it for each attempt, so that the cluster can discard old responses sooner.
    pub fn name(&self) -> SessionWrite {
        let oldest_open = self.numbers.lock().open.first().copied().unwrap_or(self.number);
        SessionWrite { session: self.numbers.session, number: self.number, oldest_open }
    }
}

impl Drop for NumberedWrite<'_> {
    fn drop(&mut self) {
        self.numbers.lock().open.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_open_advances_only_past_finished_writes() {
        let numbers = SessionNumbers::new(SessionId { after: 7, random: 1 });
        let [first, second, third] = [numbers.begin(), numbers.begin(), numbers.begin()];
        let names = |write: &NumberedWrite<'_>| (write.name().number, write.name().oldest_open);
        assert_eq!(names(&third), (3, 1));
        drop(second);
        assert_eq!(names(&third), (3, 1), "the first one is still open");
        drop(first);
        assert_eq!(names(&third), (3, 3));
    }

    #[test]
    fn hung_write_limits_session_to_half_its_capacity() {
        let numbers = SessionNumbers::new(SessionId::default());
        let hanging = numbers.begin();
        let others = std::iter::repeat_with(|| numbers.has_room()).take_while(|has_room| *has_room);
        assert_eq!(others.map(|_| drop(numbers.begin())).count(), OPEN_WRITES_MAX / 2);
        drop(hanging);
        assert!(numbers.has_room());
    }
}

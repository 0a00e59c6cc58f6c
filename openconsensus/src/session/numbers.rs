//! `SessionNumbers`: the client side of a session.

use std::collections::VecDeque;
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
    /// In ascending order. Writes usually end in that order too.
    open: VecDeque<u64>,
}

impl State {
    #[inline]
    fn has_room(&self) -> bool {
        self.open.front().is_none_or(|oldest| self.last - oldest < OPEN_WRITES_MAX as u64 / 2)
    }

    #[inline]
    fn begin(&mut self) -> u64 {
        self.last += 1;
        self.open.push_back(self.last);
        self.last
    }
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
    /// [`Sessions::OPEN_WRITES_MAX`](crate::Sessions::OPEN_WRITES_MAX) writes have started since the oldest
    /// open one.
    pub fn has_room(&self) -> bool {
        self.lock().has_room()
    }

    /// Begins the next write.
    pub fn begin(&self) -> NumberedWrite<'_> {
        NumberedWrite { numbers: self, number: self.lock().begin() }
    }

    /// Begins the next write if the session [has room](Self::has_room). Also returns its name for the first
    /// attempt.
    #[inline]
    pub(crate) fn try_begin(&self) -> Option<(NumberedWrite<'_>, SessionWrite)> {
        let mut state = self.lock();
        let number = state.has_room().then(|| state.begin())?;
        let name = SessionWrite { session: self.session, number, oldest_open: state.open[0] };
        Some((NumberedWrite { numbers: self, number }, name))
    }

    /// Ignores poisoning, because no panic can leave the state inconsistent.
    #[inline]
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NumberedWrite<'_> {
    /// The id to send with the command. Call it for each attempt, so that the cluster can discard old
    /// responses sooner.
    pub fn name(&self) -> SessionWrite {
        let oldest_open = self.numbers.lock().open.front().copied().unwrap_or(self.number);
        SessionWrite { session: self.numbers.session, number: self.number, oldest_open }
    }
}

impl Drop for NumberedWrite<'_> {
    #[inline]
    fn drop(&mut self) {
        let open = &mut self.numbers.lock().open;
        if open.front() == Some(&self.number) {
            open.pop_front();
        } else if let Ok(at) = open.binary_search(&self.number) {
            open.remove(at);
        }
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

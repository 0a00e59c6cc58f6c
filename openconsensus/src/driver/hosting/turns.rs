//! `Turns`: divides an amount of something among the groups of a host, which take turns once it is used up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::task::Waker;

/// The state of one user.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// What it still uses of its earlier grants.
    pub(crate) held: u64,
    pub(crate) wanted: u64,
    /// It goes before the users that are not urgent. That may change while it waits.
    pub(crate) is_urgent: bool,
    /// For it, the total is that much higher or lower, but at least 1. Users with a higher margin go first.
    pub(crate) margin: i8,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) total: u64,
    /// The most that one user gets while others wait.
    pub(crate) turn: u64,
}

/// A place in the queue: the margin, whether it can wait, and a number that counts up.
type Ticket = (Reverse<i8>, bool, u64);

struct User {
    /// Includes `granted`.
    held: u64,
    /// What it has yet to learn of.
    granted: u64,
    wanted: u64,
    ticket: Option<Ticket>,
    waker: Waker,
}

/// Invariant: `used` is the sum of what the users hold, and `queue` has exactly their tickets.
pub(crate) struct Turns<K> {
    used: u64,
    users: BTreeMap<K, User>,
    queue: BTreeMap<Ticket, K>,
    tickets: u64,
}

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self { used: 0, users: BTreeMap::new(), queue: BTreeMap::new(), tickets: 0 }
    }
}

impl<K: Copy + Ord> Turns<K> {
    pub(crate) fn is_unused(&self) -> bool {
        self.users.is_empty()
    }

    /// Records the demand of `key`, and returns what it is granted besides. If that is nothing, `waker` says when to call again.
    /// The default demand ends its use.
    pub(crate) fn update(&mut self, key: K, demand: Demand, limits: Limits, waker: &Waker) -> u64 {
        let new = || User { held: 0, granted: 0, wanted: 0, ticket: None, waker: waker.clone() };
        let user = self.users.entry(key).or_insert_with(new);
        user.granted = user.granted.min(demand.wanted);
        self.used = self.used - user.held + demand.held + user.granted;
        (user.held, user.wanted) = (demand.held + user.granted, demand.wanted);
        let earlier = user.ticket.take().inspect(|ticket| _ = self.queue.remove(ticket));
        if 0 < user.wanted && user.granted == 0 {
            self.tickets += 1;
            let ticket = (
                Reverse(demand.margin),
                !demand.is_urgent,
                earlier.map_or(self.tickets, |(.., number)| number),
            );
            self.queue.insert(*user.ticket.insert(ticket), key);
        }
        self.grant(key, limits);
        let user = self.users.get_mut(&key).expect("it was added above");
        let granted = std::mem::take(&mut user.granted);
        if user.held == 0 && user.ticket.is_none() {
            self.users.remove(&key);
        }
        granted
    }

    fn grant(&mut self, caller: K, limits: Limits) {
        while let Some(first) = self.queue.first_entry()
            && let (Reverse(margin), ..) = *first.key()
            && self.used < limits.total.saturating_add_signed(margin.into()).max(limits.total.min(1))
        {
            let key = first.remove();
            let user = self.users.get_mut(&key).expect("each ticket has a user");
            let free = if self.queue.is_empty() { limits.total.saturating_sub(self.used) } else { 0 };
            user.granted = user.wanted.min(free.max(limits.turn));
            (user.held, user.ticket) = (user.held + user.granted, None);
            self.used += user.granted;
            if key != caller {
                user.waker.wake_by_ref();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(turns: &mut Turns<char>, key: char, held: u64, wanted: u64) -> u64 {
        let demand = Demand { held, wanted, is_urgent: key.is_uppercase(), margin: 0 };
        turns.update(key.to_ascii_lowercase(), demand, Limits { total: 4, turn: 1 }, Waker::noop())
    }

    #[test]
    fn lone_user_gets_all_and_several_take_turns() {
        let turns = &mut Turns::default();
        assert_eq!(update(turns, 'a', 0, 9), 4);
        assert_eq!([update(turns, 'b', 0, 9), update(turns, 'c', 0, 9)], [0, 0]);
        assert_eq!(update(turns, 'a', 2, 5), 0, "it waits behind the others");
        assert_eq!([update(turns, 'b', 0, 9), update(turns, 'c', 0, 9)], [1, 1]);
        assert_eq!([update(turns, 'b', 0, 8), update(turns, 'a', 2, 5)], [0, 1]);
    }

    #[test]
    fn user_that_becomes_urgent_goes_first_and_one_that_leaves_frees_its_grant() {
        let turns = &mut Turns::default();
        assert_eq!(['a', 'b', 'c', 'C'].map(|key| update(turns, key, 0, 9)), [4, 0, 0, 0]);
        update(turns, 'a', 3, 0);
        assert_eq!(update(turns, 'b', 0, 9), 0);
        assert_eq!([update(turns, 'c', 0, 0), update(turns, 'b', 0, 9)], [0, 1]);
        assert_eq!([update(turns, 'a', 0, 0), update(turns, 'b', 0, 0)], [0, 0]);
        assert!(turns.is_unused() && turns.used == 0);
    }
}

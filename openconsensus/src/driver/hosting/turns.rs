//! `Turns`: a fair queue for a limited resource of a host, such as snapshot builds or the bytes in flight to
//! a peer.
//!
//! If a thousand groups need the resource at once, one with a long backlog must not keep the others waiting.
//! So a lone user gets all that it wants, up to the total, but while others wait each gets one *turn* and
//! queues again.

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
    pub(crate) class: Class,
}

/// How much of the total a user may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// It goes first, and may exceed the total by one unit.
    Critical,
    #[default]
    Ordinary,
    /// It holds its grant for long. Such users together leave one unit to the others.
    Long,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) total: u64,
    /// The most that one user gets while others wait.
    pub(crate) turn: u64,
}

/// A place in the queue: the class, whether it can wait, and a number that counts up.
type Ticket = (Class, bool, u64);

struct User {
    /// Includes `granted`.
    held: u64,
    /// Granted, but not yet returned by `update`.
    granted: u64,
    wanted: u64,
    is_long: bool,
    ticket: Option<Ticket>,
    waker: Waker,
}

/// Invariant: `used` is the sum of what the users hold, and `queue` has exactly their tickets.
pub(crate) struct Turns<K> {
    used: u64,
    /// The part of `used` that users of [`Class::Long`] hold.
    used_long: u64,
    users: BTreeMap<K, User>,
    queue: BTreeMap<Ticket, K>,
    tickets: u64,
}

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self { used: 0, used_long: 0, users: BTreeMap::new(), queue: BTreeMap::new(), tickets: 0 }
    }
}

impl<K: Copy + Ord> Turns<K> {
    pub(crate) fn is_unused(&self) -> bool {
        self.users.is_empty()
    }

    /// Records the demand of `key`, and returns what it is granted besides. If that is nothing, `waker` says
    /// when to call again. The default demand ends its use.
    pub(crate) fn update(&mut self, key: K, demand: Demand, limits: Limits, waker: &Waker) -> u64 {
        let new =
            || User { held: 0, granted: 0, wanted: 0, is_long: false, ticket: None, waker: waker.clone() };
        let user = self.users.entry(key).or_insert_with(new);
        user.granted = user.granted.min(demand.wanted);
        self.used = self.used - user.held + demand.held + user.granted;
        self.used_long -= if user.is_long { user.held } else { 0 };
        (user.held, user.wanted) = (demand.held + user.granted, demand.wanted);
        user.is_long = demand.class == Class::Long;
        self.used_long += if user.is_long { user.held } else { 0 };
        let earlier = user.ticket.take().inspect(|ticket| _ = self.queue.remove(ticket));
        if 0 < user.wanted && user.granted == 0 {
            self.tickets += 1;
            let ticket =
                (demand.class, !demand.is_urgent, earlier.map_or(self.tickets, |(.., number)| number));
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

    /// The first ticket whose class has room.
    fn next_ticket(&self, total: u64) -> Option<Ticket> {
        let has_room = |(class, ..): &Ticket| match class {
            Class::Critical => self.used <= total,
            Class::Ordinary => self.used < total,
            Class::Long => self.used < total && self.used_long + 1 < total.max(2),
        };
        let firsts = self.queue.iter().take(1).chain(self.queue.range((Class::Long, false, 0)..).take(1));
        firsts
            .map(|(ticket, _)| *ticket)
            .filter(has_room)
            .min_by_key(|(class, can_wait, number)| (*class != Class::Critical, *can_wait, *number))
    }

    fn grant(&mut self, caller: K, limits: Limits) {
        while let Some(key) = self.next_ticket(limits.total).and_then(|ticket| self.queue.remove(&ticket)) {
            let user = self.users.get_mut(&key).expect("each ticket has a user");
            let free = if self.queue.is_empty() { limits.total.saturating_sub(self.used) } else { 0 };
            user.granted = user.wanted.min(free.max(limits.turn));
            (user.held, user.ticket) = (user.held + user.granted, None);
            self.used += user.granted;
            self.used_long += if user.is_long { user.granted } else { 0 };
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
        let demand = Demand { held, wanted, is_urgent: key.is_uppercase(), class: Class::Ordinary };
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
    fn long_users_leave_a_turn_but_are_not_overtaken_for_ever() {
        let mut turns = Turns::default();
        let mut update = |key: char, held, wanted| {
            let class = if key.is_uppercase() { Class::Long } else { Class::Ordinary };
            let demand = Demand { held, wanted, is_urgent: false, class };
            turns.update(key, demand, Limits { total: 2, turn: 1 }, Waker::noop())
        };
        assert_eq!(['a', 'b', 'A', 'B', 'c', 'd'].map(|key| update(key, 0, 1)), [1, 1, 0, 0, 0, 0]);
        update('a', 0, 0);
        assert_eq!([update('c', 0, 1), update('A', 0, 1)], [0, 1]);
        update('b', 0, 0);
        assert_eq!([update('B', 0, 1), update('c', 0, 1)], [0, 1]);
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

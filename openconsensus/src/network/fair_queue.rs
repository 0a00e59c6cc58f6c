//! `FairQueue`: the messages that wait for one connection, in an order that lets no group delay the others.
//!
//! A short queue is first in, first out. In a longer one the groups take turns by deficit round robin, so
//! each gets the same share of the bytes, and a small message passes the backlog of other groups. The
//! messages of one group keep their order.

use std::collections::{BTreeMap, VecDeque};

use crate::message::Message;
use crate::types::{GroupId, TypeConfig};

/// Up to this size the order does not matter: at 1 Gbit/s it takes 2 ms.
const SHORT_BYTES_MAX: u64 = 256 << 10;

/// What a group may send per turn. It saves up for a larger message.
const TURN_BYTES: u64 = 64 << 10;

/// An empty queue keeps the capacity for this many messages, so that a burst does not pin memory.
const KEPT_MESSAGES_MAX: usize = 1024;

/// The outgoing messages for one connection. Sizes are those of [`Message::size_bytes`].
#[derive(Debug)]
pub struct FairQueue<C: TypeConfig> {
    /// The messages whose order is decided, with their sizes. Empty only if `backlogs` is.
    ready: VecDeque<(Message<C>, u64)>,
    /// The later messages. None of these is empty.
    backlogs: BTreeMap<GroupId, Backlog<C>>,
    /// The keys of `backlogs`. It is the turn of the first.
    turns: VecDeque<GroupId>,
    /// The group that had the largest backlog at the latest push.
    largest: GroupId,
    messages: usize,
    bytes: u64,
}

#[derive(Debug)]
struct Backlog<C: TypeConfig> {
    messages: VecDeque<(Message<C>, u64)>,
    bytes: u64,
    /// How many bytes it may still send in its turn.
    credit: u64,
}

impl<C: TypeConfig> Default for FairQueue<C> {
    fn default() -> Self {
        let (ready, backlogs, turns) = Default::default();
        Self { ready, backlogs, turns, largest: 0, messages: 0, bytes: 0 }
    }
}

impl<C: TypeConfig> FairQueue<C> {
    /// The number of messages.
    pub fn len(&self) -> usize {
        self.messages
    }

    /// Whether it has no messages.
    pub fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// The size of all messages.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The size of the next message.
    pub fn next_bytes(&self) -> Option<u64> {
        self.ready.front().map(|(_, bytes)| *bytes)
    }

    /// Queues `message` after the others of its group.
    #[inline]
    pub fn push(&mut self, message: Message<C>) {
        let bytes = message.size_bytes();
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes);
        if self.ready.is_empty() || self.bytes <= SHORT_BYTES_MAX && self.turns.is_empty() {
            self.ready.push_back((message, bytes));
        } else {
            self.push_to_backlog(message, bytes);
        }
    }

    fn push_to_backlog(&mut self, message: Message<C>, bytes: u64) {
        let (group, largest_bytes) = (message.recipient.group, self.backlog_bytes(self.largest));
        let backlog = self.backlogs.entry(group).or_insert_with(|| {
            self.turns.push_back(group);
            Backlog { messages: VecDeque::with_capacity(1), bytes: 0, credit: TURN_BYTES }
        });
        backlog.messages.push_back((message, bytes));
        backlog.bytes += bytes;
        if largest_bytes < backlog.bytes {
            self.largest = group;
        }
    }

    fn backlog_bytes(&self, group: GroupId) -> u64 {
        self.backlogs.get(&group).map_or(0, |backlog| backlog.bytes)
    }

    /// Puts `message` before all others.
    pub(crate) fn push_front(&mut self, message: Message<C>) {
        let bytes = message.size_bytes();
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes);
        self.ready.push_front((message, bytes));
    }

    /// Makes room for `message` in a full queue: drops the newest message of a group that has queued more
    /// than its own group would. Returns whether there was one.
    pub fn drop_for(&mut self, message: &Message<C>) -> bool {
        let own_bytes = self.backlog_bytes(message.recipient.group) + message.size_bytes();
        let largest = self.backlogs.get_mut(&self.largest);
        let Some(largest) = largest.filter(|it| own_bytes < it.bytes && 1 < it.messages.len()) else {
            return false;
        };
        let bytes = largest.messages.pop_back().map_or(0, |(_, bytes)| bytes);
        largest.bytes -= bytes;
        (self.messages, self.bytes) = (self.messages - 1, self.bytes - bytes);
        true
    }

    /// Takes the next message.
    #[inline]
    pub fn pop(&mut self) -> Option<Message<C>> {
        let (message, bytes) = self.ready.pop_front()?;
        (self.messages, self.bytes) = (self.messages - 1, self.bytes - bytes);
        if self.ready.is_empty() {
            self.choose_next();
        }
        Some(message)
    }

    /// Takes the next messages that fit into `bytes_max`, and at least one.
    pub fn take(&mut self, bytes_max: u64) -> Vec<Message<C>> {
        if self.bytes <= bytes_max && self.turns.is_empty() {
            (self.messages, self.bytes) = (0, 0);
            let taken = self.ready.drain(..).map(|(message, _)| message).collect();
            self.ready.shrink_to(KEPT_MESSAGES_MAX);
            return taken;
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.next_bytes()
            && (taken.is_empty() || bytes + next <= bytes_max)
        {
            bytes += next;
            taken.extend(self.pop());
        }
        taken
    }

    /// Moves a message from the backlog whose turn it is to `ready`.
    fn choose_next(&mut self) {
        while let Some(group) = self.turns.front().copied() {
            let backlog = self.backlogs.get_mut(&group).expect("each turn has a backlog");
            let (_, bytes) = backlog.messages[0];
            if backlog.credit < bytes && 1 < self.turns.len() {
                backlog.credit += TURN_BYTES;
                self.turns.rotate_left(1);
                continue;
            }
            (backlog.credit, backlog.bytes) = (backlog.credit.saturating_sub(bytes), backlog.bytes - bytes);
            self.ready.extend(backlog.messages.pop_front());
            if backlog.messages.is_empty() {
                self.backlogs.remove(&group);
                self.turns.pop_front();
            }
            return;
        }
    }

    /// Drops the messages that `keeps` rejects.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&Message<C>) -> bool) {
        std::mem::take(self).take(u64::MAX).into_iter().filter(keeps).for_each(|message| self.push(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Body;
    use crate::testing::U64;
    use crate::types::{Entry, LogId, Payload};

    /// An append of about `kib` KiB, whose term numbers it.
    fn append(group: GroupId, number: u64, kib: u64) -> Message<U64> {
        let entry = |index| Entry::new(LogId::new(1, index), Payload::Command(0));
        let entries = Vec::from_iter((1..=(kib << 10) / entry(1).size_bytes()).map(entry)).into();
        let mut message = Message::new(number, Body::Append { prev: LogId::ZERO, entries, commit: 0 });
        message.recipient.group = group;
        message
    }

    fn order(messages: &[Message<U64>]) -> Vec<(GroupId, u64)> {
        messages.iter().map(|message| (message.recipient.group, message.term)).collect()
    }

    #[test]
    fn short_queue_keeps_the_order_of_arrival() {
        let mut queue = FairQueue::default();
        [(2, 1), (1, 2), (2, 3)].into_iter().for_each(|(group, number)| queue.push(append(group, number, 9)));
        assert_eq!(order(&queue.take(u64::MAX)), [(2, 1), (1, 2), (2, 3)]);
        assert_eq!((queue.len(), queue.bytes(), queue.next_bytes()), (0, 0, None));
    }

    #[test]
    fn small_message_passes_the_backlog_of_another_group() {
        let mut queue = FairQueue::default();
        (1..=4).for_each(|number| queue.push(append(1, number, 300)));
        queue.push(append(2, 1, 1));
        assert_eq!(order(&queue.take(u64::MAX)), [(1, 1), (2, 1), (1, 2), (1, 3), (1, 4)]);
    }

    #[test]
    fn groups_get_equal_bytes_whatever_the_size_of_their_messages() {
        let mut queue = FairQueue::default();
        (0..20).for_each(|number| queue.push(append(1, number, 200)));
        (0..400).for_each(|number| queue.push(append(2, number, 10)));
        let taken = queue.take(4000 << 10);
        for (group, kib) in [(1, 200), (2, 10)] {
            let numbers = Vec::from_iter(order(&taken).into_iter().filter(|it| it.0 == group).map(|it| it.1));
            assert!(numbers.iter().copied().eq(0..numbers.len() as u64), "group {group}: {numbers:?}");
            assert!((numbers.len() * kib).abs_diff(2000) <= 300, "group {group}: {}", numbers.len());
        }
    }

    #[test]
    fn only_a_group_with_a_larger_backlog_makes_room() {
        let mut queue = FairQueue::default();
        (1..=4).for_each(|number| queue.push(append(1, number, 300)));
        assert!(!queue.drop_for(&append(1, 5, 1)));
        assert!(queue.drop_for(&append(2, 1, 1)));
        queue.retain(|message| message.term != 2);
        assert_eq!(queue.bytes(), 2 * append(1, 1, 300).size_bytes());
        assert_eq!(order(&queue.take(u64::MAX)), [(1, 1), (1, 3)]);
    }
}

//! The planner's queue of scheduled work, ordered by simulated time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::event::EventKind;
use super::messages::Sent;

/// Scheduled work. The planner turns it into an event when it is due.
#[derive(Clone, Copy, Debug)]
pub(super) enum Due {
    Deliver(Sent),
    /// Delivers a message and leaves a duplicate in flight.
    FirstCopy(Sent),
    Loss(Sent),
    Timer(u64),
    Disk(u64),
    Machine(u64),
    Building(u64),
    Installing(u64),
    Reading(u64),
    Sending(u64),
    Effects(u64),
    Restart(u64),
    /// Crashes or partitions the node, if it is still the leader.
    FailLeader(u64),
    Heal(u64, u64),
    /// An event that was chosen in advance.
    Planned(EventKind),
    /// Bootstraps the cluster, unless that has been done.
    Bootstrap,
    /// Starts an election that a leader with a lease cannot see.
    HiddenElection,
    /// Wipes or swaps the store of a node.
    StoreLoss,
    /// Removes the members that have lost their stores.
    Replacement,
    /// Sets one wall clock, or all.
    WallClocks,
    Client,
    Admin,
    Fault,
    Load,
}

/// A priority queue of [`Due`] items. A crash cancels the work that is scheduled for that node.
#[derive(Debug)]
pub(super) struct Agenda {
    /// The time, a sequence number that breaks ties, and the slot in `dues`.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// Each item, with the incarnation of its node at the time it was scheduled.
    dues: Vec<(Due, u32)>,
    /// The unused slots of `dues`.
    free: Vec<usize>,
    order: u64,
    /// The current incarnation of each node.
    incarnations: Vec<u32>,
}

impl Agenda {
    pub(super) fn new(ids: usize) -> Self {
        Self {
            queue: BinaryHeap::new(),
            dues: Vec::new(),
            free: Vec::new(),
            order: 0,
            incarnations: vec![0; ids],
        }
    }

    pub(super) fn push(&mut self, at_us: u64, due: Due) {
        let incarnation = due.node().map_or(0, |node| self.incarnations[node as usize]);
        self.order += 1;
        let slot = match self.free.pop() {
            Some(slot) => {
                self.dues[slot] = (due, incarnation);
                slot
            }
            None => {
                self.dues.push((due, incarnation));
                self.dues.len() - 1
            }
        };
        self.queue.push(Reverse((at_us, self.order, slot)));
    }

    /// Returns the earliest item that has not been cancelled.
    pub(super) fn pop(&mut self) -> (u64, Due) {
        loop {
            let Reverse((at_us, _, slot)) = self.queue.pop().expect("a timer is always scheduled");
            let (due, incarnation) = self.dues[slot];
            self.free.push(slot);
            if due.node().is_none_or(|node| self.incarnations[node as usize] == incarnation) {
                return (at_us, due);
            }
        }
    }

    /// Cancels the work of a node that has crashed.
    pub(super) fn cancel(&mut self, node: u64) {
        self.incarnations[node as usize] += 1;
    }
}

impl Due {
    /// The node that must be running, not paused, for this item to happen.
    pub(super) fn acts_on(self) -> Option<u64> {
        match self {
            Self::Deliver(sent) | Self::FirstCopy(sent) => Some(sent.to),
            due => due.node(),
        }
    }

    /// The node whose crash cancels this item.
    pub(super) fn node(self) -> Option<u64> {
        match self {
            Self::Timer(node)
            | Self::Disk(node)
            | Self::Machine(node)
            | Self::Building(node)
            | Self::Installing(node)
            | Self::Reading(node)
            | Self::Sending(node)
            | Self::Effects(node) => Some(node),
            Self::Deliver(_)
            | Self::FirstCopy(_)
            | Self::Loss(_)
            | Self::Restart(_)
            | Self::FailLeader(_)
            | Self::Heal(..)
            | Self::Planned(_)
            | Self::Bootstrap
            | Self::HiddenElection
            | Self::StoreLoss
            | Self::Replacement
            | Self::WallClocks
            | Self::Client
            | Self::Admin
            | Self::Fault
            | Self::Load => None,
        }
    }
}

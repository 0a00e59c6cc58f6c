//! Advances virtual time, and fires timers.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use openconsensus::engine::{Engine, Input};

use super::node::Node;
use super::{Cluster, ELECTION_TIMEOUT_MS, Letter, What};

impl Cluster {
    /// Advances to a node's next deadline, and fires only that node's timer.
    pub fn time_out(&mut self, id: u64) {
        let deadline = self.node(id).engine().next_deadline().expect("a node always has a deadline");
        self.now = self.now.max(deadline);
        self.step(id, Input::Timeout);
    }

    /// Advances time by `ms`, firing all timers and delivering messages without delay.
    pub fn run(&mut self, ms: u64) {
        self.run_but(ms, |_| false);
    }

    /// Like [`run`](Self::run), but drops the messages that satisfy `is_lost`.
    pub fn run_but(&mut self, ms: u64, is_lost: impl Fn(&Letter) -> bool) {
        let end = self.now + Duration::from_millis(ms);
        self.settle_but(&is_lost);
        for _ in 0..1_000 + 100 * ms {
            let Some((deadline, id)) = self.next_deadline().filter(|(deadline, _)| *deadline <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(deadline);
            self.tick_host(id);
            self.step(id, Input::Timeout);
            self.settle_but(&is_lost);
        }
        panic!("timers fire endlessly:\n{}", self.describe());
    }

    /// Congests the links from `leader` to `peers` until an election timeout after it has stepped down, when
    /// its own timer would expire long before theirs. The links lose appends, and carry a third of the
    /// heartbeats. Then the queued messages arrive.
    ///
    /// # Panics
    ///
    /// If the leader does not step down.
    pub fn congest(&mut self, leader: u64, peers: &[u64]) {
        const STEP_MS: u64 = 90;
        let queue = RefCell::new(VecDeque::new());
        let enqueue = |letter: &Letter| {
            let is_congested = letter.from == leader && peers.contains(&letter.to);
            queue.borrow_mut().extend((is_congested && !letter.is_append()).then(|| letter.clone()));
            is_congested
        };
        let mut since_step_down = 0;
        for _ in 0..1_000 {
            self.run_but(STEP_MS, enqueue);
            queue.borrow_mut().drain(..peers.len()).for_each(|letter| self.deliver(letter));
            since_step_down += if self.is_leader(leader) { 0 } else { STEP_MS };
            if ELECTION_TIMEOUT_MS < since_step_down {
                return queue.take().into_iter().for_each(|letter| self.deliver(letter));
            }
        }
        panic!("node {leader} still leads:\n{}", self.describe());
    }

    /// The earliest deadline, and its node.
    fn next_deadline(&self) -> Option<(Instant, u64)> {
        let deadline = |node: &Node| {
            let engine = node.engine.as_ref().and_then(Engine::next_deadline);
            let host = node.host.as_ref().map(|host| host.ticks_at);
            Some((engine.into_iter().chain(host).min()?, node.id))
        };
        self.nodes.values().filter_map(deadline).min()
    }

    /// Sends the heartbeats of a node's host, if they are due.
    fn tick_host(&mut self, id: u64) {
        let now = self.now;
        let node = self.node_mut(id);
        let Some(host) = node.host.as_mut().filter(|host| host.ticks_at <= now) else { return };
        let (others, inputs) = host.tick(now);
        let beat = host.beat();
        let envelope = |to| Letter { from: id, to, what: What::Message(beat.clone()) };
        self.in_flight.extend(others.into_iter().map(envelope));
        self.step_all(id, inputs);
    }

    /// Advances time by `ms` and then fires each node's timer once. Delivers nothing.
    pub fn run_timers(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        let alive: Vec<u64> = self.alive().collect();
        for id in alive {
            self.step(id, Input::Timeout);
        }
    }

    /// Advances time without firing timers, as if all processes were paused.
    pub fn skip(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }

    /// Runs until `is_true`, for at most `ms`.
    pub fn run_until(&mut self, ms: u64, what: &str, is_true: impl Fn(&Self) -> bool) {
        for _ in 0..ms {
            if is_true(self) {
                return;
            }
            self.run(1);
        }
        assert!(is_true(self), "still waiting for {what} after {ms} ms");
    }
}

//! Commands that advance time, with or without firing timers.

use std::time::{Duration, Instant};

use openconsensus::engine::Input;

use crate::engines::ELECTION_TIMEOUT_MS;

use super::interpreter::{Interpreter, Sent};
use super::network::Except;
use super::words::{Result, Words, invalid};

/// More timers than this in one command indicate an endless loop.
const TIMERS_MAX: usize = 20_000;

impl Interpreter {
    /// Advances to a node's next deadline, and fires only that node's timer.
    pub(super) fn timeout(&mut self, words: &mut Words<'_>) -> Result<()> {
        let id = self.running(words)?;
        if self.cluster.node(id).engine().next_deadline().is_none() {
            return invalid(format!("node {id} has no timer"), "a node whose disk has failed has no timers");
        }
        self.cluster.time_out(id);
        Ok(())
    }

    /// Advances time and fires timers, but delivers nothing.
    pub(super) fn tick(&mut self, words: &mut Words<'_>) -> Result<()> {
        let end = self.end(words)?;
        for _ in 0..TIMERS_MAX {
            let Some((deadline, id)) = self.next_timer().filter(|(deadline, _)| *deadline <= end) else {
                self.cluster.now = self.cluster.now.max(end);
                return Ok(());
            };
            self.cluster.now = self.cluster.now.max(deadline);
            self.cluster.step(id, Input::Timeout);
        }
        invalid("timers fire endlessly", "tick for a shorter time")
    }

    /// Advances time, fires timers, and delivers messages without delay.
    pub(super) fn run(&mut self, words: &mut Words<'_>) -> Result<()> {
        let is_until_leader = words.take("until");
        let end = if is_until_leader {
            words.expect("leader")?;
            self.cluster.now + Duration::from_millis(20 * ELECTION_TIMEOUT_MS)
        } else {
            self.end(words)?
        };
        let except = Except::parse(words)?;
        for _ in 0..TIMERS_MAX {
            self.settle_but(&except)?;
            if is_until_leader && self.cluster.leader().is_some() {
                self.report(0, Sent::Silent);
                return Ok(());
            }
            let Some((deadline, id)) = self.next_timer().filter(|(deadline, _)| *deadline <= end) else {
                self.cluster.now = self.cluster.now.max(end);
                if is_until_leader {
                    self.print(0, "no leader is elected");
                }
                self.report(0, Sent::Silent);
                return Ok(());
            };
            self.cluster.now = self.cluster.now.max(deadline);
            if except.is_aloud {
                self.print(0, format!("at {} ms, a timer of {id}", self.elapsed()));
            }
            self.cluster.step(id, Input::Timeout);
            if except.is_aloud {
                self.report(2, Sent::Silent);
            }
        }
        invalid("timers fire endlessly", "run for a shorter time")
    }

    /// The earliest deadline, and its node.
    fn next_timer(&self) -> Option<(Instant, u64)> {
        let alive = self.cluster.nodes.values().filter(|node| node.is_alive());
        alive.filter_map(|node| Some((node.engine().next_deadline()?, node.id))).min()
    }

    /// Parses an end time: `30` from now, or `to 300` since the start.
    fn end(&self, words: &mut Words<'_>) -> Result<Instant> {
        if !words.take("to") {
            return Ok(self.cluster.now + Duration::from_millis(words.number("a time in ms")?));
        }
        let ms = words.number("a time in ms")?;
        if self.at(ms) < self.cluster.now {
            return invalid(
                format!("{ms} ms is in the past"),
                format!("it is {} ms since the script began", self.elapsed()),
            );
        }
        Ok(self.at(ms))
    }

    /// Advances time without firing timers.
    pub(super) fn skip(&mut self, words: &mut Words<'_>) -> Result<()> {
        let ms = words.number("a time in ms")?;
        self.cluster.skip(ms);
        self.print(0, format!("{ms} ms pass unnoticed"));
        Ok(())
    }

    pub(super) fn clock_jump(&mut self, words: &mut Words<'_>) -> Result<()> {
        let id = self.running(words)?;
        self.cluster.step(id, Input::ClockJumped);
        Ok(())
    }

    pub(super) fn time(&mut self, _words: &mut Words<'_>) -> Result<()> {
        self.print(0, format!("{} ms", self.elapsed()));
        Ok(())
    }
}

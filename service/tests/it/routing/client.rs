//! A client that drives the router in virtual time, as the real one does over gRPC.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use super::backoff::{Backoff, Retry};
use super::link::{Time, Timing};
use super::ms;
use super::policy::{Action, LinkId, Need, Outcome, Router, Waiting};
use super::world::{Handling, Socket, World};

pub(super) const TIMING: Timing =
    Timing { connect: ms(1000), attempt: ms(2000), link_age_max: Duration::MAX };

/// Makes one call after another.
pub(super) struct Caller {
    pub(super) need: Need,
    /// How long a node works on a call.
    pub(super) work: Duration,
    /// When the caller cancels it.
    pub(super) patience: Duration,
    /// The pause after it.
    pub(super) gap: Duration,
    pub(super) is_small: bool,
    /// Those that it has completed or given up on.
    pub(super) calls: Vec<Call>,
    pub(super) running: Option<(Call, Backoff)>,
    pub(super) attempt: Option<(Waiting, Stage)>,
    pub(super) paused_until: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    pub(super) started: Time,
    pub(super) ended: Time,
    pub(super) is_served: bool,
    /// How often a node has begun to work on it.
    pub(super) runs: u32,
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    Opening,
    Sent,
    /// On this node, until then.
    Running(u64, Time),
}

impl Caller {
    pub(super) fn new(need: Need) -> Self {
        let (work, patience, gap) = (ms(0), ms(60_000), ms(100));
        Self {
            need,
            work,
            patience,
            gap,
            is_small: false,
            calls: Vec::new(),
            running: None,
            attempt: None,
            paused_until: ms(0),
        }
    }
}

pub(super) struct Client {
    router: Router,
    random: Rng,
    sockets: BTreeMap<LinkId, Socket>,
    probes: BTreeSet<LinkId>,
    next_poll: Option<Time>,
    /// The node that has served last.
    node: Option<u64>,
}

impl Client {
    pub(super) fn new(endpoints: Vec<String>, random: Rng) -> Self {
        let (sockets, probes) = Default::default();
        Self { router: Router::new(endpoints, TIMING), random, sockets, probes, next_poll: None, node: None }
    }

    pub(super) fn node(&self) -> Option<u64> {
        self.node
    }

    pub(super) fn connections(&self) -> usize {
        self.sockets.len()
    }

    pub(super) fn step(&mut self, world: &mut World, callers: &mut [Caller]) {
        let now = world.now;
        for link in self.probes.clone() {
            if world.is_broken(self.sockets[&link]) {
                self.router.on_probe_failed(link);
            } else if let Some(view) = world.view(self.sockets[&link]) {
                self.router.on_probe(link, Some(view), now);
            } else {
                continue;
            }
            self.probes.remove(&link);
        }
        callers.iter_mut().for_each(|caller| self.advance(world, caller));
        if self.next_poll.take_if(|due| *due <= now).is_some() {
            self.poll(world);
        }
        self.next_poll = self.next_poll.into_iter().chain(self.router.next_poll(now)).min();
    }

    /// Ends the attempt of `caller`, if it has one.
    pub(super) fn cancel(&mut self, caller: &mut Caller, now: Time) {
        self.end_attempt(caller, Outcome::Cancelled, now);
    }

    fn end_attempt(&mut self, caller: &mut Caller, outcome: Outcome, now: Time) -> bool {
        let Some((waiting, _)) = caller.attempt.take() else { return false };
        let is_redirected = self.router.report(waiting.link, caller.need, outcome, now);
        self.router.release(waiting.link, false, now);
        is_redirected
    }

    fn poll(&mut self, world: &mut World) {
        for action in self.router.poll(world.now) {
            match action {
                Action::Probe(link, address) => {
                    self.sockets.entry(link).or_insert_with(|| world.connect(&address));
                    self.probes.insert(link);
                }
                Action::Close(link) => {
                    self.sockets.remove(&link);
                    self.probes.remove(&link);
                }
            }
        }
    }

    fn advance(&mut self, world: &mut World, caller: &mut Caller) {
        let now = world.now;
        if caller.running.as_ref().is_some_and(|(call, _)| call.started + caller.patience <= now) {
            self.cancel(caller, now);
            return end_call(caller, false, now);
        }
        if now < caller.paused_until {
            return;
        }
        caller
            .running
            .get_or_insert_with(|| (Call { started: now, ..Call::default() }, Backoff::new(ms(10), ms(100))));
        if caller.attempt.is_none() {
            let address = self.router.route().unwrap().to_owned();
            let link = self.router.acquire(&address, caller.need, now);
            if !self.router.is_open(link) {
                self.poll(world);
            }
            caller.attempt = Some((
                Waiting { link, need: Need::Any, forward: None, since: now, is_small: caller.is_small },
                Stage::Opening,
            ));
        }
        let Some(outcome) = self.outcome(world, caller) else { return };
        let is_redirected = self.end_attempt(caller, outcome.clone(), now) || outcome == Outcome::Cancelled;
        if outcome == Outcome::Served {
            return end_call(caller, true, now);
        }
        let retry = if is_redirected { Retry::Redirected } else { Retry::Rejected };
        let (_, backoff) = caller.running.as_mut().unwrap();
        caller.paused_until = now + backoff.pause(retry, self.random.f64()).unwrap_or_default();
    }

    /// Advances the attempt of `caller`, and returns its outcome once it has one.
    fn outcome(&mut self, world: &mut World, caller: &mut Caller) -> Option<Outcome> {
        let (now, (waiting, stage)) = (world.now, caller.attempt.as_mut()?);
        let socket = self.sockets[&waiting.link];
        if world.is_broken(socket) {
            return Some(Outcome::Broken);
        }
        match *stage {
            Stage::Opening if self.router.is_open(waiting.link) => {
                let forward = self.router.forward(waiting.link, now).filter(|_| caller.need == Need::Leader);
                (*waiting, *stage) = (
                    Waiting {
                        link: waiting.link,
                        need: caller.need,
                        forward,
                        since: now,
                        is_small: caller.is_small,
                    },
                    Stage::Sent,
                );
            }
            Stage::Sent => match world.handle(socket, caller.need, waiting.forward.as_deref()) {
                Handling::Run(worker) => {
                    caller.running.as_mut()?.0.runs += 1;
                    *stage = Stage::Running(worker, now + caller.work);
                }
                Handling::Respond(outcome) => return Some(outcome),
                Handling::Wait => {}
            },
            Stage::Running(worker, until) if until <= now && world.completes(socket, worker) => {
                self.node = socket.node;
                return Some(Outcome::Served);
            }
            Stage::Opening | Stage::Running(..) => {}
        }
        let should_leave = waiting.since + TIMING.tick() <= now && self.router.should_leave(waiting, now);
        should_leave.then(|| {
            self.poll(world);
            Outcome::Cancelled
        })
    }
}

fn end_call(caller: &mut Caller, is_served: bool, now: Time) {
    caller.calls.extend(caller.running.take().map(|(call, _)| Call { ended: now, is_served, ..call }));
    caller.paused_until = now + caller.gap;
}

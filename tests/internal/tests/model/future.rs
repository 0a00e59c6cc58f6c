//! Runs a state on in virtual time, with healthy links and disks between the nodes that survive.

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus::engine::ValidConfig;
use openconsensus::wire::Body;
use openconsensus_internal_tests::engines::{Host, Test};

use crate::state::State;
use crate::system::System;

/// Nodes that need more steps at one instant exchange messages without end.
const STEPS_PER_INSTANT_MAX: usize = 10_000;

/// How a node fails, permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The node's host fails with it.
    Host,
    /// The host stays alive, and keeps sending heartbeats.
    NodeAlone,
}

/// One continuation of a state.
pub(crate) struct Future<'a> {
    system: &'a System,
    pub state: State,
    /// By node, from 1.
    hosts: Vec<(Host, Option<Loss>)>,
    pub elapsed: Duration,
}

impl<'a> Future<'a> {
    /// `loss` says which nodes fail now.
    pub(crate) fn new(
        system: &'a System,
        state: State,
        config: &ValidConfig,
        loss: impl Fn(u64) -> Option<Loss>,
    ) -> Self {
        let host = |id| {
            let node = state.node(id);
            let mut host = Host::new(config, id, node.now);
            host.look(node.now, &node.engine);
            (host, loss(id))
        };
        let hosts = (1..=system.size).map(host).collect();
        Self { system, state, hosts, elapsed: Duration::ZERO }
    }

    pub(crate) fn is_alive(&self, id: u64) -> bool {
        self.hosts[id as usize - 1].1.is_none()
    }

    /// Does nothing on a node that has failed.
    pub(crate) fn step(&mut self, id: u64, input: Input<Test>) {
        if self.is_alive(id) {
            self.system.step(&mut self.state, id, input);
        }
    }

    /// Completes the writes and installs of the live nodes, and delivers the messages between them.
    pub(crate) fn settle(&mut self) {
        let alive = Vec::from_iter((1..=self.system.size).filter(|id| self.is_alive(*id)));
        let (system, state) = (self.system, &mut self.state);
        for steps in 0.. {
            assert!(steps < STEPS_PER_INSTANT_MAX, "the nodes never become idle");
            if let Some((_, envelope)) = state.in_flight.pop_first() {
                if alive.contains(&envelope.to) && alive.contains(&envelope.from) {
                    system.deliver(state, &envelope, false);
                } else if alive.contains(&envelope.from) || alive.contains(&envelope.to) {
                    system.lose(state, &envelope);
                }
            } else if let Some(id) = alive.iter().find(|id| !state.node(**id).writes.is_empty()) {
                system.persist(state, *id);
            } else if let Some(id) = alive.iter().find(|id| state.node(**id).installing.is_some()) {
                system.finish_install(state, *id);
            } else {
                break;
            }
        }
        for id in alive {
            self.hosts[id as usize - 1].0.look(state.node(id).now, &state.node(id).engine);
        }
    }

    /// Advances all clocks to the next deadline, and fires it.
    pub(crate) fn advance(&mut self) {
        let due = |id: u64| {
            let (node, (host, loss)) = (self.state.node(id), &self.hosts[id as usize - 1]);
            let engine = node.engine.next_deadline().filter(|_| loss.is_none());
            let host = (*loss != Some(Loss::Host)).then_some(host.ticks_at);
            Some((engine.into_iter().chain(host).min()?.saturating_duration_since(node.now), id))
        };
        let (wait, next) = (1..=self.system.size).filter_map(due).min().expect("hosts tick");
        for id in 1..=self.system.size {
            self.state.node_mut(id).now += wait;
        }
        self.elapsed += wait;
        self.tick_host(next);
        let node = self.state.node(next);
        if node.engine.next_deadline().is_some_and(|deadline| deadline <= node.now) {
            self.step(next, Input::Timeout);
        }
    }

    fn tick_host(&mut self, id: u64) {
        let (now, (host, _)) = (self.state.node(id).now, &mut self.hosts[id as usize - 1]);
        if now < host.ticks_at {
            return;
        }
        let (others, inputs) = host.tick(now);
        inputs.into_iter().for_each(|input| self.step(id, input));
        let Body::Host(heartbeat) = self.hosts[id as usize - 1].0.beat().body else { unreachable!() };
        for other in others {
            let (host, loss) = &mut self.hosts[other as usize - 1];
            if *loss != Some(Loss::Host) {
                let inputs = host.hear(self.state.node(other).now, id, &heartbeat);
                inputs.into_iter().for_each(|input| self.step(other, input));
            }
        }
    }
}

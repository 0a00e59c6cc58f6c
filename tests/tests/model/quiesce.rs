//! Liveness of quiescence: from every state, a client gets a response in time.

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus_tests::engines::{Host, Test};

use crate::state::{Event, Rule, State};
use crate::system::System;

/// How a node fails, permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// The node's host fails with it.
    Host,
    /// The host stays alive, and keeps sending heartbeats.
    NodeAlone,
}

/// A node and its host's failure detector.
struct Watched {
    id: u64,
    host: Host,
    loss: Option<Loss>,
}

impl Watched {
    fn is_alive(&self) -> bool {
        self.loss.is_none()
    }
}

impl System {
    /// Lets the idle cluster run until all nodes have quiesced.
    pub(crate) fn run_until_quiesced(&self, state: &mut State, leader: u64) {
        for _ in 0..10 {
            if state.nodes.iter().all(|node| node.engine.is_resting()) {
                return;
            }
            for id in 1..=self.size {
                state.node_mut(id).now += Duration::from_millis(self.config.election_timeout_ms / 2);
            }
            self.heartbeat(state, leader);
            self.settle(state);
        }
        panic!("the nodes do not quiesce:\n{state}");
    }

    /// Checks that a read on any node completes within two election timeouts, provided that a quorum is alive and that
    /// no message is lost after those now in flight.
    pub(crate) fn check_liveness(&self, state: &mut State) {
        if state.violation.is_some() || !state.nodes.iter().any(|node| node.engine.is_resting()) {
            return;
        }
        state.note(Event::Quiesced);
        for target in 1..=self.size {
            // Only the loss of its leader is tried, because any other loss matters less.
            let leader = state.node(target).engine.leader().filter(|leader| *leader != target);
            let losses =
                leader.into_iter().flat_map(|id| [(id, Loss::Host), (id, Loss::NodeAlone)]).map(Some);
            for loss in losses.chain([None]) {
                if !self.responds_in_time(state.clone(), target, loss) {
                    return state.violate(Rule::RespondsInTime, || {
                        format!("a read on node {target} takes too long after the loss {loss:?}")
                    });
                }
            }
        }
    }

    fn responds_in_time(&self, mut state: State, target: u64, loss: Option<(u64, Loss)>) -> bool {
        state.in_flight.clear();
        let mut nodes: Vec<Watched> = (1..=self.size)
            .map(|id| {
                let now = state.node(id).now;
                let mut host = Host::new(&self.config, id, now);
                host.look(now, &state.node(id).engine);
                Watched { id, host, loss: loss.filter(|(lost, _)| *lost == id).map(|(_, loss)| loss) }
            })
            .collect();
        for id in 1..=self.size {
            while !state.node(id).writes.is_empty() {
                self.persist(&mut state, id);
            }
        }
        // This determines the read's id, which must differ from those in flight.
        state.left.reads = u8::MAX;
        // A leader must confirm reads without being woken for them.
        if state.node(target).engine.leading_term().is_none() {
            self.step(&mut state, target, Input::Wake);
        }
        self.read(&mut state, target);
        let limit = Duration::from_millis(2 * self.config.election_timeout_ms_max());
        let mut passed = Duration::ZERO;
        while passed <= limit {
            self.deliver_all(&mut state, &mut nodes);
            if state.history.reads.values().all(|(id, _)| !nodes[*id as usize - 1].is_alive()) {
                return true;
            }
            passed += self.pass_until_next(&mut state, &mut nodes);
        }
        false
    }

    /// Completes all writes, and delivers all messages between live nodes.
    fn deliver_all(&self, state: &mut State, nodes: &mut [Watched]) {
        loop {
            if let Some((_, envelope)) = state.in_flight.pop_first() {
                if nodes[envelope.to as usize - 1].is_alive() && nodes[envelope.from as usize - 1].is_alive()
                {
                    self.deliver(state, &envelope, false);
                }
            } else if let Some(id) = (1..=self.size).find(|id| !state.node(*id).writes.is_empty()) {
                self.persist(state, id);
            } else {
                break;
            }
        }
        for node in nodes.iter_mut().filter(|node| node.is_alive()) {
            node.host.look(state.node(node.id).now, &state.node(node.id).engine);
        }
    }

    /// Advances all clocks to the next deadline, and fires it. Returns the elapsed time.
    fn pass_until_next(&self, state: &mut State, nodes: &mut [Watched]) -> Duration {
        let due = |node: &Watched| {
            let engine = state.node(node.id).engine.next_deadline().filter(|_| node.is_alive());
            let next = engine.into_iter().chain([node.host.ticks_at]).min()?;
            Some((next.saturating_duration_since(state.node(node.id).now), node.id))
        };
        let (wait, next) = nodes
            .iter()
            .filter(|node| node.loss != Some(Loss::Host))
            .filter_map(due)
            .min()
            .expect("hosts tick");
        for id in 1..=self.size {
            state.node_mut(id).now += wait;
        }
        let now = state.node(next).now;
        let node = &mut nodes[next as usize - 1];
        if node.host.ticks_at <= now {
            let (others, inputs) = node.host.tick(now);
            self.step_if_alive(state, next, node.is_alive(), inputs);
            for other in others {
                let receiver = &mut nodes[other as usize - 1];
                if receiver.loss != Some(Loss::Host) {
                    let inputs = receiver.host.hear(state.node(other).now, next, next);
                    let is_alive = receiver.is_alive();
                    self.step_if_alive(state, other, is_alive, inputs);
                }
            }
        }
        if nodes[next as usize - 1].is_alive() {
            self.step(state, next, Input::Timeout);
        }
        wait
    }

    fn step_if_alive(&self, state: &mut State, id: u64, is_alive: bool, inputs: Vec<Input<Test>>) {
        if is_alive {
            inputs.into_iter().for_each(|input| self.step(state, id, input));
        }
    }
}

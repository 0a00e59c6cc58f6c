//! Rest: from every state, whoever asks is answered soon.

use std::time::Duration;

use openconsensus::engine::Input;
use openconsensus_tests::engines::{Host, Test};

use crate::state::{Event, Rule, State};
use crate::system::System;

/// How a node is gone from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// Its host with it.
    Host,
    /// Its host lives, and is heard.
    NodeAlone,
}

/// A node and what watches over it.
struct Watched {
    id: u64,
    host: Host,
    loss: Option<Loss>,
}

impl Watched {
    fn lives(&self) -> bool {
        self.loss.is_none()
    }
}

impl System {
    /// Time goes on with nothing to do, until all nodes rest.
    pub(crate) fn fall_asleep(&self, state: &mut State, leader: u64) {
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
        panic!("the nodes do not come to rest:\n{state}");
    }

    /// Whatever was lost: if it is the last thing that is lost, and a quorum lives, a client that asks any node is answered within two
    /// election timeouts.
    pub(crate) fn check_answers(&self, state: &mut State) {
        if state.violation.is_some() || !state.nodes.iter().any(|node| node.engine.is_resting()) {
            return;
        }
        state.note(Event::Rested);
        for asked in 1..=self.size {
            // The loss of a node that it does not follow would make less of a difference.
            let leader = state.node(asked).engine.leader().filter(|leader| *leader != asked);
            let losses =
                leader.into_iter().flat_map(|id| [(id, Loss::Host), (id, Loss::NodeAlone)]).map(Some);
            for loss in losses.chain([None]) {
                if !self.answers_soon(state.clone(), asked, loss) {
                    return state.violate(Rule::AnswersSoon, || {
                        format!("a client that asks node {asked} waits too long, after the loss {loss:?}")
                    });
                }
            }
        }
    }

    fn answers_soon(&self, mut state: State, asked: u64, loss: Option<(u64, Loss)>) -> bool {
        state.letters.clear();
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
        // It numbers the read, which must differ from those in flight.
        state.left.reads = u8::MAX;
        // A leader must confirm reads without being woken for them.
        if state.node(asked).engine.leading_term().is_none() {
            self.step(&mut state, asked, Input::Wake);
        }
        self.read(&mut state, asked);
        let limit = Duration::from_millis(2 * self.config.election_timeout_ms_max());
        let mut passed = Duration::ZERO;
        while passed <= limit {
            self.deliver_all(&mut state, &mut nodes);
            if state.seen.reads.values().all(|(id, _)| !nodes[*id as usize - 1].lives()) {
                return true;
            }
            passed += self.pass_until_next(&mut state, &mut nodes);
        }
        false
    }

    /// Everything arrives, but for what is sent to a node that is gone.
    fn deliver_all(&self, state: &mut State, nodes: &mut [Watched]) {
        loop {
            if let Some((_, letter)) = state.letters.pop_first() {
                if nodes[letter.to as usize - 1].lives() && nodes[letter.from as usize - 1].lives() {
                    self.deliver(state, &letter, false);
                }
            } else if let Some(id) = (1..=self.size).find(|id| !state.node(*id).writes.is_empty()) {
                self.persist(state, id);
            } else {
                break;
            }
        }
        for node in nodes.iter_mut().filter(|node| node.lives()) {
            node.host.look(state.node(node.id).now, &state.node(node.id).engine);
        }
    }

    /// All clocks go on to the next moment at which something is due, and that is done. Returns how much later it is.
    fn pass_until_next(&self, state: &mut State, nodes: &mut [Watched]) -> Duration {
        let due = |node: &Watched| {
            let engine = state.node(node.id).engine.next_deadline().filter(|_| node.lives());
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
            self.step_those(state, next, node.lives(), inputs);
            for other in others {
                let hears = &mut nodes[other as usize - 1];
                if hears.loss != Some(Loss::Host) {
                    let inputs = hears.host.hear(state.node(other).now, next, next);
                    let lives = hears.lives();
                    self.step_those(state, other, lives, inputs);
                }
            }
        }
        if nodes[next as usize - 1].lives() {
            self.step(state, next, Input::Timeout);
        }
        wait
    }

    fn step_those(&self, state: &mut State, id: u64, lives: bool, inputs: Vec<Input<Test>>) {
        if lives {
            inputs.into_iter().for_each(|input| self.step(state, id, input));
        }
    }
}

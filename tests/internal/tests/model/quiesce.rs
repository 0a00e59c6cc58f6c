//! Liveness of quiescence: from every state, a client gets a response in time.

use std::time::Duration;

use openconsensus::engine::Input;

use crate::future::{Future, Loss};
use crate::state::{Event, Rule, State};
use crate::system::System;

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

    /// Checks that a read on any node completes within two election timeouts, provided that a quorum is alive
    /// and that no message is lost after those now in flight.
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
        // This determines the read's id, which must differ from those in flight.
        state.left.reads = u8::MAX;
        let loss = |id| loss.filter(|(lost, _)| *lost == id).map(|(_, loss)| loss);
        let mut future = Future::new(self, state, &self.config, loss);
        // A leader must confirm reads without being woken for them.
        if future.state.node(target).engine.leading_term().is_none() {
            future.step(target, Input::Wake);
        }
        self.read(&mut future.state, target);
        while future.elapsed <= Duration::from_millis(2 * self.config.election_timeout_ms_max()) {
            future.settle();
            if future.state.history.reads.values().all(|(id, _)| !future.is_alive(*id)) {
                return true;
            }
            future.advance();
        }
        false
    }
}

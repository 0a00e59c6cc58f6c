//! The oracle for clients that cannot choose their node. While a healthy quorum must commit writes, each of
//! its members, except a witness, must serve the reads and writes that are sent to it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::probes::Probes;
use super::promise::{Owed, View};
use crate::sim_runtime::hosts::lock;

/// Since when each node has had to serve.
#[derive(Default)]
pub(super) struct Clients(BTreeMap<u64, Duration>);

impl Clients {
    pub(super) fn tick(&mut self, view: &View<'_>, probes: &mut Probes, recovery_max: Duration) {
        self.0.retain(|id, _| must_serve(view, *id));
        for id in view.able.iter().copied().filter(|id| must_serve(view, *id)) {
            let since = *self.0.entry(id).or_insert(view.now);
            for (what, call) in [("write", Probes::write as fn(&mut Probes, u64)), ("read", Probes::read)] {
                let served_at = lock(&probes.seen).served_at.get(&(id, what)).copied();
                let outage = view.now - served_at.unwrap_or(since).max(since);
                if recovery_max + super::TICK < outage {
                    view.miss("every node serves", format_args!("no {what} on node {id} for {outage:?}"));
                }
                // The random load may have sent this node nothing.
                let is_called =
                    lock(&probes.seen).pending.values().any(|it| (it.node, it.what) == (id, what));
                if recovery_max / 2 < outage && !is_called {
                    call(probes, id);
                }
            }
        }
    }
}

/// Whether node `id` must serve now. It need not if the leader is sick or has a faulty link to it, because
/// such a leader may stay while it has contact with a quorum. That contact must work in both directions.
fn must_serve(view: &View<'_>, id: u64) -> bool {
    let is_excused = view.leader.as_ref().is_some_and(|leader| {
        let is_in_contact = |peer| view.nodes.contains_key(&peer) && !view.faults.is_cut(leader.id, peer);
        leader.membership.membership.is_quorum(is_in_contact)
            && !(view.able.contains(&leader.id) && view.faults.is_connected(leader.id, id))
    });
    view.owed == Owed::Writes && view.able.contains(&id) && !view.nodes[&id].store.is_witness() && !is_excused
}

//! The clients that call a cluster under [lasting faults](super::lasting): when they were last served, and
//! the oracle that every call gets a response in bounded time, unless the disk or the state machine of the
//! called node is slow, or a write waits its turn on a leader that commits slowly.

use std::collections::BTreeMap;

use openconsensus::engine::RequestId;

use super::event::{Change, EventKind, Ids};
use super::lasting::Faults;
use super::plan::Plan;
use super::planner::Planner;
use super::world::World;

/// A call that awaits its response.
#[derive(Debug)]
struct Call {
    kind: Kind,
    node: u64,
    at_us: u64,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// It stands for the writes of all `clients`.
    Write {
        command: u64,
        clients: Ids,
    },
    Read(RequestId),
    Change(RequestId),
}

/// One client for each running voter, which writes and reads once per period.
pub(super) struct Calls {
    pub(super) period_us: u64,
    pending: Vec<Call>,
    /// When each client submitted the first write after its latest successful one.
    pub(super) writing_since_us: BTreeMap<u64, u64>,
    /// The same for reads.
    pub(super) reading_since_us: BTreeMap<u64, u64>,
    /// The leader and the time of the latest commit that a fault has delayed.
    pub(super) late_commit: Option<(u64, u64)>,
}

impl Calls {
    /// The clients of `voters` will start at `start_us`.
    pub(super) fn new(voters: Ids, start_us: u64, period_us: u64) -> Self {
        let since_us: BTreeMap<u64, u64> = voters.iter().map(|id| (id, start_us)).collect();
        Self {
            period_us,
            pending: Vec::new(),
            writing_since_us: since_us.clone(),
            reading_since_us: since_us,
            late_commit: None,
        }
    }

    /// Each client reads from its node. It writes there too or, if that node would not forward the write, to
    /// the leader that it names.
    pub(super) fn submit(&mut self, planner: &mut Planner, world: &mut World) {
        let mut targets: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for node in self.writing_since_us.keys().copied() {
            let engine = world.nodes[&node].engine();
            let forwards = planner.plan.config.forward_writes && !engine.is_witness();
            let target = if forwards { Some(node) } else { engine.leader() };
            target.into_iter().for_each(|target| targets.entry(target).or_default().push(node));
            self.pending.push(Call {
                kind: Kind::Read(world.clients.next_request()),
                node,
                at_us: world.now_us,
            });
            let by_lease = planner.rng.bool();
            planner.run_now(world, EventKind::Read { node, by_lease });
        }
        for (node, clients) in targets {
            let (command, at_us) = (world.clients.next_command(), world.now_us);
            planner.run_now(world, EventKind::Write { node, count: 1 });
            // A node that is down or has a full disk does not pass the write to its engine.
            if command < world.clients.next_command() {
                self.pending.push(Call {
                    kind: Kind::Write { command, clients: clients.into_iter().collect() },
                    node,
                    at_us,
                });
            }
        }
    }

    /// Requests a membership change on the running node `node`.
    pub(super) fn change(
        &mut self,
        planner: &mut Planner,
        world: &mut World,
        node: u64,
        change: Change,
        ids: Ids,
    ) {
        self.pending.push(Call {
            kind: Kind::Change(world.clients.next_request()),
            node,
            at_us: world.now_us,
        });
        planner.run_now(world, EventKind::Change { node, change, ids });
    }

    /// Notes the responses. Returns a description of a call whose response is overdue, if there is one.
    pub(super) fn poll(
        &mut self,
        plan: &Plan,
        faults: &Faults,
        bound_us: u64,
        world: &World,
    ) -> Option<String> {
        let has_response = |call: &mut Call| match call.kind {
            Kind::Write { command, .. } => world.clients.is_decided(command),
            Kind::Read(request) | Kind::Change(request) => !world.clients.is_pending(call.node, request),
        };
        for Call { kind, node, at_us } in self.pending.extract_if(.., has_response) {
            let note = |since_us: &mut BTreeMap<u64, u64>, id: u64| {
                since_us.entry(id).and_modify(|since_us| *since_us = (at_us + self.period_us).max(*since_us));
            };
            match kind {
                Kind::Write { command, clients } if world.clients.is_applied(command) => {
                    clients.iter().for_each(|id| note(&mut self.writing_since_us, id));
                }
                Kind::Read(request) if world.clients.has_served(node, request) => {
                    note(&mut self.reading_since_us, node)
                }
                Kind::Write { .. } | Kind::Read(_) | Kind::Change(_) => {}
            }
        }
        let limit_us = response_bound_us(plan, bound_us);
        let waits_since_us = |call: &Call| match (call.kind, self.late_commit) {
            (Kind::Write { command, .. }, Some((leader, at_us)))
                if leader == call.node && !world.clients.is_committed(command) =>
            {
                at_us.max(call.at_us)
            }
            _ => call.at_us,
        };
        let is_overdue =
            |call: &&Call| waits_since_us(call) + limit_us < world.now_us && !faults.is_slow(call.node);
        self.pending.iter().find(is_overdue).map(|call| format!("{call:?}"))
    }
}

/// How long a call may wait for its response, if writes resume within `bound_us`.
pub(super) fn response_bound_us(plan: &Plan, bound_us: u64) -> u64 {
    bound_us + 1000 * plan.config.tuning.write_outcome_timeout_ms.max(plan.config.tuning.read_timeout_ms)
}

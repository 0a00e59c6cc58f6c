//! An open-loop load on one group, and its history.

use std::time::Duration;

use openconsensus::{GroupId, Raft, WriteError};
use openconsensus_tests::linearizability::{Limits, Marks, Model, Outcome, Recorder, Report, check};

use super::plan::{COMMAND_BYTES, Plan};
use crate::liveness::fleet::Fleet;
use crate::liveness::stores::Counter;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Request {
    Increment,
    Read,
}

pub(super) struct Clients<'a> {
    fleet: &'a Fleet,
    plan: &'a Plan,
    pub(super) group: GroupId,
    recorder: Recorder<Request, u64>,
    random: fastrand::Rng,
    first_tick: Option<Duration>,
}

impl<'a> Clients<'a> {
    pub(super) fn new(fleet: &'a Fleet, plan: &'a Plan, group: GroupId) -> Self {
        let (recorder, random) = (Recorder::with_clock(fleet.world.clock()), fleet.world.generator());
        Self { fleet, plan, group, recorder, random, first_tick: None }
    }

    /// Starts a write, and sometimes a read on any member.
    pub(super) fn tick(&mut self) {
        self.first_tick.get_or_insert(self.fleet.world.elapsed());
        if let Some(raft) = self.node_for_write() {
            let call = self.recorder.call(raft.id(), Request::Increment);
            self.fleet.spawn(async move {
                match raft.write(COMMAND_BYTES).await {
                    Ok(count) => call.returned(count),
                    Err(WriteError::NotLeader { .. } | WriteError::Dropped) => call.absent(),
                    Err(_) => call.unknown(),
                }
            });
        }
        let id = self.random.u64(1..=3 * self.plan.members().count() as u64);
        if let Some(raft) = self.fleet.live(self.group, id) {
            let call = self.recorder.call(id, Request::Read);
            let count = self.fleet.replica(self.group, id).unwrap().count;
            self.fleet.spawn(async move {
                match raft.read().await {
                    Ok(_) => call.returned(count.get()),
                    Err(_) => call.absent(),
                }
            });
        }
    }

    /// A leader with a broken link to a healthy node may still have a quorum. It then stays, and that node cannot serve.
    fn node_for_write(&mut self) -> Option<Raft<Counter>> {
        let (plan, leader) = (self.plan, self.fleet.leading(self.group)?);
        let serves = |id: &u64| {
            plan.is_healthy(*id) && !plan.is_cut(leader.id(), *id) && !plan.is_thin(leader.id(), *id)
        };
        let nodes: Vec<u64> = plan.members().filter(serves).collect();
        match self.random.choice(nodes) {
            Some(id) if !plan.writes_on_leader => self.fleet.live(self.group, id),
            Some(_) | None => Some(leader),
        }
    }

    pub(super) fn has_written(&self) -> bool {
        !self.acknowledgements().is_empty()
    }

    /// The longest time without an acknowledged write.
    pub(super) fn longest_outage(&self) -> Duration {
        let mut times = self.acknowledgements();
        times.extend([self.first_tick.expect("the clients have run"), self.fleet.world.elapsed()]);
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    fn acknowledgements(&self) -> Vec<Duration> {
        let history = self.recorder.history();
        let writes = history.operations().iter().filter(|operation| {
            operation.request == Request::Increment && matches!(operation.outcome, Outcome::Returned(_))
        });
        writes.map(|write| Duration::from_nanos(write.ended.unwrap().at_ns)).collect()
    }

    pub(super) fn linearizability(&self) -> Report {
        check(&CounterModel, &self.recorder.history(), &Limits::default())
    }
}

/// Both requests return the resulting count.
struct CounterModel;

impl Model for CounterModel {
    type Key = &'static str;
    type State = u64;
    type Request = Request;
    type Response = u64;
    type Mark = ();

    fn key(&self, _: &Request) -> &'static str {
        "count"
    }

    fn initial(&self, _: &&'static str) -> u64 {
        0
    }

    fn step(&self, count: &u64, request: &Request, response: Option<&u64>) -> Option<u64> {
        let next = count + u64::from(*request == Request::Increment);
        response.is_none_or(|response| *response == next).then_some(next)
    }

    fn leaves(&self, request: &Request, _: Option<&u64>) -> Marks<()> {
        match request {
            Request::Increment => Marks::Any,
            Request::Read => Marks::none(),
        }
    }
}

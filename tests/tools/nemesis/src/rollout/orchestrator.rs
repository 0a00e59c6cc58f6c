//! An orchestrator that changes one node at a time while all are ready, and the operator who corrects a
//! stalled rollout.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use openconsensus_harness::poll;
use openconsensus_service::{Admin, ClientOptions};

use super::clients::Endpoints;
use super::fleet::{Fleet, Node, address};
use super::network::Rule;
use super::scenario::{Mistake, Move, Scenario};
use crate::Error;
use crate::cluster::LeaseModel;
use crate::load::Load;

/// How long a write may take to commit. Shorter than a client's timeout, so that the history has no unknown
/// outcome yet.
const WRITE_DEADLINE: Duration = Duration::from_secs(20);
/// How long the nodes may take to become ready if nothing is wrong.
pub(super) const READY_DEADLINE: Duration = Duration::from_secs(45);
/// Each probe makes the node call the others, so faster ones would overload a small machine.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(super) struct Orchestrator<'a> {
    pub(super) fleet: Fleet<'a>,
    pub(super) scenario: Scenario,
    pub(super) rng: fastrand::Rng,
    pub(super) stall_time: Duration,
    pub(super) options: ClientOptions,
    pub(super) endpoints: Endpoints,
    pub(super) progress: &'a mut dyn FnMut(&str),
    pub(super) stalls: u32,
}

impl Orchestrator<'_> {
    /// Starts three nodes, and waits until they serve.
    pub(super) async fn bootstrap(&mut self) -> Result<(), Error> {
        for index in [0, 1, 2].map(|position| self.fleet.add(position)) {
            self.fleet.start(index, None, &[]).await?;
        }
        self.await_ready(READY_DEADLINE, false).await.map_err(|last| format!("no bootstrap: {last}"))?;
        let (admin, zones) = (self.admin(), self.scenario.commit_zones);
        let configure = async || {
            admin
                .member_list()
                .await
                .ok()
                .filter(|list| list.members.len() == 3)
                .ok_or("members are missing")?;
            match zones {
                Some(count @ 2..) => {
                    admin.set_commit_zones(count).await.map(drop).or(Err("zones are missing"))
                }
                _ => Ok(()),
            }
        };
        poll(READY_DEADLINE, POLL_INTERVAL, configure).await.map_err(|last| format!("no bootstrap: {last}"))
    }

    /// Makes the scenario's move on each node until the rollout stalls, and then rolls back the nodes that
    /// have the mistake.
    pub(super) async fn roll_out(&mut self, load: &Load<LeaseModel>) -> Result<(), Error> {
        self.require_write(load, "before the rollout").await?;
        self.await_ready(READY_DEADLINE, false)
            .await
            .map_err(|last| format!("before the rollout: {last}"))?;
        let mut machines: Vec<Ipv4Addr> = self.fleet.nodes.iter().map(|node| node.machine).collect();
        self.rng.shuffle(&mut machines);
        for machine in &machines {
            let index = self.fleet.nodes.iter().position(|node| node.machine == *machine);
            self.step(index.expect("each node is replaced once"), machines[2], load).await?;
            if 0 < self.stalls {
                break;
            }
        }
        self.require_write(load, "after the rollout").await?;
        self.fleet.network.heal();
        while let Some(index) = self.fleet.nodes.iter().position(|node| node.mistake.is_some()) {
            self.stop(index, load).await?;
            self.start_corrected(index, load).await?;
            self.require_ready("after a rollback").await?;
        }
        self.require_write(load, "at the end").await
    }

    async fn step(&mut self, mut index: usize, last: Ipv4Addr, load: &Load<LeaseModel>) -> Result<(), Error> {
        let Scenario { step, mistake, .. } = self.scenario;
        let old = index;
        if step == Move::Surge {
            index = self.fleet.add(self.fleet.nodes[old].position);
        } else {
            self.stop(index, load).await?;
        }
        let node = &mut self.fleet.nodes[index];
        match step {
            Move::Restart | Move::Surge => {}
            Move::Wipe => node.wipe(),
            Move::Relocate => {
                node.former_machine =
                    Some(std::mem::replace(&mut node.machine, self.fleet.network.allocate()));
            }
        }
        let machine = node.machine;
        if let Some(cut) = mistake.and_then(Mistake::cut) {
            self.fleet.network.cut(machine, Rule { cut, last, hangs: self.scenario.cut_hangs });
        }
        self.start(index, mistake, load).await?;
        self.settle(index, load).await?;
        if step == Move::Surge {
            self.stop(old, load).await?;
            self.fleet.nodes.remove(old);
            self.settle(index - 1, load).await?;
        }
        Ok(())
    }

    /// Waits until all nodes are ready. If they are not, checks that the cluster still works, and corrects
    /// the node `latest`.
    async fn settle(&mut self, latest: usize, load: &Load<LeaseModel>) -> Result<(), Error> {
        let Scenario { updates_members, has_autopilot, .. } = self.scenario;
        let mistake = self.fleet.nodes[latest].mistake;
        if mistake.is_none() && updates_members {
            return self.require_ready("without a mistake").await;
        }
        let Err(reason) = self.await_ready(self.stall_time, updates_members).await else { return Ok(()) };
        self.stalls += 1;
        self.say(load, &format!("stalled: {reason}"));
        self.require_write(load, "while the rollout is stalled").await?;
        load.read_all(vec![self.endpoints.client(&self.options, WRITE_DEADLINE)]).await?;
        self.fleet.network.heal();
        // Autopilot may have removed a node that was cut off, and such a node needs a restart.
        if mistake.is_some_and(|mistake| has_autopilot || !matches!(mistake, Mistake::Network(_))) {
            self.fleet.nodes[latest].stop(true).await?;
            self.start_corrected(latest, load).await?;
        }
        self.require_ready("after the correction").await
    }

    /// Stops a node while all are ready, so the others must keep serving.
    pub(super) async fn stop(&mut self, index: usize, load: &Load<LeaseModel>) -> Result<(), Error> {
        // A write in flight could otherwise lose the only node that it knows, and its outcome.
        self.await_clients().await?;
        let (machine, is_graceful) = (self.fleet.nodes[index].machine, self.rng.bool());
        self.say(load, &format!("all are ready: {} {machine}", if is_graceful { "stop" } else { "kill" }));
        self.fleet.nodes[index].stop(is_graceful).await?;
        self.endpoints.publish(self.fleet.endpoints());
        // Sometimes the next start overtakes the election. A moved node can then win it at an address that no
        // member knows.
        if self.rng.u8(0..4) < if self.scenario.step == Move::Relocate { 3 } else { 1 } {
            return Ok(());
        }
        self.require_write(load, &format!("after {machine} was stopped while all nodes were ready")).await
    }

    /// Waits until all clients use the current endpoints.
    pub(super) async fn await_clients(&self) -> Result<(), Error> {
        let is_adopted =
            async || self.endpoints.is_adopted().ok_or("a client hangs while all nodes are ready");
        Ok(poll(WRITE_DEADLINE, POLL_INTERVAL, is_adopted).await?)
    }

    pub(super) async fn start(
        &mut self,
        index: usize,
        mistake: Option<Mistake>,
        load: &Load<LeaseModel>,
    ) -> Result<(), Error> {
        let machine = self.fleet.nodes[index].machine;
        self.say(
            load,
            &mistake.map_or(format!("start {machine}"), |what| format!("start {machine} with {what:?}")),
        );
        let flags: &[&str] = if self.scenario.forbids_bootstrap { &["--no-bootstrap"] } else { &[] };
        self.fleet.start(index, mistake, flags).await
    }

    async fn start_corrected(&mut self, index: usize, load: &Load<LeaseModel>) -> Result<(), Error> {
        let node = &mut self.fleet.nodes[index];
        if node.is_marked {
            node.wipe();
        }
        self.start(index, None, load).await
    }

    pub(super) async fn require_write(&self, load: &Load<LeaseModel>, when: &str) -> Result<(), Error> {
        let is_acknowledged = load.wait_for_write(load.now(), WRITE_DEADLINE).await;
        is_acknowledged.ok_or_else(|| format!("no write commits within {WRITE_DEADLINE:?} {when}"))
    }

    pub(super) async fn require_ready(&mut self, when: &str) -> Result<(), Error> {
        let ready = self.await_ready(READY_DEADLINE, true).await;
        ready.map_err(|last| format!("the nodes do not become ready {when}: {last}"))
    }

    /// Ends early if a node has exited.
    async fn await_ready(&mut self, timeout: Duration, updates_members: bool) -> Result<(), Error> {
        let (started, admin) = (Instant::now(), self.admin());
        let updates_members = updates_members && matches!(self.scenario.step, Move::Relocate | Move::Surge);
        loop {
            let updated = if updates_members { self.update_members(&admin).await } else { Ok(()) };
            let ready = self.fleet.probe().await;
            self.endpoints.publish(self.fleet.endpoints());
            let result = updated.and(ready);
            if result.is_ok()
                || timeout <= started.elapsed()
                || !self.fleet.nodes.iter_mut().all(Node::is_running)
            {
                return result;
            }
            tokio::time::sleep(POLL_INTERVAL).await; // paces the probes
        }
    }

    /// Runs `member address` for a node that has moved, and `member remove` for a member at an address that
    /// has no node.
    pub(super) async fn update_members(&self, admin: &Admin) -> Result<(), Error> {
        let nodes = &self.fleet.nodes;
        let update = async {
            let members = admin.member_list().await?.members;
            for member in &members {
                let is_at = |machine| address(machine) == member.address;
                if nodes.iter().any(|node| is_at(node.machine)) {
                    // Autopilot never promotes a witness.
                    if self.scenario.has_autopilot && member.kind == "witness (learner)" && members.len() == 3
                    {
                        admin.member_promote(&[member.id]).await?;
                    }
                } else if let Some(node) = nodes.iter().find(|node| node.former_machine.is_some_and(is_at)) {
                    admin.member_move(member.id, &address(node.machine)).await?;
                } else {
                    admin.member_remove(&[member.id]).await?;
                }
            }
            Ok(())
        };
        update
            .await
            .map_err(|error: openconsensus_service::ClientError| format!("membership change: {error}"))
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(self.endpoints.list(), self.options.clone())
    }

    pub(super) fn say(&mut self, load: &Load<LeaseModel>, what: &str) {
        (self.progress)(&format!("{:7.3} s  {what}", load.now().as_secs_f32()));
    }
}

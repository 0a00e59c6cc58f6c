//! The machines of a plan, and what the parts of a run know of them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::pin::pin;
use std::time::Duration;

use fastrand::Rng;
use futures::future::{Either, select};
use openconsensus::{GroupId, HealthFault, MembershipChange, Raft, RoleName, Standing};
use openconsensus_tests::SnapshotFaults;
use openconsensus_tests::sim_runtime::Sim;
use openconsensus_tests::sim_runtime::fleet::{Device, Trap};

use super::faults::{Faults, connect};
use super::plan::Plan;
use crate::liveness::fleet::{Counter, Fleet, ms};

/// How often the judges look at the nodes.
pub(super) const TICK: Duration = ms(250);

pub(super) struct Cluster {
    pub(super) fleet: Fleet,
    pub(super) plan: Plan,
    pub(super) faults: RefCell<Faults>,
    pub(super) trap: Trap,
    /// All machines, until the survivors are chosen.
    pub(super) survivors: RefCell<BTreeSet<u64>>,
    pub(super) change: Cell<Stage>,
    /// The time between the calls of the steady load.
    pub(super) pace: Cell<Duration>,
}

/// How far the operator is with the change of the plan.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Stage {
    Planned,
    Begun,
    Ended,
}

impl Cluster {
    pub(super) async fn start(sim: &Sim, plan: Plan) -> Self {
        sim.world().note(format_args!("{plan:?}"));
        let cluster = Self {
            fleet: Fleet::stopped(sim, plan.mode, plan.config(), plan.machines()),
            survivors: RefCell::new(plan.machines().collect()),
            change: Stage::Planned.into(),
            pace: plan.pace.into(),
            faults: RefCell::default(),
            trap: Trap::default(),
            plan,
        };
        let Self { fleet, plan, .. } = &cluster;
        for machine in plan.machines() {
            cluster.build(machine);
            fleet.restart(machine).await;
        }
        futures::future::join_all((1..=plan.groups).map(|group| cluster.form(group))).await;
        fleet.open(1, plan.spare).await;

        // Half of a snapshot's time passes in the network, as far as the timeout for progress allows.
        let chunk_delay = ms(4000).min(plan.snapshot_time / 2);
        fleet.network.set_snapshot_faults(SnapshotFaults { chunk_delay, ..SnapshotFaults::default() });
        for machine in plan.machines() {
            cluster.device(machine).queue_fsyncs(fleet.world.any(), plan.fsync_time);
            for replica in fleet.disks[&machine].lock().replicas.values() {
                replica.apply_faults.slow_down_installs(plan.snapshot_time - chunk_delay);
            }
        }
        connect(&cluster);
        cluster
    }

    fn build(&self, machine: u64) {
        let mut disk = self.fleet.disks[&machine].lock();
        disk.is_witness = self.plan.witness == Some(machine);
        disk.is_stored_once = self.plan.is_stored_once;
        disk.device.set_trap(self.trap.clone());
        disk.device.set_capacity(self.plan.disk_bytes);
        if self.plan.has_gauge {
            disk.device.add_gauge();
        }
    }

    async fn form(&self, group: GroupId) {
        let Self { fleet, plan, .. } = self;
        let voters = Vec::from_iter((1..=plan.voters).map(|id| (id, u32::from(plan.preferred == Some(id)))));
        let first = fleet.bootstrap_with_priorities(group, &voters).await;
        let mut changes = Vec::new();
        if let Some(learner) = plan.learner {
            fleet.open(group, learner).await;
            changes.push(MembershipChange::AddLearners([(learner, 0)].into()));
        }
        if plan.requires_zones {
            let zones = (1..plan.spare).map(|id| (id, format!("zone-{}", id % 2))).collect();
            changes.extend([MembershipChange::SetZones(zones), MembershipChange::SetCommitZones(2)]);
        }
        let form = async {
            for change in changes {
                while first.change_membership(change.clone(), None).await.is_err() {
                    self.let_pass(TICK).await;
                }
            }
            while first.write(1).await.is_err() {
                self.let_pass(TICK).await;
            }
            self.let_pass(2 * TICK).await;
        };
        fleet.within(ms(60_000), "the group to form", form).await;
    }

    pub(super) fn random(&self) -> Rng {
        self.fleet.world.generator()
    }

    pub(super) fn now(&self) -> Duration {
        self.fleet.world.elapsed()
    }

    pub(super) async fn let_pass(&self, time: Duration) {
        self.fleet.world.let_pass(time).await;
    }

    /// Cancels the call after `limit`.
    pub(super) async fn within<T>(&self, limit: Duration, call: impl Future<Output = T>) -> Option<T> {
        match select(pin!(call), pin!(self.let_pass(limit))).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    pub(super) fn device(&self, machine: u64) -> Device {
        self.fleet.disks[&machine].lock().device.clone()
    }

    pub(super) fn hangs(&self, group: GroupId, machine: u64) -> bool {
        self.device(machine).hung(group).is_some()
    }

    pub(super) fn own_fault(&self, group: GroupId, machine: u64) -> Option<HealthFault> {
        self.fleet.live(group, machine)?.metrics().health().own().fault
    }

    /// The survivors on which no call of the group hangs.
    pub(super) fn healthy(&self, group: GroupId) -> BTreeSet<u64> {
        self.survivors.borrow().iter().copied().filter(|id| !self.hangs(group, *id)).collect()
    }

    /// A surviving member for a client. It prefers one on which no call hangs, and then the leader.
    pub(super) fn serving(&self, group: GroupId) -> Option<Raft<Counter>> {
        let survivors = self.survivors.borrow();
        let nodes = survivors.iter().filter_map(|id| self.fleet.live(group, *id));
        let mut members = Vec::from_iter(nodes.map(|node| (node.metrics().latest(), node)));
        members.retain(|(it, node)| {
            matches!(it.standing, Standing::Voter | Standing::Learner) && !node.is_witness()
        });
        self.random().shuffle(&mut members);
        let best = members
            .into_iter()
            .max_by_key(|(it, _)| (!self.hangs(group, it.id), it.term, it.role == RoleName::Leader));
        best.map(|(_, node)| node)
    }

    /// The state of a group, for a failure's message.
    pub(super) fn describe(&self, group: GroupId) -> String {
        let (survivors, faults) = (self.survivors.borrow(), self.faults.borrow());
        let mut text = format!("survivors {survivors:?}, {faults:?}, change {:?}", self.change.get());
        for it in self.fleet.metrics(group) {
            let (fault, hung) = (self.own_fault(group, it.id), self.device(it.id).hung(group));
            write!(
                text,
                "\n  node {}: {} {} in term {}, log {}..={} of {} KiB, applied {}, snapshot {}, {} installs, \
                 fault {fault:?}, hung {hung:?}",
                it.id,
                it.standing,
                it.role,
                it.term,
                it.purged.index + 1,
                it.last,
                it.log_bytes >> 10,
                it.applied.index,
                it.snapshot.index,
                it.counters.snapshots_installed,
            )
            .unwrap();
        }
        format!("{text}\n  {:?}", self.plan)
    }
}

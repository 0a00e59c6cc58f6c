//! An operator who changes the membership beside lasting faults, and trusts the leader to reject what would
//! do harm.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{Membership, MembershipChange};

use super::EVENTS;
use super::faults::{Fault, Faults, kill};
use super::promise::{Promise, has_zones};
use crate::sim_runtime::campaign::{Group, RankedKv, Site};
use crate::sim_runtime::hosts::lock;

pub(super) struct Intervention {
    group: Group,
    site: Site,
    /// When the operator acts. The faults show by then.
    pub(super) at: Duration,
    random: fastrand::Rng,
    step: Step,
    /// Whether the change succeeded, once it has a response.
    is_accepted: Arc<Mutex<Option<bool>>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Step {
    Waiting,
    /// The node is deleted as soon as any node says that it may be.
    Removing(u64),
    Deleted,
    /// A zone is down, so the operator requires only one.
    Lowering,
    /// The operator requires one zone more than those that can store an entry. The oracle still expects the
    /// progress that the old number allowed.
    Raising,
    Idle,
}

impl Intervention {
    pub(super) fn draw(
        random: &mut fastrand::Rng,
        group: &Group,
        site: &Site,
        recovery_max: Duration,
    ) -> Self {
        let at = group.world().elapsed() + recovery_max.mul_f64(0.7 + random.f64() / 2.0);
        let (group, site) = (group.clone(), site.clone());
        Self { group, site, at, random: random.fork(), step: Step::Waiting, is_accepted: Arc::default() }
    }

    pub(super) fn tick(&mut self, faults: &mut Faults, promise: &mut Promise) {
        let (now, is_accepted) = (self.group.world().elapsed(), *lock(&self.is_accepted));
        match self.step {
            Step::Waiting if self.at <= now => self.act(faults, promise),
            Step::Removing(id)
                if self.group.running().iter().any(|node| self.group.metrics(*node).is_removed(id)) =>
            {
                self.delete(id, promise);
                faults.sick.push((id, Fault::Down));
                self.step = Step::Deleted;
            }
            Step::Lowering if is_accepted == Some(true) => promise.commit_zones = 1,
            Step::Waiting
            | Step::Removing(_)
            | Step::Deleted
            | Step::Lowering
            | Step::Raising
            | Step::Idle => {}
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.step == Step::Waiting
    }

    pub(super) fn event(&self) -> Option<&'static str> {
        match (self.step, *lock(&self.is_accepted)) {
            (Step::Deleted, _) => Some(EVENTS[3]),
            (Step::Lowering, Some(true)) => Some(EVENTS[4]),
            (Step::Raising, Some(false)) => Some(EVENTS[5]),
            _ => None,
        }
    }

    fn act(&mut self, faults: &Faults, promise: &mut Promise) {
        let Some(leader) = self.group.find_leader().or_else(|| self.group.some_leader()) else { return };
        let raft = self.group.raft(leader);
        let membership = raft.metrics().latest().membership.membership.clone();
        self.step = self.choose(faults, &membership, leader);
        let change = match self.step {
            Step::Removing(id) => {
                promise.leaders.always_able.remove(&id);
                MembershipChange::Remove([id].into())
            }
            Step::Lowering => {
                lock(&promise.probes.seen).durable_zones = 1;
                MembershipChange::SetCommitZones(1)
            }
            Step::Raising => MembershipChange::SetCommitZones(membership.commit_zones() + 1),
            Step::Waiting | Step::Deleted | Step::Idle => return,
        };
        let (world, is_accepted) = (self.group.world().clone(), self.is_accepted.clone());
        promise.changed_at = world.elapsed();
        promise.probes.call("membership change", leader, async move {
            world.note(format_args!("asked n{leader} for: {change:?}"));
            let result = raft.change_membership(change, None).await;
            world.note(format_args!("n{leader} responds: {result:?}"));
            *lock(&is_accepted) = Some(result.is_ok());
        });
    }

    fn choose(&mut self, faults: &Faults, membership: &Membership<RankedKv>, leader: u64) -> Step {
        let (members, required) = (|| membership.nodes().keys().copied(), membership.commit_zones());
        let is_stuck = |id: u64| {
            faults.has(id, |fault| matches!(fault, Fault::Down | Fault::StalledFsync))
                || members()
                    .all(|peer| peer == id || faults.loses_entries(peer, id) || faults.is_cut(peer, id))
        };
        let storing = || members().filter(|id| *id == leader || !is_stuck(*id));
        let is_ahead = has_zones(members(), membership, required + 1);
        match self.random.u8(..4) {
            0 | 1 if !has_zones(storing(), membership, required) => Step::Lowering,
            _ if is_ahead && !has_zones(storing(), membership, required + 1) => Step::Raising,
            0 => Step::Removing(leader),
            1 => self.random.choice(Vec::from_iter(members())).map_or(Step::Idle, Step::Removing),
            _ => Step::Idle,
        }
    }

    /// Wipes a machine, and checks that some full node has every acknowledged write, or can get it from a
    /// witness.
    fn delete(&self, id: u64, promise: &Promise) {
        let group = &self.group;
        kill(group, id);
        group.world().note(format_args!("n{id} is deleted"));
        group.observed.on_deleted(id);
        self.site.delete(id, group.id());
        let (needed, membership) = (lock(&promise.probes.seen).index, &group.memberships()[0]);
        let logs = self.site.logs(group.id()).into_iter().filter(|(id, _)| membership.is_member(*id));
        let (witnesses, full): (Vec<_>, Vec<_>) = logs.partition(|(id, _)| membership.is_witness(*id));
        let reach = full.iter().map(|(_, log)| log.state().last.index).max().unwrap_or(0);
        let bridges = witnesses.iter().map(|(_, log)| log.state()).filter(|log| log.purged.index <= reach);
        let reach = bridges.map(|log| log.last.index).fold(reach, u64::max);
        assert!(
            needed <= reach,
            "node {id} is removed and deleted, and acknowledged entries {} to {needed} are lost with it: {membership}",
            reach + 1
        );
    }
}

//! Finds the leaders that lost their term although no fault had touched them or their quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{GroupId, RaftMetrics, TypeConfig};

use super::{Action, Counter, Fleet, GROUPS, MACHINES, Mode, Plan, Step, config, ms};

/// A fault counts until the end of the run, because its effects can outlast its repair.
#[derive(Default)]
pub(super) struct Depositions {
    /// The replicas that a fault has touched, by group and machine.
    disturbed: BTreeSet<(GroupId, u64)>,
    /// The links between machines that were cut in either direction.
    cuts: BTreeSet<(u64, u64)>,
    /// The hosts with a stalled log, and when they may notice. Each then transfers one other group, to test
    /// its disk.
    stalls: Vec<(u64, Duration)>,
    leaders: BTreeMap<GroupId, Arc<RaftMetrics<Counter>>>,
    pub(super) found: Vec<String>,
}

impl Depositions {
    pub(super) fn record(
        &mut self,
        fleet: &Fleet,
        plan: &Plan,
        Step { action, group, machine, other, .. }: Step,
    ) {
        if matches!(action, Action::StallLog)
            && fleet.mode == Mode::Hosted
            && fleet.replica(group, machine).is_some()
        {
            self.stalls.push((machine, fleet.world.elapsed() + ms(config().tuning.write_stall_timeout_ms)));
        }
        let (groups, machines) = match action {
            Action::Kill | Action::Restart | Action::Pause | Action::Isolate => {
                (1..=GROUPS, machine..=machine)
            }
            Action::Wipe => (1..=GROUPS, plan.victim..=plan.victim),
            Action::LongRoundTrips | Action::LoseMessages => (1..=GROUPS, MACHINES),
            Action::StopReplica
            | Action::FailApply
            | Action::FailLog
            | Action::StallLog
            | Action::StallApply => (group..=group, machine..=machine),
            Action::Transfer | Action::Move => (group..=group, MACHINES),
            Action::CutOneWay | Action::Cut => return self.cuts.extend([(machine, other), (other, machine)]),
            Action::HealNetwork
            | Action::Read
            | Action::Write
            | Action::Compact
            | Action::AddLearner
            | Action::RemoveLearner => return,
        };
        self.disturbed.extend(groups.flat_map(|group| machines.clone().map(move |machine| (group, machine))));
    }

    /// Compares each group's leader with that of the previous call.
    pub(super) fn observe(&mut self, fleet: &Fleet) {
        for group in 1..=GROUPS {
            if let Some(old) = self.leaders.remove(&group)
                && fleet.leadership(group) != Some((old.id, old.term))
                && self.is_healthy(group, &old)
            {
                let (id, term, now) = (old.id, old.term, fleet.world.elapsed());
                match self.stalls.iter().position(|(host, at)| *host == Counter::host(id) && *at <= now) {
                    Some(stall) => drop(self.stalls.remove(stall)),
                    None => {
                        self.found.push(format!("node {id} of group {group} in term {term}, before {now:?}"))
                    }
                }
            }
            self.leaders.extend(fleet.leader(group).map(|leader| (group, leader)));
        }
    }

    fn is_healthy(&self, group: GroupId, leader: &RaftMetrics<Counter>) -> bool {
        let own = Counter::host(leader.id);
        let is_intact = |machine| !self.disturbed.contains(&(group, machine));
        let is_connected = |machine| machine == own || !self.cuts.contains(&(own, machine));
        let voters = leader.membership.membership.voters();
        let machines = voters.iter().map(|id| Counter::host(*id));
        let supporters = machines.filter(|machine| is_intact(*machine) && is_connected(*machine)).count();
        is_intact(own) && voters.len() < 2 * supporters
    }
}

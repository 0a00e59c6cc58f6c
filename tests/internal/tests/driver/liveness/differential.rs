//! One random schedule of faults, run on standalone nodes and then on hosts. Both must recover, and hosts
//! must not depose healthy leaders more often. A recovery that takes over ten election timeouts is late.

mod depositions;

use std::time::Duration;

use futures::future::join_all;
use openconsensus::{GroupId, Membership, MembershipChange, Raft, TypeConfig};
use openconsensus_tests::LinkFaults;
use openconsensus_tests::sim_runtime::{Sim, for_seeds_with_budget};
use openconsensus_tests::verdict::Delay;

use super::fleet::{Counter, Fleet, MACHINES, Mode, Replica, TIMEOUT, config, delay, ms};
use depositions::Depositions;

/// No client or operator calls the last group before the final check.
const GROUPS: GroupId = 4;

/// A group that has not recovered this long after the repair has an outage.
const OUTAGE: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug)]
enum Action {
    Kill,
    Restart,
    Pause,
    Wipe,
    Isolate,
    CutOneWay,
    Cut,
    LongRoundTrips,
    LoseMessages,
    HealNetwork,
    StopReplica,
    FailApply,
    FailLog,
    StallLog,
    StallApply,
    Read,
    Write,
    Compact,
    Transfer,
    AddLearner,
    RemoveLearner,
    Move,
}

#[rustfmt::skip]
const ACTIONS: [Action; 30] = {
    use Action::*;
    [
        Kill, Restart, Restart, Pause, Wipe, Isolate, CutOneWay, Cut, Cut, LongRoundTrips, LoseMessages,
        HealNetwork, HealNetwork, StopReplica, FailApply, FailLog, StallLog, StallApply, Read, Write, Write, Write,
        Compact, Compact, Transfer, AddLearner, AddLearner, RemoveLearner, Move, Move,
    ]
};

#[derive(Clone, Copy, Debug)]
struct Step {
    after: Duration,
    action: Action,
    group: GroupId,
    machine: u64,
    other: u64,
    /// An unused node id on `machine`.
    new: u64,
}

struct Plan {
    steps: Vec<Step>,
    /// The only machine that is wiped or left unrepaired, so every group keeps a quorum.
    victim: u64,
    /// The one-way delay that remains after healing.
    delay_ms: u64,
    /// The only group that gets client requests during recovery. The others must recover without any.
    called: GroupId,
}

impl Plan {
    fn new(mut random: fastrand::Rng) -> Self {
        // Each plan uses few kinds of fault. A machine's failure wakes all its groups, which would hide the
        // subtler faults.
        let mut actions = vec![Action::Write, Action::StopReplica];
        actions.extend((0..random.u8(2..12)).filter_map(|_| random.choice(ACTIONS)));
        let victim = random.u64(MACHINES);
        let steps = (1..=random.u64(3..=25)).map(|number| {
            // Short pauses inject some faults while the previous step's messages are in flight.
            let pause_max = random.choice([8, 400, 1200]).unwrap();
            let after = ms(random.u64(..pause_max));
            let machine = if random.bool() { victim } else { random.u64(MACHINES) };
            let (action, group) = (*random.choice(&actions).unwrap(), random.u64(1..=GROUPS));
            Step { after, action, group, machine, other: random.u64(MACHINES), new: number * 10 + machine }
        });
        let steps = steps.collect();
        let delay_ms = random.choice([1, 1, 20, 75]).unwrap();
        Self { steps, victim, delay_ms, called: random.u64(1..GROUPS) }
    }
}

#[test]
fn hosts_recover_like_standalone_nodes() {
    for_seeds_with_budget(
        "cargo test -p openconsensus-internal-tests --test driver differential",
        2,
        &|sim| {
            let plan = Plan::new(sim.world().generator());
            sim.run(async {
                let (standalone, standalone_delay) = run(sim, Mode::Standalone, &plan).await;
                let (hosted, hosted_delay) = run(sim, Mode::Hosted, &plan).await;
                assert!(
                    hosted.len() <= standalone.len(),
                    "healthy leaders deposed on hosts: {hosted:?}; on standalone nodes: {standalone:?}"
                );
                standalone_delay.or(hosted_delay)
            })
        },
    );
}

/// Returns the healthy leaders that were deposed, and what was overdue.
async fn run(sim: &Sim, mode: Mode, plan: &Plan) -> (Vec<String>, Option<Delay>) {
    let fleet = &Fleet::with_config(sim, mode, config()).await;
    for group in 1..=GROUPS {
        fleet.bootstrap(group, &[0, 1, 2].map(|offset| (group + offset) % 5 + 1)).await;
    }
    fleet.world.let_pass(TIMEOUT).await;
    let mut depositions = Depositions::default();
    for step in &plan.steps {
        fleet.world.let_pass(step.after).await;
        depositions.observe(fleet);
        depositions.record(fleet, plan, *step);
        fleet.world.note(format_args!("{mode:?}: {step:?}"));
        inject(fleet, plan, *step).await;
    }
    fleet.world.let_pass(TIMEOUT * 4).await;
    depositions.observe(fleet);
    heal(fleet, plan).await;
    fleet.world.note(format_args!("{mode:?}: healed, except for machine {}", plan.victim));
    let delays = join_all((1..=GROUPS).map(|group| check_recovery(fleet, group, group == plan.called))).await;
    depositions.observe(fleet);
    MACHINES.for_each(|machine| fleet.kill(machine));
    (depositions.found, delays.into_iter().flatten().next())
}

async fn inject(fleet: &Fleet, plan: &Plan, step: Step) {
    let Step { action, group, machine, other, .. } = step;
    let (raft, replica) = (fleet.live(group, machine), fleet.replica(group, machine));
    match (action, raft, replica) {
        (Action::Kill, ..) => fleet.kill(machine),
        (Action::Restart, ..) => {
            fleet.disks[&machine].lock().replicas.values().for_each(repair);
            fleet.restart(machine).await;
        }
        (Action::Pause, ..) => {
            let runtime = fleet.runtime(machine);
            runtime.iter().for_each(|runtime| runtime.pause());
            fleet.world.let_pass(ms(other * 300)).await;
            runtime.iter().for_each(|runtime| runtime.resume());
        }
        (Action::Wipe, ..) => {
            fleet.wipe(plan.victim);
            fleet.restart(plan.victim).await;
        }
        (Action::Isolate, ..) => fleet.network.isolate(machine),
        (Action::CutOneWay, ..) => fleet.network.cut_one_way(machine, other),
        (Action::Cut, ..) => fleet.network.cut(machine, other),
        (Action::LongRoundTrips, ..) => fleet.network.set_faults(delay(other * 50)),
        (Action::LoseMessages, ..) => {
            fleet.network.set_faults(LinkFaults {
                drop: 0.3,
                reorder: 0.3,
                hold: ms(300),
                ..LinkFaults::rough()
            });
        }
        (Action::HealNetwork, ..) => {
            fleet.network.heal();
            fleet.network.set_faults(delay(1));
        }
        (Action::StopReplica, Some(raft), _) => fleet.spawn(async move { raft.shutdown().await }),
        (Action::FailApply, _, Some(replica)) => replica.apply_faults.fail_write(1),
        (Action::FailLog, _, Some(replica)) => replica.log_faults.fail_write(1),
        (Action::StallLog, _, Some(replica)) => replica.log_faults.stall(),
        (Action::StallApply, _, Some(replica)) => replica.apply_faults.stall(),
        _ if group == GROUPS => {}
        (Action::Read, Some(raft), _) => fleet.spawn(async move { raft.read().await }),
        (Action::Write, Some(raft), _) => fleet.spawn(async move { raft.write(1).await }),
        _ => call_leader(fleet, step).await,
    }
}

async fn call_leader(fleet: &Fleet, Step { action, group, machine, other, new, .. }: Step) {
    let Some(leader) = fleet.leader(group) else { return };
    let raft = fleet.live(group, Counter::host(leader.id)).unwrap();
    let membership = &leader.membership.membership;
    let members: Vec<u64> = membership.nodes().keys().copied().collect();
    match action {
        Action::Write => fleet.spawn(async move { raft.write(1).await }),
        Action::Compact => {
            // Enough bytes for an automatic snapshot, which does not wake the group.
            fleet.spawn(async move { join_all((0..12).map(|_| raft.write(3 << 20))).await });
        }
        Action::Transfer => fleet.spawn(async move { raft.transfer_leadership(None).await }),
        Action::RemoveLearner => {
            let learners = members.into_iter().filter(|id| !membership.is_voter(*id)).collect();
            let expected = Some(leader.membership.log_id);
            if membership.goal().is_empty() {
                fleet.spawn(async move {
                    raft.change_membership(MembershipChange::Remove(learners), expected).await
                });
            }
        }
        Action::AddLearner | Action::Move => {
            if fleet.runtime(machine).is_none() || members.iter().any(|id| Counter::host(*id) == machine) {
                return;
            }
            if let Some(former) = fleet.replica(group, machine) {
                // Only a committed removal allows deleting a replica.
                if membership.store(former.id).is_none() || leader.committed < leader.membership.log_id.index
                {
                    return;
                }
                repair(&former);
                fleet.remove(group, former.id).await;
            }
            if fleet.mode == Mode::Standalone {
                fleet.open(group, new).await;
            }
            let old = members[other as usize % members.len()];
            match action {
                Action::Move => fleet.spawn(async move { raft.replace(old, new, 0, TIMEOUT).await }),
                _ => fleet.spawn(async move { raft.add_learner(new, 0, None).await }),
            }
        }
        _ => {}
    }
}

fn repair(replica: &Replica) {
    for faults in [&replica.log_faults, &replica.apply_faults] {
        faults.release();
        faults.free();
    }
}

async fn heal(fleet: &Fleet, plan: &Plan) {
    fleet.disks.values().for_each(|disk| disk.lock().replicas.values().for_each(repair));
    // Stopped replicas finish their stalled writes.
    fleet.world.let_pass(ms(1)).await;
    for machine in MACHINES.filter(|machine| *machine != plan.victim) {
        if fleet.runtime(machine).is_none() {
            fleet.restart(machine).await;
        }
        for group in 1..=GROUPS {
            if let Some(replica) = fleet.replica(group, machine) {
                fleet.open(group, replica.id).await;
            }
        }
    }
    fleet.network.heal();
    fleet.network.set_faults(delay(plan.delay_ms));
}

async fn check_recovery(fleet: &Fleet, group: GroupId, is_called: bool) -> Option<Delay> {
    let (what, context) = (format!("requests to group {group}"), format!("{:?}, group {group}", fleet.mode));
    let (healed_at, bound) = (fleet.world.elapsed(), TIMEOUT * 10);
    let clients = MACHINES.filter(|_| is_called).filter_map(|machine| fleet.live(group, machine));
    let clients = async {
        join_all(clients.map(|raft| call_until_served(fleet, group, raft))).await;
        fleet.world.elapsed() - healed_at
    };
    let (took, ()) = futures::join!(fleet.within(OUTAGE, &what, clients), fleet.world.let_pass(bound));
    let mut delay = (bound < took).then(|| Delay::late(format!("{context}: requests take {took:?}")));
    let (leader, members) = loop {
        // Reading a hosted node's metrics triggers their refresh.
        fleet.metrics(group).for_each(drop);
        fleet.world.let_pass(ms(10)).await;
        let overdue = match converged(fleet, group) {
            Ok(group) => break group,
            Err(overdue) => format!("{context}: {overdue}"),
        };
        assert!(fleet.world.elapsed() < healed_at + OUTAGE, "no recovery: {overdue}");
        delay.get_or_insert(Delay::late(overdue));
        fleet.world.let_pass(bound).await;
    };

    // Now the first attempt must succeed. Reads go first, because a write could wake the group.
    let count = |id| fleet.replica(group, Counter::host(id)).unwrap().count.get();
    for raft in &members {
        fleet.within(TIMEOUT * 2, &what, raft.read()).await.expect(&context);
    }
    for (raft, expected) in members.iter().zip(count(leader) + 1..) {
        assert_eq!(fleet.within(TIMEOUT * 2, &what, raft.write(1)).await.expect(&context), expected);
    }
    delay
}

/// The leader and the running members, if they have applied its log and it knows which of them run.
fn converged(fleet: &Fleet, group: GroupId) -> Result<(u64, Vec<Raft<Counter>>), String> {
    let leader = fleet.leader(group).ok_or("no leader")?;
    let mut members = Vec::new();
    for &id in leader.membership.membership.nodes().keys() {
        let store = leader.membership.membership.store(id);
        let raft =
            fleet.live(group, Counter::host(id)).filter(|raft| Some(raft.metrics().latest().store) == store);
        if let Some(peer) = leader.peers.get(&id)
            && (peer.active && !peer.replaced) != raft.is_some()
        {
            return Err(format!("the leader misjudges node {id}: {peer:?}"));
        }
        if let Some(node) = raft.as_ref().map(|raft| raft.metrics().latest())
            && (node.leader, node.applied) != (Some(leader.id), leader.last)
        {
            return Err(format!("node {id} lags at {:?} under {:?}", node.applied, node.leader));
        }
        members.extend(raft);
    }
    Ok((leader.id, members))
}

/// Retries a read and a write until both succeed, or the node turns out not to be a member.
async fn call_until_served(fleet: &Fleet, group: GroupId, raft: Raft<Counter>) {
    let calls = async {
        while raft.read().await.is_err() || raft.write(1).await.is_err() {
            fleet.world.let_pass(ms(50)).await;
        }
    };
    // A wiped host that is still being invited creates the node again, with a new store. That node is no
    // member.
    let (id, store) = (raft.id(), raft.metrics().latest().store);
    let is_member = |membership: &Membership<Counter>| {
        membership.is_member(id) && membership.store(id).is_none_or(|bound| bound == store)
    };
    let left = async {
        while fleet.leader(group).is_none_or(|leader| is_member(&leader.membership.membership)) {
            fleet.world.let_pass(ms(200)).await;
        }
    };
    futures::future::select(Box::pin(calls), Box::pin(left)).await;
}

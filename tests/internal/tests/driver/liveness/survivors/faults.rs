//! Draws faults and an operator's calls. Then it chooses the survivors, and heals only those.

use std::collections::BTreeSet;

use fastrand::Rng;
use openconsensus_tests::LinkFaults;

use super::callers;
use super::cluster::{Cluster, Stage};
use super::plan::one_of;
use crate::liveness::fleet::{Replica, delay, ms};

#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Each lasts until its machine is healed.
    active: Vec<(u64, Fault)>,
    /// The machines whose nodes have paused their elections, and those that say that they have moved. Healing
    /// changes neither.
    pub(super) paused: BTreeSet<u64>,
    moved: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Down,
    Frozen,
    Isolated,
    CutFrom(u64),
    Deaf,
    Mute,
    Lossy,
    /// Peers reach it only over its own connections.
    OtherAddress,
    LogStalled,
    LogSlow,
    LogFailing,
    ApplyStalled,
    ApplySlow,
}

impl Faults {
    /// Whether a machine neither sends nor receives anything.
    pub(super) fn is_absent(&self, machine: u64) -> bool {
        [Fault::Down, Fault::Frozen, Fault::Isolated]
            .iter()
            .any(|fault| self.active.contains(&(machine, *fault)))
    }

    /// Whether only the link between these two is down.
    pub(super) fn is_cut(&self, machine: u64, peer: u64) -> bool {
        self.active.contains(&(machine, Fault::CutFrom(peer)))
    }
}

/// Returns at a random moment, with the faults in place.
pub(super) async fn disturb(cluster: &Cluster) {
    let random = &mut cluster.random();
    let steps = random.u32(2..12);
    let trap_step = random.u32(..steps);
    for step in 0..steps {
        if step == trap_step {
            *cluster.trap.lock().unwrap() = cluster.plan.hanging;
        }
        act(cluster, random).await;
        cluster.let_pass(ms(random.u64(..3000) >> one_of(random, &[0, 0, 6]))).await;
    }
}

async fn act(cluster: &Cluster, random: &mut Rng) {
    let Cluster { fleet, plan, faults, .. } = cluster;
    let (group, any) = (random.u64(1..=plan.busy_groups), random.u64(plan.machines()));
    let machine = fleet.leader(group).filter(|_| random.u8(..3) == 0).map_or(any, |leader| leader.id);
    match (random.u8(..16), fleet.live(group, machine)) {
        (0..5, _) => inject(cluster, machine, draw(cluster, random)),
        (5..7, _) => {
            let faulty = random.choice(faults.borrow().active.clone());
            heal(cluster, faulty.map_or(machine, |(machine, _)| machine)).await;
        }
        (7, _) => {
            plan.machines().for_each(|machine| inject(cluster, machine, Fault::Down));
            for machine in plan.machines() {
                heal(cluster, machine).await;
            }
        }
        (8..10, _) => {
            faults.borrow_mut().paused.insert(random.u64(1..=plan.voters));
            plan.machines().for_each(|machine| tell(cluster, machine));
        }
        (10, _) => {
            faults.borrow_mut().moved.insert(machine);
            tell(cluster, machine);
        }
        (11, Some(node)) => fleet.spawn(async move { node.transfer_leadership(Some(any)).await }),
        (12, Some(node)) => {
            fleet.spawn(async move { node.purge_log(node.snapshot().await.ok()?.last.index).await.ok() })
        }
        (13, _) => drop(cluster.within(ms(2000), callers::write_burst(cluster)).await),
        (14.., _) if plan.changes_early && cluster.change.get() == Stage::Planned => {
            cluster.change.set(Stage::Begun)
        }
        _ => {}
    }
}

fn draw(cluster: &Cluster, random: &mut Rng) -> Fault {
    use Fault::*;
    let cut = CutFrom(random.u64(cluster.plan.machines()));
    let network = [Isolated, cut, Deaf, Mute, Lossy, OtherAddress];
    let stores = [LogStalled, LogSlow, LogFailing, ApplyStalled, ApplySlow];
    one_of(random, &[&[Down, Down, Frozen][..], &network, &stores].concat())
}

/// Heals a random quorum. The other machines keep their faults for good, and get one more.
pub(super) async fn choose_survivors(cluster: &Cluster) {
    let (Cluster { plan, faults, .. }, random) = (cluster, &mut cluster.random());
    let survivors = loop {
        let drawn: BTreeSet<u64> = plan.machines().filter(|_| random.bool()).collect();
        if plan.suffice(1, &drawn, &|_| true) {
            break drawn;
        }
    };
    while !plan.suffice(1, &survivors, &|id| !faults.borrow().paused.contains(&id)) {
        faults.borrow_mut().paused.remove(&random.u64(plan.machines()));
    }
    cluster.fleet.world.note(format_args!("{survivors:?} survive"));
    for machine in plan.machines().filter(|machine| !survivors.contains(machine)) {
        inject(cluster, machine, if plan.loses_others { Fault::Down } else { draw(cluster, random) });
    }
    // A quarter of the runs lose power everywhere.
    if random.u8(..4) == 0 {
        survivors.iter().for_each(|machine| inject(cluster, *machine, Fault::Down));
    }
    cluster.survivors.replace(survivors.clone());
    for machine in survivors {
        heal(cluster, machine).await;
    }
}

fn inject(cluster: &Cluster, machine: u64, fault: Fault) {
    let fleet = &cluster.fleet;
    fleet.world.note(format_args!("machine {machine}: {fault:?}"));
    cluster.faults.borrow_mut().active.push((machine, fault));
    let replicas = replicas(cluster, machine).into_iter();
    match fault {
        Fault::Down => fleet.kill(machine),
        Fault::Frozen => fleet.runtime(machine).iter().for_each(|runtime| runtime.pause()),
        Fault::LogStalled => replicas.for_each(|it| it.log_faults.stall()),
        Fault::LogSlow => replicas.for_each(|it| it.log_faults.slow_down(ms(700))),
        Fault::LogFailing => replicas.for_each(|it| it.log_faults.fill()),
        Fault::ApplyStalled => replicas.for_each(|it| it.apply_faults.stall()),
        Fault::ApplySlow => replicas.for_each(|it| it.apply_faults.slow_down_entries(ms(300))),
        Fault::Isolated
        | Fault::CutFrom(_)
        | Fault::Deaf
        | Fault::Mute
        | Fault::Lossy
        | Fault::OtherAddress => connect(cluster),
    }
}

/// A call that hangs goes on hanging, unless the machine needs a restart.
async fn heal(cluster: &Cluster, machine: u64) {
    let fleet = &cluster.fleet;
    fleet.world.note(format_args!("machine {machine} is healed"));
    let healed = Vec::from_iter(cluster.faults.borrow_mut().active.extract_if(.., |it| it.0 == machine));
    connect(cluster);
    for store in replicas(cluster, machine).into_iter().flat_map(|it| [it.log_faults, it.apply_faults]) {
        store.release();
        store.free();
        store.slow_down(ms(0));
        store.slow_down_entries(ms(0));
    }
    fleet.runtime(machine).iter().for_each(|runtime| runtime.resume());
    if healed.iter().any(|(_, fault)| matches!(fault, Fault::Down | Fault::LogFailing)) {
        // A start that hangs leaves no node to judge.
        let trapped = cluster.trap.lock().unwrap().take();
        fleet.restart(machine).await;
        *cluster.trap.lock().unwrap() = trapped;
    }
    tell(cluster, machine);
}

fn replicas(cluster: &Cluster, machine: u64) -> Vec<Replica> {
    cluster.fleet.disks[&machine].lock().replicas.values().cloned().collect()
}

/// Tells the nodes of a machine what they forget at a restart.
fn tell(cluster: &Cluster, machine: u64) {
    let faults = cluster.faults.borrow();
    for node in (1..=cluster.plan.groups).filter_map(|group| cluster.fleet.live(group, machine)) {
        let _stopped = node.pause_elections(faults.paused.contains(&machine));
        let _stopped = openconsensus::unstable::set_moved(&node, faults.moved.contains(&machine));
    }
}

/// Gives each link its distance and its active faults.
pub(super) fn connect(cluster: &Cluster) {
    let Cluster { fleet, plan, .. } = cluster;
    let active = &cluster.faults.borrow().active;
    fleet.network.heal();
    let moved = active.iter().find(|(_, fault)| *fault == Fault::OtherAddress);
    *fleet.moved.lock().unwrap() = moved.map(|(machine, _)| *machine);
    for (from, to) in plan.machines().flat_map(|from| plan.machines().map(move |to| (from, to))) {
        let (has, ends) = (|machine, fault| active.contains(&(machine, fault)), [(from, to), (to, from)]);
        let is_distant = plan.distant.is_some_and(|id| id == from || id == to);
        let mut link = delay(if is_distant { plan.election_timeout_ms / 20 } else { 1 });
        if has(from, Fault::Lossy) || has(to, Fault::Lossy) {
            link = LinkFaults { delay: link.delay, ..LinkFaults::rough() };
        }
        fleet.network.set_link_faults(from, to, link);
        let is_cut = ends.iter().any(|(a, b)| has(*a, Fault::Isolated) || has(*a, Fault::CutFrom(*b)));
        if is_cut || has(from, Fault::Mute) || has(to, Fault::Deaf) {
            fleet.network.cut_one_way(from, to);
        }
    }
}

//! Checks the guarantee of readiness in every state that a rollout of three machines can reach.
//!
//! An orchestrator restarts, wipes, moves or replaces each machine in turn, whenever all are ready, and may
//! get the new one wrong. The nodes follow the real rules of joining, readiness and autopilot. Raft is
//! reduced to a membership and to who has the log.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use openconsensus_service::autopilot::{Autopilot, Decision, Status, View};

use super::joiner;
use super::proto::{JoinRequest, Links, Report, Start};
use super::ready::{self, Facts, Unready};
use super::rules::{self, Admission, Members, Probe, Probes, Step};

#[test]
fn rollout_that_repeats_one_mistake_keeps_the_data_and_the_quorum() {
    explore_all(Bounds::REPEATED).unwrap();
}

#[test]
#[ignore = "needs some seconds"]
fn rollout_that_mixes_its_moves_keeps_the_data_and_the_quorum() {
    explore_all(Bounds { mixes: true, ..Bounds::REPEATED }).unwrap();
}

#[test]
fn exception_for_ordered_starts_would_break_the_promise() {
    explore_all(Bounds { has_exception: true, ..Bounds::REPEATED }).unwrap_err();
}

/// The others overlap with these. They name the cause, and hold beside nodes of releases that report no
/// links.
#[test]
#[ignore = "needs some seconds"]
fn six_objections_are_each_needed() {
    let objections: [fn(&Unready) -> bool; 6] = [
        |found| matches!(found, Unready::AddsNoZone),
        |found| matches!(found, Unready::HasNoZone),
        |found| matches!(found, Unready::Learner),
        |found| matches!(found, Unready::Witness),
        |found| matches!(found, Unready::Unlinked { .. }),
        |found| matches!(found, Unready::NoSpare { .. }),
    ];
    let mut redundant = Vec::new();
    for (number, ignores) in objections.into_iter().enumerate() {
        let outcome = explore_all(Bounds { ignores, ..Bounds::REPEATED });
        redundant.extend(outcome.is_ok().then_some(number));
    }
    assert!(redundant.is_empty(), "the objections {redundant:?} are not needed");
}

/// The readiness of each of `count` voters under leader 0, if only the calls for which `connects` holds work.
fn readiness(count: u64, connects: &impl Fn(u64, u64) -> bool) -> Vec<bool> {
    readiness_with(count, connects, &[])
}

fn readiness_with(count: u64, connects: &impl Fn(u64, u64) -> bool, stranded: &[u64]) -> Vec<bool> {
    let reached = |from| (0..count).filter(move |to| from == *to || connects(from, *to));
    let report = |id| {
        let starts = reached(id).map(|id| Start { id, time_ms: count - id }).collect();
        let links = Some(Links {
            reached: reached(id).collect(),
            starts,
            stranded: if id == 0 { stranded.into() } else { Vec::new() },
        });
        Report { id, address: id.to_string(), links, ..Report::default() }
    };
    let nodes = (0..count).map(|id| (id, id.to_string())).collect();
    let members = Members { nodes, voters: (0..count).collect(), ..Members::default() };
    let facts = |id| Facts {
        own: report(id),
        leader: 0,
        members: members.clone(),
        is_settled: true,
        awaits_zone: false,
        first_zones: BTreeMap::new(),
        probes: reached(id).map(|to| (to, Probe::Up(report(to)))).collect(),
    };
    (0..count).map(|id| facts(id).objections().is_empty()).collect()
}

#[test]
fn stranded_voter_is_no_spare() {
    assert_eq!(readiness_with(5, &|_, _| true, &[4])[..4], [true; 4]);
    assert_eq!(readiness_with(5, &|_, _| true, &[3, 4])[..3], [false; 3]);
}

#[test]
fn one_end_of_each_broken_link_is_not_ready() {
    for pattern in 0..1 << 9 {
        let connects = |from, to| pattern & 1 << (3 * from + to) != 0;
        let ready = readiness(3, &connects);
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let is_linked = connects(a, b) && connects(b, a);
            assert!(is_linked || !ready[a as usize] || !ready[b as usize], "{pattern:09b}: {ready:?}");
        }
    }
}

#[test]
fn only_the_voter_that_cannot_call_or_be_called_is_not_ready_even_if_it_leads() {
    for (count, bad) in [3, 5].into_iter().flat_map(|count| (0..count).map(move |bad| (count, bad))) {
        let expected: Vec<bool> = (0..count).map(|id| id != bad).collect();
        assert_eq!(readiness(count, &|from, _| from != bad), expected);
        assert_eq!(readiness(count, &|_, to| to != bad), expected);
    }
}

#[test]
fn voters_are_not_ready_if_they_are_three_or_more_and_none_is_spare() {
    for (count, running, expected) in
        [(3, 2, true), (4, 3, false), (5, 3, false), (5, 4, true), (7, 4, false)]
    {
        let ready = readiness(count, &|from, to| from < running && to < running);
        assert!(
            ready[..running as usize].iter().all(|it| *it == expected),
            "{running} of {count}: {ready:?}"
        );
    }
}

#[derive(Clone, Copy)]
struct Bounds {
    /// Whether each step chooses its move anew, and may omit the mistake.
    mixes: bool,
    has_exception: bool,
    ignores: fn(&Unready) -> bool,
}

impl Bounds {
    const REPEATED: Self = Self { mixes: false, has_exception: false, ignores: |_| false };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Move {
    Restart,
    Wipe,
    /// The volume moves to a new address.
    Relocate,
    /// An empty node starts at a new address before the old one stops.
    Surge,
}

const MOVES: [Move; 4] = [Move::Restart, Move::Wipe, Move::Relocate, Move::Surge];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mistake {
    None,
    /// No connection works: the network, the certificate or the cluster name is wrong.
    Cut,
    /// It can connect to only one other machine.
    OneWayOut,
    /// Only one other machine can connect to it.
    OneWayIn,
    /// It advertises another spelling of its address.
    Alias,
    /// Its list has only itself.
    OwnList,
    Witness,
    WrongZone,
    NoZone,
}

const MISTAKES: [Mistake; 9] = {
    use Mistake::{Alias, Cut, NoZone, None, OneWayIn, OneWayOut, OwnList, Witness, WrongZone};
    [None, Cut, OneWayOut, OneWayIn, Alias, OwnList, Witness, WrongZone, NoZone]
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Data {
    Empty,
    Log,
    /// That of a cluster which it has bootstrapped by itself.
    Foreign,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Machine {
    /// A lowercase letter. The uppercase one is its alias.
    address: String,
    id: u64,
    data: Data,
    mistake: Mistake,
    /// The step that has started it.
    started: u8,
    /// The one machine that a partial network links it with.
    neighbour: String,
    peers: Vec<String>,
    is_witness: bool,
    zone: String,
    awaits_zone: bool,
    forbids_bootstrap: bool,
    /// Empty until a new node is ready. `None` for a node that has started with data.
    first_zones: Option<BTreeMap<u64, String>>,
}

impl Machine {
    fn advertised(&self) -> String {
        if self.mistake == Mistake::Alias { self.address.to_uppercase() } else { self.address.clone() }
    }

    fn connects_to(&self, other: &Self) -> bool {
        self.address == other.address
            || self.mistake != Mistake::Cut
                && other.mistake != Mistake::Cut
                && (self.mistake != Mistake::OneWayOut || self.neighbour == other.address)
                && (other.mistake != Mistake::OneWayIn || other.neighbour == self.address)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    /// Those that run. The rollout takes the first, and appends its successor.
    machines: Vec<Machine>,
    members: Members,
    has_autopilot: bool,
    steps: u8,
}

impl State {
    fn new(has_autopilot: bool, witness: Option<u64>, commit_zones: usize) -> Self {
        let peers = ["a", "b", "c"].map(String::from).to_vec();
        let machine = |(id, address): (u64, &String)| Machine {
            address: address.clone(),
            id,
            data: Data::Log,
            mistake: Mistake::None,
            started: 0,
            neighbour: String::new(),
            peers: peers.clone(),
            is_witness: witness == Some(id),
            zone: if commit_zones == 1 { String::new() } else { address.clone() },
            awaits_zone: false,
            forbids_bootstrap: false,
            first_zones: None,
        };
        let machines: Vec<Machine> = (0..).zip(&peers).map(machine).collect();
        let zoned = machines.iter().filter(|machine| !machine.zone.is_empty());
        let members = Members {
            nodes: (0..).zip(peers.clone()).collect(),
            voters: (0..3).collect(),
            witnesses: witness.into_iter().collect(),
            zones: zoned.map(|machine| (machine.id, machine.zone.clone())).collect(),
            commit_zones,
            ..Members::default()
        };
        Self { machines, members, has_autopilot, steps: 0 }
    }

    /// The machine that responds to a call from `from` to `address`.
    fn dial(&self, from: &Machine, address: &str) -> Option<&Machine> {
        self.machines.iter().find(|to| to.address.eq_ignore_ascii_case(address) && from.connects_to(to))
    }

    /// The members to which `from` has a peer connection.
    fn reached(&self, from: &Machine) -> BTreeSet<u64> {
        let is_reached = |id: u64, at| id == from.id || self.dial(from, at).is_some_and(|to| to.id == id);
        self.members.nodes.iter().filter(|(id, at)| is_reached(**id, *at)).map(|(id, _)| *id).collect()
    }

    /// The machines with the log that `leader` can exchange messages with.
    fn followers(&self, leader: &Machine) -> Vec<&Machine> {
        let reached = self.reached(leader);
        let follows = |machine: &&Machine| reached.contains(&machine.id) && machine.connects_to(leader);
        self.machines.iter().filter(|machine| machine.data == Data::Log).filter(follows).collect()
    }

    /// The full voters with the log that could be elected.
    fn leaders(&self) -> impl Iterator<Item = &Machine> {
        let voters = &self.members.voters;
        self.machines.iter().filter(move |leader| {
            let votes = self.followers(leader).iter().filter(|voter| voters.contains(&voter.id)).count();
            leader.data == Data::Log
                && !leader.is_witness
                && voters.contains(&leader.id)
                && voters.len() < 2 * votes
        })
    }

    fn has_zones(&self, leader: &Machine) -> bool {
        let full = self.followers(leader).into_iter().filter(|machine| !machine.is_witness);
        let zones: BTreeSet<_> = full.filter_map(|machine| self.members.zones.get(&machine.id)).collect();
        self.members.commit_zones == 1 || self.members.commit_zones <= zones.len()
    }

    /// The oracle: a full voter with the log can be elected, and can commit.
    fn check(&self) -> Result<(), String> {
        let is_available = self.leaders().any(|leader| self.has_zones(leader));
        is_available.ok_or_else(|| format!("the quorum or the data is lost: {self:?}"))
    }

    /// A node with a wrong address still follows its leader, over the connection that it opens itself.
    fn follows(&self, machine: &Machine, leader: &Machine) -> bool {
        machine.data == Data::Log
            && self.members.nodes.contains_key(&machine.id)
            && machine.connects_to(leader)
    }

    fn report(&self, machine: &Machine, leader: &Machine) -> Report {
        let (cluster_id, followed) = match machine.data {
            Data::Empty => (String::new(), None),
            Data::Log => ("old".into(), self.follows(machine, leader).then_some(leader)),
            Data::Foreign => (machine.id.to_string(), Some(machine)),
        };
        let probed = self.machines.iter().filter(|other| machine.connects_to(other));
        let starts = probed.map(|other| Start { id: other.id, time_ms: other.started.into() }).collect();
        Report {
            id: machine.id,
            address: machine.advertised(),
            peers: machine.peers.clone(),
            store_id: machine.id.to_string(),
            cluster_id,
            is_empty: machine.data == Data::Empty,
            is_outsider: machine.data == Data::Empty,
            is_leader: followed.is_some_and(|leader| leader.id == machine.id),
            leader: followed.map(Machine::advertised),
            forbids_bootstrap: machine.forbids_bootstrap,
            links: Some(Links {
                reached: self.reached(machine).into_iter().collect(),
                starts,
                stranded: Vec::new(),
            }),
            voters_target: if self.has_autopilot { 3 } else { 0 },
            ..Report::default()
        }
    }

    fn probe(&self, from: &Machine, address: &str, leader: &Machine) -> Probe {
        self.dial(from, address).map_or(Probe::Down(String::new()), |to| Probe::Up(self.report(to, leader)))
    }

    fn probes(&self, from: &Machine, leader: &Machine) -> Probes {
        from.peers.iter().map(|address| (address.clone(), self.probe(from, address, leader))).collect()
    }

    fn is_ready(&self, machine: &Machine, leader: &Machine, bounds: Bounds) -> bool {
        let own = self.report(machine, leader);
        if machine.data == Data::Foreign {
            return true;
        }
        if !self.follows(machine, leader) {
            return bounds.has_exception
                && ready::awaits_other_nodes(&own, &self.members, &self.probes(machine, leader));
        }
        let probe = |id: &u64| (*id, self.probe(machine, &self.members.nodes[id], leader));
        let facts = Facts {
            own,
            leader: leader.id,
            members: self.members.clone(),
            is_settled: true,
            awaits_zone: machine.awaits_zone,
            first_zones: machine.first_zones.clone().unwrap_or_default(),
            probes: self.members.voters.iter().map(probe).collect(),
        };
        let is_waived = |objection| {
            (bounds.ignores)(objection)
                || bounds.has_exception && facts.awaits_last_node(objection, machine.first_zones.is_some())
        };
        facts.objections().iter().all(is_waived)
    }

    /// The second oracle: a node that is restarted or wiped with a mistake leaves the others ready. It may
    /// not if it leads, is ready as a cluster of its own, or has joined beside its predecessor as a voter.
    fn check_others_are_ready(&self, leader: &Machine, bounds: Bounds) -> Result<(), String> {
        let (new, others) = self.machines.split_last().unwrap();
        let is_exempt = self.steps != 1
            || new.address != "a"
            || new.id == leader.id
            || new.data == Data::Foreign
            || 3 < self.members.voters.len();
        match others.iter().find(|other| !is_exempt && !self.is_ready(other, leader, bounds)) {
            Some(other) => {
                Err(format!("node {} is not ready under leader {}: {self:?}", other.id, leader.id))
            }
            None => Ok(()),
        }
    }

    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        change(&mut next);
        let Members { nodes, zones, witnesses, .. } = &mut next.members;
        zones.retain(|id, _| nodes.contains_key(id));
        witnesses.retain(|id| nodes.contains_key(id));
        next
    }

    /// Any change of the voters cancels the goal.
    fn with_voters(&self, voters: BTreeSet<u64>, removed: &BTreeSet<u64>) -> Self {
        self.with(|next| {
            next.members.nodes.retain(|id, _| !removed.contains(id));
            (next.members.voters, next.members.goal, next.members.retiring) = (voters, [].into(), [].into());
        })
    }

    /// What the machine at `index` does by itself.
    fn node_step(&self, index: usize, leader: &Machine) -> Option<Self> {
        let (machine, reached) = (&self.machines[index], self.reached(leader));
        if self.follows(machine, leader) && machine.awaits_zone {
            rules::check_zone(&self.members, machine.id, &machine.zone, machine.is_witness).ok()?;
            return Some(self.with(|next| {
                next.machines[index].awaits_zone = false;
                next.members.zones.insert(machine.id, machine.zone.clone());
            }));
        }
        if machine.data != Data::Empty {
            return None;
        }
        if reached.contains(&machine.id) {
            return Some(self.with(|next| next.machines[index].data = Data::Log));
        }
        let (id, address) = (machine.id, machine.advertised());
        let members = Members { active: reached, ..self.members.clone() };
        let admission =
            match rules::decide(&self.report(machine, leader), None, &self.probes(machine, leader)) {
                Step::Initialize(_) => {
                    return Some(self.with(|next| next.machines[index].data = Data::Foreign));
                }
                Step::Join(_) if machine.connects_to(leader) && leader.connects_to(machine) => {
                    let (zone, is_witness) = (machine.zone.clone(), machine.is_witness);
                    let is_unlisted = !machine.peers.contains(&address);
                    rules::admit(
                        &members,
                        &JoinRequest { zone, is_witness, is_unlisted, ..joiner(id, &address) },
                        !self.has_autopilot,
                    )
                }
                Step::Join(_) | Step::Abandon | Step::Wait(_) | Step::Blocked(_) => return None,
            };
        let (goal, retiring) = match admission {
            Admission::Set { voters, nodes } => {
                (voters, members.nodes.into_keys().filter(|id| !nodes.contains_key(id)).collect())
            }
            Admission::AddLearner => (members.goal, members.retiring),
            Admission::Member | Admission::Retry(_) | Admission::Reject(_) => return None,
        };
        Some(self.with(|next| {
            next.members.nodes.insert(id, address);
            next.members.witnesses.extend(machine.is_witness.then_some(id));
            (next.members.goal, next.members.retiring) = (goal, retiring);
        }))
    }

    /// The leader completes a goal, and its autopilot acts as if its times had passed.
    fn leader_step(&self, leader: &Machine) -> Option<Self> {
        let Members { nodes, voters, goal, retiring, witnesses, .. } = &self.members;
        let healthy: BTreeSet<u64> = self.followers(leader).iter().map(|machine| machine.id).collect();
        if !goal.is_empty() && goal.difference(voters).all(|id| healthy.contains(id)) {
            return Some(self.with_voters(goal.clone(), retiring));
        }
        let status = |id: &u64| match (healthy.contains(id), witnesses.contains(id) && !voters.contains(id)) {
            (true, true) => (*id, Status::Sick),
            (true, false) => (*id, Status::Healthy(Duration::MAX)),
            (false, _) => (*id, Status::Down(Duration::MAX)),
        };
        let mut view = View::default();
        (view.voters, view.learners) =
            nodes.keys().map(status).partition::<BTreeMap<_, _>, _>(|(id, _)| voters.contains(id));
        view.goal = goal.clone();
        let decision = Autopilot::new(3).unwrap().decide(&view).filter(|_| self.has_autopilot)?;
        let removed = match &decision {
            Decision::RemoveLearners(ids) | Decision::CancelGoal(ids) => ids.clone(),
            _ => voters - &decision.voters(&view),
        };
        Some(self.with_voters(decision.voters(&view), &removed))
    }

    /// An operator may or may not remove a member that the rollout has replaced, and correct the address of
    /// one that has moved.
    fn operator_steps(&self) -> impl Iterator<Item = Self> {
        self.members.nodes.iter().filter_map(|(id, known)| {
            match self.machines.iter().find(|machine| machine.id == *id) {
                Some(machine) if machine.address.eq_ignore_ascii_case(known) => None,
                Some(machine) => {
                    Some(self.with(|next| drop(next.members.nodes.insert(*id, machine.address.clone()))))
                }
                None if self.machines.iter().any(|machine| machine.address.eq_ignore_ascii_case(known)) => {
                    None
                }
                None => Some(self.with_voters(&self.members.voters - &[*id].into(), &[*id].into())),
            }
        })
    }

    /// Replaces the first machine. After a surge, that one still runs.
    fn replaced(&self, kind: Move, mistake: Mistake) -> Self {
        self.with(|next| {
            next.steps += 1;
            let mut new =
                if kind == Move::Surge { next.machines[0].clone() } else { next.machines.remove(0) };
            if matches!(kind, Move::Relocate | Move::Surge) {
                new.address = char::from(b'c' + next.steps).into();
            }
            if matches!(kind, Move::Wipe | Move::Surge) {
                (new.id, new.data) = (2 + u64::from(next.steps), Data::Empty);
                new.first_zones = Some(BTreeMap::new());
                new.is_witness |= mistake == Mistake::Witness;
            }
            let last = next.machines.last().unwrap();
            (new.mistake, new.neighbour, new.started) = (mistake, last.address.clone(), next.steps);
            new.peers = next.machines.iter().chain([&new]).map(|machine| machine.address.clone()).collect();
            match mistake {
                // The other nodes cannot see a cluster of one at a new address. Only the flag prevents it.
                Mistake::OwnList => {
                    (new.peers, new.forbids_bootstrap) = (vec![new.address.clone()], kind == Move::Surge)
                }
                Mistake::WrongZone => new.zone.clone_from(&last.zone),
                Mistake::NoZone => new.zone.clear(),
                _ => {}
            }
            new.peers.sort();
            new.awaits_zone = !new.zone.is_empty();
            next.machines.push(new);
        })
    }
}

fn explore_all(bounds: Bounds) -> Result<(), String> {
    let layouts = [(None, 1), (Some(0), 1), (Some(2), 1), (None, 2)];
    for (has_autopilot, (witness, zones)) in
        [false, true].into_iter().flat_map(|on| layouts.map(|layout| (on, layout)))
    {
        let start = State::new(has_autopilot, witness, zones);
        for mistake in MISTAKES {
            let choices = |kind| [(kind, mistake), (kind, Mistake::None)];
            if bounds.mixes {
                explore(&start, &MOVES.map(choices).concat(), bounds)?;
                continue;
            }
            for kind in MOVES {
                // Autopilot promotes no witness.
                let may_stall =
                    mistake != Mistake::None || has_autopilot && witness.is_some() && kind == Move::Surge;
                let finishes = explore(&start, &[(kind, mistake)], bounds)?;
                assert!(finishes || may_stall, "{kind:?} cannot finish from {start:?}");
            }
        }
    }
    Ok(())
}

/// Returns whether some run replaces all three machines, and ends with all ready.
fn explore(start: &State, choices: &[(Move, Mistake)], bounds: Bounds) -> Result<bool, String> {
    let (mut seen, mut queue, mut finishes) = (HashSet::from([start.clone()]), vec![start.clone()], false);
    while let Some(state) = queue.pop() {
        state.check()?;
        let mut next = Vec::new();
        let leaders = || state.leaders().filter(|leader| state.has_zones(leader));
        for leader in leaders() {
            state.check_others_are_ready(leader, bounds)?;
            next.extend((0..state.machines.len()).filter_map(|index| state.node_step(index, leader)));
            next.extend(state.leader_step(leader).into_iter().chain(state.operator_steps()));
        }
        if leaders().any(|leader| state.machines.iter().rev().all(|own| state.is_ready(own, leader, bounds)))
        {
            let state = state.with(|next| {
                let unset = next
                    .machines
                    .iter_mut()
                    .flat_map(|own| &mut own.first_zones)
                    .filter(|zones| zones.is_empty());
                unset.for_each(|zones| *zones = state.members.counted_zones());
            });
            let stopped = |index| state.with(|next| drop(next.machines.remove(index)));
            (0..state.machines.len()).try_for_each(|index| stopped(index).check())?;
            match (state.machines.len(), state.steps) {
                (4, _) => next.push(stopped(0)),
                (_, 3) => finishes = true,
                _ => next.extend(choices.iter().map(|(kind, mistake)| state.replaced(*kind, *mistake))),
            }
        }
        queue.extend(next.into_iter().filter(|state| seen.insert(state.clone())));
    }
    Ok(finishes)
}

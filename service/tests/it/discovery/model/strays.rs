//! Checks that no start harms a serving cluster: one or two processes start beside it, with each kind of
//! directory, address and list, and all take their steps in every order.
//!
//! The processes follow the real rules of restored nodes, copies, rivals and joining. Raft is reduced to who
//! knows a leader. The network works, and a round of probes is one step.

use std::collections::{BTreeSet, HashSet};

use super::guards::Action;
use super::joiner;
use super::proto::{Ancestor, JoinRequest, Report};
use super::rivals::{Rivals, quorums_are_majorities};
use super::rules::{self, Admission, Members, Probe, Probes, Step};
use super::startup::Startup;

const LIVE: &str = "live";
/// Where the members run. Node 0 leads.
const HOMES: [&str; 3] = ["a", "b", "c"];
/// The address that the membership has for a sole voter that has moved.
const FORMER: &str = "z";

#[test]
fn start_beside_a_serving_cluster_does_not_harm_it() {
    explore_all(Guards::All).unwrap();
}

#[test]
fn restored_node_that_starts_unchecked_stops_the_quorum() {
    assert!(explore_all(Guards::NoCheck).unwrap_err().starts_with("a member stops"));
}

#[test]
fn restored_node_that_is_checked_only_once_stops_the_quorum_with_a_new_list() {
    assert!(explore_all(Guards::OneCheck).unwrap_err().starts_with("a member stops"));
}

#[test]
fn promoting_every_joiner_enlarges_the_quorum() {
    assert!(explore_all(Guards::AllListed).unwrap_err().starts_with("an unlisted voter"));
}

#[test]
fn ignoring_copies_lets_both_serve() {
    assert!(explore_all(Guards::NoCopies).unwrap_err().starts_with("both serve"));
}

#[test]
fn ignoring_whose_list_a_node_has_lets_a_used_machine_serve() {
    assert!(explore_all(Guards::AnyList).unwrap_err().starts_with("both serve"));
}

#[test]
fn rehearsal_that_forgets_its_source_serves_beside_it() {
    assert!(explore_all(Guards::NoSources).unwrap_err().starts_with("both serve"));
}

#[test]
fn member_stays_if_a_copy_with_its_flags_starts_on_a_retired_machine() {
    let peers = vec!["a", "b", "c", "d"];
    let member =
        Process { stage: Stage::Open, has_leader: true, ..Process::stray(Directory::Own(0), "a", peers) };
    let copy = Process { directory: Directory::Copy(0), at: "d", stage: Stage::Unstarted, ..member.clone() };
    let ends = explore(vec![member, copy], Guards::All).unwrap();
    assert!(ends.iter().all(|end| end[0].serves() && end[1].stage == Stage::Exited), "{ends:?}");
}

#[test]
fn one_of_three_copies_of_a_sole_voter_serves_in_any_order_of_starts() {
    for home in [FORMER, "a", "c"] {
        let copy = |at| Process { home, voters: 1, ..Process::stray(Directory::Copy(0), at, HOMES.into()) };
        let ends = explore(HOMES.map(copy).into(), Guards::All).unwrap();
        assert!(
            ends.iter().all(|end| end.iter().filter(|process| process.serves()).count() == 1),
            "{ends:?}"
        );
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Guards {
    All,
    NoCheck,
    OneCheck,
    AllListed,
    NoCopies,
    AnyList,
    NoSources,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Directory {
    /// That of this member of the serving cluster.
    Own(usize),
    Copy(usize),
    /// A copy from when this member was the only voter.
    RolledBack(usize),
    /// Two processes with it are copies of one empty node.
    Empty,
    /// It fences at its expected addresses.
    Restored,
    /// It also fences at those of the members.
    Recovered,
    /// Restored with `--no-fence`.
    Rehearsal,
    /// The same by a release before 0.1.7, so it looks like any other cluster.
    Unrelated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Unstarted,
    Suspended,
    Open,
    Exited,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Process {
    directory: Directory,
    /// Where calls reach it.
    at: &'static str,
    advertised: &'static str,
    /// The address that its membership has for it.
    home: &'static str,
    peers: Vec<&'static str>,
    /// How many voters the serving cluster has.
    voters: usize,
    stage: Stage,
    has_leader: bool,
    /// Whether it was restored, and has served with another list since.
    has_served: bool,
}

impl Process {
    fn stray(directory: Directory, at: &'static str, peers: Vec<&'static str>) -> Self {
        let stage = Stage::Unstarted;
        Self {
            directory,
            at,
            advertised: at,
            home: at,
            peers,
            voters: 3,
            stage,
            has_leader: false,
            has_served: false,
        }
    }

    fn is_live(&self) -> bool {
        matches!(self.directory, Directory::Own(_))
    }

    fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Suspended | Stage::Open)
    }

    fn serves(&self) -> bool {
        self.stage == Stage::Open && self.has_leader
    }

    fn report(&self, guards: Guards) -> Report {
        let (id, cluster_id, voters) = match self.directory {
            Directory::Own(id) | Directory::Copy(id) => (id as u64, LIVE, (0..self.voters as u64).collect()),
            Directory::RolledBack(id) => (id as u64, LIVE, vec![id as u64]),
            Directory::Empty => (7, "", Vec::new()),
            Directory::Restored | Directory::Recovered | Directory::Rehearsal | Directory::Unrelated => {
                (0, self.at, vec![0])
            }
        };
        let targets = match self.directory {
            Directory::Restored => &[""],
            Directory::Recovered => &HOMES[..self.voters],
            _ => &[],
        };
        let is_leader = self.has_leader && (voters == [id] || self.directory == Directory::Own(0));
        let knows_source = self.directory == Directory::Rehearsal && guards != Guards::NoSources;
        Report {
            id,
            address: self.advertised.into(),
            peers: self.peers.iter().map(ToString::to_string).collect(),
            store_id: format!("{cluster_id}{id}"),
            cluster_id: cluster_id.into(),
            is_empty: voters.is_empty(),
            is_outsider: voters.is_empty(),
            is_leader,
            leader: self.has_leader.then(|| if is_leader { self.home } else { HOMES[0] }.into()),
            ancestors: targets
                .iter()
                .map(|at| Ancestor { cluster_id: LIVE.into(), address: (*at).into() })
                .collect(),
            sources: Vec::from_iter(knows_source.then(|| LIVE.into())),
            run_id: if guards == Guards::NoCopies { 0 } else { self.at.as_bytes()[0].into() },
            voters,
            has_moved: self.home != self.advertised,
            is_suspended: self.stage != Stage::Open,
            ..Report::default()
        }
    }

    fn members(&self, own: &Report) -> Members {
        let address = |id: u64| if id == own.id { self.home } else { HOMES[id as usize] };
        let voters = BTreeSet::from_iter(own.voters.iter().copied());
        let nodes = voters.iter().map(|id| (*id, address(*id).into())).collect();
        Members { nodes, voters, ..Members::default() }
    }

    /// The addresses of its rounds of probes.
    fn watched(&self) -> impl Iterator<Item = &'static str> {
        self.peers.iter().copied().chain((self.home != self.advertised).then_some(self.home))
    }
}

fn probe<'a>(world: &[Process], addresses: impl Iterator<Item = &'a str>, guards: Guards) -> Probes {
    let probe = |at| match world.iter().find(|process| process.at == at && process.is_running()) {
        Some(process) => Probe::Up(process.report(guards)),
        None => Probe::Down(String::new()),
    };
    addresses.map(|at| (at.to_owned(), probe(at))).collect()
}

/// The states after each step that the process at `index` can take.
fn steps(world: &[Process], index: usize, guards: Guards) -> Result<Vec<Vec<Process>>, String> {
    let (process, own) = (&world[index], world[index].report(guards));
    let with = |index: usize, stage, has_leader| {
        let mut next = world.to_vec();
        (next[index].stage, next[index].has_leader) = (stage, has_leader);
        next
    };
    let targets = || own.ancestors.iter().map(|old| old.address.as_str());
    if process.stage == Stage::Unstarted {
        let is_checked = guards != Guards::NoCheck
            && if process.has_served { guards != Guards::OneCheck } else { own.cluster_id == process.at };
        // One that has served did so with only itself in its list, and at the address where it runs.
        let passed = process.has_served.then(|| vec![process.at.to_owned(); 2]);
        let members = Process { home: process.at, ..process.clone() }.members(&own);
        let startup = Startup { own: own.clone(), members, passed, ..Startup::default() };
        let probes = probe(world, startup.addresses_to_probe().iter().map(String::as_str), guards);
        // Each cluster here has the quorum to elect a leader while the process waits.
        let has_waited = rules::responses(&probes).all(|(_, node)| node.is_empty || node.leader.is_some());
        let claims =
            |it: &&Process| it.members(&it.report(guards)).nodes.values().any(|at| *at == own.address);
        let claimants = Vec::from_iter(world.iter().filter(claims).map(|claimant| claimant.at));
        let stage = match startup.judge(&probes, &claimants, has_waited).filter(|_| is_checked) {
            Some(verdict) if verdict.action == Action::Wait => return Ok(Vec::new()),
            Some(_) => Stage::Exited,
            None if process.peers.is_empty() => Stage::Open,
            None => Stage::Suspended,
        };
        return Ok(vec![with(index, stage, false)]);
    }
    if !process.is_running() {
        return Ok(Vec::new());
    }
    let mut next = vec![with(index, process.stage, !own.is_empty)];
    let (probes, is_majority) =
        (probe(world, process.watched(), guards), quorums_are_majorities(&process.members(&own), &own.peers));
    if own.has_moved || own.is_suspended || !is_majority {
        let mut rivals =
            Rivals { has_served: !own.is_suspended || guards == Guards::AnyList, ..Rivals::default() };
        let stage = match rivals.judge(&own, &process.members(&own), &probes).map(|verdict| verdict.action) {
            None | Some(Action::Serve) => Stage::Open,
            Some(Action::Wait) => Stage::Suspended,
            Some(Action::Exit) => Stage::Exited,
        };
        next.push(with(index, stage, process.has_leader));
    }
    let is_listed = own.peers.contains(&own.address);
    let fences = |at| {
        at != own.address
            && (targets().any(|target| target == at) || is_listed && process.peers.contains(&at))
    };
    let fenced = (0..world.len()).filter(|other| world[*other].is_live() && fences(world[*other].at));
    next.extend(fenced.filter(|_| !own.ancestors.is_empty()).map(|other| with(other, Stage::Exited, false)));

    if own.is_empty && matches!(rules::decide(&own, None, &probes), Step::Join(_)) {
        let leader = &world[0];
        let active = (0..).zip(world).filter(|(_, other)| other.is_live()).map(|(id, _)| id).collect();
        let members = Members { active, ..leader.members(&leader.report(guards)) };
        let is_unlisted = !is_listed && guards != Guards::AllListed;
        let request = JoinRequest { is_unlisted, ..joiner(own.id, &own.address) };
        if let Admission::Set { voters, .. } = rules::admit(&members, &request, true)
            && (!members.active.is_subset(&voters) || !is_listed && members.voters.len() < voters.len())
        {
            return Err(format!("an unlisted voter, or one in place of a running member: {world:?}"));
        }
    }
    Ok(next)
}

/// The oracle for each step.
fn check(before: &[Process], after: &[Process]) -> Result<(), String> {
    let is_harmed = |(old, new): (&Process, &Process)| {
        old.is_live() && (new.stage == Stage::Exited || old.stage == Stage::Open && new.stage != Stage::Open)
    };
    if before.iter().zip(after).any(is_harmed) && !is_beyond_the_promise(before) {
        return Err(format!("a member stops serving: {after:?}"));
    }
    for (old, new) in before.iter().zip(after).filter(|(old, new)| !old.is_live() && old.stage != new.stage) {
        let own = new.report(Guards::All);
        let listed = || new.peers.iter().filter(|at| **at != new.advertised);
        let members = after.iter().filter(|other| other.is_live() && other.is_running());
        let lists_mostly_members =
            listed().count() < 2 * members.filter(|member| listed().any(|at| *at == member.at)).count();
        let is_second = |other: &Process| {
            let theirs = other.report(Guards::All);
            let is_twin = (&theirs.cluster_id, theirs.id) == (&own.cluster_id, own.id);
            // A cluster that the members do not list takes no clients from them, unless it was started as
            // one.
            let is_apart = new.has_served
                && new.directory == Directory::Unrelated
                && !lists_mostly_members
                && !other.peers.contains(&new.at)
                && other.peers != new.peers;
            other.at != new.at
                && !is_apart
                && other.serves()
                && new.watched().any(|at| at == other.at)
                && (is_twin || own.voters == [own.id] && other.is_live() && theirs.is_leader)
        };
        if old.stage == Stage::Suspended && new.stage == Stage::Open && after.iter().any(is_second) {
            return Err(format!("both serve: {after:?}"));
        }
    }
    Ok(())
}

/// A member finds a copy of itself that does not look for it. Either both claim one address, or the member is
/// a sole voter that has moved, or lacks a majority of its list.
fn is_beyond_the_promise(world: &[Process]) -> bool {
    let live = &world[0];
    let is_blind = |stray: &&Process| {
        matches!(stray.directory, Directory::Copy(0) | Directory::RolledBack(0))
            && live.watched().any(|at| at == stray.at)
            && stray.watched().all(|at| at != live.at)
    };
    let is_unsure = live.voters == 1 && (live.home != live.at || 1 < live.peers.len());
    world[1..].iter().filter(is_blind).any(|copy| is_unsure || copy.advertised == live.at)
}

/// Returns the states in which no step changes anything.
fn explore(start: Vec<Process>, guards: Guards) -> Result<Vec<Vec<Process>>, String> {
    let (mut seen, mut queue, mut ends) = (HashSet::from([start.clone()]), vec![start], Vec::new());
    while let Some(world) = queue.pop() {
        let mut is_end = true;
        for index in 0..world.len() {
            for next in steps(&world, index, guards)?.into_iter().filter(|next| *next != world) {
                check(&world, &next)?;
                is_end = false;
                queue.extend(seen.insert(next.clone()).then_some(next));
            }
        }
        ends.extend(is_end.then_some(world));
    }
    Ok(ends)
}

/// The oracle for the end: all members serve, and no two processes with one identity do if either can find
/// the other.
fn check_end(world: &[Process]) -> Result<(), String> {
    if world.iter().any(|process| process.is_live() && !process.serves()) && !is_beyond_the_promise(world) {
        return Err(format!("a member stops serving for good: {world:?}"));
    }
    let identity = |process: &Process| process.report(Guards::All).store_id;
    let serving = || world.iter().filter(|process| process.serves());
    let finds_twin = |own: &Process| {
        serving().any(|other| {
            other.at != own.at && identity(other) == identity(own) && own.watched().any(|at| at == other.at)
        })
    };
    // Raft itself deposes a second leader at a member's address.
    let leads_beside_the_leader = |own: &Process| {
        let is_old_copy = matches!(own.directory, Directory::RolledBack(_)) && own.home != own.advertised;
        is_old_copy && 1 < own.voters && own.peers.contains(&world[0].at)
    };
    if serving().any(|own| finds_twin(own) || leads_beside_the_leader(own)) {
        Err(format!("both serve: {world:?}"))
    } else {
        Ok(())
    }
}

/// Three voters, of which one may be down or restarting, also during an election. And a sole voter, which may
/// have moved.
fn clusters() -> Vec<Vec<Process>> {
    let member = |id: usize| Process {
        stage: Stage::Open,
        has_leader: true,
        ..Process::stray(Directory::Own(id), HOMES[id], HOMES.into())
    };
    let mut all = vec![
        vec![member(0), member(1), member(2)],
        vec![member(0), member(1)],
        vec![member(0), member(1), Process { stage: Stage::Suspended, ..member(2) }],
        [0, 1].map(|id| Process { has_leader: false, ..member(id) }).into(),
    ];
    // Their list also has retired or future machines, and the last was once restored.
    let listing_more = |id| Process { peers: vec!["a", "b", "c", "d", "y", FORMER], ..member(id) };
    let restored =
        Process { stage: Stage::Unstarted, has_leader: false, has_served: true, ..listing_more(2) };
    all.push(vec![listing_more(0), listing_more(1), restored]);
    all.push(vec![listing_more(0), listing_more(1)]);
    for (home, count) in [("a", 1), ("a", 3), (FORMER, 1), (FORMER, 3)] {
        all.push(vec![Process { home, voters: 1, peers: HOMES[..count].into(), ..member(0) }]);
    }
    all
}

fn explore_all(guards: Guards) -> Result<(), String> {
    use Directory::{Copy, Empty, Recovered, Rehearsal, Restored, RolledBack, Unrelated};
    let directories = [Restored, Recovered, Rehearsal, Empty, Copy(0), Copy(2), RolledBack(0), RolledBack(2)];
    let kinds = [
        &directories.map(|kind| (kind, false))[..],
        &[(Restored, true), (Rehearsal, true), (Unrelated, true)],
    ]
    .concat();
    for (cluster, (directory, has_served)) in
        clusters().iter().flat_map(|cluster| kinds.iter().map(move |kind| (cluster, *kind)))
    {
        let live = &cluster[0];
        let home = match directory {
            Copy(id) | RolledBack(id) if live.voters <= id => continue,
            Copy(0) | RolledBack(0) => Some(live.home),
            Copy(id) | RolledBack(id) => Some(HOMES[id]),
            _ => None,
        };
        // Where each process listens, and what it advertises.
        let places: [&[_]; 5] =
            [&[("d", "d")], &[("c", "c")], &[(FORMER, FORMER)], &[("d", "a")], &[("d", "d"), ("e", "e")]];
        // A second process multiplies the states, so these cases have only one.
        let count = places.len() - usize::from(has_served || HOMES.len() < live.peers.len());
        for places in places
            .into_iter()
            .take(count)
            .filter(|places| cluster.iter().all(|member| member.at != places[0].0))
        {
            let own = || places.iter().map(|(_, advertised)| *advertised);
            let with_own =
                |others: &[_]| Vec::from_iter(BTreeSet::from_iter(own().chain(others.iter().copied())));
            for peers in [
                Vec::new(),
                with_own(&[]),
                live.peers.clone(),
                with_own(&[live.at]),
                with_own(&[live.at, "x"]),
                with_own(&live.peers),
            ] {
                let stray = |&(at, advertised): &(&'static str, &'static str)| Process {
                    advertised,
                    home: home.unwrap_or(advertised),
                    voters: live.voters,
                    has_served,
                    ..Process::stray(directory, at, peers.clone())
                };
                let start = cluster.iter().cloned().chain(places.iter().map(stray)).collect();
                explore(start, guards)?.iter().try_for_each(|end| check_end(end))?;
            }
        }
    }
    Ok(())
}

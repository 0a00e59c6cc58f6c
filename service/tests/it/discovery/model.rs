//! Checks the rules of discovery in every reachable state of three addresses.
//!
//! Raft is reduced to the stage of the bootstrap that each log has reached. Any probe may fail, which covers
//! partitions and nodes that are down. A crash loses the round in flight. One node at a time acts on stale
//! responses, while the others act on fresh ones.

#[allow(dead_code, unreachable_pub, unused_qualifications, clippy::all)]
mod proto {
    include!("../../../proto/openconsensus.discovery.v1.rs");
}
#[path = "../../../src/node/discovery/founding.rs"]
mod founding;
#[path = "../../../src/node/discovery/guards.rs"]
mod guards;
#[path = "../../../src/node/discovery/pinned.rs"]
mod pinned;
#[path = "../../../src/node/discovery/ready.rs"]
mod ready;
#[path = "../../../src/node/discovery/rivals.rs"]
mod rivals;
#[allow(dead_code)]
#[path = "../../../src/node/discovery/rules.rs"]
mod rules;
#[path = "../../../src/node/discovery/startup.rs"]
mod startup;

mod clusters;
mod founder;
mod histories;
mod ordered;
mod reuse;
mod rollout;
mod strays;
mod table;

use std::assert_matches;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use proto::{JoinRequest, Report};
use rules::{Admission, Bootstrap, Members, Probe, Probes, Step};

const ADDRESSES: [&str; 3] = ["a", "b", "c"];

#[test]
fn one_wipe_founds_no_second_cluster_and_needs_no_operator() {
    explore(1, Guards::All).unwrap();
}

/// `DISCOVERY_WIPES=3` takes about ten times as long.
#[test]
#[ignore = "needs some seconds"]
fn several_wipes_found_no_second_cluster() {
    let wipes = std::env::var("DISCOVERY_WIPES").map_or(2, |wipes| wipes.parse().unwrap());
    explore(wipes, Guards::All).unwrap();
}

#[test]
fn bootstrap_without_the_unreachable_nodes_founds_a_second_cluster() {
    assert!(explore(1, Guards::IgnoreUnreachable).unwrap_err().starts_with("a second cluster"));
}

#[test]
fn abandoning_without_witnesses_discards_writes() {
    assert!(explore(1, Guards::IgnoreWitnesses).unwrap_err().starts_with("abandoned"));
}

#[test]
#[ignore = "needs some seconds"]
fn never_abandoning_needs_an_operator() {
    assert!(explore(1, Guards::NeverAbandon).unwrap_err().starts_with("stuck"));
}

/// The model has no joining node at a fourth address, and no two nodes at one.
#[test]
fn new_voters_join_one_at_a_time_and_replace_no_running_member() {
    let nodes = |addresses: &[&str]| (0..).zip(addresses.iter().map(ToString::to_string)).collect();
    let mut members = Members {
        nodes: nodes(&ADDRESSES),
        voters: ids(0b111),
        goal: ids(0),
        retiring: ids(0),
        active: ids(0b111),
        ..Members::default()
    };
    assert_matches!(rules::admit(&members, &joiner(3, "c/clients"), true), Admission::Retry(_));
    assert_eq!(rules::admit(&members, &joiner(3, "d"), false), Admission::AddLearner);
    let grown = nodes(&["a", "b", "c", "d"]);
    assert_eq!(
        rules::admit(&members, &joiner(3, "d"), true),
        Admission::Set { voters: ids(0b1111), nodes: grown }
    );

    (members.nodes, members.goal) = (nodes(&["a", "b", "c", "d"]), ids(0b1111));
    assert_eq!(rules::admit(&members, &joiner(3, "d"), true), Admission::Member);
    assert_matches!(rules::admit(&members, &joiner(4, "e"), true), Admission::Retry(_));
}

#[derive(Clone, Copy, PartialEq)]
enum Guards {
    All,
    IgnoreUnreachable,
    IgnoreWitnesses,
    NeverAbandon,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Stage {
    First,
    Joint,
    /// A write follows the joint membership.
    Written,
    Final,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// Also its store id. The address is the id modulo 3.
    id: u8,
    log: Option<(u8, Stage)>,
    /// A bit for each cluster.
    abandoned: u8,
}

/// The sets have a bit for each id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Cluster {
    first: [u8; 3],
    nodes: u32,
    voters: u32,
    goal: u32,
    retiring: u32,
    may_have_acknowledged: bool,
}

/// A node, and its leader's address.
type Seen = (Node, Option<u8>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// One response has arrived. The flag is set in the round that confirms `Abandon`.
    Probed(Seen, bool),
    Confirm,
    Abandon,
    /// The members' ids, and how many have responded to the handshake.
    Initialize([Option<u8>; 3], u8),
    Join(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; 3],
    clusters: [Cluster; 4],
    founded: u8,
    wipes: u8,
    /// An action in flight, and the id of its node.
    pending: Option<(u8, Action)>,
}

fn joiner(id: u64, address: &str) -> JoinRequest {
    JoinRequest { id, address: address.into(), ..JoinRequest::default() }
}

fn at(id: u8) -> usize {
    usize::from(id % 3)
}

fn ids(bits: u32) -> BTreeSet<u64> {
    (0..32).filter(|id| bits & 1 << id != 0).collect()
}

fn bits(ids: impl IntoIterator<Item = u64>) -> u32 {
    ids.into_iter().map(|id| 1 << id).sum()
}

impl State {
    fn live(&self) -> u32 {
        1 << self.nodes[0].id | 1 << self.nodes[1].id | 1 << self.nodes[2].id
    }

    /// The nodes whose log has reached `stage` of `cluster`.
    fn reached(&self, cluster: u8, stage: Stage) -> u32 {
        let bit = |node: Node| match node.log {
            Some((own, reached)) if own == cluster && stage as u8 <= reached as u8 => 1 << node.id,
            _ => 0,
        };
        bit(self.nodes[0]) | bit(self.nodes[1]) | bit(self.nodes[2])
    }

    fn leader(&self, cluster: u8) -> Option<u8> {
        let Cluster { first, voters, .. } = self.clusters[usize::from(cluster)];
        let has_majority = 2 <= (self.reached(cluster, Stage::First) & voters).count_ones();
        let finished = self.reached(cluster, Stage::Final) & voters;
        if finished != 0 {
            return has_majority.then_some(finished.trailing_zeros() as u8 % 3);
        }
        let founder = self.nodes[0];
        let is_sole_voter = founder.log == Some((cluster, Stage::First));
        (founder.id == first[0] && (is_sole_voter || has_majority)).then_some(0)
    }

    fn seen(&self, address: usize) -> Seen {
        let node = self.nodes[address];
        (node, node.log.and_then(|(cluster, _)| self.leader(cluster)))
    }

    fn renewed(mut self, address: usize, abandoned: u8) -> Self {
        let id = self.nodes[address].id;
        self.nodes[address] = Node { id: id + 3, log: None, abandoned };
        // Only a request to join outlives its node.
        self.pending = self.pending.filter(|(own, action)| *own != id || matches!(action, Action::Join(_)));
        self
    }

    fn with_log(mut self, address: usize, cluster: u8, stage: Stage) -> Self {
        self.nodes[address].log = Some((cluster, stage));
        self.clusters[usize::from(cluster)].may_have_acknowledged |=
            2 <= self.reached(cluster, Stage::Written).count_ones();
        self
    }

    fn is_complete(&self) -> bool {
        (0..self.founded).any(|number| {
            let cluster = self.clusters[usize::from(number)];
            [cluster.voters, cluster.nodes, self.reached(number, Stage::Final)] == [self.live(); 3]
        })
    }

    /// Whether the surviving nodes cannot rule out an acknowledged write, and have no quorum to keep it.
    fn may_need_operator(&self) -> bool {
        (0..self.founded).filter(|number| self.reached(*number, Stage::First) != 0).any(|number| {
            let cluster = self.clusters[usize::from(number)];
            let has_lost_majority = 2 <= self.wipes && 2 <= (cluster.voters & !self.live()).count_ones();
            let is_joint = self.reached(number, Stage::Final) == 0;
            has_lost_majority
                || cluster.may_have_acknowledged && is_joint && self.nodes[0].id != cluster.first[0]
        })
    }

    /// Replication and membership changes.
    fn raft_steps(&self, next: &mut Vec<Self>) {
        for number in 0..self.founded {
            let Some(leader) = self.leader(number) else { continue };
            let (cluster, (_, stage)) =
                (self.clusters[usize::from(number)], self.nodes[at(leader)].log.unwrap());
            for (address, node) in self.nodes.iter().enumerate() {
                if cluster.nodes & 1 << node.id != 0
                    && node.log.is_none_or(|log| log.0 == number && log.1 < stage)
                {
                    next.push(self.with_log(address, number, stage));
                }
            }
            let count = |stage| self.reached(number, stage).count_ones();
            let mut advance = |stage| next.push(self.with_log(0, number, stage));
            match stage {
                Stage::First if count(Stage::First) == 3 => advance(Stage::Joint),
                Stage::Joint | Stage::Written => {
                    advance(Stage::Written);
                    if 2 <= count(Stage::Joint) {
                        advance(Stage::Final);
                    }
                }
                Stage::Final if cluster.goal != 0 && cluster.goal & !self.reached(number, stage) == 0 => {
                    let mut state = *self;
                    let (voters, nodes) = (cluster.goal, cluster.nodes & !cluster.retiring);
                    state.clusters[usize::from(number)] =
                        Cluster { voters, nodes, goal: 0, retiring: 0, ..cluster };
                    next.push(state);
                }
                Stage::First | Stage::Final => {}
            }
        }
    }

    /// Executes the action of node `id`.
    fn execute(mut self, id: u8, action: Action) -> Result<Self, String> {
        match (action, self.nodes[at(id)].log) {
            (Action::Abandon, Some((number, Stage::First | Stage::Joint))) => {
                if self.clusters[usize::from(number)].may_have_acknowledged {
                    return Err(format!("abandoned a cluster that may have writes: {self:?}"));
                }
                Ok(self.renewed(at(id), self.nodes[at(id)].abandoned | 1 << number))
            }
            (Action::Initialize(members, 3), None) => {
                if self.nodes.iter().any(|node| node.log.is_some()) {
                    return Err(format!("a second cluster: {self:?}"));
                }
                let [Some(a), Some(b), Some(c)] = members else { return Ok(self) };
                let (number, all) = (self.founded, bits([a, b, c].map(u64::from)));
                self.clusters[usize::from(number)] =
                    Cluster { first: [a, b, c], nodes: all, voters: all, ..Cluster::default() };
                self.founded += 1;
                Ok(self.with_log(at(id), number, Stage::First))
            }
            (Action::Initialize(members, asked), None) => {
                let node = self.nodes[usize::from(asked)];
                if members[usize::from(asked)].is_none_or(|id| node.id == id && node.log.is_none()) {
                    self.pending = Some((id, Action::Initialize(members, asked + 1)));
                }
                Ok(self)
            }
            (Action::Join(leader), _) => self.join(id, leader),
            _ => Ok(self),
        }
    }

    fn join(mut self, id: u8, leader: u8) -> Result<Self, String> {
        let (Node { log: Some((number, Stage::Final)), .. }, Some(_)) = self.seen(at(leader)) else {
            return Ok(self);
        };
        let (cluster, live) = (self.clusters[usize::from(number)], self.live());
        let nodes =
            ids(cluster.nodes).into_iter().map(|id| (id, ADDRESSES[at(id as u8)].to_owned())).collect();
        let [voters, goal, retiring, active] =
            [cluster.voters, cluster.goal, cluster.retiring, live].map(ids);
        let members = Members { nodes, voters, goal, retiring, active, ..Members::default() };
        let Admission::Set { voters, nodes } =
            rules::admit(&members, &joiner(id.into(), ADDRESSES[at(id)]), true)
        else {
            return Ok(self);
        };
        let node = self.nodes[at(id)];
        let passes_handshake = node.id == id && node.log.is_none();
        if cluster.nodes & 1 << id == 0 && !passes_handshake {
            return Ok(self);
        }
        let (goal, staying) = (bits(voters), bits(nodes.into_keys()));
        let retiring = cluster.nodes & !staying;
        if retiring & live != 0 || goal.count_ones() != 3 {
            return Err(format!("node {id} replaces the wrong member: {self:?}"));
        }
        self.clusters[usize::from(number)] =
            Cluster { nodes: cluster.nodes | staying, goal, retiring, ..cluster };
        Ok(self)
    }
}

/// The input of a decision: the node, the first members of its cluster, and the response of each address.
type View = (Seen, [u8; 3], [Option<Seen>; 3]);

struct Model {
    guards: Guards,
    decisions: Map<View, Option<Action>>,
    results: Map<(State, u8, Action), Result<State, String>>,
}

impl Model {
    fn decide(&mut self, state: &State, address: usize, responses: [Option<Seen>; 3]) -> Option<Action> {
        let own = state.seen(address);
        let first = own.0.log.map_or([0; 3], |(cluster, _)| state.clusters[usize::from(cluster)].first);
        *self.decisions.entry((own, first, responses)).or_insert_with_key(|view| decide(view, self.guards))
    }

    fn execute(&mut self, idle: State, id: u8, action: Action) -> Result<State, String> {
        self.results.entry((idle, id, action)).or_insert_with(|| idle.execute(id, action)).clone()
    }

    /// The successors without a wipe.
    fn steps(&mut self, state: &State) -> Result<Vec<State>, String> {
        let mut next = Vec::new();
        state.raft_steps(&mut next);
        let fresh = [0, 1, 2].map(|address| Some(state.seen(address)));
        let idle = State { pending: None, ..*state };
        let with = |id, action| State { pending: Some((id, action)), ..idle };
        let others = |id| (0..3).filter(move |other| *other != at(id)).map(|other| state.seen(other));
        for (address, node) in state.nodes.iter().enumerate() {
            if state.pending.is_none() {
                next.extend(others(node.id).map(|seen| with(node.id, Action::Probed(seen, false))));
                let mut alone = [None; 3];
                alone[address] = fresh[address];
                next.extend(self.decide(state, address, alone).map(|action| with(node.id, action)));
            }
            if state.pending.is_none_or(|(id, _)| id != node.id)
                && let Some(action @ (Action::Abandon | Action::Join(_))) = self.decide(state, address, fresh)
            {
                next.push(State { pending: state.pending, ..self.execute(idle, node.id, action)? });
            }
        }
        match state.pending {
            None => return Ok(next),
            Some((id, Action::Probed(stale, is_confirming))) => {
                for third in [fresh[3 - at(id) - at(stale.0.id)], None] {
                    let mut responses = [third; 3];
                    (responses[at(id)], responses[at(stale.0.id)]) = (fresh[at(id)], Some(stale));
                    next.extend(self.decide(state, at(id), responses).map(|action| match action {
                        Action::Abandon if !is_confirming => with(id, Action::Confirm),
                        action => with(id, action),
                    }));
                }
            }
            Some((id, Action::Confirm)) => {
                next.extend(others(id).map(|seen| with(id, Action::Probed(seen, true))))
            }
            Some((id, action)) => next.push(self.execute(idle, id, action)?),
        }
        next.push(idle);
        Ok(next)
    }
}

fn decide((own, first, responses): &View, guards: Guards) -> Option<Action> {
    let report = |(node, leader): Seen| Report {
        id: node.id.into(),
        address: ADDRESSES[at(node.id)].into(),
        peers: ADDRESSES.map(String::from).into(),
        store_id: node.id.to_string(),
        cluster_id: node.log.map_or_else(String::new, |(cluster, _)| cluster.to_string()),
        is_empty: node.log.is_none(),
        is_outsider: node.log.is_none(),
        is_bootstrapping: node
            .log
            .is_some_and(|log| log.1 <= Stage::Joint || guards == Guards::IgnoreWitnesses),
        is_leader: leader == Some(node.id % 3),
        leader: leader.map(|leader| ADDRESSES[at(leader)].into()),
        abandoned: ids(node.abandoned.into()).iter().map(u64::to_string).collect(),
        ..Report::default()
    };
    let probe = |seen: Option<Seen>| seen.map_or(Probe::Down(String::new()), |seen| Probe::Up(report(seen)));
    let mut probes: Probes = ADDRESSES.map(String::from).into_iter().zip(responses.map(probe)).collect();
    probes.retain(|_, probe| guards != Guards::IgnoreUnreachable || matches!(probe, Probe::Up(_)));
    let stage = own.0.log.map(|(_, stage)| stage).filter(|stage| *stage <= Stage::Joint);
    let bootstrap = stage.filter(|_| guards != Guards::NeverAbandon).map(|stage| Bootstrap {
        stores: first.map(|id| (ADDRESSES[at(id)].into(), id.to_string())).into(),
        founder: ADDRESSES[0].into(),
        is_joint: stage == Stage::Joint,
    });
    match rules::decide(&report(*own), bootstrap.as_ref(), &probes) {
        Step::Initialize(members) => {
            let member = |address| members.keys().map(|id| *id as u8).find(|id| at(*id) == address);
            Some(Action::Initialize([0, 1, 2].map(member), 0))
        }
        Step::Join(leader) => {
            Some(Action::Join(ADDRESSES.iter().position(|address| *address == leader)? as u8))
        }
        Step::Abandon => Some(Action::Abandon),
        Step::Wait(_) | Step::Blocked(_) => None,
    }
}

/// Checks safety at each step, and then that each state leads to three voters without a further wipe.
fn explore(wipes_max: u8, guards: Guards) -> Result<(), String> {
    let mut model = Model { guards, decisions: Map::default(), results: Map::default() };
    let start = State { nodes: [0, 1, 2].map(|id| Node { id, ..Node::default() }), ..State::default() };
    let (mut states, mut numbers) = (vec![start], Map::from_iter([(start, 0)]));
    let mut predecessors = vec![Vec::new()];
    let mut number = 0;
    while let Some(&state) = states.get(number) {
        let wiped = (0..3).map(|address| State { wipes: state.wipes + 1, ..state.renewed(address, 0) });
        for next in model.steps(&state)?.into_iter().chain(wiped.filter(|next| next.wipes <= wipes_max)) {
            let found = *numbers.entry(next).or_insert_with(|| {
                states.push(next);
                predecessors.push(Vec::new());
                states.len() - 1
            });
            if next.wipes == state.wipes {
                predecessors[found].push(number);
            }
        }
        number += 1;
    }
    println!("{} states", states.len());

    let mut is_live: Vec<bool> = states.iter().map(State::is_complete).collect();
    let mut queue: Vec<usize> = (0..states.len()).filter(|number| is_live[*number]).collect();
    while let Some(number) = queue.pop() {
        queue.extend(
            predecessors[number].iter().filter(|before| !std::mem::replace(&mut is_live[**before], true)),
        );
    }
    match states.iter().zip(is_live).find(|(state, is_live)| !is_live && !state.may_need_operator()) {
        Some((state, _)) => Err(format!("stuck: {state:?}")),
        None => Ok(()),
    }
}

type Map<K, V> = HashMap<K, V, BuildHasherDefault<Multiply>>;

/// The default hasher would take most of the time in a debug build.
#[derive(Default)]
struct Multiply(u64);

impl Hasher for Multiply {
    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 32
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, value: u8) {
        self.write_usize(value as usize);
    }

    fn write_u32(&mut self, value: u32) {
        self.write_usize(value as usize);
    }

    fn write_usize(&mut self, value: usize) {
        self.0 = (self.0 + value as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1;
    }
}

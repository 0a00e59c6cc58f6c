//! A cluster as its clients see it: nodes, names and a load balancer.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use super::link::{Time, View};
use super::policy::{Need, Outcome};
use super::{STEP, ms};

const BALANCER: &str = "balancer";

/// What the client is given, and can reach.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Access {
    /// The addresses of all first members.
    All,
    /// That of one.
    One,
    Balancer,
    /// Packets to the members' own addresses are dropped.
    BalancerOnly,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    HungLeader,
    KilledLeader,
    /// From its peers, but not from clients.
    CutOffLeader,
    /// The node that the client uses, if that is a follower.
    HungFollower,
    CutOffFollower,
    /// It keeps its leader, but applies nothing.
    StalledFollower,
    /// The open connections drop all packets.
    DeadConnections,
    /// The leader is killed, and the name of its successor leads to a follower for a while.
    StaleName,
    /// The leader is killed once no first member is left.
    ReplacedMembers,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Health {
    Up,
    Hung,
    Down,
    CutOff,
}

struct Node {
    health: Health,
    is_witness: bool,
    is_stalled: bool,
    leader: Option<u64>,
    /// When its leader changes, and to which.
    changes: Vec<(Time, Option<u64>)>,
}

/// Where a connection leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Socket {
    /// `None` if its packets are dropped.
    pub(super) node: Option<u64>,
    opened: Time,
}

/// What a node does with a request.
pub(super) enum Handling {
    /// It works on it, by itself or through this leader.
    Run(u64),
    Respond(Outcome),
    Wait,
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) access: Access,
    random: Rng,
    nodes: BTreeMap<u64, Node>,
    members: (u64, Vec<u64>),
    leader: u64,
    /// A name, the wrong node that it leads to, and until when.
    stale: Option<(String, u64, Time)>,
    /// The connections that were opened before the first time deliver nothing from then until the second.
    clog: (Time, Time),
    balanced: usize,
}

fn address(id: u64) -> String {
    format!("node-{id}")
}

impl World {
    pub(super) fn new(mut random: Rng, access: Access) -> Self {
        let ids = Vec::from_iter(1..=random.choice([3, 5]).unwrap());
        let (leader, witness) = (random.u64(1..=2), random.choice([0, 3]).unwrap());
        let node = |id| Node {
            health: Health::Up,
            is_witness: id == witness,
            is_stalled: false,
            leader: Some(leader),
            changes: Vec::new(),
        };
        Self {
            now: Time::ZERO,
            access,
            balanced: random.usize(..5),
            random,
            nodes: ids.iter().map(|id| (*id, node(*id))).collect(),
            members: (1, ids),
            leader,
            stale: None,
            clog: (Time::ZERO, Time::ZERO),
        }
    }

    pub(super) fn size(&self) -> usize {
        self.members.1.len()
    }

    pub(super) fn endpoints(&mut self) -> Vec<String> {
        let mut all = Vec::from_iter(self.members.1.iter().copied().map(address));
        self.random.shuffle(&mut all);
        match self.access {
            Access::All => all,
            Access::One => all.split_off(all.len() - 1),
            Access::Balancer | Access::BalancerOnly => vec![BALANCER.into()],
        }
    }

    pub(super) fn step(&mut self) {
        self.now += STEP;
        for node in self.nodes.values_mut() {
            for (_, leader) in node.changes.extract_if(.., |(at, _)| *at <= self.now) {
                node.leader = leader;
            }
        }
    }

    /// Returns when the cluster works again. The client uses the node `used`.
    pub(super) fn inject(&mut self, fault: Fault, used: u64) -> Time {
        let follower = if used == self.leader { self.follower() } else { used };
        let health = match fault {
            Fault::StalledFollower => {
                self.nodes.get_mut(&follower).unwrap().is_stalled = true;
                return self.now;
            }
            Fault::DeadConnections => {
                self.clog_connections(ms(0), ms(60_000));
                return self.now;
            }
            Fault::HungLeader | Fault::HungFollower => Health::Hung,
            Fault::CutOffLeader | Fault::CutOffFollower => Health::CutOff,
            Fault::KilledLeader | Fault::StaleName | Fault::ReplacedMembers => Health::Down,
        };
        let timeout = ms(self.random.u64(200..2000));
        if matches!(fault, Fault::HungFollower | Fault::CutOffFollower) {
            let node = self.nodes.get_mut(&follower).unwrap();
            (node.health, node.changes) = (health, vec![(self.now + timeout, None)]);
            // No node can tell earlier that it is cut off.
            return self.now + if health == Health::CutOff { timeout } else { Duration::ZERO };
        }
        self.nodes.get_mut(&self.leader).unwrap().health = health;
        let elected = self.now + timeout;
        self.leader = self.full_follower();
        for node in self.nodes.values_mut() {
            node.changes = vec![(elected - timeout.mul_f64(self.random.f64() / 2.0), None)];
            node.changes.extend((node.health == Health::Up).then_some((elected, Some(self.leader))));
        }
        if fault == Fault::StaleName {
            let until = elected + ms(self.random.u64(..8000));
            self.stale = Some((address(self.leader), self.follower(), until));
            if self.nodes.values().filter(|node| node.health == Health::Up && !node.is_witness).count() < 2 {
                // No name leads to a node that serves reads.
                return until;
            }
        }
        elected
    }

    /// A new node takes the place of the oldest member, and leads if that has led.
    pub(super) fn replace_oldest_member(&mut self) {
        let (old, new) = (self.members.1.remove(0), self.nodes.len() as u64 + 1);
        self.members.0 += 1;
        self.members.1.push(new);
        self.nodes.get_mut(&old).unwrap().health = Health::Down;
        self.nodes.insert(
            new,
            Node {
                health: Health::Up,
                is_witness: false,
                is_stalled: false,
                leader: None,
                changes: Vec::new(),
            },
        );
        self.leader = if self.leader == old { new } else { self.leader };
        self.nodes.values_mut().for_each(|node| node.leader = Some(self.leader));
    }

    pub(super) fn clog_connections(&mut self, delay: Duration, time: Duration) {
        self.clog = (self.now + delay, self.now + delay + time);
    }

    fn follower(&mut self) -> u64 {
        self.pick(|_| true)
    }

    fn full_follower(&mut self) -> u64 {
        self.pick(|node| !node.is_witness)
    }

    fn pick(&mut self, is_fit: impl Fn(&Node) -> bool) -> u64 {
        let fit = self
            .nodes
            .iter()
            .filter(|(id, node)| **id != self.leader && node.health == Health::Up && is_fit(node));
        self.random.choice(Vec::from_iter(fit.map(|(id, _)| *id))).unwrap()
    }

    /// The balancer takes the nodes that accept connections in turn.
    pub(super) fn connect(&mut self, name: &str) -> Socket {
        let node = match &self.stale {
            _ if name == BALANCER => {
                let listening =
                    Vec::from_iter(self.nodes.iter().filter(|(_, node)| node.health != Health::Down));
                self.balanced += 1;
                Some(*listening[self.balanced % listening.len()].0)
            }
            _ if self.access == Access::BalancerOnly => None,
            Some((stale, wrong, until)) if stale == name && self.now < *until => Some(*wrong),
            Some(_) | None => self.nodes.keys().copied().find(|id| address(*id) == name),
        };
        Socket { node, opened: self.now }
    }

    pub(super) fn is_broken(&self, socket: Socket) -> bool {
        socket.node.is_some_and(|id| self.nodes[&id].health == Health::Down)
    }

    /// The node, if it responds on `socket` now.
    fn responder(&self, socket: Socket) -> Option<(u64, &Node)> {
        let is_clogged = socket.opened <= self.clog.0 && (self.clog.0..self.clog.1).contains(&self.now);
        let id = socket.node.filter(|_| !is_clogged)?;
        Some((id, &self.nodes[&id])).filter(|(_, node)| matches!(node.health, Health::Up | Health::CutOff))
    }

    pub(super) fn view(&self, socket: Socket) -> Option<View> {
        let (id, node) = self.responder(socket)?;
        Some(View {
            id,
            address: address(id),
            uptime: self.now,
            is_witness: node.is_witness,
            is_stalled: node.is_stalled,
            leader: node.leader.map(|leader| (leader, address(leader))),
            members: (self.members.0, self.members.1.iter().copied().map(address).collect()),
        })
    }

    pub(super) fn handle(&self, socket: Socket, need: Need, forward: Option<&str>) -> Handling {
        let Some((id, node)) = self.responder(socket) else { return Handling::Wait };
        let rejected = Handling::Respond(Outcome::Rejected(node.leader.map(address)));
        match (need, node.leader) {
            (Need::Leader, Some(leader)) if leader == id => Handling::Run(id),
            (Need::Leader, Some(leader)) => {
                let can_connect = node.health == Health::Up && self.nodes[&leader].health != Health::Down;
                if can_connect && forward == Some(&address(leader)) {
                    Handling::Run(leader)
                } else {
                    rejected
                }
            }
            (Need::Leader, None) => rejected,
            _ if node.is_witness => Handling::Respond(Outcome::Rejected(None)),
            _ if self.is_current(id) && !node.is_stalled => Handling::Run(id),
            _ => Handling::Wait,
        }
    }

    /// Whether `worker` can complete a request, and the response arrives on `socket`. A deposed leader never
    /// responds.
    pub(super) fn completes(&self, socket: Socket, worker: u64) -> bool {
        self.responder(socket).is_some_and(|(id, _)| self.is_current(id)) && self.is_current(worker)
    }

    fn is_current(&self, id: u64) -> bool {
        self.nodes[&id].health == Health::Up && self.nodes[&id].leader == Some(self.leader)
    }
}

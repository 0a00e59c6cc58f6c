//! `Cluster`: setup, inspection and client requests.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use openconsensus::engine::{Input, Reply, RequestId, ValidConfig};
use openconsensus::wire::{Body, NodeIdentity};
use openconsensus::{
    Config, HardState, Index, Membership, MembershipChange, Message, RaftMetrics, RoleName, Term,
};

use super::network::Letter;
use super::node::{Image, Node};
use super::oracle::Oracle;
use super::{Disk, Test, log_of, placement};

/// An upper bound on the election timeouts of the default configuration.
pub const ELECTION_TIMEOUT_MS: u64 = 300;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No reply yet, or appended but nothing is committed at its index.
    Open,
    /// Rejected, because the node is not the leader.
    NotLeader,
    /// Rejected by the limit on uncommitted bytes.
    Busy,
    /// Rejected, because its precondition failed.
    Outdated,
    /// Committed.
    Applied,
    /// Another entry was committed at its index.
    Dropped,
}

/// A cluster in virtual time.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, alive or crashed.
    pub nodes: BTreeMap<u64, Node>,
    /// The time on every node's clock.
    pub now: Instant,
    /// The safety oracle.
    pub oracle: Oracle,
    /// Whether [advisory](super::is_advisory) messages are sent. By default they are lost, which keeps them
    /// out of scripted exchanges.
    pub sends_advisories: bool,
    pub(super) config: ValidConfig,
    /// The messages in flight, oldest first.
    pub(super) in_flight: VecDeque<Letter>,
    /// The links that drop all messages, as `(from, to)`.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Whether nodes run on hosts that exchange heartbeats, which lets them quiesce.
    pub(super) may_quiesce: bool,
    next_request: u64,
    /// The id of each node's latest campaign.
    pub(super) campaigns: BTreeMap<u64, u64>,
    /// The highest committed index at the time each read was requested.
    pub(super) reads: BTreeMap<RequestId, Index>,
}

impl Cluster {
    /// The voters `1..=voters` in term 1, without a leader. Each log holds only the membership.
    pub fn of(voters: u64) -> Self {
        Self::with_logs(voters, &(1..=voters).map(|id| (id, &[1][..])).collect::<Vec<_>>())
    }

    /// Like [`of`](Self::of), with this configuration.
    pub fn with_config(voters: u64, config: Config) -> Self {
        let mut cluster = Self::empty(config);
        cluster.place_logs(voters, &(1..=voters).map(|id| (id, &[1][..])).collect::<Vec<_>>());
        cluster
    }

    /// Like [`with_config`](Self::with_config), with nodes on hosts, so that they can quiesce.
    pub fn of_hosts(voters: u64, config: Config) -> Self {
        let mut cluster = Self { may_quiesce: true, ..Self::empty(config) };
        cluster.place_logs(voters, &(1..=voters).map(|id| (id, &[1][..])).collect::<Vec<_>>());
        cluster
    }

    /// Voters with store ids, one for each letter of `layout`, which is its zone. A capital letter is a
    /// witness. A commit requires `commit_zones` zones; with 0, the members have none.
    pub fn with_layout(layout: &str, commit_zones: u32, config: Config) -> Self {
        let letters: BTreeMap<u64, char> = (1..).zip(layout.chars()).collect();
        let plain = Membership::of_voters(super::nodes(letters.keys().copied()));
        let mut membership = placement::with_stores(&plain, |id| letters[&id].is_uppercase());
        if 0 < commit_zones {
            let zones = letters.iter().map(|(id, zone)| (*id, zone.to_lowercase().collect())).collect();
            membership = placement::with_zones(&membership, zones, commit_zones);
        }
        let mut cluster = Self::empty(config);
        letters.keys().for_each(|id| cluster.place(*id, placement::preloaded(&membership, *id)));
        letters.keys().for_each(|id| cluster.restart(*id));
        cluster
    }

    /// Nodes whose logs have entries of these terms, as in the figures of the paper. Nothing but the
    /// membership at index 1 is known to be committed. Every node is in the term of its last entry.
    pub fn with_logs(voters: u64, logs: &[(u64, &[Term])]) -> Self {
        let mut cluster = Self::empty(Config::default());
        cluster.place_logs(voters, logs);
        cluster
    }

    fn place_logs(&mut self, voters: u64, logs: &[(u64, &[Term])]) {
        for (id, terms) in logs {
            let entries = log_of(voters, terms);
            let term = terms.last().copied().unwrap_or_default();
            let commit = Index::from(!terms.is_empty());
            let disk =
                Disk::new(HardState { term, voted_for: None, commit, ..HardState::default() }, entries);
            self.place(*id, disk);
        }
        for (id, _) in logs {
            self.restart(*id);
        }
    }

    /// A cluster without nodes.
    pub fn empty(config: Config) -> Self {
        Self {
            nodes: BTreeMap::new(),
            now: Instant::now(),
            oracle: Oracle::default(),
            sends_advisories: false,
            config: config.validate().expect("the configuration of a test is valid"),
            in_flight: VecDeque::new(),
            cut: BTreeSet::new(),
            may_quiesce: false,
            next_request: 0,
            campaigns: BTreeMap::new(),
            reads: BTreeMap::new(),
        }
    }

    /// Adds and starts a node with an empty disk.
    pub fn add_fresh(&mut self, id: u64) {
        self.place(id, Disk::default());
        self.restart(id);
    }

    /// Adds, without starting them, the nodes of a group that was split off with `state`. They run on hosts,
    /// and node 1 is the first leader.
    pub fn place_split_off(&mut self, state: &Image) {
        self.may_quiesce = true;
        self.oracle.saw_split_off(&state.applied, 1);
        for id in state.applied.membership.membership.nodes().keys() {
            self.replace(Node::split_off(*id, state.clone()));
        }
    }

    /// Adds a stopped node with this disk and an empty state machine.
    pub fn place(&mut self, id: u64, disk: Disk) {
        self.replace(Node::new(id, disk));
    }

    /// Adds a stopped node. If the id exists, the old node counts as having lost its disk.
    pub fn replace(&mut self, node: Node) {
        match self.nodes.get(&node.id) {
            Some(before) => self.oracle.loses_store(before),
            None => self.oracle.loses_disk(node.id),
        }
        self.nodes.insert(node.id, node);
    }

    // ---- inspection

    /// Node `id`. Like all methods here, panics if there is no such node.
    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    /// Node `id`, mutably.
    pub fn node_mut(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// The metrics of a running node.
    pub fn metrics(&self, id: u64) -> RaftMetrics<Test> {
        self.node(id).metrics(self.now)
    }

    /// The role of a running node.
    pub fn role(&self, id: u64) -> RoleName {
        self.metrics(id).role
    }

    /// The term of a running node.
    pub fn term(&self, id: u64) -> Term {
        self.metrics(id).term
    }

    /// Whether the node is running and is a leader.
    pub fn is_leader(&self, id: u64) -> bool {
        self.node(id).is_alive() && self.role(id) == RoleName::Leader
    }

    /// The effective membership of a running node.
    pub fn membership(&self, id: u64) -> Membership<Test> {
        self.node(id).engine().membership().clone()
    }

    /// The commit index of a running node.
    pub fn committed(&self, id: u64) -> Index {
        self.metrics(id).committed
    }

    /// The terms of the entries in the node's log.
    pub fn terms(&self, id: u64) -> Vec<Term> {
        self.node(id).view.terms()
    }

    /// The commands that the node has applied.
    pub fn commands(&self, id: u64) -> Vec<u64> {
        self.node(id).machine.commands.iter().map(|(_, command)| *command).collect()
    }

    /// The id of the node's latest campaign.
    pub fn campaign_of(&self, id: u64) -> u64 {
        self.campaigns[&id]
    }

    /// The running leader with the highest term.
    pub fn leader(&self) -> Option<u64> {
        let leaders = self.alive().filter(|id| self.is_leader(*id));
        leaders.max_by_key(|id| self.term(*id))
    }

    /// The ids of the running nodes.
    pub fn alive(&self) -> impl Iterator<Item = u64> {
        self.nodes.values().filter(|node| node.is_alive()).map(|node| node.id)
    }

    /// The reply to a request, if it has one yet.
    pub fn reply(&self, request: RequestId) -> Option<&Reply<Test>> {
        self.nodes.values().find_map(|node| node.replies.get(&request))
    }

    /// The outcome of a write, judged by the entry that is committed at its index.
    pub fn outcome(&self, request: RequestId) -> Outcome {
        match self.reply(request) {
            Some(Reply::Appended { first }) => match self.oracle.committed_at(first.index) {
                Some(committed) if committed == *first => Outcome::Applied,
                Some(_) => Outcome::Dropped,
                None => Outcome::Open,
            },
            Some(Reply::NotLeader { .. }) => Outcome::NotLeader,
            Some(Reply::Busy { .. }) => Outcome::Busy,
            Some(Reply::Outdated { .. }) => Outcome::Outdated,
            None | Some(Reply::WriteUnanswered) => Outcome::Open,
            Some(other) => panic!("unexpected reply to a write: {other:?}"),
        }
    }

    /// Describes every node, for failure messages.
    pub fn describe(&self) -> String {
        let line = |node: &Node| match &node.engine {
            None => format!("node {}: crashed, disk {:?}\n", node.id, node.disk.hard_state),
            Some(engine) => {
                let m = engine.metrics(self.now);
                let peers: Vec<String> = m.peers.iter().map(|(id, peer)| format!("{id} {peer:?}")).collect();
                format!(
                    "node {}: {} in {} voted {:?} follows {:?}, log {}..{} stable {} committed {} applied {}, \
                     snapshot {}, {} at {}, peers {peers:?}\n",
                    node.id,
                    m.role,
                    m.term,
                    m.voted_for,
                    m.leader,
                    m.purged,
                    m.last,
                    m.stable,
                    m.committed,
                    m.applied,
                    m.snapshot,
                    m.membership.membership,
                    m.membership.log_id,
                )
            }
        };
        self.nodes.values().map(line).collect()
    }

    /// The messages in flight, oldest first.
    #[doc(alias = "messages")]
    pub fn letters(&self) -> impl Iterator<Item = &Letter> {
        self.in_flight.iter()
    }

    // ---- client requests

    /// Allocates a request id, for an input that the test builds itself.
    pub fn request(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Asks a node to write one command.
    pub fn write(&mut self, id: u64, command: u64) -> RequestId {
        self.write_many(id, &[command])
    }

    /// Asks a node to write commands together.
    pub fn write_many(&mut self, id: u64, commands: &[u64]) -> RequestId {
        let request = self.request();
        self.step(id, Input::Write { request, commands: commands.to_vec().into() });
        request
    }

    /// Registers a read for the staleness check, for an input that the test builds itself.
    pub fn read_later(&mut self) -> RequestId {
        let request = self.request();
        self.reads.insert(request, self.oracle.committed());
        request
    }

    /// Requests a linearizable read. Its read index must cover everything that is committed now.
    pub fn read(&mut self, id: u64) -> RequestId {
        let request = self.read_later();
        self.step(id, Input::Read { request });
        request
    }

    /// Like [`read`](Self::read), but by lease.
    pub fn read_by_lease(&mut self, id: u64) -> RequestId {
        let request = self.read_later();
        self.step(id, Input::ReadByLease { request });
        request
    }

    /// Asks a node for a membership change.
    pub fn change(&mut self, id: u64, change: MembershipChange<Test>) -> RequestId {
        let request = self.request();
        self.step(id, Input::ChangeMembership { request, change, expected: None });
        self.introduce_newcomers(id);
        request
    }

    /// Responds at once to the identity requests of node `id`, even for nodes that do not exist. Most tests
    /// are not about identity.
    pub fn introduce_newcomers(&mut self, id: u64) {
        let is_identity_request = |envelope: &Letter| {
            envelope.from == id && matches!(envelope.body(), Some(Body::IdentityRequest { .. }))
        };
        for envelope in self.intercept(is_identity_request) {
            let Some(Body::IdentityRequest { request_id, .. }) = envelope.body() else { continue };
            let (request_id, who) = (Some(*request_id), Box::<NodeIdentity>::default());
            self.receive(
                id,
                envelope.to,
                Message::new(0, Body::IdentityResponse { request_id, who, deployment: Default::default() }),
            );
        }
    }

    /// Requests a leadership transfer.
    pub fn transfer(&mut self, id: u64, target: Option<u64>) -> RequestId {
        let request = self.request();
        self.step(id, Input::TransferLeadership { request, target });
        request
    }

    /// Asks a node to build a snapshot.
    pub fn build_snapshot(&mut self, id: u64) -> RequestId {
        let request = self.request();
        self.step(id, Input::BuildSnapshot { request });
        request
    }

    /// Requests a log purge.
    pub fn purge_log(&mut self, id: u64, upto: Index) -> RequestId {
        let request = self.request();
        self.step(id, Input::PurgeLog { request, upto });
        request
    }

    // ---- common steps

    /// Elects `id` and commits its first entry on all reachable nodes. Skips an election timeout first, so
    /// that a current leader does not block the election.
    pub fn elect(&mut self, id: u64) {
        self.skip(ELECTION_TIMEOUT_MS);
        self.step(id, Input::ForceCampaign);
        self.settle();
        assert!(self.is_leader(id), "node {id} was not elected: {:#?}", self.metrics(id));
    }

    /// Like [`elect`](Self::elect), with up to five campaigns, because the node may have to learn a higher
    /// term first.
    pub fn elect_until(&mut self, id: u64) {
        for _ in 0..5 {
            self.skip(ELECTION_TIMEOUT_MS);
            self.step(id, Input::ForceCampaign);
            self.settle();
            if self.is_leader(id) {
                return;
            }
        }
        panic!("node {id} was not elected:\n{}", self.describe());
    }

    /// Runs until any node is elected, and returns it.
    pub fn elect_any(&mut self) -> u64 {
        self.run_until(20 * ELECTION_TIMEOUT_MS, "a leader", |cluster| cluster.leader().is_some());
        self.settle();
        self.leader().expect("a leader was elected")
    }

    /// Heals all faults, and asserts that the cluster converges on one leader and equal logs.
    pub fn recover(&mut self) {
        self.heal();
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            if !self.node(id).is_alive() {
                self.restart(id);
            }
            self.speed_up(id);
        }
        self.run(40 * ELECTION_TIMEOUT_MS);
        let leader = self.leader().unwrap_or_else(|| panic!("no leader is elected:\n{}", self.describe()));
        let membership = self.membership(leader);
        let last = self.metrics(leader).last;
        for id in membership.nodes().keys() {
            let metrics = self.metrics(*id);
            let has_converged =
                metrics.last == last && metrics.applied == last && metrics.leader == Some(leader);
            assert!(has_converged, "node {id} has not converged with leader {leader}:\n{}", self.describe());
        }
    }
}

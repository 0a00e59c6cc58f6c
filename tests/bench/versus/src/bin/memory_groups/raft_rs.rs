//! Three hosts of raft-rs, driven as by those who have many groups: a loop owns many nodes, takes in all that has come for them, and sends
//! what they have to say in one batch to each other host.
//!
//! Nodes with nothing to do are not ticked. An application would need something else that tells them when the host of their leader has
//! died, as hosts of openconsensus have it. Nobody dies here, and so that is left out.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openconsensus::AsyncRuntime;
use openconsensus_bench::Failure;
use openconsensus_versus::load::{Client, Payload, payload};
use openconsensus_versus::raft_rs::{Log, carry_out};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, Hosts};

const TICK_MS: u64 = HEARTBEAT_INTERVAL_MS / 2;
const ELECTION_TICKS: u64 = ELECTION_TIMEOUT_MS / TICK_MS;
/// What a loop takes in before it carries out what came of it.
const INPUTS_MAX: usize = 1024;

/// What a loop is told. Nodes have the same place on all hosts.
enum Input {
    Write { place: usize, payload: Payload, answer: oneshot::Sender<()> },
    Receive(Vec<(usize, Message)>),
}

struct Node {
    raw: RawNode<Log>,
    /// Who waits for the entry at an index.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
    /// It is among those that something has happened to.
    is_due: bool,
    /// For how many ticks it had nothing to do.
    quiet_ticks: u64,
}

impl Node {
    fn new(id: u64, leads: bool) -> Result<Self, Failure> {
        let config = Config {
            id,
            heartbeat_tick: (HEARTBEAT_INTERVAL_MS / TICK_MS) as usize,
            election_tick: ELECTION_TICKS as usize,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // Followers hear of a commit with the next entry or heartbeat: it saves a third of all messages.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&config, Log::new(&[1, 2, 3], usize::MAX), &logger)?;
        if leads {
            raw.campaign()?;
        }
        Ok(Self { raw, waiting: VecDeque::new(), is_due: leads, quiet_ticks: 0 })
    }

    fn write(&mut self, payload: Payload, answer: oneshot::Sender<()>) {
        // Whoever waits for an answer that is dropped has failed.
        if self.raw.raft.state == StateRole::Leader
            && self.raw.propose(Vec::new(), payload.0.to_vec()).is_ok()
        {
            self.waiting.push_back((self.raw.raft.raft_log.last_index(), answer));
        }
    }

    /// Returns how many commands there were.
    fn apply(waiting: &mut VecDeque<(u64, oneshot::Sender<()>)>, entries: &[Entry]) -> u64 {
        let Some(last) = entries.last() else { return 0 };
        let answered = waiting.partition_point(|(index, _)| *index <= last.index);
        for (_, answer) in waiting.drain(..answered) {
            // A client may have gone.
            let _ = answer.send(());
        }
        // What a new leader appends has no data.
        entries.iter().filter(|entry| !entry.data.is_empty()).count() as u64
    }
}

/// Owns nodes of one host.
struct Loop {
    nodes: Vec<Node>,
    /// The places of nodes that something has happened to.
    due: Vec<usize>,
    inputs: UnboundedReceiver<Input>,
    /// The loops of all hosts that own the peers of these nodes, and what is to be sent to them.
    peers: [UnboundedSender<Input>; 3],
    outgoing: [Vec<(usize, Message)>; 3],
    count: Arc<AtomicU64>,
}

impl Loop {
    async fn run(mut self, runtime: impl AsyncRuntime) {
        let mut tick_at = runtime.now();
        let mut tick = std::pin::pin!(runtime.sleep_until(tick_at));
        let mut inputs = Vec::new();
        loop {
            tokio::select! {
                _ = self.inputs.recv_many(&mut inputs, INPUTS_MAX) => {}
                () = &mut tick => {
                    tick_at += Duration::from_millis(TICK_MS);
                    tick.set(runtime.sleep_until(tick_at));
                    self.tick();
                }
            }
            inputs.drain(..).for_each(|input| self.take_in(input));
            self.carry_out();
        }
    }

    fn tick(&mut self) {
        for (place, node) in self.nodes.iter_mut().enumerate() {
            if ELECTION_TICKS <= node.quiet_ticks {
                continue;
            }
            node.quiet_ticks += 1;
            if node.quiet_ticks == ELECTION_TICKS {
                node.raw.raft.maybe_free_inflight_buffers();
            }
            if node.raw.tick() && !std::mem::replace(&mut node.is_due, true) {
                self.due.push(place);
            }
        }
    }

    /// The node at a place, to which something happens.
    fn touch(&mut self, place: usize) -> &mut Node {
        let node = &mut self.nodes[place];
        if !std::mem::replace(&mut node.is_due, true) {
            self.due.push(place);
        }
        node
    }

    fn take_in(&mut self, input: Input) {
        match input {
            Input::Write { place, payload, answer } => {
                let node = self.touch(place);
                node.quiet_ticks = 0;
                node.write(payload, answer);
            }
            Input::Receive(messages) => {
                for (place, message) in messages {
                    let node = self.touch(place);
                    let kind = message.get_msg_type();
                    if !matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse) {
                        node.quiet_ticks = 0;
                    }
                    node.raw.step(message).expect("it is a message of a member");
                }
            }
        }
    }

    fn carry_out(&mut self) {
        let mut applied = 0;
        for place in self.due.drain(..) {
            let Node { raw, waiting, is_due, .. } = &mut self.nodes[place];
            *is_due = false;
            while raw.has_ready() {
                let messages = carry_out(raw, |entries| applied += Node::apply(waiting, &entries));
                for message in messages.into_iter().flatten() {
                    self.outgoing[message.to as usize - 1].push((place, message));
                }
            }
        }
        self.count.fetch_add(applied, Ordering::Relaxed);
        for (peer, messages) in self.peers.iter().zip(&mut self.outgoing) {
            if !messages.is_empty() {
                // The other loop may have been stopped before this one.
                let _ = peer.send(Input::Receive(std::mem::take(messages)));
            }
        }
    }
}

/// Writes to a group.
#[derive(Clone)]
pub(crate) struct Leader {
    host: UnboundedSender<Input>,
    place: usize,
}

impl Client for Leader {
    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        let (answer, answered) = oneshot::channel();
        self.host.send(Input::Write { place: self.place, payload, answer })?;
        Ok(answered.await?)
    }

    async fn write_many(&self, _payloads: Vec<Payload>) -> Result<(), Failure> {
        Err("writes to many groups are single ones".into())
    }
}

pub(crate) struct RaftRs {
    leaders: Vec<Leader>,
    counts: [Arc<AtomicU64>; 3],
}

impl Hosts for RaftRs {
    type Leader = Leader;

    async fn start(groups: u64, runtime: impl AsyncRuntime) -> Result<Self, Failure> {
        // The loops of all hosts together are to occupy all processors.
        let parts = tokio::runtime::Handle::current().metrics().num_workers().div_ceil(3);
        let counts: [Arc<AtomicU64>; 3] = Default::default();
        let mut leaders = Vec::new();
        for part in 0..parts {
            let places = (part..groups as usize).step_by(parts).len();
            let (peers, inputs): (Vec<_>, Vec<_>) = (0..3).map(|_| unbounded_channel()).unzip();
            let peers: [_; 3] = peers.try_into().map_err(|_| "there are three hosts")?;
            for (host, inputs) in inputs.into_iter().enumerate() {
                let node = |place| Node::new(host as u64 + 1, place % 3 == host);
                let nodes = (0..places).map(node).collect::<Result<Vec<_>, _>>()?;
                let due = (host..places).step_by(3).collect();
                let (peers, outgoing, count) = (peers.clone(), Default::default(), counts[host].clone());
                tokio::spawn(Loop { nodes, due, inputs, peers, outgoing, count }.run(runtime.clone()));
            }
            leaders.extend((0..places).map(|place| Leader { host: peers[place % 3].clone(), place }));
        }
        for leader in &leaders {
            // Until it leads.
            while leader.write(payload(0, 16)).await.is_err() {
                runtime.sleep_until(runtime.now() + Duration::from_millis(5)).await;
            }
        }
        // Until all rest.
        runtime.sleep_until(runtime.now() + Duration::from_millis((ELECTION_TICKS + 2) * TICK_MS)).await;
        Ok(Self { leaders, counts })
    }

    fn leaders(&self) -> Vec<Leader> {
        self.leaders.clone()
    }

    fn applied(&self) -> [u64; 3] {
        self.counts.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    async fn stop(self) {
        // The loops end with the runtime.
    }
}

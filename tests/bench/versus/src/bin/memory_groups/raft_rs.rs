//! Three raft-rs hosts, driven in the usual Multi-Raft way: an event loop owns many nodes, drains their
//! inputs, and sends one batch of messages to each other host.
//!
//! Idle nodes are not ticked. A real application would then need host-level failure detection, which
//! openconsensus includes. No host fails in this benchmark, so it is omitted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openconsensus_bench::Failure;
use openconsensus_versus::load::{Client, Payload, payload};
use openconsensus_versus::raft_rs::{Log, handle_ready};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, Hosts};

const TICK_MS: u64 = HEARTBEAT_INTERVAL_MS / 2;
const ELECTION_TICKS: u64 = ELECTION_TIMEOUT_MS / TICK_MS;
/// The most inputs that a loop steps before it handles `Ready`s.
const INPUTS_MAX: usize = 1024;

/// An input to a loop. A group has the same slot on all hosts.
enum Input {
    Write { slot: usize, payload: Payload, responder: oneshot::Sender<()> },
    Receive(Vec<(usize, Message)>),
}

struct Node {
    raw: RawNode<Log>,
    /// Pending writes, by log index.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Whether the node is in `Loop::due`.
    is_due: bool,
    /// The number of ticks since the node was last active.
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
            // Followers learn of a commit from the next append or heartbeat, which saves a third of the
            // messages.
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

    fn write(&mut self, payload: Payload, responder: oneshot::Sender<()>) {
        // Dropping the responder fails the write.
        if self.raw.raft.state == StateRole::Leader
            && self.raw.propose(Vec::new(), payload.0.to_vec()).is_ok()
        {
            self.waiting.push_back((self.raw.raft.raft_log.last_index(), responder));
        }
    }

    /// Responds to the applied writes, and returns the number of commands.
    fn apply(waiting: &mut VecDeque<(u64, oneshot::Sender<()>)>, entries: &[Entry]) -> u64 {
        let Some(last) = entries.last() else { return 0 };
        let completed = waiting.partition_point(|(index, _)| *index <= last.index);
        for (_, responder) in waiting.drain(..completed) {
            // The client may have stopped waiting.
            let _ = responder.send(());
        }
        // Skip the no-op entry of a new leader.
        entries.iter().filter(|entry| !entry.data.is_empty()).count() as u64
    }
}

/// The event loop for some of a host's nodes.
struct Loop {
    nodes: Vec<Node>,
    /// The slots of nodes that may have a `Ready`.
    due: Vec<usize>,
    inputs: UnboundedReceiver<Input>,
    /// The corresponding loop on each host. `outgoing` holds the messages queued for it.
    peers: [UnboundedSender<Input>; 3],
    outgoing: [Vec<(usize, Message)>; 3],
    count: Arc<AtomicU64>,
}

impl Loop {
    async fn run(mut self) {
        let mut tick_at = Instant::now();
        let mut tick = std::pin::pin!(sleep_until(tick_at));
        let mut inputs = Vec::new();
        loop {
            tokio::select! {
                _ = self.inputs.recv_many(&mut inputs, INPUTS_MAX) => {}
                () = &mut tick => {
                    tick_at += Duration::from_millis(TICK_MS);
                    tick.set(sleep_until(tick_at));
                    self.tick();
                }
            }
            inputs.drain(..).for_each(|input| self.step(input));
            self.handle_ready();
        }
    }

    fn tick(&mut self) {
        for (slot, node) in self.nodes.iter_mut().enumerate() {
            if ELECTION_TICKS <= node.quiet_ticks {
                continue;
            }
            node.quiet_ticks += 1;
            if node.quiet_ticks == ELECTION_TICKS {
                node.raw.raft.maybe_free_inflight_buffers();
            }
            if node.raw.tick() && !std::mem::replace(&mut node.is_due, true) {
                self.due.push(slot);
            }
        }
    }

    /// Marks the node in `slot` as due, and returns it.
    fn touch(&mut self, slot: usize) -> &mut Node {
        let node = &mut self.nodes[slot];
        if !std::mem::replace(&mut node.is_due, true) {
            self.due.push(slot);
        }
        node
    }

    fn step(&mut self, input: Input) {
        match input {
            Input::Write { slot, payload, responder } => {
                let node = self.touch(slot);
                node.quiet_ticks = 0;
                node.write(payload, responder);
            }
            Input::Receive(messages) => {
                for (slot, message) in messages {
                    let node = self.touch(slot);
                    let kind = message.get_msg_type();
                    if !matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse) {
                        node.quiet_ticks = 0;
                    }
                    node.raw.step(message).expect("the sender is a member");
                }
            }
        }
    }

    fn handle_ready(&mut self) {
        let mut applied = 0;
        for slot in self.due.drain(..) {
            let Node { raw, waiting, is_due, .. } = &mut self.nodes[slot];
            *is_due = false;
            while raw.has_ready() {
                let messages = handle_ready(raw, |entries| applied += Node::apply(waiting, &entries));
                for message in messages.into_iter().flatten() {
                    self.outgoing[message.to as usize - 1].push((slot, message));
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
    slot: usize,
}

impl Client for Leader {
    async fn write(&self, payload: Payload) -> Result<(), Failure> {
        let (responder, completed) = oneshot::channel();
        self.host.send(Input::Write { slot: self.slot, payload, responder })?;
        Ok(completed.await?)
    }

    async fn write_many(&self, _payloads: Vec<Payload>) -> Result<(), Failure> {
        Err("this benchmark does not batch writes".into())
    }
}

pub(crate) struct RaftRs {
    leaders: Vec<Leader>,
    counts: [Arc<AtomicU64>; 3],
}

impl Hosts for RaftRs {
    type Leader = Leader;

    async fn start(groups: u64) -> Result<Self, Failure> {
        // Start enough loops across the three hosts to use every core.
        let parts = tokio::runtime::Handle::current().metrics().num_workers().div_ceil(3);
        let counts: [Arc<AtomicU64>; 3] = Default::default();
        let mut leaders = Vec::new();
        for part in 0..parts {
            let slots = (part..groups as usize).step_by(parts).len();
            let (peers, inputs): (Vec<_>, Vec<_>) = (0..3).map(|_| unbounded_channel()).unzip();
            let peers: [_; 3] = peers.try_into().map_err(|_| "expected three hosts")?;
            for (host, inputs) in inputs.into_iter().enumerate() {
                let node = |slot| Node::new(host as u64 + 1, slot % 3 == host);
                let nodes = (0..slots).map(node).collect::<Result<Vec<_>, _>>()?;
                let due = (host..slots).step_by(3).collect();
                let (peers, outgoing, count) = (peers.clone(), Default::default(), counts[host].clone());
                tokio::spawn(Loop { nodes, due, inputs, peers, outgoing, count }.run());
            }
            leaders.extend((0..slots).map(|slot| Leader { host: peers[slot % 3].clone(), slot }));
        }
        for leader in &leaders {
            // Retry until the node has been elected.
            while leader.write(payload(0, 16)).await.is_err() {
                sleep(Duration::from_millis(5)).await;
            }
        }
        // Wait until all groups have quiesced.
        sleep(Duration::from_millis((ELECTION_TICKS + 2) * TICK_MS)).await;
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

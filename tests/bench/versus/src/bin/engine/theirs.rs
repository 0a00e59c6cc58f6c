//! Three nodes of raft-rs in one thread.

use std::time::{Duration, Instant};

use openconsensus_versus::raft_rs::{Log, handle_ready};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};

use super::{Applied, Group, KEPT_ENTRIES, NODES, command};

/// How commands are proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One call per command, with `batch_append` merging the resulting appends.
    Each,
    /// All in one message.
    Together,
}

struct Node {
    raw: RawNode<Log>,
    applied: Applied,
}

fn count(applied: &mut Applied, entries: &[Entry]) {
    // Skip the no-op entry of a new leader.
    for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
        applied.count(&entry.data);
    }
}

pub(crate) struct Theirs {
    nodes: Vec<Node>,
    mode: Mode,
    ticked: Instant,
}

const TICK: Duration = Duration::from_millis(10);

impl Theirs {
    /// A group that has elected its leader.
    pub(crate) fn new(now: Instant, mode: Mode) -> Self {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let voters: Vec<u64> = (1..=NODES).collect();
        let node = |id| {
            let config = Config {
                id,
                // Matches openconsensus: 30 ms heartbeats, 150 to 300 ms election timeouts, 256 appends of 1
                // MiB in flight.
                heartbeat_tick: 3,
                election_tick: 15,
                max_size_per_msg: 1 << 20,
                max_inflight_msgs: 256,
                check_quorum: true,
                pre_vote: true,
                batch_append: true,
                ..Config::default()
            };
            let raw = RawNode::new(&config, Log::new(&voters, KEPT_ENTRIES), &logger)
                .expect("the configuration is valid");
            Node { raw, applied: Applied::default() }
        };
        let mut group = Self { nodes: voters.iter().map(|id| node(*id)).collect(), mode, ticked: now };
        group.nodes[0].raw.campaign().expect("a voter can campaign");
        group.settle();
        assert_eq!(group.nodes[0].raw.raft.state, StateRole::Leader);
        group
    }

    /// Handles `Ready`s until no node has one.
    fn settle(&mut self) {
        loop {
            let mut is_settled = true;
            for slot in 0..self.nodes.len() {
                while self.nodes[slot].raw.has_ready() {
                    is_settled = false;
                    self.handle_ready(slot);
                }
            }
            if is_settled {
                return;
            }
        }
    }

    fn handle_ready(&mut self, slot: usize) {
        let Node { raw, applied } = &mut self.nodes[slot];
        for message in handle_ready(raw, |entries| count(applied, &entries)).into_iter().flatten() {
            let to = message.to as usize - 1;
            self.nodes[to].raw.step(message).expect("the sender is a member");
        }
    }
}

impl Group for Theirs {
    fn commit(&mut self, now: Instant, template: &[u8], batch: u64) {
        if TICK <= now.saturating_duration_since(self.ticked) {
            self.ticked = now;
            self.nodes.iter_mut().for_each(|node| {
                node.raw.tick();
            });
        }
        let leader = &mut self.nodes[0].raw;
        match self.mode {
            Mode::Each => {
                for _ in 0..batch {
                    let data = template.to_vec();
                    leader.propose(vec![], data).expect("node 1 is the leader");
                }
            }
            Mode::Together => {
                let entry = |_| Entry { data: command(template), ..Entry::default() };
                let mut message = Message { from: leader.raft.id, ..Message::default() };
                message.set_msg_type(MessageType::MsgPropose);
                message.set_entries((0..batch).map(entry).collect::<Vec<_>>().into());
                leader.step(message).expect("node 1 is the leader");
            }
        }
        self.settle();
    }

    fn applied(&self) -> Vec<Applied> {
        self.nodes.iter().map(|node| node.applied).collect()
    }
}

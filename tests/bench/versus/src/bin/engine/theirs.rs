//! Three nodes of raft-rs in one thread.

use std::time::{Duration, Instant};

use openconsensus_versus::raft_rs::{Log, carry_out};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, StateRole};

use super::{Applied, Group, KEPT_ENTRIES, NODES, command};

/// How commands are proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each by a call of its own; with `batch_append` the appends that follow are joined.
    Each,
    /// All in one message.
    Together,
    /// As `Each`, with `skip_bcast_commit`: followers learn of a commit from the next append or heartbeat.
    LazyCommit,
}

struct Node {
    raw: RawNode<Log>,
    applied: Applied,
}

fn count(applied: &mut Applied, entries: &[Entry]) {
    // What a new leader appends has no data.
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
                // As ours: heartbeats every 30 ms, elections after 150 to 300 ms, appends of 1 MiB, 256 of them in flight.
                heartbeat_tick: 3,
                election_tick: 15,
                max_size_per_msg: 1 << 20,
                max_inflight_msgs: 256,
                check_quorum: true,
                pre_vote: true,
                batch_append: true,
                skip_bcast_commit: mode == Mode::LazyCommit,
                ..Config::default()
            };
            let raw = RawNode::new(&config, Log::new(&voters, KEPT_ENTRIES), &logger)
                .expect("the configuration is valid");
            Node { raw, applied: Applied::default() }
        };
        let mut group = Self { nodes: voters.iter().map(|id| node(*id)).collect(), mode, ticked: now };
        group.nodes[0].raw.campaign().expect("it may campaign");
        group.settle();
        assert_eq!(group.nodes[0].raw.raft.state, StateRole::Leader);
        group
    }

    /// Carries out everything that there is to do.
    fn settle(&mut self) {
        loop {
            let mut is_settled = true;
            for place in 0..self.nodes.len() {
                while self.nodes[place].raw.has_ready() {
                    is_settled = false;
                    self.carry_out(place);
                }
            }
            if is_settled {
                return;
            }
        }
    }

    fn carry_out(&mut self, place: usize) {
        let Node { raw, applied } = &mut self.nodes[place];
        for message in carry_out(raw, |entries| count(applied, &entries)).into_iter().flatten() {
            let to = message.to as usize - 1;
            self.nodes[to].raw.step(message).expect("it is a message of a member");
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
            Mode::Each | Mode::LazyCommit => {
                for _ in 0..batch {
                    let data = template.to_vec();
                    leader.propose(vec![], data).expect("it leads");
                }
            }
            Mode::Together => {
                let entry = |_| Entry { data: command(template), ..Entry::default() };
                let mut message = Message { from: leader.raft.id, ..Message::default() };
                message.set_msg_type(MessageType::MsgPropose);
                message.set_entries((0..batch).map(entry).collect::<Vec<_>>().into());
                leader.step(message).expect("it leads");
            }
        }
        self.settle();
    }

    fn applied(&self) -> Vec<Applied> {
        self.nodes.iter().map(|node| node.applied).collect()
    }
}

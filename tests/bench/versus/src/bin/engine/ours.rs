//! Three engines of openconsensus in one thread.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use openconsensus::engine::{Effects, Engine, Input, LogWrite, Recovered, Reply, RequestId};
use openconsensus::{Config, Entries, Entry, Payload, Tuning, TypeConfig};

use super::{Applied, Group, KEPT_ENTRIES, NODES, command};

/// Commands are bytes, as in raft-rs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct App;

impl TypeConfig for App {
    type Command = Bytes;
    type Response = ();
    type NodeId = u64;
    type Node = ();

    fn command_bytes(command: &Bytes) -> u64 {
        command.len() as u64
    }
}

/// Shared by the engines, as in a worker.
#[derive(Default)]
struct Buffers {
    effects: Effects<App>,
    inputs: VecDeque<(u64, Input<App>)>,
}

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::default();
}

struct Node {
    engine: Engine<App>,
    /// The log, as appended batches. `logged` counts their entries.
    log: VecDeque<Entries<App>>,
    logged: usize,
    applied: Applied,
}

impl Node {
    /// Steps the engine, executes its effects, and adds its messages to the inputs.
    fn visit(&mut self, now: Instant, id: u64, input: Input<App>, buffers: &mut Buffers) {
        let Buffers { effects, inputs } = buffers;
        self.engine.lend_buffers(effects);
        self.engine.step(now, input);
        loop {
            self.engine.collect_effects(now, effects);
            assert!(
                effects.reads.is_empty() && effects.snapshots.is_empty(),
                "unexpected log read or snapshot"
            );
            effects.leadership.clear();
            for (to, message) in effects.messages.drain(..) {
                inputs.push_back((to, Input::Receive { from: id, message }));
            }
            for (_, reply) in effects.replies.drain(..) {
                assert!(matches!(reply, Reply::Initialized | Reply::Appended { .. }), "{reply:?}");
            }
            if let Some(apply) = effects.apply.take() {
                self.apply(&apply.entries);
                let last = apply.entries.last().expect("the apply batch is not empty");
                self.engine.step(now, Input::Applied { last });
            }
            if let Some(write) = effects.write.take() {
                let persisted = Input::Persisted { write: write.id };
                self.write(write);
                self.engine.lend_buffers(effects);
                self.engine.step(now, persisted);
            } else if !self.engine.has_effects() {
                return;
            }
        }
    }

    /// Executes a log write.
    fn write(&mut self, write: LogWrite<App>) {
        let LogWrite { id: _, hard_state: _, truncate, purge, append, commit: _ } = write;
        assert!(truncate.is_none() && purge.is_none(), "unexpected truncation or purge");
        self.logged += append.len();
        self.log.push_back(append);
        // Drop old entries to bound memory.
        while KEPT_ENTRIES < self.logged {
            self.logged -= self.log.pop_front().map_or(0, |batch| batch.len());
        }
    }

    fn apply(&mut self, entries: &Entries<App>) {
        for entry in entries.iter() {
            match &entry.payload {
                Payload::Command(command) => self.applied.count(command),
                Payload::Blank | Payload::Membership(_) | Payload::InSession(_) => {}
            }
        }
    }
}

pub(crate) struct Ours {
    nodes: Vec<Node>,
}

impl Ours {
    /// A group that has elected its leader.
    pub(crate) fn new(now: Instant, payload_bytes: u64) -> Self {
        let entry_bytes = Entry::<App>::OVERHEAD_BYTES + payload_bytes;
        let config = Config {
            snapshot_after_entries: None,
            snapshot_after_bytes: None,
            tuning: Tuning { tail_bytes_max: KEPT_ENTRIES as u64 * entry_bytes, ..Tuning::default() },
            ..Config::default()
        };
        let node = |id| Node {
            engine: Engine::new(
                config.clone().validate().expect("the configuration is valid"),
                Recovered {
                    hard_state: openconsensus::HardState {
                        store: openconsensus::StoreId::new(u128::from(id) << 64),
                        ..Default::default()
                    },
                    ..Recovered::empty(id, id)
                },
                now,
            )
            .expect("an empty store is consistent"),
            log: VecDeque::new(),
            logged: 0,
            applied: Applied::default(),
        };
        let mut group = Self { nodes: (1..=NODES).map(node).collect() };
        let nodes = (1..=NODES).map(|id| (id, ())).collect();
        group.step(0, now, Input::EndStartWait { at: now });
        group.step(
            0,
            now,
            Input::Initialize { cluster: openconsensus::ClusterId::NONE, request: RequestId(0), nodes },
        );
        group.step(0, now, Input::ForceCampaign);
        assert_eq!(group.nodes[0].engine.leader(), Some(1));
        assert_eq!(
            group.nodes[0].engine.membership().voters().len() as u64,
            NODES,
            "every node must be a voter"
        );
        group
    }

    /// Steps a node, and delivers messages until none is left.
    fn step(&mut self, slot: usize, now: Instant, input: Input<App>) {
        BUFFERS.with_borrow_mut(|buffers| {
            self.nodes[slot].visit(now, slot as u64 + 1, input, buffers);
            while let Some((id, input)) = buffers.inputs.pop_front() {
                self.nodes[id as usize - 1].visit(now, id, input, buffers);
            }
        });
    }
}

impl Group for Ours {
    fn commit(&mut self, now: Instant, template: &[u8], batch: u64) {
        for slot in 0..self.nodes.len() {
            if self.nodes[slot].engine.next_deadline().is_some_and(|deadline| deadline <= now) {
                self.step(slot, now, Input::Timeout);
            }
        }
        let commands = (0..batch).map(|_| command(template)).collect::<Vec<_>>().into();
        self.step(0, now, Input::Write { request: RequestId(1), commands });
    }

    fn applied(&self) -> Vec<Applied> {
        self.nodes.iter().map(|node| node.applied).collect()
    }
}

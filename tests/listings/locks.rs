//! A lock service on log time. A client acquires a named lock for a duration, and may renew or release it.

use openconsensus::{ApplyBatch, LogId, TypeConfig};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, StateTable, Transaction};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Locks;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Acquire { lock: String, client: String, millis: u64 },
    Release { lock: String, client: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Response {
    /// Send the fencing token with every request to the protected resource.
    Granted {
        until_ms: u64,
        token: LogId,
    },
    /// Another client holds the lock.
    Held {
        by: String,
        until_ms: u64,
    },
    Released,
}

impl TypeConfig for Locks {
    type Command = Command;
    type Response = Response;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Command) -> u64 {
        let (Command::Acquire { lock, client, .. } | Command::Release { lock, client }) = command;
        64 + (lock.len() + client.len()) as u64
    }
}

/// Holder and expiry by lock name.
const HELD: TableDefinition<&str, (&str, u64)> = TableDefinition::new("locks");

struct LockService;

impl Application<Locks> for LockService {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(HELD)]
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Locks>,
    ) -> Result<Vec<Response>, BoxError> {
        let mut held = transaction.open_table(HELD)?;
        let mut responses = Vec::new();
        for (at, command) in batch.commands() {
            let (Command::Acquire { lock, client, .. } | Command::Release { lock, client }) = command;
            let now_ms = at.time.as_millis();
            let holder = held.get(&**lock)?.map(|held| {
                let (by, until_ms) = held.value();
                (by.to_owned(), until_ms)
            });
            // Locks expire lazily.
            let holder = holder.filter(|(_, until_ms)| now_ms < *until_ms);
            responses.push(match (command, holder) {
                (_, Some((by, until_ms))) if by != *client => Response::Held { by, until_ms },
                (Command::Acquire { millis, .. }, _) => {
                    let until_ms = (at.time + Duration::from_millis(*millis)).as_millis();
                    held.insert(&**lock, (&**client, until_ms))?;
                    Response::Granted { until_ms, token: at.log_id }
                }
                (Command::Release { .. }, _) => {
                    held.remove(&**lock)?;
                    Response::Released
                }
            });
        }
        Ok(responses)
    }
}

use futures::executor::block_on;
use openconsensus::{Entry, LogTime, MessagePackCodec, Payload, RaftStateMachine};
use openconsensus_redb::{Identity, Options, RedbStateMachine};

fn main() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity { cluster: "locks".into(), node: "1".into() };
    let (state, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    let options = Options::default();
    let mut machine =
        RedbStateMachine::open_with_codec(state, snapshots, &identity, LockService, MessagePackCodec, &options).unwrap();
    let mut index = 0;
    let mut apply = |ms, command| {
        index += 1;
        let (log_id, time) = (LogId::new(1, index), LogTime::from_millis(ms));
        let entry = Entry { log_id, time, payload: Payload::Command(command) };
        let before = block_on(machine.applied_state()).unwrap();
        block_on(machine.apply(ApplyBatch::new(&before, vec![entry].into()))).unwrap().remove(0)
    };
    let take = |client: &str| Command::Acquire { lock: "door".into(), client: client.into(), millis: 10_000 };
    assert_eq!(apply(1_000, take("ann")), Response::Granted { until_ms: 11_000, token: LogId::new(1, 1) });
    assert_eq!(apply(2_000, take("bob")), Response::Held { by: "ann".into(), until_ms: 11_000 });
    assert_eq!(apply(6_000, take("ann")), Response::Granted { until_ms: 16_000, token: LogId::new(1, 3) });
    assert_eq!(apply(15_999, take("bob")), Response::Held { by: "ann".into(), until_ms: 16_000 });
    assert_eq!(apply(16_000, take("bob")), Response::Granted { until_ms: 26_000, token: LogId::new(1, 5) });
    let release = |client: &str| Command::Release { lock: "door".into(), client: client.into() };
    assert_eq!(apply(17_000, release("ann")), Response::Held { by: "bob".into(), until_ms: 26_000 });
    assert_eq!(apply(17_000, release("bob")), Response::Released);
    assert_eq!(apply(17_001, take("ann")), Response::Granted { until_ms: 27_001, token: LogId::new(1, 8) });
}

//! What `Observed` reports, and what a node says about a wrapper that hides methods.

use std::sync::mpsc;

use openconsensus::{Config, Index, Raft, RaftLogStorage, SessionWrite, StateChange, TokioRuntime};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_tests::put;

use super::short_wrapper::Short;
use super::{OnChange, Servers, TIMEOUT, addresses, compact};
use crate::names::count_events;

#[derive(Debug, PartialEq)]
enum Seen {
    Replaced(Index),
    Applied(Index, Response),
}

/// The callback also checks that a reader sees exactly the reported state.
fn watch(machine: &MemStateMachine, seen: mpsc::Sender<Seen>) -> OnChange {
    let reader = machine.reader();
    Box::new(move |change| match change {
        StateChange::Applied { batch, responses, .. } => {
            assert_eq!(reader.last_applied(), batch.applied_state().last_applied);
            for ((stamp, _), response) in batch.commands().zip(responses) {
                seen.send(Seen::Applied(stamp.log_id.index, response.clone())).unwrap();
            }
        }
        StateChange::Replaced { applied, .. } => {
            assert_eq!(reader.last_applied(), applied.last_applied);
            seen.send(Seen::Replaced(applied.last_applied.index)).unwrap();
        }
        other => panic!("{other:?}"),
    })
}

#[tokio::test(start_paused = true)]
async fn observer_sees_starts_installs_and_each_session_write_once() {
    let (servers, log, disk, (sender, seen)) =
        (Servers::plain(), MemLog::new(), KvDisk::new(), mpsc::channel());
    let start = async || {
        let machine = MemStateMachine::volatile(&disk);
        let on_change = watch(&machine, sender.clone());
        servers.start_with(2, log.clone(), machine, on_change).await
    };
    let (leader, learner) = (servers.start(1).await, start().await);
    leader.initialize(addresses([1])).await.unwrap();
    compact(&leader).await;
    let snapshot = leader.read().await.unwrap();
    let added = leader.add_learner(2, 2.to_string(), Some(TIMEOUT)).await.unwrap().index;
    let write = SessionWrite { session: leader.new_session(), number: 1, oldest_open: 1 };
    for raft in [&leader, &learner] {
        raft.write_in_session(write, put("key", "a")).await.unwrap();
    }
    learner.write(put("key", "b")).await.unwrap();
    let expected = [
        Seen::Replaced(0),
        Seen::Replaced(snapshot),
        Seen::Applied(added + 1, Response::Previous(None)),
        Seen::Applied(added + 3, Response::Previous(Some(b"a".into()))),
    ];
    assert_eq!(Vec::from_iter(seen.try_iter()), expected);

    learner.shutdown().await;
    start().await.wait(TIMEOUT).applied(added + 3).await.unwrap();
    assert_eq!(Vec::from_iter(seen.try_iter()), expected, "after a restart");
}

async fn start_short(log: &MemLog<Kv>, disk: &KvDisk) -> Raft<Kv> {
    let (network, machine) = (Servers::plain().network(1), Short(MemStateMachine::persistent(disk)));
    Raft::start(1, Config::default(), TokioRuntime, network, log.clone(), machine).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn start_warns_of_a_hidden_make_durable_that_the_stored_data_reveals() {
    let (mut log, disk) = (MemLog::new(), KvDisk::new());
    let raft = start_short(&log, &disk).await;
    raft.initialize(addresses([1])).await.unwrap();
    raft.session().write(&put("key", "value")).await.unwrap();
    raft.shutdown().await;
    let restart = async |log: &MemLog<Kv>| start_short(log, &disk).await.shutdown().await;
    assert_eq!(count_events("raft.durability.hidden", restart(&log)).await, 0);
    // As a node does after `make_durable`.
    log.load().await.unwrap();
    log.purge(MemStateMachine::persistent(&disk).reader().last_applied()).await.unwrap();
    assert_eq!(count_events("raft.durability.hidden", restart(&log)).await, 1);
}

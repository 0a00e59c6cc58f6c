use openconsensus::{Index, Observed, RaftStateMachine, StateChange};
use openconsensus_memstore::kv::{Command, Kv};
use tokio::sync::broadcast;

#[derive(Clone, Debug, PartialEq)]
enum Event {
    Written {
        index: Index,
        key: String,
    },
    /// Any key may have changed. A receiver that has lagged must assume the same.
    Reload,
}

/// Pass the result to `Raft::start`.
fn watched(store: impl RaftStateMachine<Kv>, events: broadcast::Sender<Event>) -> impl RaftStateMachine<Kv> {
    // Sending never blocks, and fails only if there is no receiver.
    Observed::new(store, move |change| match change {
        StateChange::Applied { batch, responses, .. } => {
            for ((stamp, command), _response) in batch.commands().zip(responses) {
                drop(events.send(match command {
                    Command::Put { key, .. } => {
                        Event::Written { index: stamp.log_id.index, key: key.clone() }
                    }
                    _ => Event::Reload,
                }));
            }
        }
        _ => drop(events.send(Event::Reload)),
    })
}

#[tokio::main]
async fn main() {
    use openconsensus::{Config, Raft, TokioRuntime};
    use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
    use openconsensus_tests::{MemNetwork, put};
    let (sender, mut events) = broadcast::channel(1024);
    let (network, state) =
        (MemNetwork::new(1).node(1), watched(MemStateMachine::volatile(&KvDisk::new()), sender));
    let raft = Raft::start(1, Config::default(), TokioRuntime, network, MemLog::new(), state).await.unwrap();
    raft.initialize([(1, "node-1".to_owned())].into()).await.unwrap();
    let index = raft.write_until_committed(put("colour", "red")).await.unwrap().index;
    assert_eq!(events.recv().await, Ok(Event::Reload));
    assert_eq!(events.recv().await, Ok(Event::Written { index, key: "colour".to_owned() }));
}

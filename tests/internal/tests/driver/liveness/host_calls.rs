//! Every async method of `Host`, for each state of the local node: it ends, and names the cause if it fails,
//! or logs what it waits for.

use std::cell::RefCell;
use std::fmt::{Debug, Write};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{Either, select};
use futures::stream;
use openconsensus::wire::{Body, Recipient, Route};
use openconsensus::{InstallSnapshot, MembershipChange, Message, SnapshotMeta, snapshot_stream};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::fleet::{Fleet, TIMEOUT, on_hosts};

/// The state of node 4 of group 1.
#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Uninitialized,
    Removed,
    Wiped,
    Witness,
    Learner,
    PartitionedFollower,
    PartitionedLeader,
    Stopped,
    /// Its log write hangs, and so does any attempt to open it again.
    Hung,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Start,
    Open,
    Receive,
    ReceiveSnapshot,
    HandOver,
    Drain,
    Remove,
    Shutdown,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome<'a> {
    Succeeds,
    /// With an error that has this text.
    Fails(&'a str),
    /// With one warning that has this text.
    Waits(&'a str),
}

fn expected(state: State, call: Call) -> Outcome<'static> {
    use Outcome::{Fails, Succeeds, Waits};
    match (state, call) {
        (State::Uninitialized, Call::Drain) => Fails("it is not initialized"),
        (State::Wiped, Call::Drain) => Fails("node 4 has lost its data"),
        (State::PartitionedFollower | State::PartitionedLeader, Call::Drain) => {
            Fails("node 4 reaches no leader")
        }
        (State::PartitionedLeader, Call::HandOver) => Fails("did not take over"),
        (State::Stopped, Call::Drain) => Fails("node 4 is not running"),
        (State::Stopped | State::Hung, Call::ReceiveSnapshot) => Fails("has been shut down"),
        (State::Hung, Call::Drain) => Fails("node 4 is not running"),
        (State::Hung, Call::Start | Call::Open | Call::Remove) => Waits("group 1: a call into its stores"),
        (State::Hung, Call::Shutdown) => Waits("groups {1}: a call into its stores"),
        _ => Succeeds,
    }
}

async fn prepare(fleet: &Fleet, state: State) {
    if state == State::Uninitialized {
        return drop(fleet.open(1, 4).await);
    }
    fleet.disks[&4].lock().is_witness = state == State::Witness;
    let voters: &[u64] = match state {
        State::PartitionedLeader => &[4, 1, 2],
        State::Learner => &[1, 2],
        _ => &[1, 2, 4],
    };
    let leader = fleet.bootstrap(1, voters).await;
    leader.write(1).await.unwrap();
    match state {
        State::Removed => {
            leader.change_membership(MembershipChange::Remove([4].into()), None).await.unwrap();
            fleet.live(1, 4).unwrap().wait(TIMEOUT * 10).removed(4).await.unwrap();
        }
        State::Wiped => {
            fleet.wipe(4);
            fleet.restart(4).await;
            fleet.open(1, 4).await;
            fleet.world.let_pass(TIMEOUT * 10).await;
        }
        State::Learner => drop(leader.add_learner(4, 0, Some(TIMEOUT * 10)).await.unwrap()),
        State::PartitionedFollower | State::PartitionedLeader => {
            fleet.set_filter(|from, to, _| from != 4 && to != 4);
        }
        State::Stopped => fleet.live(1, 4).unwrap().shutdown().await,
        State::Hung => {
            fleet.replica(1, 4).unwrap().log_faults.stall();
            fleet.disks[&4].lock().replicas.get_mut(&1).unwrap().count.start_time =
                Some((Duration::from_hours(1), fleet.world.any()));
            leader.write(1).await.unwrap();
            fleet.world.let_pass(TIMEOUT).await;
            fleet.cancel_after(TIMEOUT, "shutdown", fleet.live(1, 4).unwrap().shutdown()).await;
        }
        State::Uninitialized | State::Witness => {}
    }
}

async fn make(fleet: &Fleet, call: Call) -> Result<(), String> {
    fn text(error: impl ToString) -> String {
        error.to_string()
    }
    let (host, recipient) = (fleet.host(4), Recipient { group: 1, ..Recipient::default() });
    match call {
        Call::Start => {
            fleet.kill(4);
            fleet.world.let_pass(TIMEOUT).await;
            let (network, disk) = (fleet.network.node(4), fleet.disks[&4].clone());
            let start =
                openconsensus::Host::start(4, fleet.config.clone(), fleet.world.clone(), network, disk);
            start.await.map_err(text)?.shutdown().await;
        }
        Call::Open => drop(host.open(1, 4).await.map_err(text)?),
        Call::Receive => {
            let route = Some(Route { from: 1, to: 4 });
            let message = Message { recipient, route, ..Message::new(0, Body::TimeoutNowDeclined) };
            host.receive(1, vec![message]).await;
        }
        Call::ReceiveSnapshot => {
            let (meta, part) = (SnapshotMeta::of(&Default::default(), None), Default::default());
            let request = InstallSnapshot { recipient, term: 0, leader: 1, meta, part };
            let response = host.receive_snapshot(request, snapshot_stream(stream::empty())).await;
            response.map_err(text)?;
        }
        Call::HandOver => host.hand_over(1).await.values().try_for_each(|error| Err(text(error)))?,
        Call::Drain => {
            let left = host.drain(1, TIMEOUT * 20, |_, _| Some((5, 0))).await;
            left.values().try_for_each(|error| Err(text(error)))?;
        }
        Call::Remove => host.remove(1, 4).await.map_err(text)?,
        Call::Shutdown => host.shutdown().await,
    }
    Ok(())
}

#[test]
fn every_call_ends_or_logs_what_it_waits_for() {
    use {Call::*, State::*};
    let states = [
        Uninitialized,
        Removed,
        Wiped,
        Witness,
        Learner,
        PartitionedFollower,
        PartitionedLeader,
        Stopped,
        Hung,
    ];
    let wrong = RefCell::new(Vec::new());
    for state in states {
        for call in [Start, Open, Receive, ReceiveSnapshot, HandOver, Drain, Remove, Shutdown] {
            on_hosts(async |fleet| {
                prepare(fleet, state).await;
                let (result, took, warnings) = observe(fleet, make(fleet, call)).await;
                let outcome = expected(state, call);
                let is_expected = match (outcome, &result) {
                    (Outcome::Succeeds, Some(Ok(()))) => true,
                    (Outcome::Fails(cause), Some(Err(error))) => error.contains(cause),
                    (Outcome::Waits(cause), None) => warnings.concat().contains(cause),
                    _ => false,
                };
                // A call that ends at the very instant of the warning may come first.
                let timeout = Duration::from_millis(fleet.config.tuning.write_stall_timeout_ms);
                let owed = usize::from(timeout < took)..=usize::from(timeout <= took);
                if !is_expected || !owed.contains(&warnings.len()) {
                    let found = format!("{result:?} after {took:?}, with {warnings:?}");
                    wrong
                        .borrow_mut()
                        .push(format!("{call:?} on {state:?}: {found}, instead of {outcome:?}"));
                }
            });
        }
    }
    assert!(wrong.borrow().is_empty(), "{}", wrong.borrow().join("\n"));
}

#[test]
fn drain_of_many_slow_groups_logs_one_warning() {
    on_hosts(async |fleet| {
        for group in 1..=3 {
            fleet.bootstrap(group, &[1, 2, 4]).await;
        }
        fleet.set_filter(|_, to, message| to != 5 || !matches!(message.body, Body::Append { .. }));
        let (_, _, warnings) =
            observe(fleet, fleet.host(4).drain(1, TIMEOUT * 20, |_, _| Some((5, 0)))).await;
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("group 1: node 4 stays until nodes {5} have caught up"), "{warning}");
    });
}

/// Runs `call` for up to 40 s. Returns its result, its duration and the warnings that a host's call is
/// waiting.
async fn observe<T>(fleet: &Fleet, call: impl Future<Output = T>) -> (Option<T>, Duration, Vec<String>) {
    let warnings = Warnings::default();
    // With only one dispatcher, another thread that reaches the callsite first disables it for all threads.
    let _second = tracing::Dispatch::new(Warnings::default());
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let begin = fleet.world.elapsed();
    let result = match select(pin!(call), pin!(fleet.world.let_pass(TIMEOUT * 80))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    };
    (result, fleet.world.elapsed() - begin, warnings.0.lock().unwrap().clone())
}

/// Records the fields of this thread's `raft.host.waiting` events.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.name() == "raft.host.waiting"
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(text, "{field}={value:?} ").unwrap());
        self.0.lock().unwrap().push(text);
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}
    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}
    fn enter(&self, _span: &Id) {}
    fn exit(&self, _span: &Id) {}
}

//! Several groups on the workers of one host.

use std::{assert_matches, io};

use super::*;
use crate::message::host::HostMessage;
use crate::{GroupId, Groups, Host, HostOptions};

const GROUPS: GroupId = 8;

#[derive(Clone, Default)]
struct Stores([(FakeLog, FakeStateMachine); GROUPS as usize]);

impl Groups<U64> for Stores {
    type Log = FakeLog;
    type StateMachine = FakeStateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, group: GroupId, _id: u64) -> io::Result<(FakeLog, FakeStateMachine)> {
        Ok(self.0[group as usize].clone())
    }

    async fn remove(&self, _group: GroupId) -> io::Result<()> {
        Ok(())
    }
}

/// A host that is the only voter of all its groups.
struct Fixture {
    runtime: FakeRuntime,
    network: FakeNetwork,
    stores: Stores,
    host: Host<U64>,
}

impl Fixture {
    fn new(workers: usize, is_inline: bool) -> Self {
        let (runtime, network, stores) = (FakeRuntime::new(), FakeNetwork::default(), Stores::default());
        stores.0.iter().for_each(|(_, machine)| machine.with(|state| state.is_inline = is_inline));
        let options = HostOptions::default().workers(workers);
        let starting =
            Host::start_with(1, Config::default(), runtime.clone(), network.clone(), stores.clone(), options);
        let fixture = Self { host: runtime.run_until(starting).unwrap().unwrap(), runtime, network, stores };
        fixture.host.skip_start_wait();
        for group in 0..GROUPS {
            let raft = fixture.finish(fixture.host.open(group, 1)).unwrap();
            fixture.finish(raft.initialize(BTreeMap::from([(1, ())]))).unwrap();
        }
        fixture.advance_ms(3000);
        fixture
    }

    fn advance_ms(&self, ms: u64) {
        for _ in 0..ms / 10 {
            self.runtime.advance(Duration::from_millis(10));
            self.runtime.run();
        }
    }

    fn finish<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(future);
        let step = |_| {
            self.advance_ms(10);
            self.runtime.run_until(future.as_mut())
        };
        (0..1000).find_map(step).expect("the future resolves within ten seconds")
    }

    fn raft(&self, group: GroupId) -> Raft<U64> {
        self.host.get(group).unwrap()
    }

    /// Writes to all groups in one round.
    fn write_all(&self) -> Vec<Result<u64, WriteError<U64>>> {
        self.finish(futures::future::join_all((0..GROUPS).map(async |group| self.raft(group).write(1).await)))
    }
}

#[test]
fn idle_groups_have_no_tasks() {
    for workers in [1, 3] {
        let fixture = Fixture::new(workers, false);
        assert!(fixture.write_all().iter().all(|response| *response == Ok(1)));
        fixture.advance_ms(3000);
        assert_eq!(fixture.runtime.tasks(), workers + 1, "the workers and the heartbeats");
        let Fixture { runtime, host, .. } = fixture;
        drop(host);
        runtime.advance(Duration::from_secs(1));
        runtime.run();
        assert_eq!(runtime.tasks(), 0);
    }
}

#[test]
fn store_panic_stops_one_group_and_its_slot_is_reused_safely() {
    for is_inline in [false, true] {
        let fixture = Fixture::new(1, is_inline);
        fixture.stores.0[2].1.with(|state| state.apply_fault = Some(Fault::Panic));
        fixture.stores.0[5].0.with(|state| state.panic_at_append = true);
        for (group, response) in fixture.write_all().into_iter().enumerate() {
            assert_eq!(response.is_err(), [2, 5].contains(&group), "group {group}: {response:?}");
        }
        fixture.advance_ms(10);
        let old = [2, 5].map(|group| fixture.raft(group));
        fixture.stores.0[2].1.release();
        let reopened = fixture.finish(fixture.host.open(2, 1)).unwrap();
        for old in old {
            assert_matches!(fixture.finish(old.write(100)), Err(WriteError::Fatal(Fatal::Panicked(_))));
            fixture.finish(old.shutdown());
        }
        fixture.advance_ms(3000);
        assert_eq!(fixture.finish(reopened.write(1)), Ok(2));
    }
}

#[test]
fn shutdown_finishes_inline_apply_without_blocking_other_groups() {
    let fixture = Fixture::new(1, true);
    let (raft, machine) = (fixture.raft(0), &fixture.stores.0[0].1);
    machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let (mut write, mut shutdown) = (Box::pin(raft.write(7)), Box::pin(raft.shutdown()));
    assert!(fixture.runtime.run_until(write.as_mut()).is_none());
    assert_eq!(fixture.runtime.tasks(), 2, "the call has no task");
    assert!(fixture.runtime.run_until(shutdown.as_mut()).is_none());
    assert_eq!(fixture.finish(fixture.raft(1).write(1)), Ok(1));
    machine.release();
    fixture.finish(shutdown);
    assert_eq!(fixture.finish(write), Ok(7));
}

#[test]
fn each_worker_responds_to_a_batch_with_one_batch_in_order() {
    for workers in [1, 3] {
        let fixture = Fixture::new(workers, true);
        let request = |request_id: u64| Message {
            route: Some(crate::wire::Route { from: 2, to: 1 }),
            recipient: Recipient { group: request_id % GROUPS, ..Recipient::default() },
            ..Message::new(
                0,
                Body::IdentityRequest {
                    request_id,
                    application_data: Vec::new(),
                    deployment: Default::default(),
                },
            )
        };
        // Enough for the lists of all groups to interleave.
        fixture.host.receive(2, (0..3 * GROUPS).map(request).collect()).now_or_never().unwrap();
        fixture.runtime.run();
        let (sent, batches) = fixture.network.with(|state| (state.sent.clone(), state.without_address.len()));
        assert_eq!(batches, workers);
        for group in 0..GROUPS {
            let responded = sent.iter().filter_map(|(_, message)| match message.body {
                Body::IdentityResponse { request_id, .. } if message.recipient.group == group => request_id,
                _ => None,
            });
            assert_eq!(responded.collect::<Vec<_>>(), [group, group + GROUPS, group + 2 * GROUPS]);
        }
    }
}

#[test]
fn idle_group_has_current_metrics_and_worker_histograms() {
    let fixture = Fixture::new(1, true);
    for _ in 0..3 {
        fixture.write_all();
    }
    fixture.advance_ms(3000);
    let metrics = fixture.raft(3).metrics().latest();
    assert_eq!(metrics.applied, fixture.stores.0[3].1.with(|state| state.applied.last_applied));
    assert_eq!(metrics.histograms.writes.whole.count(), 3 * GROUPS);
}

/// On another thread, a caller can run as soon as it is woken.
#[test]
fn membership_is_published_before_caller_is_woken() {
    thread_local!(static WATCH: std::cell::OnceCell<crate::MetricsWatch<U64>> = Default::default());
    struct Caller(std::sync::OnceLock<bool>);
    impl std::task::Wake for Caller {
        fn wake(self: Arc<Self>) {
            self.0.get_or_init(|| WATCH.with(|watch| watch.get().unwrap().latest().is_voter()));
        }
    }
    let node = Node::start_with(Config::default(), &FakeLog::default(), &FakeStateMachine::default());
    WATCH.with(|watch| watch.set(node.raft.metrics())).unwrap();
    let caller = Arc::new(Caller(Default::default()));
    let mut initializing = Box::pin(node.raft.initialize(BTreeMap::from([(1, ())])));
    assert!(
        initializing.poll_unpin(&mut std::task::Context::from_waker(&caller.clone().into())).is_pending()
    );
    node.runtime.run();
    assert_eq!(caller.0.get(), Some(&true));
}

#[test]
fn host_survives_network_panic() {
    let fixture = Fixture::new(1, true);
    fixture.network.with(|state| state.panics = true);
    let route = Some(crate::wire::Route { from: 2, to: 1 });
    let request = Message {
        route,
        ..Message::new(
            0,
            Body::IdentityRequest {
                request_id: 1,
                application_data: Vec::new(),
                deployment: Default::default(),
            },
        )
    };
    fixture.host.receive(2, vec![request]).now_or_never().unwrap();
    fixture.runtime.run();
    assert_eq!(fixture.network.with(|state| state.sent.len()), 1);
    fixture.network.with(|state| state.panics = false);
    assert!(fixture.write_all().iter().all(|response| *response == Ok(1)));
}

#[test]
fn host_heartbeats_continue_after_a_network_panic() {
    let fixture = Fixture::new(1, true);
    fixture.network.with(|state| state.panics = true);
    for responses in 1..=2 {
        let heartbeat = HostMessage::Heartbeat {
            identity: fixture.host.identity(),
            digest: 0,
            fault: None,
            wants_response: true,
        };
        fixture.finish(fixture.host.receive(2, vec![heartbeat.into_message()]));
        fixture.advance_ms(100);
        assert_eq!(fixture.network.with(|state| state.sent.len()), responses);
    }
}

/// A quiesced group whose latest write was part of a stream, so that the end of its `apply` causes no visit.
fn write_steadily(fixture: &Fixture, fault: Option<Fault>) -> (Raft<U64>, PendingWrite<'static>) {
    let raft = fixture.raft(0);
    assert_eq!(fixture.runtime.run_until(raft.write(1)), Some(Ok(1)));
    fixture.runtime.run();
    fixture.stores.0[0].1.with(|state| state.apply_fault = fault);
    let writer = raft.clone();
    let mut write: PendingWrite<'static> = Box::pin(async move { writer.write(1).await });
    assert!(write.as_mut().now_or_never().is_none());
    fixture.runtime.run();
    (raft, write)
}

#[test]
fn unawaited_apply_is_collected_in_time_and_before_a_shutdown() {
    for shuts_down in [false, true] {
        let fixture = Fixture::new(1, false);
        let (raft, write) = write_steadily(&fixture, None);
        assert_eq!(fixture.runtime.run_until(write), Some(Ok(2)));
        if shuts_down {
            fixture.runtime.run_until(raft.shutdown()).unwrap();
        } else {
            fixture.advance_ms(3000);
            assert_eq!(fixture.runtime.tasks(), 2, "the group is idle");
        }
        assert_eq!(
            raft.metrics().latest().applied,
            fixture.stores.0[0].1.with(|state| state.applied.last_applied)
        );
    }
}

#[test]
fn failure_of_unawaited_apply_stops_the_node_at_once() {
    for fault in [Fault::Error, Fault::Panic] {
        let fixture = Fixture::new(1, false);
        let (raft, _write) = write_steadily(&fixture, Some(fault));
        assert_matches!(raft.metrics().latest().fatal, Some(Fatal::StateMachine(_) | Fatal::Panicked(_)));
    }
}

#[test]
fn read_and_next_write_follow_a_slow_unawaited_apply_at_once() {
    for reads in [false, true] {
        let fixture = Fixture::new(1, false);
        let (raft, _write) = write_steadily(&fixture, Some(Fault::Hangs));
        let mut next =
            Box::pin(async { if reads { raft.read().await.is_ok() } else { raft.write(1).await.is_ok() } });
        assert_eq!(fixture.runtime.run_until(next.as_mut()), None);
        fixture.stores.0[0].1.release();
        assert_eq!(fixture.runtime.run_until(next), Some(true));
    }
}

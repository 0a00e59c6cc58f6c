//! Several groups on the workers of one host.

use std::io;

use super::*;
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
struct World {
    runtime: FakeRuntime,
    network: FakeNetwork,
    stores: Stores,
    host: Host<U64>,
}

impl World {
    fn new(workers: usize, is_inline: bool) -> Self {
        let (runtime, network, stores) = (FakeRuntime::new(), FakeNetwork::default(), Stores::default());
        stores.0.iter().for_each(|(_, machine)| machine.with(|state| state.is_inline = is_inline));
        let options = HostOptions::default().workers(workers);
        let starting =
            Host::start_with(1, Config::default(), runtime.clone(), network.clone(), stores.clone(), options);
        let world = Self { host: runtime.run_until(starting).unwrap().unwrap(), runtime, network, stores };
        for group in 0..GROUPS {
            let raft = world.finish(world.host.open(group, 1)).unwrap();
            world.finish(raft.initialize(BTreeMap::from([(1, ())]))).unwrap();
        }
        world.pass(3000);
        world
    }

    fn pass(&self, ms: u64) {
        for _ in 0..ms / 10 {
            self.runtime.advance(Duration::from_millis(10));
            self.runtime.run();
        }
    }

    fn finish<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(future);
        let step = |_| {
            self.pass(10);
            self.runtime.run_until(future.as_mut())
        };
        (0..1000).find_map(step).expect("it ends within ten seconds")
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
fn a_host_has_a_task_for_each_worker_and_none_for_an_idle_group() {
    for workers in [1, 3] {
        let world = World::new(workers, false);
        assert!(world.write_all().iter().all(|response| *response == Ok(1)));
        world.pass(3000);
        assert_eq!(world.runtime.tasks(), workers + 1, "the workers and the heartbeats");
        let World { runtime, host, .. } = world;
        drop(host);
        runtime.advance(Duration::from_secs(1));
        runtime.run();
        assert_eq!(runtime.tasks(), 0);
    }
}

#[test]
fn a_panic_in_a_store_stops_one_group_and_its_old_handle_cannot_reach_the_slots_next_node() {
    for is_inline in [false, true] {
        let world = World::new(1, is_inline);
        world.stores.0[2].1.with(|state| state.apply_fault = Some(Fault::Panic));
        world.stores.0[5].0.with(|state| state.panic_at_append = true);
        for (group, response) in world.write_all().into_iter().enumerate() {
            assert_eq!(response.is_err(), [2, 5].contains(&group), "group {group}: {response:?}");
        }
        world.pass(10);
        let old = [2, 5].map(|group| world.raft(group));
        world.stores.0[2].1.release();
        let reopened = world.finish(world.host.open(2, 1)).unwrap();
        for old in old {
            assert!(matches!(world.finish(old.write(100)), Err(WriteError::Fatal(Fatal::Panicked(_)))));
            world.finish(old.shutdown());
        }
        world.pass(3000);
        assert_eq!(world.finish(reopened.write(1)), Ok(2));
    }
}

#[test]
fn a_shutdown_finishes_an_inline_apply_while_other_groups_go_on() {
    let world = World::new(1, true);
    let (raft, machine) = (world.raft(0), &world.stores.0[0].1);
    machine.with(|state| state.apply_fault = Some(Fault::Hangs));
    let (mut write, mut shutdown) = (Box::pin(raft.write(7)), Box::pin(raft.shutdown()));
    assert!(world.runtime.run_until(write.as_mut()).is_none());
    assert_eq!(world.runtime.tasks(), 2, "the call has no task");
    assert!(world.runtime.run_until(shutdown.as_mut()).is_none());
    assert_eq!(world.finish(world.raft(1).write(1)), Ok(1));
    machine.release();
    world.finish(shutdown);
    assert_eq!(world.finish(write), Ok(7));
}

#[test]
fn each_worker_responds_to_a_batch_with_one_batch_in_order() {
    for workers in [1, 3] {
        let world = World::new(workers, true);
        let ask = |question: u64| Message {
            between: Some(crate::Between { from: 2, to: 1 }),
            recipient: Recipient { group: question % GROUPS, ..Recipient::default() },
            ..Message::new(0, Body::IdentityRequest { question })
        };
        // Enough for the lists of all groups to interleave.
        world.host.receive(2, (0..3 * GROUPS).map(ask).collect()).now_or_never().unwrap();
        world.runtime.run();
        let (sent, batches) = world.network.with(|state| (state.sent.clone(), state.without_address.len()));
        assert_eq!(batches, workers);
        for group in 0..GROUPS {
            let answered = sent.iter().filter_map(|(_, message)| match message.body {
                Body::IdentityResponse { question, .. } if message.recipient.group == group => Some(question),
                _ => None,
            });
            assert_eq!(answered.collect::<Vec<_>>(), [group, group + GROUPS, group + 2 * GROUPS]);
        }
    }
}

#[test]
fn the_first_reader_of_an_idle_group_gets_current_metrics_with_the_workers_histograms() {
    let world = World::new(1, true);
    for _ in 0..3 {
        world.write_all();
    }
    world.pass(3000);
    let metrics = world.raft(3).metrics().latest();
    assert_eq!(metrics.applied, world.stores.0[3].1.with(|state| state.applied.last_applied));
    assert_eq!(metrics.histograms.writes.whole.count(), 3 * GROUPS);
}

/// On another thread, a caller can run as soon as it is woken.
#[test]
fn a_membership_is_in_the_metrics_before_its_caller_is_woken() {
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
fn a_panic_of_a_hosts_network_stops_no_group() {
    let world = World::new(1, true);
    world.network.with(|state| state.panics = true);
    let between = Some(crate::Between { from: 2, to: 1 });
    let ask = Message { between, ..Message::new(0, Body::IdentityRequest { question: 1 }) };
    world.host.receive(2, vec![ask]).now_or_never().unwrap();
    world.runtime.run();
    assert_eq!(world.network.with(|state| state.sent.len()), 1);
    world.network.with(|state| state.panics = false);
    assert!(world.write_all().iter().all(|response| *response == Ok(1)));
}

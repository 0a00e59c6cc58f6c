//! How often a host publishes the metrics of busy groups.

use std::io;

use super::*;
use crate::{GroupId, Groups, Host, MetricsWatch};

const GROUPS: GroupId = 500;

struct Stores;

impl Groups<U64> for Stores {
    type Log = FakeLog;
    type StateMachine = FakeStateMachine;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, _group: GroupId, _id: u64) -> io::Result<(FakeLog, FakeStateMachine)> {
        Ok(Default::default())
    }

    async fn remove(&self, _group: GroupId) -> io::Result<()> {
        Ok(())
    }
}

/// A host with one worker, which is the only voter of its groups.
struct Fixture {
    runtime: FakeRuntime,
    nodes: Vec<Raft<U64>>,
    _host: Host<U64>,
}

impl Fixture {
    fn new() -> Self {
        let (runtime, options) = (FakeRuntime::new(), crate::HostOptions::default().workers(1));
        let starting =
            Host::start_with(1, Config::default(), runtime.clone(), FakeNetwork::default(), Stores, options);
        let host = runtime.run_until(starting).unwrap().unwrap();
        host.skip_start_wait();
        let create = |group| {
            let raft = runtime.run_until(host.open(group, 1)).unwrap().unwrap();
            runtime.run_until(raft.initialize(BTreeMap::from([(1, ())]))).unwrap().unwrap();
            raft
        };
        let fixture =
            Self { nodes: (0..GROUPS).map(create).collect(), runtime: runtime.clone(), _host: host };
        (0..20).for_each(|_| fixture.advance_ms(50));
        fixture
    }

    fn advance_ms(&self, ms: u64) {
        self.runtime.advance(Duration::from_millis(ms));
        self.runtime.run();
    }

    /// Writes to each group every 5 ms. Returns how many changes each watch has seen.
    fn write_and_follow(&self, watches: &mut [MetricsWatch<U64>], writes: usize) -> Vec<usize> {
        let mut changes = vec![0; watches.len()];
        for _ in 0..writes {
            for (watch, changes) in watches.iter_mut().zip(&mut changes) {
                while watch.changed().now_or_never().is_some() {
                    assert_eq!(watch.health().own.fault, None);
                    *changes += 1;
                }
            }
            self.runtime
                .run_until(futures::future::join_all(self.nodes.iter().map(|it| it.write(1))))
                .unwrap();
            self.advance_ms(5);
        }
        changes
    }
}

#[test]
fn a_few_watchers_see_each_interval_while_all_groups_are_busy() {
    let fixture = Fixture::new();
    let mut supervisors: Vec<_> = fixture.nodes.iter().map(|raft| Box::pin(raft.stopped())).collect();
    let mut stopped = Box::pin(futures::future::select_all(&mut supervisors));
    let mut watches: Vec<_> = fixture.nodes[..20].iter().map(Raft::metrics).collect();
    for _ in 0..20 {
        assert!(fixture.runtime.run_until(stopped.as_mut()).is_none());
        let changes = fixture.write_and_follow(&mut watches, 1);
        assert!(changes.iter().all(|changes| 0 < *changes), "{changes:?}");
    }
}

#[test]
fn watchers_of_all_groups_share_a_budget_but_delay_no_wait() {
    let fixture = Fixture::new();
    let mut watches: Vec<_> = fixture.nodes.iter().map(Raft::metrics).collect();
    let changes = fixture.write_and_follow(&mut watches, 20);
    assert!(changes.iter().all(|changes| (3..=8).contains(changes)), "{changes:?}");
    let last = fixture.runtime.run_until(fixture.nodes[0].read()).unwrap().unwrap() + 20;
    let wait = fixture.nodes[0].wait(Duration::from_secs(1));
    let mut applied = Box::pin(wait.until("applied", |metrics| metrics.applied.index == last));
    for _ in 0..20 {
        assert!(fixture.runtime.run_until(applied.as_mut()).is_none());
        fixture.write_and_follow(&mut watches, 1);
    }
    fixture.runtime.run_until(applied).expect("a wait takes one interval").unwrap();
    watches.iter().for_each(|watch| drop(watch.latest()));
    fixture.advance_ms(80);
    assert!(watches.iter().all(|watch| watch.latest().applied.index == last));
}

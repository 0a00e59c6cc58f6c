//! The book's loop for a leader's own jobs, which write without a session.

#[path = "../../../listings/leader_job.rs"]
mod listing;

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join, select};
use openconsensus::{AsyncRuntime, Config, LogId, MembershipChange, WriteError};
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::sim_runtime::{KvApplication, Sim, SimCluster, SimOptions};
use openconsensus_tests::{StateKind, put};

const PAUSE: Duration = Duration::from_millis(100);

async fn start(sim: &Sim) -> SimCluster<KvApplication> {
    let options = SimOptions { config: Config::default(), ..SimOptions::default() };
    SimCluster::of_voters(sim, 3, options, KvApplication::new(StateKind::Persistent)).await
}

#[test]
fn job_writes_through_an_overload() {
    let sim = Sim::new(1);
    sim.run(async {
        let cluster = start(&sim).await;
        let (leader, world) = (cluster.raft(1), cluster.world());
        (1..=3).for_each(|id| cluster.machine_faults(id).slow_down_entries(Duration::from_millis(20)));
        let (term, pauses, is_done) = (cluster.metrics(1).term, Cell::new(0), Cell::new(false));
        let impatient_clients = async {
            while !is_done.get() {
                let (leader, clock) = (leader.clone(), world.clone());
                world.spawn(async move {
                    let patience = clock.let_pass(Duration::from_secs(1));
                    select(Box::pin(leader.write(put("load", "v"))), Box::pin(patience)).await;
                });
                world.let_pass(Duration::from_millis(5)).await;
            }
        };
        let job = async {
            let pause = async || {
                pauses.set(pauses.get() + 1);
                world.let_pass(PAUSE).await;
            };
            while pauses.get() == 0 {
                assert!(world.elapsed() < Duration::from_mins(1), "the job never got `Busy`");
                listing::write_as_leader(&leader, term, &put("job", "v"), &pause).await.unwrap();
            }
            is_done.set(true);
        };
        join(impatient_clients, job).await;
    });
}

#[test]
fn job_ends_with_its_leadership_and_writes_nothing() {
    for is_removed in [false, true] {
        let sim = Sim::new(1);
        sim.run(async {
            let cluster = start(&sim).await;
            let (former, term) = (cluster.raft(1), cluster.metrics(1).term);
            if is_removed {
                former.change_membership(MembershipChange::Remove([1].into()), None).await.unwrap();
            } else {
                former.transfer_leadership(Some(2)).await.unwrap();
            }
            cluster.world().let_pass(Duration::from_secs(1)).await;
            let pause = async || panic!("the job is retrying");
            let error = listing::write_as_leader(&former, term, &put("job", "v"), pause).await.unwrap_err();
            assert!(!error.may_be_applied(), "{error}");
            assert_eq!(cluster.read(2).await.unwrap().get("job"), None);
        });
    }
}

#[test]
fn unknown_outcome_is_not_retryable() {
    let error = WriteError::<Kv>::Unknown { log_id: LogId::ZERO };
    assert!(error.may_be_applied() && !error.is_retryable());
}

//! A panic in a transport fails one call, and is reported.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use openconsensus::Config;
use openconsensus_tests::{eventually, put};

use super::{Response, Servers, TIMEOUT, addresses, compact, wait_for_install};
use crate::names::count_events;
use crate::run_for_ms;

/// Panics without printing.
fn fail() -> ! {
    resume_unwind(Box::new("a bug in the transport"))
}

struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        fail();
    }
}

/// Calls that panic when they begin, are polled, or are cancelled.
const FAULTY_CALLS: [fn() -> Response; 3] = [
    || fail(),
    || Box::pin(async { fail() }),
    || {
        let guard = PanicsWhenDropped;
        Box::pin(async move {
            let _guard = guard;
            pending().await
        })
    },
];

#[tokio::test(start_paused = true)]
async fn node_joins_by_snapshot_whichever_call_panics() {
    for (kind, faulty_call) in FAULTY_CALLS.into_iter().enumerate() {
        for faulty in 0.. {
            let calls = Arc::new(AtomicUsize::new(0));
            let (counter, config) =
                (calls.clone(), Config { election_timeout_ms: 3000, ..Config::default() });
            let servers = Servers::new(config, move |network, request| {
                if counter.fetch_add(1, Ordering::Relaxed) == faulty {
                    faulty_call()
                } else {
                    network.handle(request)
                }
            });
            let mut calls_to_join = 0;
            let scenario = async {
                let (leader, learner) = (servers.start(1).await, servers.start(2).await);
                leader.initialize(addresses([1])).await.unwrap();
                compact(&leader).await;
                if leader.add_learner(2, 2.to_string(), None).await.is_err() {
                    leader.add_learner(2, 2.to_string(), None).await.unwrap();
                }
                wait_for_install(&learner).await;
                calls_to_join = calls.load(Ordering::Relaxed);
                learner.session().write(&put("key", "value")).await.unwrap();
                run_for_ms(6000).await;
            };
            assert_eq!(
                count_events("raft.network.panicked", scenario).await,
                1,
                "call {faulty} of kind {kind}"
            );
            if calls_to_join <= faulty {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_names_the_panic_as_the_failure_of_its_peer() {
    let servers = Servers::new(Config::default(), |network, request| {
        Box::pin(async move { network.handle(request).await.or_else(|_| fail()) })
    });
    let (leader, learner) = (servers.start(1).await, servers.start(2).await);
    leader.initialize(addresses([1])).await.unwrap();
    leader.add_learner(2, 2.to_string(), Some(TIMEOUT)).await.unwrap();
    learner.shutdown().await;
    let schema = leader.member_schemas().await.unwrap().remove(&2).unwrap();
    let failure = eventually("a failure", || leader.metrics().network_failure(2).ok_or("none")).await;
    for error in [schema.unwrap_err(), failure] {
        assert!(error.to_string().contains("panicked: a bug in the transport"), "{error}");
    }
}

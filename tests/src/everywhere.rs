//! A cluster test that runs on any runtime: multi-threaded or current-thread tokio, other executors, and the
//! simulator.
//!
//! It uses only what [`AsyncRuntime`] offers: tasks, a clock and timers. Its deadlines follow that clock. Its
//! stores hold an `Rc` with the feature `single-threaded` and an `Arc` without it. With the feature, most
//! steps run a second time, on a `RequestNetwork`.

mod nodes;
mod outcomes;
pub(crate) mod process;
mod requests;
mod shared;
mod steps;
mod stores;

use openconsensus::AsyncRuntime;

/// Takes a cluster through elections, writes, reads on every node, a leader crash, a leadership transfer,
/// membership changes, catch-up by snapshot, a restart and shutdown. `factory` returns the runtime for one
/// start of one node.
///
/// # Panics
///
/// If a check fails or a step times out.
pub async fn check_cluster<R: AsyncRuntime>(factory: impl Fn() -> R) {
    steps::run(nodes::Nodes::new(&factory)).await;
    // No other test gives `RequestNetwork` a transport that is not `Send`.
    if cfg!(feature = "single-threaded") {
        steps::run_without_kills(nodes::Nodes::new(&factory).by_requests()).await;
    }
}

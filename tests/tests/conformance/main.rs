//! Runs the conformance suites. The implementations in this workspace must pass, and deliberately broken ones must
//! fail.

mod broken_log;
mod broken_network;
mod broken_state_machine;
mod cluster;
mod codecs;
mod groups;
mod memstore;
mod networks;
mod planted;
mod requests;
mod witness;
mod wrappers;

/// Yields once, so that the other futures of this task are polled.
async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}

//! Runs the conformance suites. The implementations in this workspace must pass, and deliberately broken ones
//! must fail.

mod broken_log;
mod broken_network;
mod broken_state_machine;
mod cluster;
mod codecs;
mod durability;
mod groups;
mod memstore;
mod networks;
mod on_disk;
mod planted;
mod requests;
mod running;
mod witness;
mod wrappers;

use openconsensus_tests::conformance::Report;

/// Asserts that `check` has caught `fault`, and that some other check has passed. Returns the text of the
/// report.
fn assert_report_blames(report: &Report, fault: impl std::fmt::Debug, check: &str) -> String {
    let failed = report.failed();
    assert!(failed.contains(&check), "{fault:?} is not caught by {check}, but by {failed:?}\n{report}");
    assert!(failed.len() < report.outcomes().len(), "{fault:?} fails everything\n{report}");
    let caught = report.outcomes().iter().find(|outcome| outcome.check == check).unwrap();
    let text = report.to_string();
    assert!(text.contains(&format!("FAILED  {check}")) && text.contains(caught.contract[0]), "{text}");
    text
}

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

//! Small histories with a known verdict.

use openconsensus_tests::linearizability::{KvRequest, KvResponse, Violation};

use super::*;

#[track_caller]
fn good(lines: &[Line]) {
    check_kv(&history(lines)).assert_linearizable();
}

/// Asserts a violation whose minimal witness has `shown` operations, and returns it.
#[track_caller]
fn bad(lines: &[Line], shown: usize) -> Violation {
    let mut report = check_kv(&history(lines));
    assert!(!report.is_linearizable(), "violation not detected: {lines:?}");
    let violation = report.violations.remove(0);
    assert!(
        violation.is_minimal && violation.shown.len() == shown,
        "expected a minimal witness of {shown} operations\n{violation}"
    );
    violation
}

#[test]
fn empty_history_is_linearizable() {
    good(&[]);
}

#[test]
fn read_sees_earlier_write_and_may_see_concurrent_one() {
    good(&[done(0, 1, put(1)), read(2, 3, Some(1))]);
    good(&[done(0, 9, put(1)), read(2, 3, Some(1)), read(4, 5, Some(1))]);
    good(&[done(0, 9, put(1)), read(2, 3, None), read(4, 5, Some(1))]);
    good(&[done(0, 1, put(1)), done(2, 3, delete()), read(4, 5, None)]);
}

#[test]
fn detects_stale_read() {
    let violation = bad(
        &[
            done(0, 1, put(1)),
            read(2, 3, Some(1)),
            done(4, 5, put(2)),
            read(6, 7, Some(1)),
            read(8, 9, Some(2)),
        ],
        3,
    );
    assert!(violation.chart.contains("client 4: get → 1"), "{violation}");
}

#[test]
fn detects_lost_write() {
    bad(&[done(0, 1, put(1)), read(2, 3, None)], 2);
    bad(&[done(0, 1, put(1)), done(2, 3, put(2)), unknown(4, 5, put(3)), read(6, 7, Some(1))], 3);
}

#[test]
fn detects_read_of_unwritten_value() {
    bad(&[done(0, 1, put(1)), read(2, 3, Some(7)), read(4, 5, Some(1))], 1);
}

#[test]
fn detects_read_of_future_write() {
    bad(&[read(0, 1, Some(1)), done(2, 3, put(1))], 1);
    bad(&[read(0, 1, Some(1)), unknown(2, 3, put(1))], 1);
}

#[test]
fn detects_cas_that_succeeds_twice() {
    bad(&[done(0, 1, put(1)), done(2, 9, cas(Some(1), Some(2))), done(3, 8, cas(Some(1), Some(3)))], 3);
    // A retry that was applied twice: the second attempt should have failed.
    bad(&[done(0, 1, put(1)), done(2, 3, cas(Some(1), Some(2))), done(4, 5, cas(Some(1), Some(2)))], 3);
}

#[test]
fn failed_cas_must_return_current_value() {
    let failed = |actual| KvResponse::Compared { set: false, actual };
    good(&[done(0, 1, put(1)), returned(2, 3, cas(Some(2), Some(3)), failed(Some(1))), read(4, 5, Some(1))]);
    bad(&[done(0, 1, put(1)), returned(2, 3, cas(Some(1), Some(3)), failed(Some(1)))], 2);
    bad(&[done(0, 1, put(1)), returned(2, 3, cas(Some(2), Some(3)), failed(None))], 2);
    bad(&[done(0, 1, put(1)), returned(2, 3, cas(Some(1), Some(3)), KvResponse::NotSet)], 2);
}

#[test]
fn write_must_return_previous_value() {
    let previous = |called, ended, request: KvRequest<u32>, value| {
        returned(called, ended, request, KvResponse::Previous(value))
    };
    good(&[previous(0, 5, put(1), None), previous(1, 6, put(2), Some(1)), previous(7, 8, delete(), Some(2))]);
    bad(&[previous(0, 5, put(1), None), previous(1, 6, put(2), None)], 2);
}

#[test]
fn detects_read_of_failed_write() {
    bad(&[done(0, 1, put(1)), absent(2, 3, put(2)), read(4, 5, Some(2))], 1);
    good(&[done(0, 1, put(1)), absent(2, 3, put(2)), read(4, 5, Some(1))]);
}

#[test]
fn detects_non_monotonic_reads() {
    // Each read alone is consistent with the write in flight.
    bad(&[done(0, 1, put(1)), done(2, 9, put(2)), read(3, 4, Some(2)), read(5, 6, Some(1))], 4);
    good(&[done(0, 1, put(1)), done(2, 9, put(2)), read(3, 6, Some(2)), read(4, 5, Some(1))]);
}

#[test]
fn unknown_write_may_apply_late_or_never() {
    good(&[unknown(0, 1, put(1)), done(2, 3, put(2)), read(4, 5, Some(2)), read(6, 7, Some(1))]);
    good(&[unknown(0, 1, put(1)), done(2, 3, put(2)), read(4, 5, Some(2))]);
    good(&[unknown(0, 1, delete()), done(2, 3, put(2)), read(4, 5, Some(2)), read(6, 7, None)]);
    good(&[
        done(0, 1, put(1)),
        unknown(2, 3, cas(Some(1), Some(2))),
        read(4, 5, Some(1)),
        read(6, 7, Some(2)),
    ]);
}

#[test]
fn detects_unknown_write_applied_twice() {
    let lines = [
        unknown(0, 1, put(1)),
        read(2, 3, Some(1)),
        done(4, 5, put(2)),
        read(6, 7, Some(2)),
        read(8, 9, Some(1)),
    ];
    bad(&lines, 4);
    // A second unknown write of the same value explains the history, but only if it starts early enough.
    let mut lines = lines.to_vec();
    lines.push(unknown(10, 11, put(1)));
    bad(&lines, 4);
    lines.pop();
    lines.insert(0, unknown(12, 20, put(3)));
    lines[0] = unknown(0, 20, put(1));
    lines[1].0 = 1;
    lines[1].1 = 19;
    good(&lines);
}

#[test]
fn unknown_write_cannot_apply_before_its_call() {
    bad(&[done(0, 1, put(1)), read(2, 3, Some(2)), unknown(4, 5, put(2)), read(6, 7, Some(2))], 1);
}

#[test]
fn unknown_cas_applies_only_if_it_matches() {
    good(&[
        done(0, 1, put(1)),
        unknown(2, 3, cas(Some(3), Some(2))),
        done(4, 5, put(3)),
        read(6, 7, Some(2)),
    ]);
    bad(&[done(0, 1, put(1)), unknown(2, 3, cas(Some(3), Some(2))), read(6, 7, Some(2))], 2);
}

#[test]
fn chain_of_unknown_cas_explains_read() {
    let chain = [
        unknown(0, 9, cas(Some(2), Some(3))),
        unknown(1, 9 + 1, cas(Some(1), Some(2))),
        unknown(2, 9 + 2, put(1)),
    ];
    let with = |read: Line| [chain.to_vec(), vec![read]].concat();
    good(&with(read(20, 21, Some(3))));
    bad(&with(read(20, 21, Some(4))), 1);
    // Each unknown operation takes effect at most once.
    bad(&[with(read(20, 21, Some(3))), vec![done(22, 23, put(5)), read(24, 25, Some(3))]].concat(), 6);
}

#[test]
fn unknown_write_explains_failed_cas() {
    good(&[
        done(0, 1, put(1)),
        unknown(2, 3, put(2)),
        returned(4, 5, cas(Some(1), Some(3)), KvResponse::NotSet),
        read(6, 7, Some(2)),
    ]);
    bad(
        &[
            done(0, 1, put(1)),
            unknown(2, 3, put(2)),
            returned(4, 5, cas(Some(1), Some(3)), KvResponse::NotSet),
            read(6, 7, Some(1)),
        ],
        4,
    );
}

#[test]
fn keys_are_checked_independently() {
    let other =
        |called, ended, value| returned(called, ended, KvRequest::get("other"), KvResponse::Value(value));
    good(&[done(0, 1, put(1)), other(2, 3, None)]);
    let report = check_kv(&history(&[done(0, 1, put(1)), other(2, 3, Some(1)), read(4, 5, Some(1))]));
    assert_eq!(
        report.violations.iter().map(|violation| violation.key.as_str()).collect::<Vec<_>>(),
        ["other"]
    );
    assert_eq!((report.keys, report.operations), (2, 3));
}

#[test]
fn detects_mismatched_response_kind() {
    bad(&[returned(0, 1, put(1), KvResponse::Value(Some(1)))], 1);
    bad(&[returned(0, 1, get(), KvResponse::Done)], 1);
    bad(&[returned(0, 1, cas(None, Some(1)), KvResponse::Previous(None))], 1);
}

#[test]
fn violation_prints_timeline() {
    let violation =
        bad(&[done(0, 3, put(1)), done(4, 8, put(2)), unknown(5, 9, put(3)), read(10, 11, Some(1))], 3);
    let expected = "\
key k: no order explains 3 of its 4 operations (the fewest that show it):
  client 1: put 1    ├────┤                           0.000 to 3.000 ms
  client 2: put 2              ├────┤                 4.000 to 8.000 ms
  client 4: get → 1                      ├────┤       10.000 to 11.000 ms
  The longest linearization is: client 1: put 1; client 2: put 2. Then the state is Some(2),
  and this operation cannot take effect before it returns: client 4: get → 1.
";
    assert_eq!(violation.to_string(), expected, "\n{violation}");
}

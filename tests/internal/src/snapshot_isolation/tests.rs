//! Fixed histories: valid ones, and one for each anomaly. `random.rs` tests generated ones.

mod random;

use std::panic::catch_unwind;
use std::time::Duration;

use openconsensus_tests::linearizability::{History, Outcome};

use super::{Report, Transaction, Transactions, check};

/// A transaction: its start and end times, which must all differ, its steps and its outcome. `x=` and `x=1,2`
/// are reads, and `x+3` is an append.
type Line = (u64, u64, &'static str, Outcome<()>);

fn committed(began: u64, ended: u64, steps: &'static str) -> Line {
    (began, ended, steps, Outcome::Returned(()))
}

fn absent(began: u64, ended: u64, steps: &'static str) -> Line {
    (began, ended, steps, Outcome::Absent)
}

fn unknown(began: u64, ended: u64, steps: &'static str) -> Line {
    (began, ended, steps, Outcome::Unknown)
}

fn transaction(steps: &str) -> Transaction {
    let mut transaction = Transaction::default();
    for step in steps.split_whitespace() {
        let number = |text: &str| text.parse::<u64>().expect("an element is a number");
        if let Some((key, list)) = step.split_once('=') {
            let list = list.split(',').filter(|element| !element.is_empty()).map(number).collect();
            transaction.reads.push((key.to_string(), list));
        } else {
            let (key, element) = step.split_once('+').expect("a step reads or appends");
            transaction.appends.insert(key.to_string(), number(element));
        }
    }
    transaction
}

/// The history of these transactions. Each has its own client, numbered from 1.
fn history(lines: &[Line]) -> History<Transaction, ()> {
    let moments = lines.iter().zip(1..).flat_map(|(line, client)| [(line.0, client), (line.1, client)]);
    let mut moments: Vec<(u64, u64)> = moments.collect();
    moments.sort_unstable();
    let mut history = History::new();
    let mut ids = vec![None; lines.len()];
    for (at, client) in moments {
        let (_, _, steps, outcome) = &lines[client as usize - 1];
        let at = Duration::from_millis(at);
        match ids[client as usize - 1] {
            None => ids[client as usize - 1] = Some(history.call(client, at, transaction(steps))),
            Some(id) => history.end(id, at, outcome.clone()),
        }
    }
    history
}

#[track_caller]
fn assert_valid(lines: &[Line]) {
    check(&history(lines)).assert_snapshot_isolation();
}

/// Asserts that there is exactly one violation, which contains all `texts`.
#[track_caller]
fn assert_anomaly(lines: &[Line], texts: &[&str]) {
    let report = check(&history(lines));
    assert_eq!(report.violations.len(), 1, "{report}");
    for text in texts {
        assert!(report.violations[0].contains(text), "{text} is not in {report}");
    }
}

#[test]
fn serial_history_is_valid() {
    assert_valid(&[
        committed(1, 2, "x= x+1"),
        committed(3, 4, "x=1 y= x+2 y+1"),
        committed(5, 6, "x=1,2 y=1"),
        committed(7, 8, "y+2"),
        committed(9, 10, "y=1,2 x=1,2"),
    ]);
}

#[test]
fn write_skew_is_allowed() {
    assert_valid(&[committed(1, 4, "x= y= x+1"), committed(2, 5, "x= y= y+1"), committed(6, 7, "x=1 y=1")]);
}

#[test]
fn snapshot_may_date_from_transaction_start() {
    assert_valid(&[committed(1, 9, "x= y="), committed(2, 3, "x+1"), committed(4, 5, "x=1 y+1")]);
}

#[test]
fn unknown_outcome_may_commit_late_or_never() {
    let writer = unknown(1, 2, "x+1 y+1");
    assert_valid(&[writer.clone(), committed(3, 4, "x= y="), committed(5, 6, "x=1 y=1")]);
    assert_valid(&[writer, committed(3, 4, "x= x+2"), committed(5, 6, "x=2 y=")]);
}

#[test]
fn reports_lost_update_in_full() {
    let report =
        check(&history(&[committed(1, 4, "x= x+1"), committed(2, 5, "x= x+2"), committed(6, 7, "x=1,2")]));
    let expected = "\
lost update: no snapshots explain this:
  client 1 (transaction 0) appended 1 to x, and client 2 (transaction 1) appended 2 after it.
  client 2 (transaction 1) read x = [] without 1, which client 1 (transaction 0) appended.
  In full:
  client 1 (transaction 0), 1.000 to 4.000 ms: read x = [], appended 1 to x
  client 2 (transaction 1), 2.000 to 5.000 ms: read x = [], appended 2 to x

NOT SNAPSHOT ISOLATION: 3 transactions";
    assert_eq!(report.to_string(), expected);
}

#[test]
fn detects_lost_update_without_later_read() {
    let first = committed(1, 2, "x+1");
    assert_anomaly(&[first, committed(3, 6, "x=1 x+2"), committed(4, 7, "x=1 x+3")], &["lost update"]);
}

#[test]
fn detects_aborted_read() {
    assert_anomaly(
        &[absent(1, 4, "x+1"), committed(2, 5, "x=1")],
        &[
            "aborted read: client 2 (transaction 1) read x = [1]; client 1 (transaction 0) appended 1 and was not",
        ],
    );
}

#[test]
fn detects_fractured_read() {
    let texts = [
        "fractured read",
        "client 1 (transaction 0) appended 1 to x, which client 2 (transaction 1) has read.",
        "client 2 (transaction 1) read y = [] without 2, which client 1 (transaction 0) appended",
    ];
    assert_anomaly(&[committed(1, 4, "x+1 y+2"), committed(2, 5, "x=1 y=")], &texts);
    // The same if only this read proves that the writer committed.
    assert_anomaly(&[unknown(1, 4, "x+1 y+2"), committed(2, 5, "x=1 y=")], &texts);
}

#[test]
fn detects_non_repeatable_read() {
    assert_anomaly(
        &[committed(1, 4, "x+1"), committed(2, 5, "x= x=1")],
        &["fractured read", "read x = [] without 1"],
    );
}

#[test]
fn detects_long_fork() {
    assert_anomaly(
        &[
            committed(1, 5, "x+1"),
            committed(2, 6, "y+1"),
            committed(3, 7, "x=1 y="),
            committed(4, 8, "x= y=1"),
        ],
        &["long fork", "read y = [] without 1, which client 2", "read x = [] without 1, which client 1"],
    );
}

#[test]
fn detects_circular_information_flow() {
    assert_anomaly(
        &[committed(1, 3, "x+1 y=1"), committed(2, 4, "y+1 x=1")],
        &[
            "circular information",
            "client 1 (transaction 0) appended 1 to x, which client 2 (transaction 1) has read",
            "client 2 (transaction 1) appended 1 to y, which client 1 (transaction 0) has read",
        ],
    );
}

#[test]
fn detects_stale_read() {
    assert_anomaly(
        &[committed(1, 2, "x+1"), committed(3, 4, "x="), committed(5, 6, "x=1")],
        &[
            "stale read",
            "client 1 (transaction 0) was acknowledged before client 2 (transaction 1) began.",
            "client 2 (transaction 1) read x = [] without 1, which client 1 (transaction 0) appended.",
        ],
    );
}

#[test]
fn detects_vanished_append() {
    assert_anomaly(
        &[committed(1, 2, "x+1"), committed(3, 4, "x+2"), committed(5, 6, "x=1"), committed(7, 8, "x=1")],
        &[
            "vanished append",
            "read x = [1] without 2, which client 2 (transaction 1) appended and no transaction has read",
        ],
    );
}

#[test]
fn detects_read_from_the_future() {
    assert_anomaly(&[committed(1, 2, "x=1"), committed(3, 4, "x+1")], &["effect before its cause"]);
}

#[test]
fn detects_invalid_lists() {
    let appends = [committed(1, 10, "x+1"), committed(2, 11, "x+2")];
    let with = |more: &[Line]| [&appends[..], more].concat();
    assert_anomaly(
        &with(&[committed(3, 12, "x=1,2,1")]),
        &["repeated element", "x = [1, 2, 1]; 1 appears twice"],
    );
    assert_anomaly(
        &with(&[committed(3, 12, "x=7")]),
        &["unknown element", "x = [7]; no transaction appended 7"],
    );
    assert_anomaly(&with(&[committed(3, 12, "x=3 x+3")]), &["early element", "it appended 3 itself"]);
    assert_anomaly(
        &with(&[committed(3, 12, "x=1"), committed(4, 13, "x=2,1")]),
        &[
            "contradicting lists: client 4 (transaction 3) read x = [2, 1]; client 3 (transaction 2) read x = [1]",
        ],
    );
}

#[test]
fn long_list_is_shown_by_its_suffix() {
    let transactions = Transactions::new();
    for element in 0..30 {
        let writer = transactions.begin(1);
        writer.append("x", element);
        writer.committed();
    }
    let reader = transactions.begin(2);
    reader.read("x", (0..20).collect::<Vec<_>>());
    reader.committed();
    let report: Report = check(&transactions.history());
    let list = "read x = [… 10 others …, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19] without 20";
    assert!(report.to_string().contains(list), "{report}");
}

#[test]
fn pending_transaction_counts_once_observed() {
    let transactions = Transactions::new();
    let writer = transactions.begin(1);
    writer.append("x", 1);
    assert_eq!(check(&transactions.history()).transactions, 0);
    let reader = transactions.begin(2);
    reader.read("x", [1]);
    reader.committed();
    let report = check(&transactions.history());
    report.assert_snapshot_isolation();
    assert_eq!(report.transactions, 2);
    writer.unknown();
}

#[test]
fn rejects_duplicate_elements() {
    let twice = history(&[absent(1, 2, "x+1"), committed(3, 4, "x+1")]);
    let panic = catch_unwind(|| check(&twice)).expect_err("the writer is ambiguous");
    let text = panic.downcast::<String>().expect("the panic has a message");
    assert!(text.contains("1 was appended to x by transactions 0 and 1"), "{text}");
}

//! A snapshot isolation checker for transaction histories.
//!
//! Under snapshot isolation a transaction reads from one snapshot, which has everything that was acknowledged
//! before the transaction began, and commits only if no other transaction has written its keys since that
//! snapshot. This is also called *strong* snapshot isolation. Write skew is allowed: two transactions may
//! each read what the other writes.
//!
//! Clients append to lists and read them, because a list reveals the order of its writes. They record this in
//! [`Transactions`], and `check` reports each anomaly with the appends and reads that prove it.
//!
//! ```
//! use openconsensus_internal_tests::snapshot_isolation::{Transactions, check};
//!
//! let transactions = Transactions::new();
//! let transaction = transactions.begin(1);
//! // … read the list of "x", which is empty so far, …
//! transaction.read("x", []);
//! transaction.append("x", 5);
//! // … append 5, and commit.
//! transaction.committed();
//!
//! let transaction = transactions.begin(2);
//! transaction.read("x", [5]);
//! transaction.committed();
//! check(&transactions.history()).assert_snapshot_isolation();
//! ```
//!
//! Reports use these names for anomalies:
//!
//! | name | a transaction |
//! | --- | --- |
//! | stale read | did not see what was acknowledged before it began |
//! | vanished append | the same, and no other transaction saw it either |
//! | lost update | appended after an element that its own snapshot did not have |
//! | fractured read | saw one write of a transaction, or a consequence of it, but not another |
//! | long fork | saw one of two appends without the other, while a second one saw the other without the first |
//! | circular information | saw something that itself depends on this transaction |
//! | effect before its cause | was observed or overwritten by one that ended before it began |
//! | aborted read | saw an element of a transaction that was not committed |
//! | unknown, repeated or early element, contradicting lists | saw a list that no order of appends produces |
//!
//! A transaction with an unknown outcome counts as committed if one of its elements was read, and is
//! otherwise ignored. End with a transaction that reads all keys after all others have finished: the verdict
//! is then exact. Without it, unread elements can hide a violation. There are no false positives.
//!
//! The method is Elle's (Kingsbury and Alvaro), with the theorem of Cerone and Gotsman in "Analysing Snapshot
//! Isolation". `graph.rs` has the details.

mod check;
mod describe;
mod graph;
mod lists;
mod record;
#[cfg(test)]
mod tests;

pub use check::{Report, check};
pub use record::{Begun, Transaction, Transactions};

//! A linearizability checker for client histories.
//!
//! Clients record calls and outcomes in a [`History`], and a [`Model`] gives the sequential specification.
//! [`check`] searches for an order in which each operation takes effect between its call and its return, and
//! the model gives every observed response. If there is none, it prints the smallest violating part as a
//! timeline.
//!
//! An operation has one of three outcomes:
//!
//! | outcome | what is allowed |
//! | --- | --- |
//! | [`Outcome::Returned`] | took effect once, between call and end, with this response |
//! | [`Outcome::Absent`] | never takes effect |
//! | [`Outcome::Unknown`] | takes effect once at any moment after its call, however late, or never |
//!
//! ```
//! use openconsensus_tests::linearizability::{KvModel, KvRequest, KvResponse, Limits, Recorder, check};
//!
//! let recorder = Recorder::new();
//! let write = recorder.call(1, KvRequest::put("key", 5));
//! // … send the request …
//! write.returned(KvResponse::Done);
//! let read = recorder.call(2, KvRequest::get("key"));
//! read.returned(KvResponse::Value(Some(5)));
//! check(&KvModel::new(), &recorder.history(), &Limits::default()).assert_linearizable();
//! ```
//!
//! The search is Wing and Gong's, with Lowe's memoisation: each configuration (a set of linearized operations
//! and the state after them) is visited once. Operations on different [keys](Model::key) are checked
//! separately, which is sound because linearizability is local. Three pruning rules keep histories with many
//! unknown outcomes tractable; `search.rs` justifies each.

mod chart;
mod check;
mod history;
mod kv;
mod model;
mod search;
mod shrink;

#[doc(hidden)]
pub use chart::span;
pub use check::{Limits, Report, Undecided, Violation, check};
pub use history::{Call, Counts, History, Moment, Operation, OperationId, Outcome, Recorder};
pub use kv::{KvAction, KvModel, KvRequest, KvResponse};
pub use model::{Marks, Model};

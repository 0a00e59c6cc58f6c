//! The human-readable trace of a run.

use std::fmt::Write as _;

use openconsensus::Message;
use openconsensus::wire::{AppendResult, Body};

use crate::engines::{Test, What};

/// One entry of a [`Trace`].
#[doc(alias = "TraceEntry")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sight {
    /// An event on one node.
    On {
        /// The node.
        node: u64,
        /// A description.
        text: String,
    },
    /// A message that was delivered or lost.
    #[doc(alias = "Message")]
    Letter {
        /// The sender.
        from: u64,
        /// The recipient.
        to: u64,
        /// When it was sent, in microseconds.
        sent_us: u64,
        /// Whether it arrived.
        arrives: bool,
        /// A description.
        text: String,
    },
    /// An event that belongs to no single node.
    All {
        /// A description.
        text: String,
    },
}

/// The trace of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The entries in order, each with its simulated time in microseconds.
    pub sights: Vec<(u64, Sight)>,
}

impl Trace {
    /// Formats the trace with one line per entry.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for (at_us, sight) in &self.sights {
            let line = match sight {
                Sight::On { node, text } => format!("n{node}  {text}"),
                Sight::Letter { from, to, arrives: true, text, .. } => format!("n{from} -> n{to}  {text}"),
                Sight::Letter { from, to, arrives: false, text, .. } => {
                    format!("n{from} -x n{to}  {text} (lost)")
                }
                Sight::All { text } => text.clone(),
            };
            writeln!(text, "{:>10.3} ms  {line}", *at_us as f64 / 1000.0)
                .expect("writing to a String cannot fail");
        }
        text
    }
}

/// Describes a message briefly.
pub(super) fn describe(what: &What) -> String {
    match what {
        What::Message(message) => describe_message(message),
        What::Snapshot { request, .. } => {
            format!("snapshot to {} in term {}", request.meta.last, request.term)
        }
        What::SnapshotAnswer { response: Some(response), .. } => match response.installed {
            Some(installed) => format!("snapshot installed to {installed}, term {}", response.term),
            None => format!("snapshot refused, term {}", response.term),
        },
        What::SnapshotAnswer { response: None, .. } => "snapshot did not arrive".to_owned(),
    }
}

fn describe_message(message: &Message<Test>) -> String {
    let term = message.term;
    match &message.body {
        Body::VoteRequest { kind, last, .. } => format!("t{term} vote? {kind:?}, last {last}"),
        Body::VoteResponse { kind, granted, .. } => {
            format!("t{term} vote {kind:?} {}", if *granted { "granted" } else { "refused" })
        }
        Body::Append { prev, entries, commit } => {
            let range = entries.range();
            if range.is_empty() {
                format!("t{term} probe behind {prev}, commit {commit}")
            } else {
                format!("t{term} append {}..={} behind {prev}, commit {commit}", range.start, range.end - 1)
            }
        }
        Body::AppendResponse { result: AppendResult::Matched { matched } } => {
            format!("t{term} matched {matched}")
        }
        Body::AppendResponse { result: AppendResult::Conflict { rejected, hint } } => {
            format!("t{term} conflict at {rejected}, hint {hint}")
        }
        Body::AppendResponse { result: AppendResult::StaleTerm } => format!("t{term} stale term"),
        Body::Heartbeat { round, commit, .. } => format!("t{term} heartbeat {round}, commit {commit}"),
        Body::HeartbeatResponse { round, promise_ms: 0, .. } => format!("t{term} heartbeat {round} answered"),
        Body::HeartbeatResponse { round, promise_ms, .. } => {
            format!("t{term} heartbeat {round} answered, promises {promise_ms} ms")
        }
        Body::Commit { commit } => format!("t{term} commit {commit}"),
        Body::ReadRequest { by_lease: false, .. } => format!("t{term} read?"),
        Body::ReadRequest { by_lease: true, .. } => format!("t{term} read by lease?"),
        Body::ReadResponse { index, .. } => format!("t{term} read at {index}"),
        Body::WriteRequest { number, commands, .. } => {
            format!("t{term} write {} commands? (#{number})", commands.len())
        }
        Body::WriteResponse { number, answer } => format!("t{term} write #{number}: {answer:?}"),
        Body::ChangeRequest { number, change, .. } => format!("t{term} {change:?}? (#{number})"),
        Body::ChangeResponse { number, answer } => format!("t{term} change #{number}: {answer:?}"),
        Body::TimeoutNow => format!("t{term} campaign now"),
        Body::TimeoutNowDeclined => format!("t{term} cannot campaign"),
        Body::TransferRequest { target: Some(target), .. } => format!("t{term} transfer to {target}?"),
        Body::TransferRequest { target: None, .. } => format!("t{term} transfer?"),
        Body::TransferResponse { answer, .. } => format!("t{term} transfer {answer:?}"),
        Body::Removed { membership, .. } => format!("t{term} you were removed by {membership}"),
        body => format!("t{term} {body:?}"),
    }
}

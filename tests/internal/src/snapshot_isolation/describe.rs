//! Describes anomalies in text.

use std::fmt::Write;

use openconsensus_tests::linearizability::{Operation, span};

use super::graph::{EdgeKind, Link};
use super::lists::Lists;
use super::record::Transaction;

/// Only this many elements of a list are shown: the last ones, because that is where lists differ.
const ELEMENTS_MAX: usize = 10;

/// Names a transaction by its client and its index in the history.
pub(super) fn transaction_name(operations: &[Operation<Transaction, ()>], at: usize) -> String {
    format!("client {} (transaction {at})", operations[at].client)
}

/// Describes a read.
pub(super) fn read(operations: &[Operation<Transaction, ()>], at: usize, key: &str, list: &[u64]) -> String {
    format!("{} read {key} = {}", transaction_name(operations, at), elements(list))
}

fn elements(list: &[u64]) -> String {
    match list.len().checked_sub(ELEMENTS_MAX) {
        None | Some(0) => format!("{list:?}"),
        Some(hidden) => {
            let end = format!("{:?}", &list[hidden..]);
            format!("[… {hidden} others …, {}", &end[1..])
        }
    }
}

/// Describes a cycle: its anomaly, each edge, and its transactions in full.
pub(super) fn cycle(lists: &Lists<'_>, links: &[Link<'_>]) -> String {
    let mut text = format!("{}: no snapshots explain this:\n", name(lists, links));
    for link in links {
        let _ = writeln!(text, "  {}.", sentence(lists, link));
    }
    text.push_str("  In full:\n");
    for Link { from, .. } in links {
        let operation = &lists.operations[*from];
        let Transaction { reads, appends } = &operation.request;
        let reads = reads.iter().map(|(key, list)| format!("read {key} = {}", elements(list)));
        let appends = appends.iter().map(|(key, element)| format!("appended {element} to {key}"));
        let steps: Vec<_> = reads.chain(appends).collect();
        let _ = writeln!(
            text,
            "  {}, {}: {}",
            transaction_name(lists.operations, *from),
            span(operation),
            steps.join(", ")
        );
    }
    text
}

/// Classifies a cycle by its number of anti-dependencies and, if there is one, by the edge that precedes it.
fn name(lists: &Lists<'_>, links: &[Link<'_>]) -> &'static str {
    let is_missed = |link: &&Link<'_>| matches!(link.kind, EdgeKind::ReadWrite(_));
    let missed: Vec<_> = links.iter().filter(is_missed).collect();
    match missed[..] {
        [] if links.iter().any(|link| link.kind == EdgeKind::RealTime) => "effect before its cause",
        [] => "circular information",
        [missed] => {
            let before = links.iter().find(|link| link.to == missed.from).expect("a cycle is closed");
            match (before.kind, missed.kind) {
                (EdgeKind::WriteWrite(_), _) => "lost update",
                (EdgeKind::RealTime, EdgeKind::ReadWrite(key)) if !lists.is_read(key, missed.to) => {
                    "vanished append"
                }
                (EdgeKind::RealTime, _) => "stale read",
                (EdgeKind::WriteRead(_) | EdgeKind::ReadWrite(_) | EdgeKind::Auxiliary, _) => {
                    "fractured read"
                }
            }
        }
        _ => "long fork",
    }
}

fn sentence(lists: &Lists<'_>, link: &Link<'_>) -> String {
    let (from, to) =
        (transaction_name(lists.operations, link.from), transaction_name(lists.operations, link.to));
    let appended = |at: usize, key: &str| lists.operations[at].request.appends[key];
    match link.kind {
        EdgeKind::WriteWrite(key) => {
            let (first, second) = (appended(link.from, key), appended(link.to, key));
            format!("{from} appended {first} to {key}, and {to} appended {second} after it")
        }
        EdgeKind::WriteRead(key) => {
            format!("{from} appended {} to {key}, which {to} has read", appended(link.from, key))
        }
        EdgeKind::ReadWrite(key) => {
            let element = appended(link.to, key);
            let mut reads = lists.operations[link.from].request.reads.iter();
            let (_, list) = reads
                .find(|(read, list)| read == key && !list.contains(&element))
                .expect("an anti-dependency comes from a read without the element");
            let reader = read(lists.operations, link.from, key, list);
            let never = if lists.is_read(key, link.to) { "" } else { " and no transaction has read" };
            format!("{reader} without {element}, which {to} appended{never}")
        }
        EdgeKind::RealTime => format!("{from} was acknowledged before {to} began"),
        EdgeKind::Auxiliary => unreachable!("only auxiliary nodes have such edges"),
    }
}

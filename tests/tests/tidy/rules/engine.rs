//! The engine is sans-I/O, and its heuristics cannot change Raft's state.

use crate::check::{Findings, check};
use crate::imports::{is_within, route};
use crate::source::Source;

pub(super) fn is_sans_io(source: &Source, found: &mut Findings) {
    const FOREIGN: &[&str] = &[
        "driver",
        "raft",
        "futures",
        "tokio",
        "async",
        "await",
        "async_std",
        "smol",
        "mpsc",
        "oneshot",
        "Mutex",
        "RwLock",
        "Condvar",
        "Atomic",
        "AsyncRuntime",
        "RaftNetwork",
        "RaftLogStorage",
        "RaftStateMachine",
        "spawn",
        "File",
        "TcpStream",
        "UdpSocket",
    ];
    const MODULES: &[&str] = &[
        "crate::driver",
        "crate::host",
        "crate::raft",
        "crate::runtime",
        "crate::sync",
        "std::env",
        "std::fs",
        "std::future",
        "std::net",
        "std::process",
        "std::sync::atomic",
        "std::task",
        "std::thread",
    ];
    if !source.is_under("openconsensus/src/engine") {
        return;
    }
    for mention in &source.tokens.mentions {
        if let Some(word) = mention.find(FOREIGN) {
            found.add(mention.line, format!("`{word}` in the engine, which is sans-I/O"));
        }
    }
    for mention in source.mentions_outside_tests() {
        for path in route(source, mention) {
            if MODULES.iter().any(|module| is_within(&path, module)) {
                found.add(mention.line, format!("`{path}` in the engine, which is sans-I/O"));
            }
        }
    }
}

/// A module can reach the private fields of its ancestors. So a heuristic is kept from Raft's state only as
/// long as it gets no engine, and no mutable reference to a part of one.
pub(super) fn heuristics_only_read(source: &Source, found: &mut Findings) {
    const UNNAMED: &[&str] =
        &["Engine", "Context", "Outbox", "Timers", "Cell", "RefCell", "Mutex", "RwLock", "type"];
    const READ_ONLY: &[&str] = &[
        "Role",
        "Leader",
        "Campaign",
        "Transfer",
        "Log",
        "LogClock",
        "Writes",
        "Snapshots",
        "Peers",
        "Progress",
        "Term",
        "Index",
        "Option",
        "Box",
    ];
    if !source.is_under("openconsensus/src/engine/policy")
        && !source.is_under("openconsensus/src/engine/quiesce")
    {
        return;
    }
    for mention in &source.tokens.mentions {
        if let Some(word) = mention.find(UNNAMED) {
            found.add(mention.line, format!("`{word}` in a heuristic, which gets only a view"));
        }
    }
    let mut forbid = |line: usize, names: &[String]| {
        for name in names.iter().filter(|name| READ_ONLY.contains(&name.as_str())) {
            found.add(line, format!("a heuristic may only read `{name}`"));
        }
    };
    for (line, names) in &source.syntax.mutable {
        forbid(*line, names);
    }
    for header in &source.syntax.impls {
        for names in [&header.generics, &header.of_trait, &header.for_type] {
            forbid(header.line, names);
        }
    }
    // Another name would hide the type from this rule.
    for import in source.syntax.imports.iter().filter(|import| import.path.last() != Some(&import.name)) {
        forbid(import.line, &import.path);
    }
}

#[test]
fn the_engine_imports_nothing_of_the_driver_and_no_runtime() {
    check(
        is_sans_io,
        &[
            ("openconsensus/src/engine/log.rs", "//! Log.\nuse crate::driver::limit::Limit;\n"),
            ("openconsensus/src/engine/log.rs", "//! Log.\nuse futures::Stream;\n"),
            ("openconsensus/src/engine.rs", "//! Engine.\nuse crate::{entry::Index, raft::Raft};\n"),
            ("openconsensus/src/engine.rs", "//! Engine.\nasync fn step() {}\n"),
        ],
        &[
            ("openconsensus/src/engine/log.rs", "//! The driver of tokio.\nuse crate::entry::Index;\n"),
            ("openconsensus/src/driver.rs", "//! Driver.\nuse futures::Stream;\n"),
        ],
    );
}

#[test]
fn heuristics_cannot_change_the_state_of_raft() {
    let path = "openconsensus/src/engine/policy/backoff.rs";
    check(
        heuristics_only_read,
        &[
            (path, "//! A.\nimpl<C: TypeConfig> Engine<C> {}\n"),
            (path, "//! A.\nimpl<C: TypeConfig> Leader<C> {}\n"),
            (path, "//! A.\nfn f(&mut self, log: &mut Log<C>) {}\n"),
            (path, "//! A.\nfn f(peers: &mut [Progress]) {}\n"),
            (path, "//! A.\nuse crate::engine::leader::Leader as L;\n"),
            (path, "//! A.\nstruct View<'a> { leader: &'a mut leader::Leader<C> }\n"),
            (path, "//! A.\nfn f(voted_for: &mut Option<C::NodeId>) {}\n"),
            ("openconsensus/src/engine/policy.rs", "//! A.\nfn f(cx: Context<'_, C>) {}\n"),
        ],
        &[
            (path, "//! The Engine.\nfn f(&mut self, log: &Log<C>) {}\n"),
            ("openconsensus/src/engine/policy_steps.rs", "//! A.\nimpl<C: TypeConfig> Engine<C> {}\n"),
        ],
    );
}

//! The engine is sans-I/O.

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

#[test]
fn the_engine_imports_nothing_of_the_driver_and_no_runtime() {
    check(
        is_sans_io,
        &[
            ("openconsensus/src/engine/timer.rs", "//! Log.\nuse crate::driver::limit::Limit;\n"),
            ("openconsensus/src/engine/timer.rs", "//! Log.\nuse futures::Stream;\n"),
            ("openconsensus/src/engine.rs", "//! Engine.\nuse crate::{entry::Index, raft::Raft};\n"),
            ("openconsensus/src/engine.rs", "//! Engine.\nasync fn step() {}\n"),
        ],
        &[
            ("openconsensus/src/engine/timer.rs", "//! The driver of tokio.\nuse crate::entry::Index;\n"),
            ("openconsensus/src/driver.rs", "//! Driver.\nuse futures::Stream;\n"),
        ],
    );
}

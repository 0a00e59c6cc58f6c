//! Plants violations of each rule of ARCHITECTURE.md in copies of the real files, and checks its claims about
//! the source.

use std::collections::BTreeSet;

use super::{boundary, driver, engine, layers, manifests, runtime};
use crate::check::{Rule, violations};
use crate::source::{Source, file, sources};

const CONFIG: &str = "openconsensus/src/config.rs";
const HOST: &str = "openconsensus/src/host.rs";
const MANIFEST: &str = "openconsensus/Cargo.toml";
const POLICY: &str = "openconsensus/src/engine/features/policy.rs";
const PROTOCOL: &str = "openconsensus/src/engine/protocol.rs";
const QUIESCE: &str = "openconsensus/src/engine/features/quiesce.rs";
const REPLICA: &str = "openconsensus/src/driver/replica.rs";
const TIMER: &str = "openconsensus/src/engine/timer.rs";

/// Words of the table's row, the rule that enforces it, a file, and texts that the rule must reject at its
/// end.
const PLANTED: &[(&str, Rule, &str, &[&str])] = &[
    (
        "imports no driver",
        engine::is_sans_io,
        TIMER,
        &[
            "use crate::{Raft, TokioRuntime};",
            "use crate::Raft;",
            "use crate::TokioRuntime;",
            "use crate::BoxFuture;",
            "use crate::recover_cluster;",
            "use std::{fmt, future::Future};",
            "use std::sync::atomic::AtomicU64;",
            "fn f() { std::fs::read(path); }",
        ],
    ),
    (
        "only in the listed ways",
        boundary::is_as_listed,
        PROTOCOL,
        &[
            "struct Engine { pub(super) term: Term }",
            "impl<C> Engine<C> { pub(super) fn log_mut(&mut self) {} }",
            "struct Log { committed: std::cell::Cell<Index> }",
        ],
    ),
    (
        "only in the listed ways",
        boundary::is_as_listed,
        POLICY,
        &["fn f() { engine.step(now, input) }", "fn f() { Engine::take_effects(engine, now) }"],
    ),
    (
        "builds votes",
        boundary::features_build_no_evidence,
        QUIESCE,
        &[
            "fn f() { Body::Heartbeat { round, commit, matched } }",
            "fn f() { Body::<C>::TimeoutNow }",
            "fn f() { vec![Body::AppendResponse { result }] }",
            "fn f() { Body::Quiesce(Quiesce::Ack { round, last }) }",
            "fn f() { super::Reply::ReadReady { index } }",
            "use crate::message::Body as B; fn f() { B::Commit { commit } }",
            "use crate::message::Body::TimeoutNow; fn f() { TimeoutNow }",
            "use crate::message::Body::*;",
        ],
    ),
    (
        "lower layers",
        layers::of_the_core,
        CONFIG,
        &[
            "use crate::raft::Raft;",
            "use crate::{host::Host, raft::Raft};",
            "use crate::Raft;",
            "use crate::raft;",
            "use super::raft::Raft;",
            "use crate::*;",
            "use crate as root; fn f(raft: root::Raft) {}",
            "mod inner { use super::super::Host; }",
            "macro_rules! m { () => { $crate::Raft::start() } }",
            "#[cfg(any(test, unix))] use crate::raft::Raft;",
        ],
    ),
    (
        "lower layers",
        layers::of_the_core,
        REPLICA,
        &["use super::worker::Worker;", "use crate::driver::Workers;"],
    ),
    (
        "lower layers",
        layers::of_the_service,
        "service/src/store.rs",
        &["use crate::{Client as C};", "use super::*;"],
    ),
    (
        "compares terms",
        driver::compares_no_terms,
        REPLICA,
        &[
            "fn f() { log.term_at(index) < other }",
            "fn f() { std::cmp::max(a.term, b) }",
            "fn f() { ids.max_by_key(|id| id.term) }",
            "fn f() { matches!(a, Some(b) if b.term > c) }",
            "fn f() { select_biased! { a = b => if a.term > c {} } }",
        ],
    ),
    (
        "only the log writer",
        driver::has_one_log_writer,
        REPLICA,
        &["fn f() { RaftLogStorage::append(&mut log, entries, 1) }"],
    ),
    ("only the log writer", driver::has_one_log_writer, HOST, &["fn f() { log.purge(upto) }"]),
    (
        "only the applier",
        driver::has_one_applier,
        REPLICA,
        &["fn f() { machine.make_durable() }", "fn f() { M::state_digest(machine) }"],
    ),
    (
        "unseeded randomness",
        runtime::is_deterministic,
        HOST,
        &["use std::collections::HashMap as Map;", "fn f() { select! {} }", "fn f() { fastrand::u8(..) }"],
    ),
    (
        "names Send, Sync",
        runtime::hides_send_modes,
        HOST,
        &["fn f<T>() where T:\nSend,\n{}", "fn f(a: &dyn std::marker::Sync) {}"],
    ),
    ("or tokio", runtime::hides_tokio, HOST, &["use tokio::spawn;", "use crate::TokioRuntime;"]),
    (
        "fixed list of dependencies",
        manifests::limits_the_core,
        MANIFEST,
        &[
            "[dependencies.rand]\nversion = '1'",
            "[target.'cfg(unix)'.dependencies]\nlibc = '1'",
            "[build-dependencies]\ncc = '1'",
        ],
    ),
];

#[test]
fn every_planted_violation_is_caught() {
    for (_, rule, path, texts) in PLANTED {
        let original = file(path);
        let before = violations(*rule, original).len();
        for text in *texts {
            let planted = Source::sample(path, &format!("{}{text}\n", original.text));
            assert!(before < violations(*rule, &planted).len(), "`{text}` passes in {path}");
        }
    }
}

#[test]
fn every_documented_rule_has_a_planted_violation() {
    let rows = file("ARCHITECTURE.md").markdown.first_column("rule");
    for row in &rows {
        assert!(PLANTED.iter().any(|(words, ..)| row.contains(words)), "nothing enforces: {row}");
    }
    for (words, ..) in PLANTED {
        assert!(rows.iter().any(|row| row.contains(words)), "no rule of ARCHITECTURE.md says: {words}");
    }
}

#[test]
fn every_optional_rule_names_a_test_that_exists() {
    let (_, rest) = file("ARCHITECTURE.md").text.split_once("| optional rule |").expect("the table exists");
    let rows = rest.lines().skip(2).take_while(|line| line.starts_with('|'));
    for row in rows.filter(|row| !row.starts_with("| **")) {
        let name = row.strip_suffix("` |").and_then(|row| row.rsplit('`').next());
        let name = name.unwrap_or_else(|| panic!("this row names no test: {row}"));
        assert!(
            sources().values().any(|it| it.is_rust() && it.text.contains(name)),
            "there is no test {name}"
        );
    }
}

#[test]
fn the_safety_review_names_code_that_exists() {
    let (_, rest) =
        file("ARCHITECTURE.md").text.split_once("## Reviewing safety").expect("the section exists");
    let (review, _) = rest.split_once("## Optional rules").expect("another follows");
    let names: BTreeSet<_> =
        sources().values().flat_map(|it| &it.tokens.mentions).map(|it| it.name()).collect();
    for name in review.split('`').skip(1).step_by(2).flat_map(|code| code.split("::")) {
        let is_identifier = name.contains('_') && name.chars().all(|it| it == '_' || it.is_alphanumeric());
        assert!(!is_identifier || names.contains(name), "there is no `{name}`");
    }
}

#[test]
fn the_safety_review_states_the_size_of_the_protocol() {
    let (_, rest) =
        file("ARCHITECTURE.md").text.split_once("The protocol has about ").expect("it has a size");
    let stated: usize = rest.split(' ').next().unwrap().replace(',', "").parse().unwrap();
    let files = sources().values().filter(|it| it.is_rust() && it.is_under(PROTOCOL.trim_end_matches(".rs")));
    let lines: usize = files.map(|it| it.lines().filter(|(line, _)| !it.is_test(*line)).count()).sum();
    assert!(lines.abs_diff(stated) < stated / 20, "the protocol has {lines} lines; update ARCHITECTURE.md");
}

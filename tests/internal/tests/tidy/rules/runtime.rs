//! Only the core's `runtime.rs` knows the system's randomness, the `Send` modes and tokio.
//!
//! Clippy checks the same for clocks: see `openconsensus/clippy.toml`.

use crate::check::{Findings, check};
use crate::source::Source;
use crate::tokens::Role;

fn is_restricted(source: &Source) -> bool {
    source.is_under("openconsensus/src") && source.path != "openconsensus/src/runtime.rs"
}

pub(super) fn is_deterministic(source: &Source, found: &mut Findings) {
    const RANDOM: &[&str] =
        &["HashMap", "HashSet", "RandomState", "thread_rng", "rand", "fastrand", "getrandom"];
    // The tests of codecs and digests must cover hash maps, whose order varies, and draw values from fixed
    // seeds. The map of groups has no seed, and that of sessions does not reveal its order.
    const HASHING: &[&str] = &[
        "codec/tests.rs",
        "codec/tests/plain_bytes.rs",
        "codec/tests/type_changes.rs",
        "serialized/tests.rs",
        "table/id_map.rs",
        "worker/group_map.rs",
    ];
    if !is_restricted(source) {
        return;
    }
    let may_hash = HASHING.iter().any(|file| source.path.ends_with(file));
    for mention in &source.tokens.mentions {
        if mention.role == Role::Macro && mention.name().ends_with("select") {
            found.add(mention.line, "`select!` shuffles with a generator of its own; use `select_biased!`");
        }
        if let Some(word) = mention.find(RANDOM).filter(|_| !may_hash) {
            found.add(mention.line, format!("`{word}` differs from run to run"));
        }
    }
}

pub(super) fn hides_send_modes(source: &Source, found: &mut Findings) {
    if !is_restricted(source) {
        return;
    }
    for mention in source.mentions_outside_tests().filter(|mention| matches!(mention.name(), "Send" | "Sync"))
    {
        let name = mention.name();
        let is_variant = match &mention.path[..] {
            [.., parent, _] => parent.starts_with(char::is_uppercase),
            _ => source.syntax.variants.contains(&(mention.line, name.to_owned())),
        };
        if !is_variant {
            found.add(mention.line, format!("the bound `{name}` outside runtime.rs; say `Maybe{name}`"));
        }
    }
    for (line, literal) in &source.tokens.literals {
        if literal.contains("single-threaded") && !source.is_test(*line) {
            found.add(*line, "the mode `single-threaded` outside runtime.rs");
        }
    }
}

pub(super) fn hides_tokio(source: &Source, found: &mut Findings) {
    if !is_restricted(source) {
        return;
    }
    // The crate's root re-exports the runtime.
    let words: &[&str] =
        if source.path.ends_with("/src/lib.rs") { &["tokio"] } else { &["tokio", "TokioRuntime"] };
    for mention in source.mentions_outside_tests().filter(|mention| mention.find(words).is_some()) {
        found.add(mention.line, "tokio outside runtime.rs: the core runs on any executor");
    }
}

#[test]
fn engine_and_driver_are_deterministic() {
    check(
        is_deterministic,
        &[
            ("openconsensus/src/driver/responders.rs", "//! Pending.\nuse std::collections::HashMap;\n"),
            ("openconsensus/src/driver/worker.rs", "//! Core.\nfn f() { futures::select! {} }\n"),
            ("openconsensus/src/engine/timer.rs", "//! Timer.\nfn f() { rand::random() }\n"),
        ],
        &[
            ("openconsensus/src/driver/worker.rs", "//! No select! here.\nfn f() { select_biased! {} }\n"),
            ("examples/kv/src/main.rs", "//! Kv.\nuse std::collections::HashMap;\n"),
        ],
    );
}

#[test]
fn only_the_runtime_file_knows_about_send_modes() {
    check(
        hides_send_modes,
        &[
            ("openconsensus/src/network.rs", "//! Network.\npub trait N: Send + 'static {}\n"),
            ("openconsensus/src/network.rs", "//! Network.\nfn f<T>()\nwhere\n    T: Sync {}\n"),
            ("openconsensus/src/raft.rs", "//! Raft.\n#[cfg(feature = \"single-threaded\")]\nfn f() {}\n"),
        ],
        &[
            ("openconsensus/src/runtime.rs", "//! Runtime.\npub trait MaybeSend: Send {}\n"),
            ("openconsensus/src/network.rs", "//! `Send`.\npub trait N: MaybeSend + 'static {}\n"),
            (
                "openconsensus/src/engine/effects.rs",
                "//! Effects.\nenum E {\n    Send {\n        id: u64,\n    },\n}\n",
            ),
            ("openconsensus/src/driver.rs", "//! Driver.\nfn f() { SnapshotEffect::Send { id } }\n"),
        ],
    );
}

#[test]
fn tokio_stays_behind_its_feature() {
    let text = "fn f() { tokio::spawn(x) }\n";
    check(hides_tokio, &[("openconsensus/src/driver.rs", text)], &[("openconsensus/src/runtime.rs", text)]);
}

//! Lints over the source text: architecture invariants, function length, forbidden words, and documents that must not
//! drift.
//!
//! Each rule checks one file and reports the offending lines. It also runs on samples that it must reject and accept,
//! so that a rule that no longer matches anything fails.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The maximum length of a function outside tests.
const FUNCTION_LINES_MAX: usize = 70;

/// The calls with which recovery may write the log or change the state machine, and why.
const RECOVERY: &[(&str, &str, &str)] = &[
    (RECOVER, ".applied_state(", "it reads the state machine's applied index"),
    (RECOVER, ".current_snapshot(", "it checks for a snapshot that the state machine could start from"),
    (RECOVER, ".install_snapshot(", "a volatile state machine starts from its own snapshot"),
    (RECOVER, ".truncate(", "a log that contradicts an installed snapshot is truncated before the node runs"),
    (RECOVER, ".purge(", "a log that ends before an installed snapshot is reset before the node runs"),
    (RECOVER, ".save_hard_state(", "a new store saves its id before any peer learns it"),
    (REPAIR, ".save_hard_state(", "a store of a new cluster gets its id, and no node runs on it"),
    (REPAIR, ".append(", "a new cluster begins with a membership, and no node runs"),
    (REPAIR, ".applied_state(", "a backup is restored into empty stores only"),
    (REPAIR, ".build_snapshot(", "a new log begins after a snapshot of the state, and no node runs"),
    (REPAIR, ".install_snapshot(", "a backup is restored, and no node runs"),
    (REPLAY, ".save_hard_state(", "a survivor's term must cover a witness's entries, and no node runs"),
    (REPLAY, ".truncate(", "a witness's entries replace conflicting ones, and no node runs"),
    (REPLAY, ".append(", "a witness's entries continue a survivor's log, and no node runs"),
    (
        "openconsensus/src/driver/recovery/import.rs",
        ".apply(",
        "an import gives existing data its first entry, before any node runs",
    ),
];
const REPLAY: &str = "openconsensus/src/driver/recovery/replay.rs";
const RECOVER: &str = "openconsensus/src/driver/recovery/recover.rs";
const REPAIR: &str = "openconsensus/src/driver/recovery/repair.rs";

/// The only dependencies of the core that may be mandatory.
const CORE_REQUIRED: &[&str] = &[
    "anyerror",
    "branches",
    "bytes",
    "crc32fast",
    "futures",
    "siphasher",
    "smallvec",
    "thiserror",
    "tracing",
];
/// Dependencies that a feature may add.
const CORE_OPTIONAL: &[&str] = &["metrics-facade", "postcard", "rmp-serde", "serde", "smol", "tokio"];

const BOOK: &str = "openconsensus/guide/";

const README_COMMANDS: &[&str] = &["cargo run --release -p kv -- demo", "cargo test --workspace"];

// ---- architecture ------------------------------------------------------------------------------------------------

#[test]
fn the_engine_imports_nothing_of_the_driver_and_no_runtime() {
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
    fn rule(source: &Source, found: &mut Findings) {
        if source.is_rust() && source.is_under("openconsensus/src/engine/") {
            source.words(&source.code, FOREIGN, |word, line| {
                found.add(source, line, format!("`{word}` in the engine, which is sans-I/O"));
            });
        }
    }
    check(
        rule,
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

/// A module can reach the private fields of its ancestors. So a heuristic is kept from Raft's state only as
/// long as it gets no engine, and no mutable reference to a part of one.
#[test]
fn heuristics_cannot_change_the_state_of_raft() {
    const HEURISTICS: &[&str] = &["openconsensus/src/engine/policy/", "openconsensus/src/engine/quiesce/"];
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
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_rust() || !HEURISTICS.iter().any(|directory| source.is_under(directory)) {
            return;
        }
        source.words(&source.code, UNNAMED, |word, line| {
            found.add(source, line, format!("`{word}` in a heuristic, which gets only a view"));
        });
        for (line, text) in source.lines(&source.code) {
            for (_, name) in identifiers(text).filter(|(_, name)| READ_ONLY.contains(name)) {
                let is_renamed = text.contains(&format!("{name} as "));
                if text.trim_start().starts_with("impl") || is_renamed || is_mutable(text, name) {
                    found.add(source, line, format!("a heuristic may only read `{name}`"));
                }
            }
        }
    }
    /// Whether the type `name`, with any path, follows `mut`.
    fn is_mutable(text: &str, name: &str) -> bool {
        text.split("mut ").skip(1).any(|after| {
            let path = after
                .trim_start_matches('[')
                .split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
                .next();
            path.and_then(|path| path.rsplit("::").next()) == Some(name)
        })
    }
    let path = "openconsensus/src/engine/policy/backoff.rs";
    check(
        rule,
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

#[test]
fn layers_import_only_from_lower_layers() {
    const LAYERS: &[&str] = &[
        "runtime",
        "prefetch",
        "load",
        "types",
        "sync",
        "clock",
        "codec",
        "compare",
        "error",
        "config",
        "entries",
        "session",
        "health",
        "message",
        "metrics",
        "retype",
        "owner",
        "storage",
        "byte_form",
        "witness",
        "network",
        "schema_rules",
        "first_term",
        "split",
        "engine",
        "driver::write",
        "driver::state",
        "driver::snapshot",
        "driver::stores",
        "driver::recovery",
        "driver::hosting",
        "driver::round",
        "driver::replica",
        "driver::worker",
        "driver::start",
        "raft",
        "host",
        "receiver",
        "request_network",
        "byte_network",
        "export",
    ];
    fn rule(source: &Source, found: &mut Findings) {
        let is_in =
            |layer: &&str| source.is_under(&format!("openconsensus/src/{}/", layer.replace("::", "/")));
        let Some(own) = LAYERS.iter().position(is_in) else { return };
        for (line, text) in source.lines(&source.code).filter(|(line, _)| !source.is_test(*line)) {
            // The driver re-exports its layers, so `crate::driver::` counts as the lowest of them.
            let imports = |layer: &&&str| {
                text.contains(&format!("crate::{layer}::"))
                    || (**layer == "driver::write" && text.contains("crate::driver::"))
            };
            for higher in LAYERS[own + 1..].iter().filter(imports) {
                found.add(source, line, format!("`{}` imports the higher layer `{higher}`", LAYERS[own]));
            }
        }
    }
    check(
        rule,
        &[
            ("openconsensus/src/types/entry.rs", "//! Entry.\nuse crate::session::Sessions;\n"),
            ("openconsensus/src/config.rs", "//! Config.\nuse crate::driver::LIMIT;\n"),
            ("openconsensus/src/driver/state/shared.rs", "//! Shared.\nuse crate::raft::Raft;\n"),
            ("openconsensus/src/driver/replica.rs", "//! Replica.\nuse crate::driver::worker::Event;\n"),
        ],
        &[("openconsensus/src/host.rs", "//! Host.\nuse crate::raft::Raft;\n")],
    );
}

#[test]
fn service_layers_import_only_from_lower_layers() {
    const LAYERS: &str = "process address tls proto grpc http profile metrics alerts \
        store settings payload outgrow application client server dashboard node autopilot repair typed testing cli";
    /// The first segment of each path that `text` begins with: `a::b` or `{a::{b, c}, D}`.
    fn heads(text: &str) -> Vec<&str> {
        fn head(text: &str) -> &str {
            text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
        }
        let (mut heads, mut depth) = (vec![head(text)], 0);
        for (at, c) in text.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (..=0, _) => break,
                (1, '{' | ',') => heads.push(head(&text[at + 1..])),
                _ => {}
            }
        }
        heads.retain(|head| !head.is_empty());
        heads
    }
    /// The module that defines `name`, which the crate's root may re-export.
    fn module_of(name: &str) -> &str {
        static ROOT: LazyLock<String> = LazyLock::new(|| read("service/src/lib.rs"));
        let mut exports =
            ROOT.split("pub use ").skip(1).filter_map(|export| export.split(';').next()?.split_once("::"));
        let has_name =
            |names: &str| names.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name);
        exports.find(|(_, names)| has_name(names)).map_or(name, |(module, _)| module)
    }
    fn rule(source: &Source, found: &mut Findings) {
        let Some(file) = source.path.strip_prefix("service/src/") else { return };
        if !source.is_rust() || file == "lib.rs" || file.ends_with("/tests.rs") {
            return;
        }
        let level = |module: &str| LAYERS.split_whitespace().position(|layer| layer == module);
        let own = file.split(['.', '/']).next().unwrap_or_default();
        if level(own).is_none() {
            return found.add(source, 1, format!("`{own}` is in no layer"));
        }
        for root in ["crate::".to_owned(), "super::".repeat(file.split('/').count())] {
            for (at, _) in source.code.match_indices(&root) {
                let line = source.line_at(at);
                for module in heads(&source.code[at + root.len()..]).into_iter().map(module_of) {
                    if level(own) < level(module) && !source.is_test(line) {
                        found.add(source, line, format!("`{own}` imports the higher layer `{module}`"));
                    }
                }
            }
        }
    }
    check(
        rule,
        &[
            ("service/src/store.rs", "use crate::repair::Inspection;\n"),
            (
                "service/src/store/redb.rs",
                "use crate::{\n    process::{outcome, stderr},\n    NodeHandle,\n};\n",
            ),
            ("service/src/store/redb.rs", "fn f() { super::super::server::f(); }\n"),
            ("service/src/unlisted.rs", "fn f() {}\n"),
        ],
        &[("service/src/node/start.rs", "use crate::{Store, grpc::{node, cli}};\nuse super::cli;\n")],
    );
}

#[test]
fn base_types_import_only_modules_declared_before_them() {
    fn rule(source: &Source, found: &mut Findings) {
        let Some(file) = source.path.strip_prefix("openconsensus/src/types/") else { return };
        let root = read("openconsensus/src/types.rs");
        let modules = root.lines().filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'));
        let own = file.split(['.', '/']).next();
        // `crate::types` would hide the direction.
        for later in modules.skip_while(|module| Some(*module) != own).chain(["types"]) {
            for (line, text) in source.lines(&source.code).filter(|(line, _)| !source.is_test(*line)) {
                if text.contains(&format!("::{later}::")) {
                    found.add(source, line, format!("imports `{later}`, which is declared later"));
                }
            }
        }
    }
    let path = "openconsensus/src/types/membership.rs";
    check(
        rule,
        &[(path, "use super::entry::Entry;\n"), (path, "use crate::types::Entry;\n")],
        &[(path, "use super::ids::LogId;\n")],
    );
}

#[test]
fn the_driver_compares_no_terms() {
    const OPERATORS: &[&str] = &[" < ", " > ", " <= ", " >= "];
    const METHODS: &[&str] = &[".cmp(", ".partial_cmp(", ".max(", ".min(", ".lt(", ".le(", ".gt(", ".ge("];
    fn is_term(operand: &str) -> bool {
        let parts = operand.split(|c: char| !c.is_alphanumeric());
        parts.map(str::to_lowercase).any(|part| part == "term" || part == "terms")
    }
    /// The operands of an operator, given the text `before` and `after` it.
    fn operands<'a>(before: &'a str, after: &'a str) -> (&'a str, &'a str) {
        const ENDS: &[char] = &[';', '{', '}', ',', '&', '|', '=', '('];
        let left = before.rfind(ENDS).map_or(before, |at| &before[at + 1..]);
        let right = after.find([';', '{', '}', ',', '&', '|', '=', ')']).map_or(after, |at| &after[..at]);
        (left, right)
    }
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_under("openconsensus/src/driver/") {
            return;
        }
        // An operator may begin a line.
        let code = source.code.replace('\n', " ");
        for operator in OPERATORS.iter().chain(METHODS) {
            for (at, _) in code.match_indices(operator) {
                let (left, right) = operands(&code[..at], &code[at + operator.len()..]);
                let line = source.line_at(at);
                if (is_term(left) || is_term(right)) && !source.is_test(line) {
                    let what = format!("`{}{operator}{}` compares terms", left.trim(), right.trim());
                    found.add(source, line, what);
                }
            }
        }
    }
    check(
        rule,
        &[
            ("openconsensus/src/driver/responders.rs", "//! Pending.\nfn f() { if a.term < b.term {} }\n"),
            (
                "openconsensus/src/driver/responders.rs",
                "//! Pending.\nfn f() -> bool { x && old_term\n >= term }\n",
            ),
            ("openconsensus/src/driver/responders.rs", "//! Pending.\nfn f() { let t = term.max(other); }\n"),
        ],
        &[
            (
                "openconsensus/src/driver/responders.rs",
                "//! Pending.\nfn f() { if a.index < b.index && a.term == t {} }\n",
            ),
            (
                "openconsensus/src/driver/responders.rs",
                "//! Pending.\nfn f(x: Vec<Term>) -> bool { terminal < 3 }\n",
            ),
            ("openconsensus/src/engine/log.rs", "//! Log.\nfn f() { if a.term < b.term {} }\n"),
        ],
    );
}

#[test]
fn only_the_runtime_file_knows_about_send_modes() {
    /// Whether the `Send` at offset `at` is a bound rather than an enum variant.
    fn is_bound(text: &str, at: usize) -> bool {
        let (before, after) = (text[..at].trim(), &text[at + "Send".len()..]);
        let is_variant = before.ends_with("SnapshotEffect::") || before.ends_with("Self::");
        let is_declaration = before.is_empty() && after.trim_start().starts_with(['{', '(', ',']);
        !is_variant && !is_declaration
    }
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_under("openconsensus/src/") || source.path.ends_with("/src/runtime.rs") {
            return;
        }
        for (line, text) in source.lines(&source.code) {
            for (at, word) in identifiers(text).filter(|(_, word)| ["Send", "Sync"].contains(word)) {
                if is_bound(text, at) && !source.is_test(line) {
                    found.add(
                        source,
                        line,
                        format!("the bound `{word}` outside runtime.rs; say `Maybe{word}`"),
                    );
                }
            }
        }
        for (line, text) in source.lines(&source.uncommented) {
            if text.contains("single-threaded") && !source.is_test(line) {
                found.add(source, line, "the mode `single-threaded` outside runtime.rs");
            }
        }
    }
    check(
        rule,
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

/// Reports calls of `methods` in the driver and the handle, except in `owner` and those that [`RECOVERY`] allows.
fn calls(source: &Source, found: &mut Findings, owner: &str, methods: &[&str], what: &str) {
    let is_driven =
        source.is_under("openconsensus/src/driver/") || source.is_under("openconsensus/src/raft/");
    if !is_driven || source.path.ends_with(owner) {
        return;
    }
    for (line, text) in source.lines(&source.code) {
        for method in methods {
            // `Vec::append` takes its argument by `&mut`.
            let is_call =
                text.match_indices(method).any(|(at, _)| !text[at + method.len()..].starts_with("&mut "));
            let in_recovery = RECOVERY.iter().any(|(path, call, _)| source.path == *path && call == method);
            if is_call && !in_recovery && !source.is_test(line) {
                found.add(source, line, format!("`{method}…)` outside {owner}: {what}"));
            }
        }
    }
}

#[test]
fn only_the_log_writer_writes_the_log() {
    fn rule(source: &Source, found: &mut Findings) {
        let methods = &[".save_hard_state(", ".append(", ".truncate(", ".purge("];
        calls(source, found, "driver/stores/log.rs", methods, "the log has one writer");
    }
    check(
        rule,
        &[
            (
                "openconsensus/src/driver/worker.rs",
                "//! Core.\nasync fn f() { log.append(entries, 3).await }\n",
            ),
            ("openconsensus/src/raft.rs", "//! Raft.\nasync fn f() { self.log.save_hard_state(s).await }\n"),
            ("openconsensus/src/driver.rs", "//! Driver.\nasync fn f() { log.truncate(7).await }\n"),
        ],
        &[
            ("openconsensus/src/driver/worker.rs", "//! Core.\nfn f() { inbox.append(&mut more) }\n"),
            (
                "openconsensus/src/driver/stores/log.rs",
                "//! Log.\nasync fn f() { log.append(entries, 3).await }\n",
            ),
            (RECOVER, "//! Recovery.\nasync fn f() { log.purge(upto).await }\n"),
        ],
    );
}

#[test]
fn only_the_applier_touches_the_state_machine() {
    fn rule(source: &Source, found: &mut Findings) {
        let methods = &[
            ".apply(",
            ".build_snapshot(",
            ".current_snapshot(",
            ".install_snapshot(",
            ".remove_snapshot(",
            ".applied_state(",
        ];
        calls(source, found, "driver/stores/applier.rs", methods, "the state machine has one owner");
    }
    check(
        rule,
        &[
            (
                "openconsensus/src/driver/worker.rs",
                "//! Core.\nasync fn f() { machine.apply(batch).await }\n",
            ),
            (
                "openconsensus/src/driver/snapshot.rs",
                "//! Snapshot.\nasync fn f() { m.current_snapshot().await }\n",
            ),
        ],
        &[
            (
                "openconsensus/src/driver/stores/applier.rs",
                "//! Apply.\nasync fn f() { machine.apply(batch).await }\n",
            ),
            (RECOVER, "//! Recovery.\nasync fn f() { machine.applied_state().await }\n"),
        ],
    );
}

#[test]
fn every_recovery_exception_has_a_reason() {
    for (path, call, reason) in RECOVERY {
        assert!(reason.len() > 20, "{path} may call {call}: say why");
    }
}

#[test]
fn engine_and_driver_are_deterministic() {
    const RANDOM: &[&str] =
        &["HashMap", "HashSet", "RandomState", "thread_rng", "rand", "fastrand", "getrandom"];
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_under("openconsensus/src/") || source.path.ends_with("/src/runtime.rs") {
            return;
        }
        for (line, text) in source.lines(&source.code) {
            for clock in ["Instant::now", "SystemTime::now", ".elapsed(", "thread::sleep"] {
                if text.contains(clock) && !source.is_test(line) {
                    found.add(source, line, format!("`{clock}`: the time comes from the runtime"));
                }
            }
            if text.replace("select_biased!", "").contains("select!") {
                found.add(
                    source,
                    line,
                    "`select!` shuffles with a generator of its own; use `select_biased!`",
                );
            }
        }
        // The tests of codecs and digests must cover hash maps, whose order varies. The map of groups has no seed.
        if ["codec/tests.rs", "codec/tests/type_changes.rs", "serialized/tests.rs", "worker/group_map.rs"]
            .iter()
            .any(|file| source.path.ends_with(file))
        {
            return;
        }
        source.words(&source.code, RANDOM, |word, line| {
            found.add(source, line, format!("`{word}` differs from run to run"));
        });
    }
    check(
        rule,
        &[
            ("openconsensus/src/engine/timer.rs", "//! Timer.\nfn f() { let now = Instant::now(); }\n"),
            ("openconsensus/src/driver/alarm.rs", "//! Alarm.\nfn f() { SystemTime::now() }\n"),
            ("openconsensus/src/driver/alarm.rs", "//! Alarm.\nfn f() { begun.elapsed() }\n"),
            ("openconsensus/src/driver/responders.rs", "//! Pending.\nuse std::collections::HashMap;\n"),
            ("openconsensus/src/driver/worker.rs", "//! Core.\nfn f() { futures::select! {} }\n"),
            ("openconsensus/src/engine/timer.rs", "//! Timer.\nfn f() { rand::random() }\n"),
            ("openconsensus/src/driver.rs", "//! Driver.\nfn f() { std::thread::sleep(d) }\n"),
        ],
        &[
            ("openconsensus/src/driver/worker.rs", "//! No select! here.\nfn f() { select_biased! {} }\n"),
            (
                "openconsensus/src/engine/timer.rs",
                "//! Timer.\n#[cfg(test)]\nmod tests {\n fn f() { Instant::now() }\n}\n",
            ),
            ("examples/kv/src/main.rs", "//! Kv.\nuse std::collections::HashMap;\n"),
        ],
    );
}

#[test]
fn tokio_stays_behind_its_feature() {
    fn rule(source: &Source, found: &mut Findings) {
        if source.is_under("openconsensus/src/") && !source.path.ends_with("/src/runtime.rs") {
            source.words(&source.code, &["tokio"], |_, line| {
                if !source.is_test(line) {
                    found.add(source, line, "tokio outside runtime.rs: the core runs on any executor");
                }
            });
        }
        if source.path != "openconsensus/Cargo.toml" {
            return;
        }
        for (line, text) in source.section("[dependencies]") {
            let name = text.split(['.', ' ', '=']).next().unwrap_or_default();
            if !CORE_REQUIRED.contains(&name) && !CORE_OPTIONAL.contains(&name) {
                found.add(
                    source,
                    line,
                    format!("`{name}` is not among the dependencies that the core may have"),
                );
            }
            if CORE_OPTIONAL.contains(&name) && !text.contains("optional = true") {
                found.add(source, line, format!("`{name}` must be optional"));
            }
        }
        for (line, text) in source.section("[features]") {
            if text.starts_with("default") && text.replace(' ', "") != "default=[]" {
                found.add(source, line, "the core has no default features");
            }
        }
    }
    check(
        rule,
        &[
            ("openconsensus/src/driver.rs", "//! Driver.\nfn f() { tokio::spawn(x) }\n"),
            ("openconsensus/Cargo.toml", "[dependencies]\ntokio.workspace = true\n"),
            ("openconsensus/Cargo.toml", "[dependencies]\nrand = \"1\"\n"),
            ("openconsensus/Cargo.toml", "[features]\ndefault = [\"tokio\"]\n"),
        ],
        &[
            ("openconsensus/src/runtime.rs", "//! Runtime.\nfn f() { tokio::spawn(x) }\n"),
            ("openconsensus/Cargo.toml", "[dependencies]\ntokio = { workspace = true, optional = true }\n"),
            ("openconsensus/Cargo.toml", "[dev-dependencies]\nmaplit.workspace = true\n"),
        ],
    );
}

// ---- sizes and form ----------------------------------------------------------------------------------------------

#[test]
fn module_files_are_named_after_their_module() {
    fn rule(source: &Source, found: &mut Findings) {
        // Cargo would build `tests/NAME.rs` as a test of its own.
        let is_shared_by_tests =
            source.path.rsplit('/').nth(2) == Some("tests") && !source.path.contains("/src/");
        if source.path.ends_with("/mod.rs") && !is_shared_by_tests {
            found.add(source, 1, "use `NAME.rs` instead of `NAME/mod.rs`");
        }
    }
    check(
        rule,
        &[("memstore/src/log/mod.rs", ""), ("memstore/tests/it/disk/mod.rs", "")],
        &[("memstore/src/log.rs", ""), ("memstore/tests/common/mod.rs", "")],
    );
}

#[test]
fn functions_fit_a_screen() {
    fn rule(source: &Source, found: &mut Findings) {
        for (name, line, lines) in source.functions() {
            if !source.is_test(line) && lines > FUNCTION_LINES_MAX {
                found.add(source, line, format!("fn {name} has {lines} lines, at most {FUNCTION_LINES_MAX}"));
            }
        }
    }
    let long = format!("//! Long.\nfn long() {{\n{}}}\n", "    f();\n".repeat(FUNCTION_LINES_MAX));
    let short =
        format!("//! Short.\nfn short(a: [u8; 4]) {{\n{}}}\n", "    f();\n".repeat(FUNCTION_LINES_MAX - 2));
    let declared =
        format!("//! Trait.\ntrait T {{\n    fn f(&self);\n{}}}\n", "    const X: u8;\n".repeat(80));
    let path = "memstore/src/long.rs";
    check(rule, &[(path, &long)], &[(path, &short), (path, &declared), ("memstore/tests/long.rs", &long)]);
}

#[test]
fn generic_wrappers_implement_every_defaulted_method() {
    const LINT: &str = "#[deny(clippy::missing_trait_methods)]";
    const TRAITS: &str = "RaftLogStorage RaftLogReader RaftStateMachine RaftNetwork RequestTransport Groups \
                          EntryCodec AsyncRuntime ByteTransport";
    fn rule(source: &Source, found: &mut Findings) {
        for (at, _) in source.code.match_indices("\nimpl<").filter(|_| source.is_rust()) {
            let (before, item) = source.code.split_at(at);
            let header = item.split('{').next().unwrap_or_default();
            let wraps = |name| header.contains(&format!("> {name}")) && header.contains(&format!(": {name}"));
            let line = source.line_at(at + 1);
            if TRAITS.split(' ').any(wraps) && !source.is_test(line) && !before.ends_with(LINT) {
                found.add(source, line, format!("a wrapper needs `{LINT}`"));
            }
        }
    }
    let (path, wrapper) = ("memstore/src/a.rs", "impl<R: AsyncRuntime> AsyncRuntime for A<R> {}\n");
    check(rule, &[(path, &format!("//! A.\n{wrapper}"))], &[(path, &format!("//! A.\n{LINT}\n{wrapper}"))]);
}

#[test]
fn nothing_is_left_unfinished() {
    const UNFINISHED: &[&str] = &["todo!", "unimplemented!", "dbg!", "#[ignore", "should_panic"];
    fn rule(source: &Source, found: &mut Findings) {
        if source.is_rust() {
            for ((line, text), original) in source.lines(&source.code).zip(source.text.split('\n')) {
                // An ignored test must state what it needs.
                if original.trim_start().starts_with("#[ignore = \"needs ") {
                    continue;
                }
                for word in UNFINISHED.iter().filter(|word| text.contains(**word)) {
                    found.add(source, line, format!("`{word}`"));
                }
            }
        }
    }
    check(
        rule,
        &[
            ("memstore/src/a.rs", "//! A.\nfn f() { todo!() }\n"),
            ("memstore/src/a.rs", "//! A.\nfn f() { unimplemented!(\"later\") }\n"),
            ("memstore/src/a.rs", "//! A.\nfn f() { dbg!(1); }\n"),
            ("memstore/tests/a.rs", "//! A.\n#[test]\n#[ignore = \"slow\"]\nfn f() {}\n"),
            ("memstore/tests/a.rs", "//! A.\n#[test]\n#[should_panic]\nfn f() {}\n"),
        ],
        &[
            ("memstore/src/a.rs", "//! No todo!() here.\nfn f() { print(\"dbg!\") }\n"),
            (
                "memstore/tests/a.rs",
                "//! A.\n#[test]\n#[ignore = \"needs permission to mount\"]\nfn f() {}\n",
            ),
        ],
    );
}

#[test]
fn tests_wait_for_conditions_and_do_not_sleep() {
    fn rule(source: &Source, found: &mut Findings) {
        let is_harness = source.is_under("tests/src/");
        for ((line, code), text) in source.lines(&source.code).zip(source.text.split('\n')) {
            let sleeps = ["thread::sleep", "time::sleep(", " sleep("].iter().any(|call| code.contains(call));
            // `// paces` marks a sleep that only limits a rate: the test expects nothing to have happened after it.
            let paces = text.contains("// paces");
            if source.is_rust() && (is_harness || source.is_test(line)) && sleeps && !paces {
                found.add(source, line, "sleeps in a test; wait for a condition with a deadline");
            }
        }
    }
    let path = "memstore/tests/a.rs";
    check(
        rule,
        &[
            (path, "//! A.\nfn f() { std::thread::sleep(d); }\n"),
            (path, "//! A.\nasync fn f() { tokio::time::sleep(d).await; }\n"),
            ("memstore/src/a.rs", "//! A.\n#[cfg(test)]\nmod tests {\n    fn f() { thread::sleep(d); }\n}\n"),
        ],
        &[
            (path, "//! A.\nasync fn f() { tokio::time::sleep(d).await; } // paces the writers\n"),
            ("memstore/src/a.rs", "//! A.\nfn f() { thread::sleep(d); }\n"),
        ],
    );
}

#[test]
fn text_is_clean() {
    fn rule(source: &Source, found: &mut Findings) {
        for (line, text) in source.lines(&source.text) {
            if text.ends_with([' ', '\t', '\r']) {
                found.add(source, line, "space at the end of the line");
            }
            if source.is_rust() && text.contains('\t') {
                found.add(source, line, "a tab");
            }
        }
        if !source.text.is_empty() && !source.text.ends_with('\n') {
            found.add(source, source.line_at(source.text.len()), "no newline at the end of the file");
        }
    }
    check(
        rule,
        &[
            ("a.md", "text \n"),
            ("a.md", "text\r\n"),
            ("memstore/src/a.rs", "//! A.\n\tfn f() {}\n"),
            ("a.md", "no newline"),
        ],
        &[("a.md", "text\n"), ("a.md", "")],
    );
}

#[test]
fn every_rust_file_has_a_module_comment() {
    fn rule(source: &Source, found: &mut Findings) {
        // `include!` allows no inner doc comment.
        let comment = if source.path == "network-grpc/src/modules.rs" { "// " } else { "//! " };
        if source.is_rust() && !source.text.starts_with(comment) {
            found.add(source, 1, "begins without a `//!` line that says what the file is for");
        }
    }
    check(
        rule,
        &[("memstore/src/a.rs", "use std::io;\n")],
        &[("memstore/src/a.rs", "//! A.\nuse std::io;\n")],
    );
}

#[test]
fn every_crate_inherits_workspace_settings() {
    const LINES: &[&str] = &[
        "version.workspace = true",
        "edition.workspace = true",
        // Inherited from the workspace, or a later version that a dependency requires.
        "\nrust-version",
        "license.workspace = true",
        "description = ",
        "[lints]\nworkspace = true",
    ];
    fn rule(source: &Source, found: &mut Findings) {
        if source.path.ends_with("/Cargo.toml") {
            for line in LINES.iter().filter(|line| !source.text.contains(**line)) {
                found.add(source, 1, format!("`{line}` is missing"));
            }
        }
    }
    let right = LINES.join("\n");
    check(
        rule,
        &[("memstore/Cargo.toml", &right.replace("license.workspace = true", "license = \"MIT\""))],
        &[("memstore/Cargo.toml", &right)],
    );
}

/// A lower minimum would allow versions that no build has checked.
#[test]
fn the_minimum_version_of_each_dependency_is_the_locked_one() {
    let (lock, root) = (read("Cargo.lock"), read("Cargo.toml"));
    let members = root.lines().skip_while(|line| *line != "members = [").skip(1);
    let members = members.map_while(|line| Some(read(&format!("{}/Cargo.toml", line.split('"').nth(1)?))));
    let mut checked = 0;
    for manifest in members.chain([root.clone()]) {
        let tables = manifest.split("\n[").filter_map(|table| table.split_once("dependencies]\n"));
        for (key, value) in
            tables.flat_map(|(_, table)| table.lines()).filter_map(|line| line.split_once(" = "))
        {
            let field = |name| value.split_once(name)?.1.split('"').nth(1);
            let Some(version) = field(if value.starts_with('"') { "" } else { "version = " }) else {
                continue;
            };
            let version = version.trim_start_matches('=');
            let entry = format!("name = \"{}\"\nversion = \"", field("package = ").unwrap_or(key));
            let is_locked = ['"', '+'].iter().any(|end| lock.contains(&format!("{entry}{version}{end}")));
            assert!(
                is_locked || !lock.contains(&entry),
                "{key} = {value}: require the version in Cargo.lock"
            );
            checked += usize::from(is_locked);
        }
    }
    assert!(30 < checked, "only {checked} dependencies were found");
}

// ---- documents ---------------------------------------------------------------------------------------------------

/// The lines of a manifest's dev profile.
fn dev_profile(manifest: &str) -> Vec<&str> {
    let lines = manifest.lines().skip_while(|line| *line != "[profile.dev]");
    let lines = lines.take_while(|line| !line.starts_with('[') || line.starts_with("[profile.dev"));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// With different profiles, the dependencies that both workspaces share are compiled twice.
#[test]
fn the_workspace_of_the_peers_is_built_like_this_one() {
    let [ours, theirs] = ["Cargo.toml", "tests/bench/versus/Cargo.toml"].map(read);
    assert!(3 < dev_profile(&ours).len(), "the profile is not found");
    assert_eq!(dev_profile(&ours), dev_profile(&theirs));
}

#[test]
fn the_readme_has_two_commands() {
    fn rule(source: &Source, found: &mut Findings) {
        if source.path == "README.md" {
            let blocks = fenced(&source.text, "sh");
            let commands: Vec<&str> = blocks
                .iter()
                .flat_map(|block| block.lines())
                .filter(|line| line.starts_with("cargo "))
                .collect();
            if commands != README_COMMANDS {
                found.add(
                    source,
                    1,
                    format!("the commands to run are {commands:?}, not {README_COMMANDS:?}"),
                );
            }
        }
        if source.path == ".ci/run" && !source.text.lines().any(|line| line.contains(README_COMMANDS[1])) {
            found.add(source, 1, format!("does not run `{}` as the README says it", README_COMMANDS[1]));
        }
    }
    let right = format!("# A\n\n```sh\n{}\n```\n\n```sh\n{}\n```\n", README_COMMANDS[0], README_COMMANDS[1]);
    check(
        rule,
        &[
            ("README.md", &right.replace("test", "bench")),
            ("README.md", &format!("{right}```sh\ncargo build\n```\n")),
            (".ci/run", "cargo test\n"),
        ],
        &[("README.md", &right), (".ci/run", "gate tests cargo test --workspace\n")],
    );
}

/// The gate `readme` runs that program.
#[test]
fn the_readme_program_is_the_map_example() {
    let example = read("examples/counter/src/bin/map.rs");
    assert!(
        fenced(&read("README.md"), "rust") == [listing(&example)],
        "the program in README.md differs from examples/counter/src/bin/map.rs: copy it again"
    );
    let lines = example.lines().count();
    assert!(lines <= 45, "the README's program has {lines} lines, at most 45");
}

/// A source file as a document shows it: without its opening comment and its declarations of modules.
fn listing(file: &str) -> String {
    const HEAD: &[&str] = &["//!", "mod ", "pub mod ", "#[path"];
    let is_head = |line: &&str| line.is_empty() || HEAD.iter().any(|start| line.starts_with(start));
    file.lines().skip_while(is_head).map(|line| format!("{line}\n")).collect()
}

/// No doc test compiles a block that is marked `<!-- listing: PATH -->`, so it must equal that file.
#[test]
fn listings_equal_their_files() {
    fn rule(source: &Source, found: &mut Findings) {
        let mut lines = source.lines(&source.text).filter(|_| source.path.ends_with(".md"));
        while let Some((line, text)) = lines.next() {
            let Some(path) = text.strip_prefix("<!-- listing: ").and_then(|rest| rest.strip_suffix(" -->"))
            else {
                continue;
            };
            let block = lines.by_ref().skip(1).take_while(|(_, text)| *text != "```");
            let block: String = block.map(|(_, text)| format!("{text}\n")).collect();
            if !fs::read_to_string(root().join(path)).is_ok_and(|file| listing(&file) == block) {
                found.add(source, line, format!("the listing differs from {path}: copy it again"));
            }
        }
    }
    let path = "examples/sqlite/src/lib.rs";
    let right = format!("<!-- listing: {path} -->\n```rust,ignore\n{}```\n", listing(&read(path)));
    check(
        rule,
        &[
            ("a.md", &right.replace("u64", "u32")),
            ("a.md", &right.replace("use bytes::Bytes;\n", "")),
            ("a.md", &right.replace("lib.rs", "nowhere.rs")),
        ],
        &[("a.md", &right)],
    );
}

#[test]
fn every_markdown_link_resolves() {
    /// Whether a target is a URL, or an item path that rustdoc checks.
    fn is_external(target: &str) -> bool {
        let is_item = target.split('#').next().is_some_and(|path| path.contains("::"));
        is_item || target.starts_with("https://") || target.starts_with("http://")
    }
    /// Whether a source file is the module `item`, or has the item and its type. Rustdoc checks the whole path.
    fn has_item(file: &str, text: &str, item: &str) -> bool {
        let (_, code) = blanked(text);
        let has = |name: &str| identifiers(&code).any(|(_, word)| word == name);
        let mut names = item.rsplit("::");
        file.ends_with(&format!("/{}.rs", item.replace("::", "/")))
            || names.next().is_some_and(has)
                && names.filter(|name| name.starts_with(char::is_uppercase)).all(has)
    }
    fn rule(source: &Source, found: &mut Findings) {
        if !source.path.ends_with(".md") {
            return;
        }
        let directory = source.path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let links = links(&source.text);
        for (line, target) in &links.targets {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let path = root().join(directory).join(file);
            let leads = match (file, heading) {
                _ if is_external(target) => true,
                ("", _) => headings(&source.text).contains(heading),
                (_, "") => path.exists(),
                _ if file.ends_with(".rs") => {
                    fs::read_to_string(path).is_ok_and(|text| has_item(file, &text, heading))
                }
                _ => fs::read_to_string(path).is_ok_and(|text| headings(&text).contains(heading)),
            };
            if !leads {
                found.add(source, *line, format!("nothing is at `{target}`"));
            }
        }
        for (line, name) in &links.names {
            if !links.defined.contains(name) {
                found.add(source, *line, format!("the document does not say where [{name}] leads"));
            }
        }
    }
    check(
        rule,
        &[
            ("README.md", "[a](NOWHERE.md)\n"),
            ("README.md", "[a](CHANGELOG.md#nowhere)\n"),
            ("README.md", "# A\n\n[`a`](#b)\n"),
            ("README.md", "[a]\n\n[a]: NOWHERE.md\n"),
            ("README.md", "[a][b]\n"),
            ("stores/wal/README.md", "[a](CHANGELOG.md)\n"),
            ("README.md", "[a](openconsensus/src/raft/write.rs#Raft::nothing)\n"),
            ("README.md", "[a](openconsensus/src/raft/write.rs#Host::write)\n"),
        ],
        &[
            (
                "README.md",
                "[a](README.md#openconsensus), [b](stores), [c](#d-e), [d][e]\n\n# `D`, e!\n\n[e]: LICENSE-MIT\n",
            ),
            (
                "README.md",
                "[`a`](crate::A), [b](https://example.org), `a[0](b)`\n\n```rust\na[0][b](c)\n```\n",
            ),
            ("stores/wal/README.md", "[a](../../CHANGELOG.md)\n"),
            (
                "README.md",
                "[a](openconsensus/src/raft/write.rs#Raft::write), [b](openconsensus/src/engine.rs#engine)\n",
            ),
        ],
    );
}

/// Only these forms work in the repository, in rustdoc and in mdbook alike.
#[test]
fn the_book_uses_portable_links_and_names_no_page_without_one() {
    fn is_portable(target: &str) -> bool {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        match file.strip_prefix("../../") {
            Some(path) => root().join(path).is_file() && !(path.starts_with(BOOK) && path.ends_with(".md")),
            None if file.starts_with("../src/") => file.ends_with(".rs") && !anchor.is_empty(),
            None => file.starts_with("https://") || !file.contains(['/', ':']),
        }
    }
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_under(BOOK) || !source.path.ends_with(".md") {
            return;
        }
        let links = links(&source.text);
        for (line, target) in links.targets.iter().filter(|(_, target)| !is_portable(target)) {
            found.add(source, *line, format!("`{target}` is not one of the forms in CONTRIBUTING.md"));
        }
        for (line, name) in &links.names {
            found.add(source, *line, format!("[{name}] is a reference; write the link inline"));
        }
        for (line, text) in prose(&source.text) {
            // A piece that begins at a `[` may begin with a link.
            let unlinked = text.split('[').map(|piece| {
                piece
                    .split_once("](")
                    .and_then(|(_, rest)| rest.split_once(')'))
                    .map_or(piece, |(_, rest)| rest)
            });
            if unlinked.collect::<String>().contains(".md") {
                found.add(source, line, "names a page without a link");
            }
        }
    }
    let path = "openconsensus/guide/time.md";
    check(
        rule,
        &[
            (path, "[a](crate::Raft)\n"),
            (path, "[a](../src/raft.rs)\n"),
            (path, "[a](../../stores)\n"),
            (path, "[a](../../openconsensus/guide/reads.md)\n"),
            (path, "[a][reads]\n"),
            (path, "[a](reads.md), and `writes.md`\n"),
        ],
        &[
            (
                path,
                "[a](reads.md#b), [c](#d), [e](../src/raft.rs#Raft::start), [`README.md`](../../README.md)\n",
            ),
            ("README.md", "`writes.md`, [a](stores)\n"),
        ],
    );
}

/// Rustdoc checks the module in a link such as `guide::reads#lease-reads`, but not the heading.
#[test]
fn code_names_only_chapters_and_headings_that_exist() {
    fn rule(source: &Source, found: &mut Findings) {
        let is_part = |c: char| c.is_alphanumeric() || "_-#.".contains(c);
        for (line, text) in source.lines(&source.text).filter(|_| !source.path.ends_with(".md")) {
            for rest in ["guide::", "guide/"].iter().flat_map(|prefix| text.split(prefix).skip(1)) {
                let name = rest.split(|c| !is_part(c)).next().unwrap_or("").trim_end_matches('.');
                let (chapter, heading) = name.split_once('#').unwrap_or((name, ""));
                let page = fs::read_to_string(root().join(BOOK).join(chapter).with_extension("md"));
                let exists = page.is_ok_and(|page| heading.is_empty() || headings(&page).contains(heading));
                if !exists && (chapter.ends_with(".md") || !heading.is_empty()) {
                    found.add(source, line, format!("the book has no `{name}`"));
                }
            }
        }
    }
    // The samples are assembled, so that this file does not match them.
    let [heading, chapter, right] =
        ["::reads#nowhere", "/nowhere.md", "::reads#lease-reads"].map(|end| format!("//! guide{end}.\n"));
    let path = "memstore/src/a.rs";
    check(rule, &[(path, &heading), (path, &chapter)], &[(path, &right)]);
}

/// The links of a document, each with its line.
#[derive(Default)]
struct Links {
    targets: Vec<(usize, String)>,
    /// The labels of reference-style links: `[text][name]`.
    names: Vec<(usize, String)>,
    /// The labels that have a definition: `[name]: target`.
    defined: BTreeSet<String>,
}

fn links(document: &str) -> Links {
    let mut links = Links::default();
    for (line, text) in prose(document) {
        // Code spans contain no links, but a link's text may be a code span.
        let text: String = text.split('`').step_by(2).collect();
        if let Some((name, target)) = text.strip_prefix('[').and_then(|rest| rest.split_once("]: ")) {
            links.defined.insert(name.to_owned());
            links.targets.push((line, target.to_owned()));
        }
        let after = |begin: &str, end: char| -> Vec<(usize, String)> {
            let found = text.split(begin).skip(1).filter_map(|rest| rest.split_once(end));
            found.map(|(found, _)| (line, found.to_owned())).collect()
        };
        links.targets.extend(after("](", ')'));
        links.names.extend(after("][", ']'));
    }
    links
}

/// The anchors of a document's headings.
fn headings(document: &str) -> BTreeSet<String> {
    let headings = prose(document).filter(|(_, line)| line.starts_with('#'));
    let names = headings.map(|(_, line)| {
        let text = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        text.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
    });
    names.collect()
}

/// The lines of a document outside fenced blocks, with their numbers.
fn prose(document: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(document.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The contents of the fenced blocks of a language.
fn fenced(document: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut lines = document.lines();
    while let Some(line) = lines.next() {
        if line.strip_prefix("```").is_some_and(|tag| tag == language) {
            let block = lines.by_ref().take_while(|line| *line != "```");
            blocks.push(block.map(|line| format!("{line}\n")).collect());
        } else if line.starts_with("```") {
            // A block of another language, to its end.
            lines.by_ref().take_while(|line| *line != "```").for_each(drop);
        }
    }
    blocks
}

// ---- how rules are run -------------------------------------------------------------------------------------------

type Rule = fn(&Source, &mut Findings);

/// Rule violations, each with its file and line.
#[derive(Default)]
struct Findings(Vec<String>);

impl Findings {
    fn add(&mut self, source: &Source, line: usize, what: impl AsRef<str>) {
        self.0.push(format!("{}:{line}: {}", source.path, what.as_ref()));
    }
}

/// Runs `rule` over every file of the workspace, and over samples: each of `bad` must be caught, none of `good`.
fn check(rule: Rule, bad: &[(&str, &str)], good: &[(&str, &str)]) {
    let on = |path: &str, text: &str| {
        let mut found = Findings::default();
        rule(&Source::new(path, text), &mut found);
        found.0
    };
    for (path, text) in bad {
        assert!(!on(path, text).is_empty(), "the rule does not catch this sample of {path}:\n{text}");
    }
    for (path, text) in good {
        assert_eq!(
            on(path, text),
            Vec::<String>::new(),
            "the rule must let this sample of {path} pass:\n{text}"
        );
    }
    let mut found = Findings::default();
    for source in workspace() {
        rule(source, &mut found);
    }
    assert!(found.0.is_empty(), "{} places break the rule:\n{}", found.0.len(), found.0.join("\n"));
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Every hand-written text file of the workspace, sorted by path.
fn workspace() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(load);
    &SOURCES
}

fn load() -> Vec<Source> {
    let mut paths = Vec::new();
    walk(&root(), String::new(), &mut paths);
    paths.sort();
    assert!(paths.len() > 20, "only {} files found: the workspace is elsewhere", paths.len());
    let texts = paths.iter().filter_map(|path| Some((path, fs::read_to_string(root().join(path)).ok()?)));
    // A binary file can be valid UTF-8. Like git, this recognizes it by a NUL byte.
    let texts = texts.filter(|(_, text)| !text.contains('\0'));
    let texts = texts.filter(|(_, text)| !text.starts_with("// This file is @generated"));
    let mut sources: Vec<Source> = texts.map(|(path, text)| Source::new(path, &text)).collect();
    let test_modules: Vec<String> = sources.iter().flat_map(Source::test_modules).collect();
    for source in &mut sources {
        let is_module = |module: &String| {
            source.path.strip_prefix(module).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
        };
        if test_modules.iter().any(is_module) {
            source.tests.fill(true);
        }
    }
    sources
}

/// Collects the files under `directory`, except build output, hidden files and fuzz corpora.
fn walk(directory: &Path, path: String, paths: &mut Vec<String>) {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    for entry in entries {
        let entry = entry.expect("a directory that was listed can be read");
        let name = entry.file_name().into_string().expect("file names are UTF-8");
        let is_hidden = name.starts_with('.') && name != ".ci" && name != ".gitignore";
        if is_hidden || name == "target" || name == "corpus" {
            continue;
        }
        let below = if path.is_empty() { name } else { format!("{path}/{name}") };
        if entry.file_type().expect("a listed file has a type").is_dir() {
            walk(&entry.path(), below, paths);
        } else {
            paths.push(below);
        }
    }
}

/// A file, with the views that rules need. Lines count from 1.
struct Source {
    /// From the root of the workspace, with `/`.
    path: String,
    text: String,
    /// `text` with comments blanked; every character keeps its line.
    uncommented: String,
    /// `text` with comments and the insides of literals blanked.
    code: String,
    /// The offset in `code` of each line.
    line_starts: Vec<usize>,
    /// Whether each line belongs to a test.
    tests: Vec<bool>,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        let is_rust = path.ends_with(".rs");
        let (uncommented, code) = if is_rust { blanked(text) } else { (text.to_owned(), text.to_owned()) };
        let in_tests = path.contains("/tests/") || path.contains("/benches/");
        let mut tests = vec![in_tests; text.lines().count() + 1];
        for (first, last, _) in test_items(&code) {
            tests[first - 1..last].fill(true);
        }
        let line_starts = std::iter::once(0).chain(code.match_indices('\n').map(|(at, _)| at + 1)).collect();
        Self { path: path.to_owned(), text: text.to_owned(), uncommented, code, line_starts, tests }
    }

    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    fn is_under(&self, directory: &str) -> bool {
        self.path.starts_with(directory)
            || self.path.strip_suffix(".rs") == directory.strip_suffix('/').or(Some(directory))
    }

    fn is_test(&self, line: usize) -> bool {
        self.tests[line - 1]
    }

    fn lines<'a>(&self, text: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
        (1..).zip(text.split('\n')).take(self.tests.len() - 1)
    }

    /// The line of an offset in `code`.
    fn line_at(&self, at: usize) -> usize {
        self.line_starts.partition_point(|start| *start <= at)
    }

    /// Calls `on` for each line of `text` that has one of `words` as a whole identifier.
    fn words(&self, text: &str, words: &[&'static str], mut on: impl FnMut(&'static str, usize)) {
        for (line, text) in self.lines(text) {
            for word in words.iter().filter(|word| identifiers(text).any(|(_, name)| name == **word)) {
                on(word, line);
            }
        }
    }

    /// The lines of a manifest section, without blank lines and comments.
    fn section<'a>(&'a self, header: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
        let inside = self.lines(&self.text).skip_while(move |(_, text)| *text != header).skip(1);
        let inside = inside.take_while(|(_, text)| !text.starts_with('['));
        inside.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'))
    }

    /// The name, first line and length of every function with a body.
    fn functions(&self) -> Vec<(String, usize, usize)> {
        let mut functions = Vec::new();
        let mut names = identifiers(&self.code).peekable();
        while let Some((at, word)) = names.next() {
            // In the type `fn(u64)` no name follows.
            let Some((name_at, name)) = names.peek().copied().filter(|_| self.is_rust() && word == "fn")
            else {
                continue;
            };
            if self.code[at + 2..name_at].trim().is_empty()
                && let Some((_, end)) = body(&self.code, at)
            {
                let (first, last) = (self.line_at(at), self.line_at(end));
                functions.push((name.to_owned(), first, last - first + 1));
            }
        }
        functions
    }

    /// The paths, without `.rs`, of the modules that this file declares for tests only.
    fn test_modules(&self) -> Vec<String> {
        let (directory, file) = self.path.rsplit_once('/').unwrap_or(("", &self.path));
        let directory = match file {
            "mod.rs" | "lib.rs" | "main.rs" => directory.to_owned(),
            _ => format!("{directory}/{}", file.trim_end_matches(".rs")),
        };
        let declared = test_items(&self.code).into_iter().filter_map(|(first, last, item)| {
            let name = item.rsplit_once("mod ")?.1.strip_suffix(';')?.trim().to_owned();
            let lines = self.lines(&self.uncommented).filter(|(line, _)| (first..=last).contains(line));
            let path = lines
                .filter_map(|(_, text)| Some(text.split_once("#[path = \"")?.1.split_once(".rs\"")?.0))
                .next();
            Some(match path {
                Some(path) => format!("{}/{path}", self.path.rsplit_once('/')?.0),
                None => format!("{directory}/{name}"),
            })
        });
        declared.collect()
    }
}

fn line_at(text: &str, at: usize) -> usize {
    text[..at].matches('\n').count() + 1
}

/// The identifiers and keywords of a text, with their offsets.
fn identifiers(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.split(move |c| !is_part(c))
        .filter(|word| !word.is_empty())
        .map(move |word| (word.as_ptr() as usize - text.as_ptr() as usize, word))
}

/// The items that are compiled for tests only: first line, last line, and their head.
fn test_items(code: &str) -> Vec<(usize, usize, String)> {
    let mut items = Vec::new();
    for (at, _) in code.match_indices("#[cfg(") {
        let attribute = &code[at..at + code[at..].find(']').map_or(0, |end| end + 1)];
        let is_test = identifiers(attribute).any(|(_, word)| word == "test");
        if !is_test || identifiers(attribute).any(|(_, word)| word == "not") {
            continue;
        }
        let after = at + attribute.len();
        let (head_end, end) = body(code, after).unwrap_or_else(|| {
            let end = code[after..].find(';').map_or(code.len(), |semicolon| after + semicolon + 1);
            (end, end)
        });
        items.push((line_at(code, at), line_at(code, end), code[after..head_end].trim().to_owned()));
    }
    items
}

/// The offsets of the pair of braces that follows `from`, or `None` if the item has no body.
fn body(code: &str, from: usize) -> Option<(usize, usize)> {
    let (mut depth, mut begin) = (0_i64, None);
    for (at, c) in code[from..].char_indices().map(|(at, c)| (from + at, c)) {
        match c {
            ';' if depth == 0 => return None,
            '{' if depth == 0 && begin.is_none() => begin = Some(at),
            _ => {}
        }
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
        if c == '}'
            && depth == 0
            && let Some(begin) = begin
        {
            return Some((begin, at));
        }
    }
    None
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Code,
    Comment,
    Literal,
}

/// Returns `text` without comments, and also without the contents of literals. Removed characters become spaces;
/// newlines and the quotes of literals stay.
fn blanked(text: &str) -> (String, String) {
    let chars: Vec<char> = text.chars().collect();
    let mut uncommented = String::with_capacity(text.len());
    let mut code = String::with_capacity(text.len());
    let mut at = 0;
    while at < chars.len() {
        let (kind, end) = span(&chars, at);
        for (offset, c) in (at..).zip(&chars[at..end]) {
            let is_edge = offset == at || offset + 1 == end;
            let is_code = kind == Kind::Code || kind == Kind::Literal && is_edge || *c == '\n';
            code.push(if is_code { *c } else { ' ' });
            uncommented.push(if is_code || kind == Kind::Literal { *c } else { ' ' });
        }
        at = end;
    }
    (uncommented, code)
}

/// The kind and the end of the token at `at`.
fn span(chars: &[char], at: usize) -> (Kind, usize) {
    let next = |offset: usize| chars.get(at + offset).copied().unwrap_or('\0');
    let find = |from: usize, end: &[char]| {
        let offset = chars[from.min(chars.len())..].windows(end.len()).position(|window| window == end);
        offset.map_or(chars.len(), |offset| from + offset + end.len())
    };
    let follows_name = at > 0 && (chars[at - 1].is_alphanumeric() || chars[at - 1] == '_');
    let raw = usize::from(next(0) == 'b') + 1;
    match next(0) {
        '/' if next(1) == '/' => (Kind::Comment, find(at, &['\n']).max(at + 1)),
        '/' if next(1) == '*' => (Kind::Comment, find(at + 2, &['*', '/'])),
        'r' | 'b' if !follows_name && next(raw - 1) == 'r' && matches!(next(raw), '"' | '#') => {
            let hashes = chars[at + raw..].iter().take_while(|c| **c == '#').count();
            if next(raw + hashes) != '"' {
                return (Kind::Code, at + 1);
            }
            let end: Vec<char> = std::iter::once('"').chain(std::iter::repeat_n('#', hashes)).collect();
            (Kind::Literal, find(at + raw + hashes + 1, &end))
        }
        '"' => (Kind::Literal, quoted(chars, at, '"')),
        '\'' if next(1) == '\\' || next(2) == '\'' => (Kind::Literal, quoted(chars, at, '\'')),
        _ => (Kind::Code, at + 1),
    }
}

/// The end of a literal that begins with `quote` at `at` and may have escapes.
fn quoted(chars: &[char], at: usize, quote: char) -> usize {
    let mut end = at + 1;
    while end < chars.len() && chars[end] != quote {
        end += if chars[end] == '\\' { 2 } else { 1 };
    }
    (end + 1).min(chars.len())
}

#[test]
fn lexer_separates_comments_and_literals() {
    let text = "a // b\nc /* d\n */ e \"f \\\" g\" 'h' '\\'' &'i j r#\"k \" l\"# br\"m\" n\n";
    let (uncommented, code) = blanked(text);
    assert!(uncommented.contains("f \\\" g") && !uncommented.contains("// b"));
    let names: Vec<&str> = identifiers(&code).map(|(_, name)| name).collect();
    assert_eq!(names, ["a", "c", "e", "i", "j", "r", "b", "n"]);
    assert_eq!(code.lines().count(), text.lines().count());
}

#[test]
fn lexer_identifies_test_code() {
    let text = "//! A.\nfn a() {}\n#[cfg(test)]\nmod tests {\n    fn b() {}\n}\n#[cfg(not(test))]\nfn c() {}\n#[cfg(test)]\nmod d;\n";
    let source = Source::new("memstore/src/e.rs", text);
    let tests: Vec<usize> = (1..=10).filter(|line| source.is_test(*line)).collect();
    assert_eq!(tests, [3, 4, 5, 6, 9, 10]);
    assert_eq!(source.test_modules(), ["memstore/src/e/d"]);
    let elsewhere = "//! A.\n#[cfg(test)]\n#[path = \"f_tests.rs\"]\nmod tests;\n";
    assert_eq!(Source::new("memstore/src/f.rs", elsewhere).test_modules(), ["memstore/src/f_tests"]);
    assert_eq!(source.functions(), [("a".into(), 2, 1), ("b".into(), 5, 1), ("c".into(), 8, 1)]);
}

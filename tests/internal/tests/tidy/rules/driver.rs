//! The driver decides nothing by the order of terms, and gives each store one caller.

use crate::check::{Findings, check};
use crate::source::Source;
use crate::tokens::Role;

/// The calls with which recovery may write the log or change the state machine, and why.
const RECOVERY: &[(&str, &str, &str)] = &[
    (RECOVER, "applied_state", "it reads the state machine's applied index"),
    (RECOVER, "current_snapshot", "it checks for a snapshot that the state machine could start from"),
    (RECOVER, "install_snapshot", "a volatile state machine starts from its own snapshot"),
    (RECOVER, "truncate", "a log that contradicts an installed snapshot is truncated before the node runs"),
    (RECOVER, "purge", "a log that ends before an installed snapshot is reset before the node runs"),
    (RECOVER, "save_hard_state", "a new store saves its id before any peer learns it"),
    (REPAIR, "save_hard_state", "a store of a new cluster gets its id, and no node runs on it"),
    (REPAIR, "append", "a new cluster begins with a membership, and no node runs"),
    (REPAIR, "applied_state", "a backup is restored into empty stores only"),
    (REPAIR, "build_snapshot", "a new log begins after a snapshot of the state, and no node runs"),
    (REPAIR, "install_snapshot", "a backup is restored, and no node runs"),
    (REPAIR, "make_durable", "a state that is stored once is flushed before its snapshot, and no node runs"),
    (START, "sessions", "the applier begins with the stored sessions"),
    (START, "make_durable", "the first flush begins before the applier exists"),
    (REPLAY, "save_hard_state", "a survivor's term must cover a witness's entries, and no node runs"),
    (REPLAY, "truncate", "a witness's entries replace conflicting ones, and no node runs"),
    (REPLAY, "append", "a witness's entries continue a survivor's log, and no node runs"),
    (IMPORT, "apply", "an import gives existing data its first entry, before any node runs"),
    (IMPORT, "applied_state", "a replica reports its last entry, and no node runs"),
    (IMPORT, "state_digest", "a replica reports its digest, and no node runs"),
    (IMPORT, "current_snapshot", "no later snapshot may replace the imported state"),
    (IMPORT, "save_hard_state", "a replica's new log gets its store and cluster ids, and no node runs"),
    (IMPORT, "purge", "a replica's new log begins after its state, and no node runs"),
    (IMPORT, "append", "a replica's new log begins with a membership, and no node runs"),
];
const IMPORT: &str = "openconsensus/src/driver/recovery/import.rs";
const START: &str = "openconsensus/src/driver/start.rs";
const REPLAY: &str = "openconsensus/src/driver/recovery/replay.rs";
const RECOVER: &str = "openconsensus/src/driver/recovery/recover.rs";
const REPAIR: &str = "openconsensus/src/driver/recovery/repair.rs";

/// Without types, this recognizes a term by its name.
pub(super) fn compares_no_terms(source: &Source, found: &mut Findings) {
    if !source.is_under("openconsensus/src/driver") {
        return;
    }
    let is_term =
        |name: &&String| name.to_lowercase().split('_').any(|part| part == "term" || part == "terms");
    for (line, names) in source.syntax.orderings.iter().filter(|(line, _)| !source.is_test(*line)) {
        if let Some(name) = names.iter().find(is_term) {
            found.add(*line, format!("orders by `{name}`; only the engine decides what is stale"));
        }
    }
}

pub(super) fn has_one_log_writer(source: &Source, found: &mut Findings) {
    only_owner_calls(
        source,
        "driver/stores/log.rs",
        &["save_hard_state", "append", "truncate", "purge"],
        found,
    );
}

pub(super) fn has_one_applier(source: &Source, found: &mut Findings) {
    let methods = &[
        "apply",
        "applied_state",
        "build_snapshot",
        "current_snapshot",
        "install_snapshot",
        "make_durable",
        "remove_snapshot",
        "sessions",
        "state_digest",
    ];
    only_owner_calls(source, "driver/stores/applier.rs", methods, found);
}

/// Reports calls of `methods` in the layers that run a node, except in `owner` and those that [`RECOVERY`]
/// allows.
fn only_owner_calls(source: &Source, owner: &str, methods: &[&str], found: &mut Findings) {
    const LAYERS: &[&str] = &["openconsensus/src/driver", "openconsensus/src/raft", "openconsensus/src/host"];
    if !LAYERS.iter().any(|layer| source.is_under(layer)) || source.path.ends_with(owner) {
        return;
    }
    for mention in source.mentions_outside_tests().filter(|mention| methods.contains(&mention.name())) {
        // `Vec::append` takes its argument by `&mut`.
        let is_call = mention.role == Role::Method { lends: false }
            || matches!(&mention.path[..], [.., owner, _] if owner.starts_with(char::is_uppercase));
        let in_recovery =
            RECOVERY.iter().any(|(path, call, _)| source.path == *path && *call == mention.name());
        if is_call && !in_recovery {
            found.add(mention.line, format!("only {owner} may call `{}`", mention.name()));
        }
    }
}

#[test]
fn the_driver_compares_no_terms() {
    check(
        compares_no_terms,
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
            ("openconsensus/src/engine/protocol/log.rs", "//! Log.\nfn f() { if a.term < b.term {} }\n"),
        ],
    );
}

#[test]
fn only_the_log_writer_writes_the_log() {
    check(
        has_one_log_writer,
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
    check(
        has_one_applier,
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

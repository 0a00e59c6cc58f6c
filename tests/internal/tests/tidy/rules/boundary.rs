//! The boundary between the engine's protocol and its optional features, where the compiler cannot enforce
//! it.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::check::{Findings, check};
use crate::imports::{definition, is_within};
use crate::source::{Source, file, sources};
use crate::syntax::Mutator;

const ENGINE: &str = "openconsensus/src/engine";
const PROTOCOL: &str = "openconsensus/src/engine/protocol";
/// The parts that drivers share. They lie above the engine, so neither the protocol nor a feature can use
/// them.
const DRIVING: &str = "openconsensus/src/engine/driving";

/// The names in the table of ARCHITECTURE.md.
static LISTED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let rows = file("ARCHITECTURE.md").markdown.first_column("a feature may use");
    rows.into_iter().flat_map(|row| row.split(", ")).collect()
});

fn is_feature(source: &Source) -> bool {
    source.is_under(ENGINE) && !source.is_under(PROTOCOL) && !source.is_under(DRIVING)
}

/// The fields of `Engine`, and the mutating methods of any type, that a file of the protocol makes visible in
/// exactly `scope`. Only such a method could lend another type mutably, so their fields need no list.
fn mutators<'a>(source: &'a Source, scope: &'a str) -> impl Iterator<Item = &'a Mutator> {
    source.syntax.mutators.iter().filter(move |it| {
        (it.owner == "Engine" || !it.is_field)
            && source.is_under(PROTOCOL)
            && definition(source, it.line, &it.scope) == scope
    })
}

fn names_visible_in(scope: &'static str) -> BTreeSet<&'static str> {
    sources().values().flat_map(|source| mutators(source, scope)).map(|it| it.name.as_str()).collect()
}

/// The compiler lets a feature use whatever the protocol makes visible, to it or to a driver.
pub(super) fn is_as_listed(source: &Source, found: &mut Findings) {
    static FOR_DRIVERS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| names_visible_in("crate"));
    for Mutator { line, name, .. } in mutators(source, "crate::engine") {
        if !LISTED.contains(name.as_str()) {
            found.add(
                *line,
                format!("optional features can use `{name}`; say in ARCHITECTURE.md why that is safe"),
            );
        }
    }
    if !source.is_under(ENGINE) {
        return;
    }
    for mention in source.mentions_outside_tests() {
        if let Some(cell) = mention.find(&["Cell", "RefCell", "OnceCell", "OnceLock"]) {
            found.add(mention.line, format!("a `{cell}` could be changed through a shared reference"));
        }
        if is_feature(source) && FOR_DRIVERS.contains(mention.name()) {
            found
                .add(mention.line, format!("`{}` is for drivers, not for optional features", mention.name()));
        }
    }
}

/// Messages and replies are public, so any code can build them. A feature can send only a `Notice`, but any
/// reply.
pub(super) fn features_build_no_evidence(source: &Source, found: &mut Findings) {
    const MESSAGES: &[&str] = &["Body", "Quiesce", "Reply", "WriteResult"];
    const HARMLESS: &[&str] = &[
        "Reply::SchemaUnsupported",
        "Reply::TransferFailed",
        "Reply::Transferred",
        "WriteResult::Busy",
        "WriteResult::NotLeader",
    ];
    if !is_feature(source) {
        return;
    }
    let globs = source.tokens.mentions.iter().filter(|it| it.name() == "*").map(|it| (it.line, &it.path));
    let values = source.syntax.values.iter().map(|(line, path)| (*line, path));
    for (line, path) in values.chain(globs).filter(|(line, _)| !source.is_test(*line)) {
        let path = definition(source, line, path);
        let Some(start) = path.find(char::is_uppercase) else { continue };
        let variant = &path[start..];
        if MESSAGES.iter().any(|name| is_within(variant, name)) && !HARMLESS.contains(&variant) {
            found.add(line, format!("only the protocol may build `{variant}`"));
        }
    }
}

#[test]
fn features_change_the_engine_only_in_the_listed_ways() {
    let path = "openconsensus/src/engine/protocol/read/lease.rs";
    check(
        is_as_listed,
        &[
            (path, "impl Engine { pub(in crate::engine) fn renew(&mut self) {} }"),
            (path, "impl PeerPresence { pub(in crate::engine) fn renew(&mut self) {} }"),
        ],
        &[
            (path, "impl Engine { pub(in crate::engine) fn is_valid(&self) {} }"),
            (path, "impl Engine { pub(in crate::engine::protocol) fn renew(&mut self) {} }"),
            (path, "impl Engine { pub(super) fn renew(&mut self) {} }"),
        ],
    );
    assert_eq!(*LISTED, names_visible_in("crate::engine"));
}

#[test]
fn only_the_protocol_builds_votes_acknowledgements_and_heartbeats() {
    let path = "openconsensus/src/engine/features/quiesce.rs";
    let vote = "fn f() { send(Body::VoteResponse { kind, campaign, granted: true }) }";
    check(
        features_build_no_evidence,
        &[(path, vote)],
        &[
            ("openconsensus/src/engine/protocol/election.rs", vote),
            (path, "fn f() { reply(Reply::Transferred(id)) }"),
            (path, "fn f() { if let Body::TimeoutNow = body { matches!(a, Body::Commit { .. }) } }"),
        ],
    );
}

//! Checks the guide's tables of spans and events against the source, and against what running nodes emit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{Config, Tuning};
use openconsensus_tests::{Cluster, ClusterOptions, LinkFaults, eventually};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::{other_than, write_bulk};

const TABLE: &str = include_str!("../../../../openconsensus/guide/names.md");

/// One row of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Name {
    levels: BTreeSet<String>,
    /// Fields that are always present.
    fields: BTreeSet<String>,
    /// Fields that may be absent.
    optional: BTreeSet<String>,
}

impl Name {
    fn has(&self, field: &str) -> bool {
        self.fields.contains(field) || self.optional.contains(field)
    }
}

/// The rows of the table whose first column has the heading `head`.
fn table(head: &str) -> BTreeMap<String, Name> {
    let rows = TABLE.lines().skip_while(|line| !line.starts_with(&format!("| {head} |"))).skip(2);
    let rows = rows.take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let levels = cells[2].split(" or ").map(str::to_owned).collect();
        let mut name = Name { levels, ..Name::default() };
        for field in cells[3].split(", ") {
            let set = if field.starts_with('(') { &mut name.optional } else { &mut name.fields };
            set.insert(field.trim_matches(['(', ')', '`']).to_owned());
        }
        (cells[1].trim_matches('`').to_owned(), name)
    })
    .collect()
}

// ---- in the source -----------------------------------------------------------------------------------------------

/// The name, level and fields of each `tracing` macro call in `text`. A call without a name is listed under
/// its first argument.
fn names_in(text: &str, suffix: &str) -> Vec<(String, Name)> {
    let mut found = Vec::new();
    for level in ["error", "warn", "info", "debug", "trace"] {
        let opening = format!("tracing::{level}{suffix}!(");
        for (at, _) in text.match_indices(&opening) {
            let mut arguments = arguments(&text[at + opening.len()..]);
            arguments.retain(|argument| !argument.starts_with("target:"));
            let mut name = arguments.first().map_or("", String::as_str).to_owned();
            let mut fields = BTreeSet::new();
            for (index, argument) in arguments.iter().enumerate() {
                if let Some(given) = argument.strip_prefix("name:") {
                    name = given.trim().trim_matches('"').to_owned();
                } else if index == 0 && argument.starts_with('"') && suffix == "_span" {
                    name = argument.trim_matches('"').to_owned();
                } else if argument.starts_with('"') {
                    break;
                } else {
                    let field = argument.split('=').next().unwrap_or_default().trim();
                    fields.insert(field.trim_start_matches(['%', '?']).to_owned());
                }
            }
            let levels = BTreeSet::from([level.to_owned()]);
            found.push((name, Name { levels, fields, optional: BTreeSet::new() }));
        }
    }
    found
}

/// Splits the arguments of a call. `text` starts after the opening parenthesis.
fn arguments(text: &str) -> Vec<String> {
    let (mut depth, mut is_text, mut all) = (0, false, vec![String::new()]);
    for c in text.chars() {
        match c {
            '"' => is_text = !is_text,
            '(' | '[' | '{' if !is_text => depth += 1,
            ')' | ']' | '}' if !is_text && depth == 0 => break,
            ')' | ']' | '}' if !is_text => depth -= 1,
            ',' if !is_text && depth == 0 => {
                all.push(String::new());
                continue;
            }
            _ => {}
        }
        all.last_mut().expect("never empty").push(c);
    }
    all.into_iter()
        .map(|argument| argument.trim().to_owned())
        .filter(|argument| !argument.is_empty())
        .collect()
}

/// `text` without its test module.
fn without_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// The source of each module of the core, by its path.
fn core_modules() -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    add_modules(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../openconsensus/src"),
        "openconsensus",
        &mut modules,
    );
    modules
}

fn add_modules(dir: &Path, parent: &str, modules: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy();
        if name == "tests" {
            continue;
        }
        let module = format!("{parent}::{name}");
        if path.is_dir() {
            add_modules(&path, &module, modules);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            modules.insert(module, without_tests(&fs::read_to_string(&path).unwrap()).to_owned());
        }
    }
}

/// Merges the calls that share a name. A field that some call omits is optional.
fn merged(found: Vec<(String, Name)>) -> BTreeMap<String, Name> {
    let mut merged: BTreeMap<String, Name> = BTreeMap::new();
    for (name, call) in found {
        let Some(known) = merged.get_mut(&name) else {
            merged.insert(name, call);
            continue;
        };
        known.levels.extend(call.levels);
        let all: BTreeSet<_> = known.fields.union(&call.fields).cloned().collect();
        known.fields = known.fields.intersection(&call.fields).cloned().collect();
        known.optional.extend(all.difference(&known.fields).cloned());
    }
    merged
}

#[test]
fn guide_matches_spans_and_events_in_source() {
    let modules = core_modules();
    let events = merged(modules.values().flat_map(|text| names_in(text, "")).collect());
    let listed = table("event");
    for name in events.keys().chain(listed.keys()) {
        assert_eq!(events.get(name), listed.get(name), "event {name}: in the source, and in guide/names.md");
    }
    let spans = merged(modules.values().flat_map(|text| names_in(text, "_span")).collect());
    let listed = table("span");
    for name in spans.keys().chain(listed.keys()) {
        let (Some(span), Some(listed)) = (spans.get(name), listed.get(name)) else {
            panic!("span {name} is in the source or in guide/names.md, but not in both");
        };
        assert_eq!(span.levels, listed.levels, "span {name}");
        let all: BTreeSet<_> = listed.fields.union(&listed.optional).cloned().collect();
        assert_eq!(span.fields, all, "fields of span {name}: in the source, and in guide/names.md");
    }
}

#[test]
fn parses_tracing_macro_calls() {
    let text = r#"
        tracing::warn!(name: "a.b", target: TARGET, %node, from = %x.f(1, "c, d"), ?entries, "said");
        tracing::info!("unnamed");
        let span = tracing::info_span!(target: TARGET, "c.d", node = %id, outcome = Empty);
    "#;
    let row = |level: &str, fields: &[&str]| Name {
        levels: BTreeSet::from([level.to_owned()]),
        fields: fields.iter().map(|field| (*field).to_owned()).collect(),
        optional: BTreeSet::new(),
    };
    let events = names_in(text, "");
    assert_eq!(events[0], ("a.b".to_owned(), row("warn", &["node", "from", "entries"])));
    assert_eq!(events[1], ("\"unnamed\"".to_owned(), row("info", &[])));
    assert_eq!(names_in(text, "_span"), [("c.d".to_owned(), row("info", &["node", "outcome"]))]);
}

// ---- in a cluster ------------------------------------------------------------------------------------------------

/// A span or event that a node emitted.
#[derive(Clone, Debug, Default)]
struct Traced {
    name: String,
    level: String,
    values: BTreeMap<String, String>,
    /// The node id of the enclosing `raft.node` span.
    inside: Option<String>,
}

#[derive(Default)]
struct Collected {
    /// A span's id is its index here, plus one.
    spans: Vec<Traced>,
    events: Vec<Traced>,
    entered: Vec<usize>,
}

/// Records everything that the core traces on this thread.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Collected>>);

impl Visit for Traced {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.values.insert(field.name().to_owned(), format!("{value:?}").trim_matches('"').to_owned());
    }
}

impl Collected {
    fn traced(&self, metadata: &Metadata<'_>) -> Traced {
        let mut nodes =
            self.entered.iter().map(|index| &self.spans[*index]).filter(|span| span.name == "raft.node");
        Traced {
            name: metadata.name().to_owned(),
            level: metadata.level().to_string().to_lowercase(),
            values: BTreeMap::new(),
            inside: nodes.next_back().map(|span| span.values["node"].clone()),
        }
    }
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        (target == "openconsensus" || target.starts_with("openconsensus::"))
            && *metadata.level() <= Level::TRACE
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        let mut collected = self.0.lock().unwrap();
        let mut span = collected.traced(attributes.metadata());
        attributes.record(&mut span);
        collected.spans.push(span);
        Id::from_u64(collected.spans.len() as u64)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        values.record(&mut self.0.lock().unwrap().spans[span.into_u64() as usize - 1]);
    }

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut collected = self.0.lock().unwrap();
        let mut traced = collected.traced(event.metadata());
        event.record(&mut traced);
        traced.values.remove("message");
        collected.events.push(traced);
    }

    fn enter(&self, span: &Id) {
        self.0.lock().unwrap().entered.push(span.into_u64() as usize - 1);
    }

    fn exit(&self, span: &Id) {
        let mut collected = self.0.lock().unwrap();
        let left = collected.entered.pop();
        assert_eq!(left, Some(span.into_u64() as usize - 1), "spans must exit in reverse order of entry");
    }
}

/// How often the nodes on this thread emit the event `name` during `work`.
pub(crate) async fn count_events(name: &str, work: impl Future) -> usize {
    let (collector, _second) = (Collector::default(), tracing::Dispatch::new(Collector::default()));
    let _guard = tracing::subscriber::set_default(collector.clone());
    work.await;
    collector.0.lock().unwrap().events.iter().filter(|event| event.name == name).count()
}

/// Runs an election, a snapshot transfer, a membership change, a leadership transfer and a shutdown.
async fn exercise_cluster() {
    let config = Config {
        snapshot_after_entries: None,
        log_keep_entries: 0,
        tuning: Tuning { log_hold_entries_max: 0, ..ClusterOptions::config().tuning },
        ..ClusterOptions::config()
    };
    let cluster = Cluster::of_voters(3, ClusterOptions { config, ..ClusterOptions::default() }).await;
    let leader = cluster.leader().await;
    let lagging = other_than(&cluster, leader);
    cluster.stop(lagging).await;
    write_bulk(&cluster, leader, "k", 100).await;
    let leader = cluster.leader().await;
    let meta = cluster.raft(leader).snapshot().await.unwrap();
    eventually("the log to be purged", || {
        let metrics = cluster.metrics(leader);
        if metrics.purged == meta.last { Ok(()) } else { Err(metrics) }
    })
    .await;
    cluster.start(lagging).await;
    cluster.wait_equal(&[1, 2, 3]).await;
    cluster.start(4).await;
    let leader = cluster.leader().await;
    cluster.raft(leader).add_learner(4, Cluster::address(4), None).await.unwrap();
    let next = cluster.raft(leader).transfer_leadership(None).await.unwrap();
    let to_non_member = cluster.raft(next).transfer_leadership(Some(9)).await;
    to_non_member.unwrap_err();
    for id in cluster.running() {
        cluster.stop(id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_warn_if_the_round_trip_outlasts_their_elections() {
    let (collector, _second) = (Collector::default(), tracing::Dispatch::new(Collector::default()));
    let _guard = tracing::subscriber::set_default(collector.clone());
    let warnings =
        || collector.0.lock().unwrap().events.iter().filter(|it| it.name == "raft.vote_late").count();
    let cluster = Cluster::of_voters(3, ClusterOptions::default()).await;
    cluster.stop(cluster.leader().await).await;
    let leader = cluster.leader().await;
    assert_eq!(warnings(), 0);
    let one_way = Duration::from_millis(2 * ClusterOptions::config().election_timeout_ms);
    cluster.network().set_faults(LinkFaults { delay: one_way..one_way, ..LinkFaults::default() });
    cluster.stop(leader).await;
    cluster.start(leader).await;
    assert!(cluster.raft(leader).wait(100 * one_way).leader().await.is_err());
    assert_eq!(warnings(), 2, "one for each running node");
}

#[tokio::test(start_paused = true)]
async fn emitted_spans_and_events_match_guide() {
    let collector = Collector::default();
    // With only one dispatcher, `tracing` caches the interest of the first thread that reaches a callsite.
    // Another test's thread, which has no subscriber, would disable the callsite for this one too.
    let _second = tracing::Dispatch::new(Collector::default());
    let guard = tracing::subscriber::set_default(collector.clone());
    exercise_cluster().await;
    drop(guard);
    let collected = collector.0.lock().unwrap();
    for (kind, traced) in [("span", &collected.spans), ("event", &collected.events)] {
        let listed = table(kind);
        for one in traced {
            let row = listed.get(&one.name).unwrap_or_else(|| panic!("{kind} {one:?} is not in the guide"));
            assert!(row.levels.contains(&one.level), "{kind} {one:?} has an undocumented level: {row:?}");
            assert!(
                one.values.keys().all(|field| row.has(field)),
                "{kind} {one:?} has undocumented fields: {row:?}"
            );
            let has_all = row.fields.iter().all(|field| one.values.contains_key(field));
            assert!(has_all, "{kind} {one:?} lacks a field: {row:?}");
            if let (Some(node), Some(inside)) = (one.values.get("node"), &one.inside) {
                assert_eq!(node, inside, "{kind} {one:?} is inside another node's span");
            }
        }
    }
    let names = |traced: &[Traced]| traced.iter().map(|one| one.name.clone()).collect::<BTreeSet<_>>();
    let listed: BTreeSet<_> = table("span").into_keys().collect();
    assert_eq!(names(&collected.spans), listed, "every documented span must be opened");
    for expected in [
        "raft.started",
        "raft.role",
        "raft.leader",
        "raft.membership",
        "raft.standing",
        "raft.snapshot.built",
        "raft.snapshot.send",
        "raft.snapshot.sent",
        "raft.snapshot.install",
        "raft.snapshot.installed",
        "raft.stopped",
    ] {
        assert!(names(&collected.events).contains(expected), "no node emitted {expected}");
    }
    let inside: Vec<_> = collected.spans.iter().filter(|span| span.name != "raft.node").collect();
    assert!(inside.iter().all(|span| span.inside.is_some()), "a span outside of its node: {inside:?}");
    let outcomes = |name: &str| {
        let spans = collected.spans.iter().filter(|span| span.name == name);
        spans.filter_map(|span| span.values.get("outcome").cloned()).collect::<BTreeSet<_>>()
    };
    assert!(outcomes("raft.election").contains("won"));
    assert_eq!(outcomes("raft.membership.change"), BTreeSet::from(["done".to_owned()]));
    assert_eq!(outcomes("raft.transfer"), BTreeSet::from(["done".to_owned(), "failed".to_owned()]));
}

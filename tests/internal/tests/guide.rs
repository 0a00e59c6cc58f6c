//! Checks the guide's chapter list and tutorial. Its examples run as doctests of this crate.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn chapter(name: &str) -> String {
    read(&format!("openconsensus/guide/{name}.md"))
}

/// Lists the files under a directory, recursively.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn every_chapter_is_in_summary_rustdoc_and_doctests() {
    let list = chapter("SUMMARY");
    let listed =
        list.lines().filter_map(|line| line.strip_prefix("- [")?.split_once("](")?.1.split_once(".md)"));
    let listed: Vec<&str> = listed.map(|(name, _)| name).collect();
    let mut files: Vec<String> = files(&root().join("openconsensus/guide"))
        .iter()
        .filter_map(|path| Some(path.file_name()?.to_str()?.strip_suffix(".md")?.to_owned()))
        .filter(|name| name != "SUMMARY")
        .collect();
    files.sort();
    let mut sorted = listed.clone();
    sorted.sort();
    assert_eq!(sorted, files, "openconsensus/guide/SUMMARY.md does not match the chapter files");
    for file in ["openconsensus/src/guide.rs", "tests/internal/src/guide.rs"] {
        let source = read(file);
        let (_, included) = source.split_once("\nchapters! {\n").expect("the file invokes `chapters!`");
        let included: Vec<&str> = included.trim_end_matches("}\n").split_whitespace().collect();
        assert_eq!(included, listed, "{file}");
    }
}

#[test]
fn every_listing_is_a_doctest() {
    let source = read("tests/internal/src/guide.rs");
    let (_, listed) = source.split_once("\nlistings! {").expect("the file invokes `listings!`");
    let listed = listed.split_whitespace().take_while(|name| *name != "}");
    let listed: BTreeSet<_> = listed.map(|name| root().join(format!("tests/listings/{name}.rs"))).collect();
    assert_eq!(listed, files(&root().join("tests/listings")).into_iter().collect());
}

/// The service crate's doc test compiles the program.
#[test]
fn the_first_service_is_the_program_of_the_service_readme() {
    let readme = read("service/README.md");
    let block = readme.split("```").find(|block| block.starts_with("rust")).expect("a program");
    let (_, program) = block.split_once('\n').unwrap();
    assert!(read("service/guide/first_service.md").contains(&format!("```rust,ignore\n{program}```")));
}

#[test]
fn the_chapter_on_raft_rs_covers_its_calls_and_names_only_items_that_exist() {
    let chapter = chapter("raft_rs");
    let rows: String = chapter.lines().filter(|line| line.starts_with('|')).collect();
    let raw_node = "tick campaign propose ping propose_conf_change apply_conf_change step on_entries_fetched ready has_ready \
                    on_persist_ready advance advance_append advance_append_async advance_apply advance_apply_to status set_priority \
                    report_unreachable report_snapshot request_snapshot transfer_leader read_index skip_bcast_commit set_batch_append";
    let etcd_node = "Tick Campaign Propose ProposeConfChange Step Ready Advance ApplyConfChange TransferLeadership ForgetLeader \
                     ReadIndex Status ReportUnreachable ReportSnapshot Stop";
    for call in [raw_node, etcd_node].into_iter().flat_map(str::split_whitespace) {
        assert!(rows.contains(&format!("`{call}`")), "no table has `{call}`");
    }
    let places = [
        ("ApplyBatch", "storage/batch.rs"),
        ("Config", "config.rs"),
        ("Effects", "engine/effects.rs"),
        ("Engine", "engine"),
        ("Input", "engine/input.rs"),
        ("Raft", "raft"),
        ("Raft", "raft.rs"),
        ("RaftNetwork", "network.rs"),
        ("Recovery", "engine/driving/recovery.rs"),
        ("Requests", "engine/driving/requests.rs"),
        ("Tuning", "config.rs"),
        ("TypeConfig", "types/type_config.rs"),
    ];
    let prose: String = chapter.split("```").step_by(2).collect();
    let items = prose.split('`').skip(1).step_by(2).filter_map(|span| span.split_once("::"));
    for (owner, name) in items.filter(|(owner, _)| !["RawNode", "Storage", "engine"].contains(owner)) {
        let paths =
            places.iter().filter(|it| it.0 == owner).map(|it| root().join("openconsensus/src").join(it.1));
        let paths = paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
        let source: String = paths.map(|path| fs::read_to_string(path).unwrap()).collect();
        let declares = |line: &str| {
            let line = line.trim_start().trim_start_matches("pub ").trim_start_matches("async ");
            line.trim_start_matches("fn ")
                .strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(['(', '<', ':', ',', ' ']))
        };
        assert!(source.lines().any(declares), "there is no `{owner}::{name}`");
    }
}

/// A reader builds `examples/sqlite` from the tutorial alone.
#[test]
fn the_tutorial_has_every_file_dependency_and_feature_of_its_example() {
    let tutorial = ["own_state_machine", "own_log", "existing_data"].map(chapter).concat();
    // A reader needs neither the further tests nor the conversion of old data.
    let further = ["/processes.rs", "/snapshots.rs", "/upgrade.rs"];
    for file in files(&root().join("examples/sqlite")) {
        let path = file.strip_prefix(root()).unwrap().to_str().unwrap();
        let name = path.trim_start_matches("examples/sqlite/");
        let is_listed = tutorial.contains(&format!("<!-- listing: {path} -->"))
            || tutorial.contains(&format!("Copy [`{name}`](../../{path}) as it is"));
        assert!(
            is_listed || !path.ends_with(".rs") || further.iter().any(|name| path.ends_with(name)),
            "{path}"
        );
    }
    let manifest = read("examples/sqlite/Cargo.toml");
    let tables = manifest.split("dependencies]\n").skip(1);
    let dependencies: Vec<_> =
        tables.flat_map(|table| table.lines().take_while(|line| !line.is_empty())).collect();
    assert!(10 < dependencies.len(), "{dependencies:?}");
    // Only those further tests need these.
    let is_further = |line: &str| line.starts_with("openconsensus-harness") || line.starts_with("tempfile");
    for dependency in dependencies.iter().filter(|line| !is_further(line)) {
        let name = dependency.split(['.', ' ']).next().unwrap();
        let shown = tutorial.lines().find(|line| line.starts_with(&format!("{name} = ")));
        let shown = shown.unwrap_or_else(|| panic!("the tutorial lacks the dependency {name}"));
        let features = dependency.split_once("features = [").map_or("", |(_, features)| features);
        assert!(shown.contains(features), "the tutorial has `{shown}`, and the example `{dependency}`");
    }
}

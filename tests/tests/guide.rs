//! Checks the guide's chapter list and reference tables. Its examples run as doctests of this crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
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

/// The concatenated source of the `error` module and its submodules.
fn errors() -> String {
    let paths = files(&root().join("openconsensus/src/error")).into_iter();
    let texts = paths.map(|path| fs::read_to_string(path).unwrap());
    texts.fold(read("openconsensus/src/error.rs"), |all, text| all + "\n" + &text)
}

/// The variant names of a public enum.
fn variants(source: &str, name: &str) -> BTreeSet<String> {
    let (_, body) = source.split_once(&format!("\npub enum {name}")).expect("the enum exists");
    let (body, _) = body.split_once("\n}").expect("the enum ends");
    let lines = body.lines().filter_map(|line| line.strip_prefix("    "));
    let lines = lines.filter(|line| line.starts_with(char::is_uppercase));
    lines.map(|line| line.chars().take_while(|c| c.is_alphanumeric()).collect()).collect()
}

/// Parses the table rows whose first cell is a code span. Maps that span to the remaining cells.
fn rows(text: &str) -> BTreeMap<String, Vec<String>> {
    let mut rows = BTreeMap::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("| `")) {
        let (name, rest) = line.split_once('`').expect("the code span is closed");
        let cells = rest.split(" | ").skip(1).map(|cell| cell.trim_end_matches(" |").trim().to_owned());
        rows.insert(name.to_owned(), cells.collect());
    }
    rows
}

/// The text between `heading` and the next heading.
fn section<'a>(text: &'a str, heading: &str) -> &'a str {
    let (_, rest) =
        text.split_once(&format!("{heading}\n")).unwrap_or_else(|| panic!("no heading `{heading}`"));
    rest.split("\n#").next().unwrap()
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
    for file in ["openconsensus/src/guide.rs", "tests/src/guide.rs"] {
        let source = read(file);
        let (_, included) = source.split_once("\nchapters! {\n").expect("the file invokes `chapters!`");
        let included: Vec<&str> = included.trim_end_matches("}\n").split_whitespace().collect();
        assert_eq!(included, listed, "{file}");
    }
}

#[test]
fn every_listing_is_a_doctest() {
    let source = read("tests/src/guide.rs");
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
    assert!(chapter("first_service").contains(&format!("```rust,ignore\n{program}```")));
}

/// A reader builds `examples/sqlite` from the tutorial alone.
#[test]
fn the_tutorial_has_every_file_dependency_and_feature_of_its_example() {
    let tutorial = ["own_state_machine", "own_log", "own_transport", "existing_data"].map(chapter).concat();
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

#[test]
fn error_tables_match_error_variants() {
    let (errors, guide) = (errors(), chapter("errors"));
    let network = read("openconsensus/src/network.rs");
    let enums = errors.lines().filter_map(|line| line.strip_prefix("pub enum "));
    let names: Vec<String> =
        enums.map(|rest| rest.chars().take_while(|c| c.is_alphanumeric()).collect()).collect();
    assert!(9 < names.len(), "{names:?}");
    for name in names.iter().map(|name| &**name).chain(["NetworkError"]) {
        let source = if name == "NetworkError" { &network } else { &errors };
        let heading = format!("## {name}");
        let rows: BTreeSet<String> = rows(section(&guide, &heading)).into_keys().collect();
        assert_eq!(rows, variants(source, name), "errors.md, {heading}");
    }
}

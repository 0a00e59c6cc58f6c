//! The commands and programs that documents show are those that the checks run.

use crate::check::{Findings, check};
use crate::source::{Source, file, sources};

const README_COMMANDS: &[&str] = &["cargo run --release -p kv -- demo", "cargo test --workspace"];

/// A source file as a document shows it: without its opening comment and its declarations of modules.
fn listing(source: &Source) -> String {
    const HEAD: &[&str] = &["//!", "mod ", "pub mod ", "#[path"];
    let is_head = |line: &&str| line.is_empty() || HEAD.iter().any(|start| line.starts_with(start));
    source.text.lines().skip_while(is_head).map(|line| format!("{line}\n")).collect()
}

#[test]
fn the_readme_has_two_commands() {
    fn rule(source: &Source, found: &mut Findings) {
        if source.path == "README.md" {
            let blocks = source.markdown.code("sh");
            let commands: Vec<&str> = blocks
                .iter()
                .flat_map(|block| block.lines())
                .filter(|line| line.starts_with("cargo "))
                .collect();
            if commands != README_COMMANDS {
                found.add(1, format!("the commands to run are {commands:?}, not {README_COMMANDS:?}"));
            }
        }
        if source.path == ".ci/run" && !source.text.lines().any(|line| line.contains(README_COMMANDS[1])) {
            found.add(1, format!("does not run `{}` as the README says it", README_COMMANDS[1]));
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
    let example = file("examples/counter/src/bin/map.rs");
    assert!(
        file("README.md").markdown.code("rust") == [listing(example)],
        "the program in README.md differs from examples/counter/src/bin/map.rs: copy it again"
    );
    let lines = example.text.lines().count();
    assert!(lines <= 50, "the README's program has {lines} lines, at most 50");
}

/// No doc test compiles a block that is marked `<!-- listing: PATH -->`, so it must equal that file.
#[test]
fn listings_equal_their_files() {
    fn rule(source: &Source, found: &mut Findings) {
        for (line, html) in &source.markdown.html {
            let Some(path) = html.strip_prefix("<!-- listing: ").and_then(|rest| rest.strip_suffix(" -->"))
            else {
                continue;
            };
            let block = source.markdown.blocks.iter().find(|block| block.line == line + 1);
            if block.zip(sources().get(path)).is_none_or(|(block, file)| block.code != listing(file)) {
                found.add(*line, format!("the listing differs from {path}: copy it again"));
            }
        }
    }
    let path = "examples/sqlite/src/lib.rs";
    let right = format!("<!-- listing: {path} -->\n```rust,ignore\n{}```\n", listing(file(path)));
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

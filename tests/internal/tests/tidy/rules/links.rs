//! Links lead to tracked files, and to headings and items that exist.

use crate::check::{Findings, check};
use crate::files::{self, FILES};
use crate::source::{Source, sources};

const BOOK: &str = "openconsensus/guide";

/// Whether a target is a URL, or an item path that rustdoc checks.
fn is_external(target: &str) -> bool {
    let is_item = target.split('#').next().is_some_and(|path| path.contains("::"));
    is_item || target.starts_with("https://") || target.starts_with("http://")
}

fn resolves(source: &Source, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    if file.is_empty() {
        return source.markdown.anchors.contains(anchor);
    }
    let Some(path) = files::relative_to(&source.path, file) else { return false };
    match sources().get(&path) {
        _ if anchor.is_empty() => files::exists(&path),
        Some(code) if code.is_rust() => has_item(code, anchor),
        Some(page) => page.markdown.anchors.contains(anchor),
        None => false,
    }
}

/// Whether a source file is the module `item`, or has the item and its type. Rustdoc checks the whole path.
fn has_item(source: &Source, item: &str) -> bool {
    let has = |name: &str| source.tokens.mentions.iter().any(|mention| mention.find(&[name]).is_some());
    let mut names = item.rsplit("::");
    source.path.ends_with(&format!("/{}.rs", item.replace("::", "/")))
        || names.next().is_some_and(has) && names.filter(|name| name.starts_with(char::is_uppercase)).all(has)
}

#[test]
fn every_markdown_link_resolves() {
    fn rule(source: &Source, found: &mut Findings) {
        for (line, target) in &source.markdown.targets {
            if !is_external(target) && !resolves(source, target) {
                found.add(*line, format!("nothing that git tracks is at `{target}`"));
            }
        }
        for (line, label) in &source.markdown.undefined {
            found.add(*line, format!("the document does not say where [{label}] leads"));
        }
        for line in &source.markdown.malformed {
            found.add(*line, "a malformed link");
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
            ("README.md", "[a](NO WHERE.md)\n"),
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
            Some(path) => FILES.contains(path) && !(path.starts_with(BOOK) && path.ends_with(".md")),
            None if file.starts_with("../src/") => file.ends_with(".rs") && !anchor.is_empty(),
            None => file.starts_with("https://") || !file.contains(['/', ':']),
        }
    }
    fn rule(source: &Source, found: &mut Findings) {
        if !source.is_under(BOOK) {
            return;
        }
        for (line, target) in source.markdown.targets.iter().filter(|(_, target)| !is_portable(target)) {
            found.add(*line, format!("`{target}` is not one of the forms in CONTRIBUTING.md"));
        }
        for (line, label) in &source.markdown.references {
            found.add(*line, format!("[{label}] is a reference; write the link inline"));
        }
        for (line, _) in source.markdown.prose.iter().filter(|(_, text)| text.contains(".md")) {
            found.add(*line, "names a page without a link");
        }
    }
    let path = "openconsensus/guide/zones.md";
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
        if source.path.ends_with(".md") {
            return;
        }
        let is_part = |c: char| c.is_alphanumeric() || "_-#.".contains(c);
        for (at, word) in source.text.match_indices("guide") {
            let (before, after) = source.text.split_at(at + word.len());
            let Some(rest) = after.strip_prefix("::").or(after.strip_prefix('/')) else { continue };
            let name = rest.split(|c| !is_part(c)).next().unwrap_or("").trim_end_matches('.');
            let (chapter, heading) = name.split_once('#').unwrap_or((name, ""));
            // Only the library's book is in rustdoc.
            let is_of_service = before.ends_with("service/guide")
                || before.ends_with("../guide") && source.is_under("service");
            let book = if is_of_service { "service/guide" } else { BOOK };
            let page = sources().get(&format!("{book}/{}.md", chapter.trim_end_matches(".md")));
            let exists =
                page.is_some_and(|page| heading.is_empty() || page.markdown.anchors.contains(heading));
            if !exists && (chapter.ends_with(".md") || !heading.is_empty()) {
                found.add(before.lines().count(), format!("the book has no `{name}`"));
            }
        }
    }
    // The samples are assembled, so that this file does not match them.
    let [heading, chapter, right] =
        ["::reads#nowhere", "/nowhere.md", "::reads#lease-reads"].map(|end| format!("//! guide{end}.\n"));
    let path = "memstore/src/a.rs";
    check(rule, &[(path, &heading), (path, &chapter)], &[(path, &right)]);
}

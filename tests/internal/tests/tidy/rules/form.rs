//! The size and form of code and text.

use crate::check::{Findings, check};
use crate::source::Source;
use crate::tokens::Role;

/// The maximum length of a function outside tests.
const FUNCTION_LINES_MAX: usize = 70;

#[test]
fn module_files_are_named_after_their_module() {
    fn rule(source: &Source, found: &mut Findings) {
        // Cargo would build `tests/NAME.rs` as a test of its own.
        let is_shared_by_tests =
            source.path.rsplit('/').nth(2) == Some("tests") && !source.path.contains("/src/");
        if source.path.ends_with("/mod.rs") && !is_shared_by_tests {
            found.add(1, "use `NAME.rs` instead of `NAME/mod.rs`");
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
        for (line, name, lines) in &source.tokens.functions {
            if FUNCTION_LINES_MAX < *lines && !source.is_test(*line) {
                found.add(*line, format!("fn {name} has {lines} lines, at most {FUNCTION_LINES_MAX}"));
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
        for header in source.syntax.impls.iter().filter(|header| !source.is_test(header.line)) {
            let wraps = |name: &String| {
                header.generics.contains(name) && TRAITS.split(' ').any(|listed| listed == name)
            };
            let has_lint = header.denied_lints.iter().any(|lint| lint == "missing_trait_methods");
            if header.of_trait.iter().any(wraps) && !has_lint {
                found.add(header.line, format!("a wrapper needs `{LINT}`"));
            }
        }
    }
    let path = "memstore/src/a.rs";
    let wrapper = "impl<R: AsyncRuntime> AsyncRuntime for A<R> {}\n";
    let wrapped = "impl<R>\n    AsyncRuntime for A<R> where R: Clone + AsyncRuntime {}\n";
    check(rule, &[(path, wrapper), (path, wrapped)], &[(path, &format!("{LINT}\n{wrapper}"))]);
}

#[test]
fn nothing_is_left_unfinished() {
    fn rule(source: &Source, found: &mut Findings) {
        let states_need = |line| {
            source.tokens.literals.iter().any(|(at, text)| *at == line && text.starts_with("\"needs "))
        };
        for mention in &source.tokens.mentions {
            match (mention.role, mention.name()) {
                (Role::Macro, "todo" | "unimplemented" | "dbg") | (Role::InAttribute, "should_panic") => {
                    found.add(mention.line, format!("`{}`", mention.name()));
                }
                (Role::InAttribute, "ignore") if !states_need(mention.line) => {
                    found.add(mention.line, "an ignored test states why: `ignore = \"needs …\"`");
                }
                _ => {}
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
        for mention in source.tokens.mentions.iter().filter(|mention| mention.name() == "sleep") {
            let sleeps = match &mention.path[..] {
                [.., module, _] => {
                    module == "thread" || module.ends_with("time") && mention.role == Role::Call
                }
                _ => mention.role == Role::Call,
            };
            // `// paces` marks a sleep that only limits a rate: the test expects nothing to have happened
            // after it.
            let paces = source.lines().any(|(line, text)| line == mention.line && text.contains("// paces"));
            let is_harness = source.is_under("tests/src") || source.is_under("tests/internal/src");
            if sleeps && !paces && (is_harness || source.is_test(mention.line)) {
                found.add(mention.line, "sleeps in a test; wait for a condition with a deadline");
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
        for (line, text) in source.lines() {
            if text.ends_with([' ', '\t', '\r']) {
                found.add(line, "space at the end of the line");
            }
            if source.is_rust() && text.contains('\t') {
                found.add(line, "a tab");
            }
        }
        if !source.text.is_empty() && !source.text.ends_with('\n') {
            found.add(source.lines().count(), "no newline at the end of the file");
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
        let is_frozen_listing = source.path.starts_with("tests/compat/documented/0fd09305/");
        if source.is_rust() && !is_frozen_listing && !source.text.starts_with(comment) {
            found.add(1, "begins without a `//!` line that says what the file is for");
        }
    }
    check(
        rule,
        &[("memstore/src/a.rs", "use std::io;\n")],
        &[("memstore/src/a.rs", "//! A.\nuse std::io;\n")],
    );
}

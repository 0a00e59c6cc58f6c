//! Reads and parses each file once, for all rules.

use std::collections::BTreeMap;
use std::error::Error;
use std::num::NonZero;
use std::sync::LazyLock;
use std::{fs, thread};

use proc_macro2::TokenStream;

use crate::files::{self, FILES};
use crate::markdown::Markdown;
use crate::syntax::Syntax;
use crate::tokens::{Mention, Tokens};

/// A file. The views for other languages than its own are empty. Lines count from 1.
#[derive(Default)]
pub(crate) struct Source {
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) tokens: Tokens,
    /// Empty for integration tests, whose rules need only the tokens.
    pub(crate) syntax: Syntax,
    pub(crate) markdown: Markdown,
    pub(crate) manifest: toml::Table,
    is_all_tests: bool,
}

impl Source {
    pub(crate) fn sample(path: &str, text: &str) -> Self {
        Self::parse(path, text).unwrap_or_else(|error| panic!("{error}:\n{text}"))
    }

    fn parse(path: &str, text: &str) -> Result<Self, Box<dyn Error>> {
        let is_all_tests = path.contains("/tests/") || path.contains("/benches/");
        let mut source =
            Self { path: path.to_owned(), text: text.to_owned(), is_all_tests, ..Self::default() };
        if source.is_rust() {
            let stream: TokenStream = text.parse()?;
            if !is_all_tests || path.contains("/src/") {
                source.syntax = Syntax::new(&syn::parse2(stream.clone())?);
            }
            source.tokens = Tokens::new(stream);
            // Frees the lexer's copy of the text.
            proc_macro2::extra::invalidate_current_thread_spans();
        } else if path.ends_with(".md") {
            source.markdown = Markdown::new(text);
        } else if path.ends_with("Cargo.toml") || path == "Cargo.lock" {
            source.manifest = text.parse()?;
        }
        Ok(source)
    }

    pub(crate) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    pub(crate) fn is_under(&self, directory: &str) -> bool {
        files::is_under(&self.path, directory)
    }

    pub(crate) fn is_test(&self, line: usize) -> bool {
        self.is_all_tests || self.syntax.tests.iter().any(|lines| lines.contains(&line))
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.split('\n'))
    }

    pub(crate) fn mentions_outside_tests(&self) -> impl Iterator<Item = &Mention> {
        self.tokens.mentions.iter().filter(|mention| !self.is_test(mention.line))
    }

    /// The paths, without `.rs`, of the modules that this file declares for tests only.
    fn test_modules(&self) -> Vec<String> {
        let directory = match self.path.rsplit_once('/') {
            Some((directory, "mod.rs" | "lib.rs" | "main.rs")) => directory,
            _ => self.path.trim_end_matches(".rs"),
        };
        let is_gated = |line| self.syntax.tests.iter().any(|lines| lines.contains(line));
        let modules = self.syntax.modules.iter().filter(|module| is_gated(module.lines.start()));
        let paths = modules.filter_map(|module| match &module.path {
            Some(path) => files::relative_to(&self.path, path.trim_end_matches(".rs")),
            None => Some(format!("{directory}/{}", module.name)),
        });
        paths.collect()
    }
}

/// Every text file of the project that is not generated, by path.
pub(crate) fn sources() -> &'static BTreeMap<String, Source> {
    static SOURCES: LazyLock<Result<BTreeMap<String, Source>, String>> = LazyLock::new(load_all);
    SOURCES.as_ref().unwrap_or_else(|error| panic!("{error}"))
}

pub(crate) fn file(path: &str) -> &'static Source {
    sources().get(path).unwrap_or_else(|| panic!("{path} is not a tracked file"))
}

fn load_all() -> Result<BTreeMap<String, Source>, String> {
    assert!(20 < FILES.len(), "only {} files found: the workspace is elsewhere", FILES.len());
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let share =
        |first| Vec::from_iter(FILES.iter().skip(first).step_by(threads).filter_map(|path| load(path)));
    let mut sources = thread::scope(|scope| {
        let shares: Vec<_> = (0..threads).map(|first| scope.spawn(move || share(first))).collect();
        shares.into_iter().flat_map(|share| share.join().unwrap()).collect::<Result<Vec<_>, _>>()
    })?;
    let test_modules: Vec<String> = sources.iter().flat_map(Source::test_modules).collect();
    for source in &mut sources {
        source.is_all_tests |= test_modules.iter().any(|module| source.is_under(module));
    }
    Ok(sources.into_iter().map(|source| (source.path.clone(), source)).collect())
}

fn load(path: &str) -> Option<Result<Source, String>> {
    let text = fs::read_to_string(files::root().join(path)).ok()?;
    // A binary file can be valid UTF-8. Like git, this recognizes it by a NUL byte.
    if text.contains('\0') || text.starts_with("// This file is @generated") || path.contains("/corpus/") {
        return None;
    }
    Some(Source::parse(path, &text).map_err(|error| format!("{path}: {error}")))
}

#[test]
fn only_code_that_needs_cfg_test_counts_as_a_test() {
    let text = r#"struct A {
            #[cfg(test)] a: u8,
        }
        fn b() {}
        #[cfg(all(unix, test))]
        mod c;
        #[cfg(not(test))] fn d() {}
        #[cfg(any(test, unix))] fn e() {}
        #[cfg(test)] #[path = "f_tests.rs"] mod f;
        impl A {
            #[cfg(test)] fn g() {
            }
        }"#;
    let source = Source::sample("memstore/src/a.rs", text);
    assert_eq!(Vec::from_iter((1..=13).filter(|line| source.is_test(*line))), [2, 5, 6, 9, 11, 12]);
    assert_eq!(source.test_modules(), ["memstore/src/a/c", "memstore/src/f_tests"]);
}

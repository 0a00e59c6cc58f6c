//! Loads the mutants from `breaks/` and checks that they still match the source.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::layers::Layer;

/// A deliberate bug, expressed as a text replacement in one file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mutant {
    /// A snake_case description of what the mutated code does.
    pub(crate) name: String,
    /// The invariant that the mutant violates.
    pub(crate) rule: String,
    /// The file to mutate, relative to the workspace root.
    pub(crate) file: String,
    /// The text to replace. It must occur exactly once in the file.
    find: String,
    /// The replacement text.
    replace: String,
    /// The test layers that must each catch the mutant.
    pub(crate) caught_by: BTreeSet<Layer>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    #[serde(rename = "break")]
    mutants: Vec<Mutant>,
}

impl Mutant {
    /// Returns `source` with the mutation applied.
    pub(crate) fn apply(&self, source: &str) -> Result<String, String> {
        let Self { name, file, find, replace, .. } = self;
        match source.matches(find.as_str()).count() {
            1 if find != replace => Ok(source.replacen(find.as_str(), replace, 1)),
            1 => Err(format!("{name}: `find` and `replace` are the same")),
            count => Err(format!(
                "{name}: `find` must occur once in {file}, but occurs {count} times; update the mutant"
            )),
        }
    }
}

/// Reads the files of `tests/tools/mutation/breaks` in name order, and checks that each mutant can be
/// applied.
pub(crate) fn load(workspace: &Path) -> Result<Vec<Mutant>, String> {
    let directory = workspace.join("tests/tools/mutation/breaks");
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()));
    let paths: BTreeSet<PathBuf> = fs::read_dir(&directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let mut mutants = Vec::new();
    for path in paths {
        let list: List =
            toml::from_str(&read(&path)?).map_err(|error| format!("{}: {error}", path.display()))?;
        mutants.extend(list.mutants);
    }
    let mut names = BTreeSet::new();
    for mutant in &mutants {
        if !names.insert(&mutant.name) {
            return Err(format!("two mutants are named {}", mutant.name));
        }
        if mutant.caught_by.is_empty() {
            return Err(format!("{}: name at least one layer in `caught_by`", mutant.name));
        }
        mutant.apply(&read(&workspace.join(&mutant.file))?)?;
    }
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(find: &str, replace: &str) -> Mutant {
        Mutant {
            name: "acknowledges_early".into(),
            rule: "an acknowledged write is durable".into(),
            file: "log.rs".into(),
            find: find.into(),
            replace: replace.into(),
            caught_by: BTreeSet::from([Layer::Paper]),
        }
    }

    /// Fails when a source change leaves a mutant stale.
    #[test]
    fn every_mutant_matches_the_source() {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let mutants = load(&workspace).unwrap_or_else(|error| panic!("{error}"));
        assert!(25 <= mutants.len(), "only {} mutants", mutants.len());
    }

    #[test]
    fn mutant_replaces_its_only_match() {
        assert_eq!(sample("b", "x").apply("abc"), Ok("axc".into()));
    }

    #[test]
    fn ambiguous_stale_or_no_op_mutant_is_rejected() {
        assert!(sample("b", "x").apply("abcb").is_err_and(|error| error.contains("2 times")));
        assert!(sample("d", "x").apply("abc").is_err_and(|error| error.contains("0 times")));
        assert!(sample("b", "b").apply("abc").is_err_and(|error| error.contains("the same")));
    }
}

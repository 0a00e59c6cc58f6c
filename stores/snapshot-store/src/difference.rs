//! Finds the field in which two values differ, from their `Debug` output. serde cannot, because it never sees
//! a skipped field.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Names a field that differs, without its value, which may be confidential. The order of elements is
/// ignored, as hash maps need.
pub(crate) fn differing_field(left: &dyn Debug, right: &dyn Debug) -> Option<String> {
    let (left, right) = (digests(left), digests(right));
    let differs = |path: &&Vec<String>| left.get(*path) != right.get(*path);
    let path = left.keys().chain(right.keys()).filter(differs).min_by_key(|path| path.len())?;
    Some(if path.is_empty() { "an unnamed field".into() } else { format!("the field `{}`", path.join(".")) })
}

/// Whether both values print the same words, in any order.
pub(crate) fn print_alike(left: &dyn Debug, right: &dyn Debug) -> bool {
    let digest = |value: &dyn Debug| {
        let mut words = Words::default();
        write!(words, "{value:?},").map(|()| words.digest)
    };
    matches!((digest(left), digest(right)), (Ok(left), Ok(right)) if left == right)
}

/// Sums the hashes of the text between commas and brackets.
#[derive(Default)]
struct Words {
    word: String,
    digest: u64,
}

impl Write for Words {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for (number, part) in text.split([',', '(', ')', '[', ']', '{', '}']).enumerate() {
            if 0 < number {
                let mut hasher = DefaultHasher::new();
                self.word.trim().hash(&mut hasher);
                self.digest = self.digest.wrapping_add(hasher.finish());
                self.word.clear();
            }
            self.word.push_str(part);
        }
        Ok(())
    }
}

/// For each path of field names, the sum of the hashes of its lines.
fn digests(value: &dyn Debug) -> BTreeMap<Vec<String>, u64> {
    let mut lines = Lines::default();
    // A failing `Debug` only makes the result less precise.
    let _ = writeln!(lines, "{value:#?}");
    lines.digests
}

#[derive(Default)]
struct Lines {
    line: String,
    /// The fields that enclose `line`, and the indentation of each.
    path: Vec<String>,
    indents: Vec<usize>,
    digests: BTreeMap<Vec<String>, u64>,
}

impl Lines {
    fn end_line(&mut self) {
        let text = self.line.trim_start();
        let indent = self.line.len() - text.len();
        // A closing bracket adds nothing, and would count for the enclosing field.
        if !text.starts_with([')', ']', '}']) {
            let depth = self.indents.partition_point(|outer| *outer < indent);
            self.indents.truncate(depth);
            self.path.truncate(depth);
            if let Some((name, _)) = text.split_once(": ").filter(|(name, _)| is_identifier(name)) {
                self.indents.push(indent);
                self.path.push(name.into());
            }
            let mut hasher = DefaultHasher::new();
            text.hash(&mut hasher);
            let digest = self.digests.entry(self.path.clone()).or_default();
            *digest = digest.wrapping_add(hasher.finish());
        }
        self.line.clear();
    }
}

impl Write for Lines {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for part in text.split_inclusive('\n') {
            self.line.push_str(part);
            if part.ends_with('\n') {
                self.end_line();
            }
        }
        Ok(())
    }
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

//! The lines to import, generated or read from a file.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use cli_common::import::LINE_BYTES_MAX;
use cli_common::import::batches::{Event, OnError, Reading, read_batches};
use cli_common::import::dialect::{Dialect, Quotes};
use fastrand::Rng;
use tokio::sync::mpsc;

use super::imported::Line;
use super::load::KEY_PREFIX;
use crate::format::{Format, Keys, Pair};
use crate::outcome::{Failure, Result};

/// Lines in one request.
const BATCH_LINES: usize = 200;

/// A parsed input file.
#[derive(Debug, Default)]
pub(super) struct Input {
    /// The records in file order, split into batches.
    pub(super) batches: Vec<Vec<Line>>,
    /// The number of malformed lines.
    pub(super) malformed: u64,
    /// The error of the first malformed line.
    pub(super) first_malformed: Option<String>,
}

/// Writes `count` tab-separated records of fictional people to `path`. The output is determined by `seed`.
pub(super) fn generate(path: &Path, count: usize, seed: u64) -> Result<()> {
    const FIRST: [&str; 8] = ["Ada", "Alan", "Barbara", "Edsger", "Grace", "Leslie", "Nancy", "Tony"];
    const LAST: [&str; 8] =
        ["Dijkstra", "Hoare", "Hopper", "Lamport", "Liskov", "Lovelace", "Lynch", "Turing"];
    let mut rng = Rng::with_seed(seed);
    let mut write = || -> std::io::Result<()> {
        let mut out = BufWriter::new(File::create(path)?);
        for number in 0..count {
            let (first, last) = (FIRST[rng.usize(..8)], LAST[rng.usize(..8)]);
            let (year, balance) = (rng.u32(1940..2010), rng.u32(..1_000_000));
            let value = format!(r#"{{"name":"{first} {last}","born":{year},"balance":{balance}}}"#);
            Format::Tsv.write_line(&mut out, &format!("person/{number:08}"), value.as_bytes())?;
        }
        out.flush()
    };
    write().map_err(|error| Failure::negative(format!("cannot write {}: {error}", path.display())))
}

/// Reads a file as `kv import` does. The extension selects the format, and malformed lines are skipped.
///
/// # Errors
///
/// The file is unreadable, has no record, or has a key that starts with [`KEY_PREFIX`].
pub(super) async fn read(path: &Path) -> Result<Input> {
    let fail = |what: String| Failure::negative(format!("{}: {what}", path.display()));
    let file = File::open(path).map_err(|error| fail(format!("cannot be read: {error}")))?;
    let reading = Reading {
        format: Format::of_path(path),
        // The lines are only a load, so any reading of an ambiguous one will do.
        dialect: Dialect {
            raw: true,
            quotes: Some(Quotes::Keep),
            header_lines: Some(0),
            binary: true,
            ..Dialect::default()
        },
        keys: Keys::Text,
        line_bytes: LINE_BYTES_MAX,
        batch_lines: BATCH_LINES,
        on_error: OnError::Continue,
        sorts: false,
    };
    let (sender, mut events) = mpsc::channel(16);
    tokio::task::spawn_blocking(move || read_batches(file, reading, &sender));
    let mut input = Input::default();
    while let Some(event) = events.recv().await {
        match event {
            Event::Batch(batch) => {
                let lines = batch.pairs.into_iter().map(|(number, pair)| line(number, pair));
                input.batches.push(lines.collect::<Result<_, _>>().map_err(fail)?);
            }
            Event::Malformed { line, reason } => {
                input.malformed += 1;
                input.first_malformed.get_or_insert_with(|| format!("line {line}: {reason}"));
            }
            Event::Failed { line, reason } => {
                return Err(fail(format!("line {line} cannot be read: {reason}")));
            }
        }
    }
    if input.batches.is_empty() {
        let why = input.first_malformed.unwrap_or_else(|| "it is empty".into());
        return Err(fail(format!("there is nothing to import: {why}")));
    }
    Ok(input)
}

fn line(number: u64, (key, value): Pair) -> Result<Line, String> {
    let key = String::from_utf8(key).map_err(|error| format!("line {number}: {error}"))?;
    if key.starts_with(KEY_PREFIX) {
        return Err(format!(
            "line {number} has the key {key:?}; keys that begin with {KEY_PREFIX:?} are for the clients"
        ));
    }
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test]
    async fn generated_input_is_deterministic_and_parses() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("input.tsv");
        let generated = async |seed| {
            generate(&path, 500, seed).unwrap();
            read(&path).await.unwrap()
        };
        let input = generated(7).await;
        assert_eq!(input.malformed, 0);
        assert_eq!(input.batches.iter().map(Vec::len).collect::<Vec<_>>(), [200, 200, 100]);
        let keys: BTreeSet<_> = input.batches.iter().flatten().map(|(key, _)| key).collect();
        assert_eq!(keys.len(), 500);
        assert_eq!(generated(7).await.batches, input.batches);
        assert_ne!(generated(8).await.batches, input.batches);
    }

    #[tokio::test]
    async fn counts_malformed_lines_and_reports_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("input.jsonl");
        std::fs::write(
            &path,
            "{\"key\":\"a\",\"value\":\"1\"}\nnonsense\n{\"key\":\"b\",\"value\":\"2\"}\n{}\n",
        )
        .unwrap();
        let input = read(&path).await.unwrap();
        assert_eq!(
            input.batches.concat(),
            [("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())]
        );
        assert_eq!(input.malformed, 2);
        assert!(input.first_malformed.unwrap().starts_with("line 2: "));
    }

    #[tokio::test]
    async fn unusable_input_is_rejected_with_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("input.tsv");
        let rejection = async |content: &str| {
            std::fs::write(&path, content).unwrap();
            read(&path).await.unwrap_err().text
        };
        assert!(rejection("").await.ends_with("there is nothing to import: it is empty"));
        assert!(rejection("no tab\n").await.contains("there is nothing to import: line 1: "));
        assert!(rejection("a\t1\n~demo/x\t2\n").await.contains("line 2 has the key \"~demo/x\""));
        assert!(read(&dir.path().join("nowhere")).await.unwrap_err().text.contains("cannot be read"));
    }
}

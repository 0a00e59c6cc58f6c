//! The text of a table: a line for each cell, with the number of seeds and each figure's quartiles.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::Context;

use crate::cell::{Cell, name};
use crate::figures::{Figure, Figures, Outcome, Spread};

/// The columns have fixed widths, so that a change touches only its own line.
pub(crate) const NAME_WIDTH: usize = 42;
const FIGURE_WIDTH: usize = 10;

/// What a table has of one cell.
pub(crate) struct Row {
    pub seeds: u64,
    pub spreads: Figures<Spread>,
}

/// The rows by the names of their cells.
pub(crate) type Table = BTreeMap<String, Row>;

pub(crate) fn render(cells: &[Cell], outcomes: &[Vec<Outcome>]) -> String {
    let mut text = line("# cell", "seeds", |figure| name(&figure), "notes");
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let spread = |figure| match Spread::of(outcomes, figure) {
            Spread { low, median, high } if low < high => format!("{low}..{median}..{high}"),
            Spread { median, .. } => median.to_string(),
        };
        text += &line(&cell.to_string(), &outcomes.len().to_string(), spread, &notes(outcomes));
    }
    text
}

pub(crate) fn notes(outcomes: &[Outcome]) -> String {
    let notes = BTreeSet::from_iter(outcomes.iter().flat_map(|outcome| &outcome.notes).map(String::as_str));
    Vec::from_iter(notes).join(" ")
}

pub(crate) fn read(path: &Path) -> anyhow::Result<Table> {
    let parse =
        |line: &String| parse_line(line).with_context(|| format!("{}: malformed: {line}", path.display()));
    read_lines(path)?.iter().map(parse).collect()
}

/// The lines of a file that are neither empty nor comments.
pub(crate) fn read_lines(path: &Path) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(String::from).collect())
}

fn line(cell: &str, seeds: &str, column: impl Fn(Figure) -> String, notes: &str) -> String {
    let mut line = format!("{cell:NAME_WIDTH$} {seeds:>5}");
    for figure in Figure::all() {
        write!(line, " {:>FIGURE_WIDTH$}", column(figure)).expect("a string accepts every write");
    }
    format!("{line}  {notes}").trim_end().to_owned() + "\n"
}

fn parse_line(line: &str) -> Option<(String, Row)> {
    let mut words = line.split_whitespace();
    let (cell, seeds) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
    let mut spreads = Figures::default();
    for figure in Figure::all() {
        let values: Option<Vec<u64>> = words.next()?.split("..").map(|value| value.parse().ok()).collect();
        spreads[figure] = match values?[..] {
            [median] => Spread { low: median, median, high: median },
            [low, median, high] => Spread { low, median, high },
            _ => return None,
        };
    }
    Some((cell, Row { seeds, spreads }))
}

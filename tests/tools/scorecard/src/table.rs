//! The text of a table: a line for each cell, with the spread of each figure over the seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::Context;

use crate::cell::{Cell, name};
use crate::figures::{Figure, Figures, Outcome, sorted};

/// The columns have fixed widths, so that a change touches only its own line.
pub(crate) const NAME_WIDTH: usize = 42;
const FIGURE_WIDTH: usize = 10;

/// The least and the greatest value of a figure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spread {
    pub min: u64,
    pub max: u64,
}

/// The spreads of each cell, by its name.
pub(crate) type Table = BTreeMap<String, Figures<Spread>>;

pub(crate) fn render(cells: &[Cell], outcomes: &[Vec<Outcome>]) -> String {
    let mut text = line("# cell", |figure| name(&figure), "notes");
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let spread = |figure| match sorted(outcomes, figure)[..] {
            [min, .., max] if min < max => format!("{min}..{max}"),
            ref values => values[0].to_string(),
        };
        text += &line(&cell.to_string(), spread, &notes(outcomes));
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

fn line(cell: &str, column: impl Fn(Figure) -> String, notes: &str) -> String {
    let mut line = format!("{cell:NAME_WIDTH$}");
    for figure in Figure::all() {
        write!(line, " {:>FIGURE_WIDTH$}", column(figure)).expect("a string accepts every write");
    }
    format!("{line}  {notes}").trim_end().to_owned() + "\n"
}

fn parse_line(line: &str) -> Option<(String, Figures<Spread>)> {
    let mut words = line.split_whitespace();
    let cell = words.next()?.to_owned();
    let mut spreads = Figures::default();
    for figure in Figure::all() {
        let word = words.next()?;
        let (min, max) = word.split_once("..").unwrap_or((word, word));
        spreads[figure] = Spread { min: min.parse().ok()?, max: max.parse().ok()? };
    }
    Some((cell, spreads))
}

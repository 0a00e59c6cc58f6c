//! A committed list of the figures that a judge lets pass.

use std::path::Path;

use anyhow::Context;

use crate::cell::{Cell, parse};
use crate::figures::Figure;
use crate::table::read_lines;

/// Patterns of cells, each with a figure.
pub(crate) struct Exceptions(Vec<(String, Figure)>);

impl Exceptions {
    /// Each line has a pattern, a figure, and the reason.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let exception = |line: &String| {
            let mut words = line.split_whitespace();
            let (pattern, figure) =
                words.next().zip(words.next()).context("a line needs a pattern and a figure")?;
            Ok((pattern.to_owned(), parse(figure)?))
        };
        read_lines(path)?.iter().map(exception).collect::<anyhow::Result<_>>().map(Self)
    }

    /// The figures of `cell` that have no exception.
    pub(crate) fn judged(&self, cell: &Cell) -> impl Iterator<Item = Figure> {
        Figure::all()
            .filter(|figure| !self.0.iter().any(|(pattern, it)| it == figure && cell.matches(pattern)))
    }
}

//! A committed list of the figures for which a judge has another limit.

use std::path::Path;

use anyhow::Context;

use crate::cell::{Cell, parse};
use crate::figures::Figure;
use crate::table::read_lines;

pub(crate) struct Exceptions(Vec<Exception>);

struct Exception {
    pattern: String,
    figure: Figure,
    bound: u64,
}

impl Exceptions {
    /// Each line has a pattern of cells, a figure, its worst acceptable value, and the reason.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let exception = |line: &String| {
            let words = Vec::from_iter(line.split_whitespace());
            let [pattern, figure, bound, _reason, ..] = words[..] else {
                anyhow::bail!("{}: needs a pattern, a figure, a bound and a reason: {line}", path.display());
            };
            let bound = bound.parse().with_context(|| format!("{}: {bound} is no bound", path.display()))?;
            Ok(Exception { pattern: pattern.to_owned(), figure: parse(figure)?, bound })
        };
        read_lines(path)?.iter().map(exception).collect::<anyhow::Result<_>>().map(Self)
    }

    /// The worst acceptable value of a figure, if it has an exception.
    pub(crate) fn bound(&self, cell: &Cell, figure: Figure) -> Option<u64> {
        self.0.iter().find(|it| it.figure == figure && cell.matches(&it.pattern)).map(|it| it.bound)
    }
}

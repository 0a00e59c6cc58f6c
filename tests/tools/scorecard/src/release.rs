//! The second judge: whether a cell is worse than in the last release.

use std::path::Path;

use anyhow::ensure;

use crate::cell::{Cell, name};
use crate::exceptions::Exceptions;
use crate::figures::{Figure, Outcome, Spread, sorted};
use crate::simulation::run_all;
use crate::table::{self, Table};

/// How many seeds a release's table has for each cell, and for one whose figures vary beyond their tolerance.
pub(crate) const FEW_SEEDS: u64 = 5;
const MANY_SEEDS: u64 = 15;

/// The first `count` seeds.
pub(crate) fn seeds(count: u64) -> Vec<u64> {
    Vec::from_iter(1..=count)
}

/// How much a harmless change of schedule can add to a figure with this median.
fn tolerance(figure: Figure, median: u64) -> u64 {
    let least = match figure {
        // One heartbeat interval.
        Figure::Gap => 50,
        // One pause of a client before it retries.
        Figure::Wait => 10,
        // One maximum election timeout.
        Figure::Time => 300,
        // One call on either edge of the measurement, or of a leader's stop.
        Figure::Throughput | Figure::Failed => 1,
        // A log also grows if more writes succeed. This is twice what a compaction keeps.
        Figure::Log => 20_000,
        Figure::Leaders | Figure::Builds | Figure::Snapshots | Figure::Faults => 0,
    };
    least.max(median / 10)
}

/// Runs each cell with as many seeds as its median needs.
pub(crate) fn record(cells: &[Cell]) -> Vec<Vec<Outcome>> {
    let mut outcomes = run_all(cells, &seeds(FEW_SEEDS));
    let varies = |outcomes: &[Outcome]| {
        Figure::all().any(|figure| {
            let values = sorted(outcomes, figure);
            tolerance(figure, values[values.len() / 2]) < values[values.len() - 1] - values[0]
        })
    };
    let (noisy, outcomes_of_noisy): (Vec<_>, Vec<_>) =
        cells.iter().cloned().zip(&mut outcomes).filter(|(_, outcomes)| varies(outcomes)).unzip();
    let further = run_all(&noisy, &Vec::from_iter(FEW_SEEDS + 1..=MANY_SEEDS));
    outcomes_of_noisy.into_iter().zip(further).for_each(|(outcomes, further)| outcomes.extend(further));
    outcomes
}

/// A release's table, and the losses against it that are accepted.
pub(crate) struct Release {
    table: Table,
    trades: Exceptions,
}

impl Release {
    pub(crate) fn read(table: &Path, trades: &Path) -> anyhow::Result<Self> {
        Ok(Self { table: table::read(table)?, trades: Exceptions::read(trades)? })
    }

    /// How many seeds the table has for `cell`.
    pub(crate) fn seeds_of(&self, cell: &Cell) -> Option<u64> {
        self.table.get(&cell.to_string()).map(|row| row.seeds)
    }

    /// Fails unless each figure of `cells` is compared with its ideal or with the release.
    pub(crate) fn check_coverage(&self, cells: &[Cell], known: &Exceptions) -> anyhow::Result<()> {
        for cell in cells {
            ensure!(
                self.seeds_of(cell).is_some(),
                "the release's table lacks {cell}; the README says how to record a cell"
            );
            for figure in Figure::all() {
                let has_both = known.bound(cell, figure).and(self.trades.bound(cell, figure)).is_some();
                ensure!(!has_both, "the {} of {cell} has an exception from both judges", name(&figure));
            }
        }
        Ok(())
    }

    /// Describes each figure whose median in `outcomes` is worse than the release's, or than the bound of its
    /// trade.
    pub(crate) fn losses(&self, cell: &Cell, outcomes: &[Outcome]) -> Vec<String> {
        let Some(row) = self.table.get(&cell.to_string()) else { return Vec::new() };
        let loss = |figure| {
            let (value, Spread { low, median, high }) =
                (Spread::of(outcomes, figure).median, row.spreads[figure]);
            // The medians of two sets of many seeds differ by a third of their interquartile range.
            let tolerance = tolerance(figure, median).max(high - low);
            let limit = if figure == Figure::Throughput {
                median.saturating_sub(tolerance)
            } else {
                median + tolerance
            };
            let limit = self.trades.bound(cell, figure).unwrap_or(limit);
            figure.is_worse(value, limit).then(|| format!("{} {value} against {median}", name(&figure)))
        };
        Figure::all().filter_map(loss).collect()
    }
}

//! The second judge: whether a cell is worse than in the last release.

use std::ops::RangeInclusive;
use std::path::Path;

use crate::cell::{Cell, name};
use crate::exceptions::Exceptions;
use crate::figures::{Figure, Outcome, sorted};
use crate::table::{self, Spread, Table};

/// The seeds of a release's table. A cell is worse only if its median over the same seeds is.
pub(crate) const SEEDS: RangeInclusive<u64> = 1..=5;

/// How far a figure may be beyond the release's worst seed: a tenth, or what a harmless change of schedule can cause.
fn tolerance(figure: Figure, worst: u64) -> u64 {
    let least = match figure {
        // One heartbeat interval.
        Figure::Gap | Figure::Wait => 50,
        // One maximum election timeout.
        Figure::Time => 300,
        // One write on either edge of the measurement, or of a leader's stop.
        Figure::Throughput | Figure::Failed => 1,
        // A log also grows if more writes succeed. This is twice what a compaction keeps.
        Figure::Log => 20_000,
        Figure::Leaders | Figure::Builds | Figure::Snapshots | Figure::Faults => 0,
    };
    least.max(worst / 10)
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

    pub(crate) fn has(&self, cell: &Cell) -> bool {
        self.table.contains_key(&cell.to_string())
    }

    /// Describes each figure whose median in `outcomes` is worse than in the release, unless that is a trade.
    pub(crate) fn losses(&self, cell: &Cell, outcomes: &[Outcome]) -> Vec<String> {
        let Some(spreads) = self.table.get(&cell.to_string()) else { return Vec::new() };
        let loss = |figure| {
            let median = sorted(outcomes, figure)[outcomes.len() / 2];
            let Spread { min, max } = spreads[figure];
            let limit = if figure == Figure::Throughput {
                min.saturating_sub(tolerance(figure, min))
            } else {
                max + tolerance(figure, max)
            };
            figure.is_worse(median, limit).then(|| format!("{} {median} against {min}..{max}", name(&figure)))
        };
        self.trades.judged(cell).filter_map(loss).collect()
    }
}

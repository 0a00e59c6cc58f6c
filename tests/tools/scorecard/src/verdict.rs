//! Puts the outcomes of cells before both judges, and prints what they find.

use crate::cell::{Cell, name};
use crate::exceptions::Exceptions;
use crate::figures::{Figure, Outcome, sorted};
use crate::ideal::ideal;
use crate::release::{Release, SEEDS};
use crate::simulation::run_all;
use crate::table::{self, NAME_WIDTH};

/// Prints each figure of a run as `measured/ideal`.
pub(crate) fn print_figures(cell: &Cell, outcome: &Outcome) {
    let ideal = ideal(cell);
    let column = |figure| format!(" {} {}/{}", name(&figure), outcome.figures[figure], ideal[figure]);
    let notes = table::notes(std::slice::from_ref(outcome));
    println!("{cell:NAME_WIDTH$}{}  {notes}", String::from_iter(Figure::all().map(column)));
}

/// Prints the cells that miss their ideal with any seed, and returns their number.
pub(crate) fn count_misses(known: &Exceptions, cells: &[Cell], outcomes: &[Vec<Outcome>]) -> usize {
    let mut count = 0;
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let ideal = ideal(cell);
        let miss = |figure: Figure| {
            let values = sorted(outcomes, figure);
            let worst = values[if figure == Figure::Throughput { 0 } else { values.len() - 1 }];
            figure
                .is_worse(worst, ideal[figure])
                .then(|| format!("{} {worst}/{}", name(&figure), ideal[figure]))
        };
        let misses = Vec::from_iter(known.judged(cell).filter_map(miss));
        if !misses.is_empty() {
            println!(
                "misses its ideal: {cell:NAME_WIDTH$} {}  {}",
                misses.join(", "),
                table::notes(outcomes)
            );
            count += 1;
        }
    }
    count
}

/// Prints the cells that are worse than in the release, and returns their number. A cell that looks worse with other
/// seeds than the release's runs again with those.
pub(crate) fn count_losses(
    release: &Release,
    cells: &[Cell],
    seeds: &[u64],
    outcomes: &[Vec<Outcome>],
) -> usize {
    let release_seeds = Vec::from_iter(SEEDS);
    let mut count = 0;
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let mut losses = release.losses(cell, outcomes);
        if !losses.is_empty() && seeds != release_seeds {
            losses = release.losses(cell, &run_all(std::slice::from_ref(cell), &release_seeds)[0]);
        }
        if !losses.is_empty() {
            println!("worse than the release: {cell:NAME_WIDTH$} {}", losses.join(", "));
            count += 1;
        }
    }
    count
}

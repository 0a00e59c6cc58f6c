//! Puts the outcomes of cells before both judges, and prints what they find.

use crate::cell::{Cell, name};
use crate::exceptions::Exceptions;
use crate::figures::{Figure, Outcome, sorted};
use crate::ideal::ideal;
use crate::release::{self, Release};
use crate::simulation::run_all;
use crate::table::{self, NAME_WIDTH};

/// Prints each figure of a run as `measured/ideal`.
pub(crate) fn print_figures(cell: &Cell, outcome: &Outcome) {
    let ideal = ideal(cell);
    let column = |figure| format!(" {} {}/{}", name(&figure), outcome.figures[figure], ideal[figure]);
    let notes = table::notes(std::slice::from_ref(outcome));
    println!("{cell:NAME_WIDTH$}{}  {notes}", String::from_iter(Figure::all().map(column)));
}

/// Prints the cells that miss their ideal or do not finish with any seed, and returns their number.
pub(crate) fn count_misses(known: &Exceptions, cells: &[Cell], outcomes: &[Vec<Outcome>]) -> usize {
    let mut count = 0;
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let ideal = ideal(cell);
        let miss = |figure: Figure| {
            let values = sorted(outcomes, figure);
            let worst = values[if figure == Figure::Throughput { 0 } else { values.len() - 1 }];
            // A pattern also matches cells with further causes, whose ideal may allow more.
            let bound = known.bound(cell, figure).filter(|bound| figure.is_worse(*bound, ideal[figure]));
            let limit = bound.unwrap_or(ideal[figure]);
            figure.is_worse(worst, limit).then(|| format!("{} {worst}/{limit}", name(&figure)))
        };
        let mut misses = Vec::from_iter(Figure::all().filter_map(miss));
        misses.extend(outcomes.iter().any(|it| it.is_unfinished).then(|| "it does not finish".to_owned()));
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

/// Prints the cells that are worse than in the release, and returns their number. A cell that looks worse
/// with other seeds than the release's runs again with those.
pub(crate) fn count_losses(
    release: &Release,
    cells: &[Cell],
    seeds: &[u64],
    outcomes: &[Vec<Outcome>],
) -> usize {
    let mut count = 0;
    for (cell, outcomes) in cells.iter().zip(outcomes) {
        let mut losses = release.losses(cell, outcomes);
        let release_seeds = release::seeds(release.seeds_of(cell).unwrap_or(0));
        if !losses.is_empty() && seeds != release_seeds {
            let outcomes = &run_all(std::slice::from_ref(cell), &release_seeds)[0];
            losses = release.losses(cell, outcomes);
            losses
                .extend(outcomes.iter().any(|it| it.is_unfinished).then(|| "it does not finish".to_owned()));
        }
        if !losses.is_empty() {
            println!("worse than the release: {cell:NAME_WIDTH$} {}", losses.join(", "));
            count += 1;
        }
    }
    count
}

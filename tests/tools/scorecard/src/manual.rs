//! The manual's table of what the most common operations cost.

use anyhow::Context;

use crate::cell::Cell;
use crate::figures::{Figure, Outcome};
use crate::operation::Operation;
use crate::surroundings::{Cause, SECOND};

/// Stands before and after the table.
const MARKER: &str = "<!-- scorecard -->\n";
const HEADER: &str = "| operation | surroundings | longest pause | failed writes | changes of leader | duration |\n\
                      | --- | --- | --: | --: | --: | --: |\n";

const PLAIN: (Cause, &str) = (Cause::Plain, "plain");
const FAR: (Cause, &str) = (Cause::Far, "distant nodes");
const REPLAY: (Cause, &str) = (Cause::InMemory, "state in memory");
const SLOW_APPLY: (Cause, &str) = (Cause::SlowApply, "slow `apply`");
const LARGE_STATE: (Cause, &str) = (Cause::LargeState, "large state");

type Rows = (Operation, &'static str, &'static [(Cause, &'static str)]);

const ROWS: &[Rows] = &[
    (Operation::RestartFollower, "Restart a follower", &[PLAIN, REPLAY]),
    (Operation::RestartLeader, "Restart the leader", &[PLAIN, FAR]),
    (Operation::AddVoter, "Add a voter", &[PLAIN, SLOW_APPLY, LARGE_STATE]),
    (Operation::ReplaceLeader, "Replace the leader", &[PLAIN, SLOW_APPLY, LARGE_STATE]),
    (Operation::CrashLeader, "Fail over after a crash", &[PLAIN, FAR]),
];

/// Returns `chapter` with the table of these outcomes.
pub(crate) fn with_table(chapter: &str, cells: &[Cell], outcomes: &[Vec<Outcome>]) -> anyhow::Result<String> {
    let (before, rest) = chapter.split_once(MARKER).context("the chapter has no marker")?;
    let (_, after) = rest.split_once(MARKER).context("the chapter has no second marker")?;
    let mut table = HEADER.to_owned();
    for (operation, title, causes) in ROWS {
        for (cause, surroundings) in *causes {
            let position =
                cells.iter().position(|cell| cell.operation == *operation && cell.causes == [*cause]);
            let figures = outcomes[position.context("a cell of the manual has not run")?][0].figures;
            let (gap, time) = (duration(figures[Figure::Gap]), duration(figures[Figure::Time]));
            let (failed, leaders) = (figures[Figure::Failed], figures[Figure::Leaders]);
            table += &format!("| {title} | {surroundings} | {gap} | {failed} | {leaders} | {time} |\n");
        }
    }
    Ok(format!("{before}{MARKER}\n{table}\n{MARKER}{after}"))
}

fn duration(time: u64) -> String {
    if time < SECOND { format!("{time} ms") } else { format!("{:.1} s", time as f64 / SECOND as f64) }
}

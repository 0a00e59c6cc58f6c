//! What a frame does to the state of its group: the same when it is written as when it is found.

use openconsensus::LogId;

use crate::frame::Said;
use crate::index::{GroupState, Needed, Place};
use crate::records::summarize;

/// Brings `state` up to date with a frame at `place`. Fails with what is wrong when it cannot follow.
pub(crate) fn replay(
    state: &mut GroupState,
    place: Place,
    said: &Said<'_>,
    needed: &mut Needed,
) -> Result<(), String> {
    let (purged, last) = (state.cursors().purged, state.cursors().last);
    match said {
        Said::Begin { .. } | Said::Fill | Said::Idle | Said::Closed => {}
        Said::HardState(hard) => state.set_hard(hard.clone()),
        Said::Entries { first, commit, count, records, is_moved } => {
            let entries = summarize(records, *first, *count)
                .ok_or_else(|| format!("the records of entries from {first} on are malformed"))?;
            if *is_moved {
                state.check_moved(&entries)?;
                state.relocate(place, &entries, needed);
            } else {
                GroupState::check_append(last, entries.first)?;
                state.append(place, &entries, *commit, needed);
            }
        }
        Said::Truncate { from } => {
            check_truncate(purged, last, *from)?;
            state.truncate(*from, needed);
        }
        Said::Purge { upto } => {
            check_purge(state, *upto)?;
            state.purge(*upto, needed);
        }
        Said::Removed => state.clear(needed),
    }
    Ok(())
}

/// Whether entries from `from` on can be removed; there must be some.
pub(crate) fn check_truncate(purged: LogId, last: LogId, from: u64) -> Result<(), String> {
    if from <= purged.index || last.index < from {
        return Err(format!("a log from {purged} to {last} cannot be truncated from {from}"));
    }
    Ok(())
}

/// Whether entries up to `upto` can be removed; it must be behind the purged one.
pub(crate) fn check_purge(state: &GroupState, upto: LogId) -> Result<(), String> {
    let (purged, last) = (state.cursors().purged, state.cursors().last);
    let term = if upto.index <= last.index { state.term_at(upto.index) } else { upto.term };
    if upto.index <= purged.index || (term != upto.term && term != 0) {
        return Err(format!("a log from {purged} to {last} cannot be purged up to {upto}"));
    }
    Ok(())
}

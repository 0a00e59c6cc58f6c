//! Replays a frame on the state of its group. The writer runs the same checks before it writes a frame.

use openconsensus::LogId;

use crate::frame::FrameBody;
use crate::index::{GroupState, LiveBytes, Location};
use crate::records::summarize;

/// Applies the frame at `location` to `state`. Fails if the frame is inconsistent with `state`.
pub(crate) fn replay(
    state: &mut GroupState,
    location: Location,
    decoded: &FrameBody<'_>,
    live_bytes: &mut LiveBytes,
) -> Result<(), String> {
    let (purged, last) = (state.meta().purged, state.meta().last);
    match decoded {
        FrameBody::Begin { .. } | FrameBody::Fill | FrameBody::Idle | FrameBody::Closed => {}
        FrameBody::HardState(hard_state) => state.set_hard_state(hard_state.clone()),
        FrameBody::Entries { first, commit, count, records, is_moved } => {
            let entries = summarize(records, *first, *count)
                .ok_or_else(|| format!("the records of entries from {first} on are malformed"))?;
            if *is_moved {
                state.check_relocated(&entries)?;
                state.relocate(location, &entries, live_bytes);
            } else {
                GroupState::check_append(last, entries.first)?;
                state.append(location, &entries, *commit, live_bytes);
            }
        }
        FrameBody::Truncate { from } => {
            check_truncate(purged, last, *from)?;
            state.truncate(*from, live_bytes);
        }
        FrameBody::Purge { upto } => {
            check_purge(state, *upto)?;
            state.purge(*upto, live_bytes);
        }
        FrameBody::Removed => state.clear(live_bytes),
    }
    Ok(())
}

/// Checks that `from` is the index of a live entry.
pub(crate) fn check_truncate(purged: LogId, last: LogId, from: u64) -> Result<(), String> {
    if from <= purged.index || last.index < from {
        return Err(format!("a log from {purged} to {last} cannot be truncated from {from}"));
    }
    Ok(())
}

/// Checks that `upto` is after the last purged entry, and has the stored term if that is known.
pub(crate) fn check_purge(state: &GroupState, upto: LogId) -> Result<(), String> {
    let (purged, last) = (state.meta().purged, state.meta().last);
    let term = if upto.index <= last.index { state.term_at(upto.index) } else { upto.term };
    if upto.index <= purged.index || (term != upto.term && term != 0) {
        return Err(format!("a log from {purged} to {last} cannot be purged up to {upto}"));
    }
    Ok(())
}

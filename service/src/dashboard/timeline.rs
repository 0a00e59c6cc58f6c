//! Who has led a cluster, and since when.

use crate::NodeTypes;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use openconsensus::MetricsWatch;
use serde::Serialize;

/// How many events are remembered.
const EVENTS_MAX: usize = 20;

/// Elections and changes of the leadership, as one observer sees them.
#[derive(Debug, Default)]
pub struct Timeline {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The term and its leader, as they were seen last.
    seen: Option<(u64, Option<u64>)>,
    /// The latest comes first.
    events: VecDeque<Event>,
}

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Event {
    /// Milliseconds since 1970.
    at_ms: u64,
    what: String,
}

impl Timeline {
    /// Notes what a node sees, for as long as it lives.
    pub(crate) async fn follow<C: NodeTypes>(&self, mut metrics: MetricsWatch<C>) {
        loop {
            let now = metrics.changed().await;
            self.note(now.term, now.leader);
        }
    }

    /// Notes who leads in the latest term.
    pub(crate) fn note(&self, term: u64, leader: Option<u64>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let before = state.seen.replace((term, leader));
        let what = match (before, leader) {
            (Some(before), _) if before == (term, leader) => return,
            (_, Some(leader)) => format!("node {leader} leads in term {term}"),
            // What was before the first look is not known.
            (None, None) => return,
            (Some((earlier, Some(led))), None) if earlier == term => {
                format!("node {led} does not lead any more")
            }
            (Some(_), None) => format!("an election has begun, in term {term}"),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        state.events.push_front(Event { at_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX), what });
        state.events.truncate(EVENTS_MAX);
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).events.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_the_leadership_is_told_once() {
        let timeline = Timeline::default();
        for (term, leader) in [
            (4, None),
            (4, Some(1)),
            (4, Some(1)),
            (4, None),
            (5, None),
            (5, None),
            (5, Some(2)),
            (6, Some(3)),
        ] {
            timeline.note(term, leader);
        }
        let told: Vec<String> = timeline.events().into_iter().rev().map(|event| event.what).collect();
        assert_eq!(
            told,
            [
                "node 1 leads in term 4",
                "node 1 does not lead any more",
                "an election has begun, in term 5",
                "node 2 leads in term 5",
                "node 3 leads in term 6",
            ]
        );
    }
}

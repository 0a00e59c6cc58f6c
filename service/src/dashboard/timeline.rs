//! `Timeline`: the recent leadership changes of a cluster.

use crate::NodeTypes;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use openconsensus::MetricsWatch;
use serde::Serialize;

/// The number of events to retain.
const EVENTS_MAX: usize = 20;

/// The elections and leadership changes that one observer has seen.
#[derive(Debug, Default)]
pub struct Timeline {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The last observed term and its leader.
    seen: Option<(u64, Option<u64>)>,
    /// Newest first.
    events: VecDeque<Event>,
}

/// An election or a leadership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Event {
    /// Milliseconds since the Unix epoch.
    at_ms: u64,
    what: String,
}

impl Timeline {
    /// Records the changes in a node's metrics. Never resolves.
    pub(crate) async fn follow<C: NodeTypes>(&self, mut metrics: MetricsWatch<C>) {
        loop {
            let now = metrics.changed().await;
            self.record(now.term, now.leader);
        }
    }

    /// Adds an event if the term or the leader has changed.
    pub(crate) fn record(&self, term: u64, leader: Option<u64>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let before = state.seen.replace((term, leader));
        let what = match (before, leader) {
            (Some(before), _) if before == (term, leader) => return,
            (_, Some(leader)) => format!("node {leader} leads in term {term}"),
            // The first observation has no earlier state to compare with.
            (None, None) => return,
            // It may have stepped down, or only be out of the observer's reach.
            (Some((earlier, Some(former))), None) if earlier == term => {
                format!("node {former} is no longer known to lead")
            }
            (Some(_), None) => format!("an election has started in term {term}"),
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
    fn each_leadership_change_is_recorded_once() {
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
            timeline.record(term, leader);
        }
        let events: Vec<String> = timeline.events().into_iter().rev().map(|event| event.what).collect();
        assert_eq!(
            events,
            [
                "node 1 leads in term 4",
                "node 1 is no longer known to lead",
                "an election has started in term 5",
                "node 2 leads in term 5",
                "node 3 leads in term 6",
            ]
        );
    }
}

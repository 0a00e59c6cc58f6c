//! The published state of a node's leadership.

use crate::monitoring::leadership::LeadershipEvent;
use crate::sync::Latest;
use crate::types::{Index, Term};

/// The state from which each `LeadershipWatch` derives its events.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leadership {
    /// How many times the node has become leader.
    pub(crate) starts: u64,
    pub(crate) current: Option<Current>,
    /// The node has stopped and will not lead again.
    pub(crate) has_stopped: bool,
}

/// The term that the node currently leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) term: Term,
    pub(crate) ready_at: Index,
    pub(crate) is_ready: bool,
}

impl Latest<Leadership> {
    /// Applies the engine's leadership events and publishes the result.
    pub(crate) fn publish_events(&self, events: Vec<LeadershipEvent>) {
        let mut state = *self.latest();
        for event in events {
            match event {
                LeadershipEvent::Started { term, ready_at } => {
                    state.starts += 1;
                    state.current = Some(Current { term, ready_at, is_ready: false });
                }
                LeadershipEvent::Ready { .. } => {
                    state.current = state.current.map(|current| Current { is_ready: true, ..current });
                }
                LeadershipEvent::Stopped { .. } => state.current = None,
            }
        }
        self.publish(state);
    }

    /// Publishes that the node has stopped, which ends any current leadership.
    pub(crate) fn close(&self) {
        self.publish(Leadership { current: None, has_stopped: true, ..*self.latest() });
    }
}

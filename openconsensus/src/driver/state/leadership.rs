//! The published state of a node's leadership.

use crate::entry::{Index, Term};
use crate::leadership::LeadershipEvent;
use crate::sync::Latest;

/// What there is to say of the leadership of a node at present.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leadership {
    /// How often the node has begun to lead.
    pub(crate) starts: u64,
    pub(crate) current: Option<Current>,
    /// The node has stopped, and never leads again.
    pub(crate) is_over: bool,
}

/// A leadership that goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) term: Term,
    pub(crate) ready_at: Index,
    pub(crate) is_ready: bool,
}

impl Latest<Leadership> {
    /// This has happened to the leadership of the node.
    pub(crate) fn tell(&self, events: Vec<LeadershipEvent>) {
        let mut now = *self.latest();
        for event in events {
            match event {
                LeadershipEvent::Started { term, ready_at } => {
                    now.starts += 1;
                    now.current = Some(Current { term, ready_at, is_ready: false });
                }
                LeadershipEvent::Ready { .. } => {
                    now.current = now.current.map(|current| Current { is_ready: true, ..current });
                }
                LeadershipEvent::Stopped { .. } => now.current = None,
            }
        }
        self.publish(now);
    }

    /// The node has stopped: it leads no more, and never again.
    pub(crate) fn close(&self) {
        self.publish(Leadership { current: None, is_over: true, ..*self.latest() });
    }
}

//! `PanicStreak`: stops the nodes that a network has made mute by panicking in every call.

use std::time::{Duration, Instant};

use crate::error::Fatal;
use crate::types::TypeConfig;

use super::Shared;

/// A streak stops the nodes once it has lasted this long, and has this many panics.
const DURATION_MIN: Duration = Duration::from_secs(10);
const PANICS_MIN: u32 = 10;

/// The calls of a network that has never done anything but panic.
///
/// A transport may also panic on each connection error, and then works again after the outage. So one call
/// without a panic ends the streak for good, and a panic counts only if a message has arrived since the
/// previous one.
#[derive(Default)]
pub(crate) struct PanicStreak {
    has_ended: bool,
    began: Option<Instant>,
    panics: u32,
    /// What the nodes had received at the previous panic.
    received_bytes: Option<u64>,
}

impl PanicStreak {
    /// A call has ended without a panic.
    #[inline]
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
    }

    /// A call has panicked. A node that leads is spared, because a sole voter serves without a network.
    #[cold]
    pub(crate) fn extend<'a, C: TypeConfig>(
        &mut self,
        now: Instant,
        reason: &str,
        nodes: impl Iterator<Item = &'a Shared<C>>,
    ) {
        if self.has_ended {
            return;
        }
        let nodes = Vec::from_iter(nodes.map(|node| (node, node.watch.latest().metrics.clone())));
        let received = nodes.iter().map(|(_, metrics)| metrics.counters.received.bytes).sum();
        if self.received_bytes.replace(received).is_none_or(|before| before == received) {
            return;
        }
        self.panics = self.panics.saturating_add(1);
        let lasted = now.saturating_duration_since(*self.began.get_or_insert(now));
        if lasted < DURATION_MIN || self.panics < PANICS_MIN {
            return;
        }
        let reason = format!("every call of its network has panicked for {} s: {reason}", lasted.as_secs());
        for (node, _) in nodes.iter().filter(|(node, metrics)| metrics.leader != Some(node.id)) {
            node.stop(Fatal::Panicked(reason.clone()));
        }
    }
}

//! The last step of a join: new members have identified themselves, and the driver checks their schemas.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::engine::timer::Timer;
use crate::engine::{Engine, Input};
use crate::error::ChangeMembershipError;
use crate::type_config::TypeConfig;

use super::{Joining, Purpose};

/// New members whose schemas the leader needs.
pub(crate) struct NewcomerCheck<C: TypeConfig> {
    pub(crate) id: u64,
    pub(crate) nodes: BTreeMap<C::NodeId, C::Node>,
}

impl<C: TypeConfig> Engine<C> {
    /// Continues after all nodes have identified themselves. The driver may have to check their schemas first.
    pub(super) fn on_identified(&mut self, now: Instant, joining: Box<Joining<C>>) {
        self.timers.stop(Timer::Join);
        if self.schemas.checks_newcomers() && matches!(joining.purpose, Purpose::Change { .. }) {
            (self.joining, self.schemas.has_newcomers) = (Some(joining), true);
        } else {
            self.join(now, *joining);
        }
    }

    /// A new check, if a join needs one. The driver asks its nodes for their schemas, and passes its id to
    /// [`on_newcomers_checked`](Self::on_newcomers_checked).
    pub(crate) fn take_newcomer_check(&mut self) -> Option<NewcomerCheck<C>> {
        if !std::mem::take(&mut self.schemas.has_newcomers) {
            return None;
        }
        let joining = self.joining.as_ref().filter(|joining| joining.pending.is_empty())?;
        let Purpose::Change { change, .. } = &joining.purpose else { return None };
        let mut nodes = change.nodes()?.clone();
        nodes.retain(|id, _| joining.stores.contains_key(id));
        Some(NewcomerCheck { id: joining.id, nodes })
    }

    /// Begins or rejects the membership change, unless the leadership has ended meanwhile.
    pub(crate) fn on_newcomers_checked(
        &mut self,
        now: Instant,
        check: u64,
        verdict: Result<(), ChangeMembershipError<C>>,
    ) {
        let Some(joining) = self.joining.take_if(|joining| joining.id == check) else { return };
        // Advances the clock, and marks the effects as due.
        self.step(now, Input::Wake);
        match (verdict, &joining.purpose) {
            (Err(error), Purpose::Change { requester, .. }) => self.respond_to_change(*requester, Err(error)),
            (Ok(()), _) | (_, Purpose::Bootstrap { .. }) => self.join(now, *joining),
        }
    }
}

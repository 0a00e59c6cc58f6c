//! The calls that only a node's host makes.

use futures::channel::oneshot;

use crate::driver::{Event, FromHost, Successors};
use crate::error::ChangeMembershipError;
use crate::types::{LogId, MembershipChange, TypeConfig};

use super::Raft;

impl<C: TypeConfig> Raft<C> {
    /// Does nothing on a node that has stopped.
    pub(crate) fn send_from_host(&self, event: FromHost<C>) {
        let _ = self.push(Event::Host(event));
    }

    pub(crate) async fn best_successors(&self) -> Successors<C> {
        let (reply, successors) = oneshot::channel();
        self.send_from_host(FromHost::Successors(reply));
        successors.await.unwrap_or_default()
    }

    /// Like [`change_membership`](Self::change_membership), but a follower forwards it whatever
    /// `forward_writes` is.
    pub(crate) async fn change_for_host(
        &self,
        change: MembershipChange<C>,
        expected: LogId,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.request_change(change, Some(expected), |request| Event::Host(FromHost::Change(request))).await
    }
}

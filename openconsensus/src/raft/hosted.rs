//! The calls that only a node's host makes.

use futures::channel::oneshot;

use crate::driver::{Event, FromHost, Request, Successors};
use crate::engine::{Input, Reply, RequestId};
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

    /// Like [`change_membership_once`](Self::change_membership_once), but a follower forwards it whatever `forward_writes` is.
    pub(crate) async fn change_for_host(
        &self,
        change: MembershipChange<C>,
        expected: LogId,
    ) -> Result<LogId, ChangeMembershipError<C>> {
        self.await_sole_election().await;
        self.admit_change(&change).await?;
        let (reply, replied) = oneshot::channel();
        let input = Input::ChangeMembership { request: RequestId(0), change, expected: Some(expected) };
        self.send_from_host(FromHost::Change(Box::new(Request { input, data: None, reply })));
        match replied.await.map_err(|_| self.shared().reason())? {
            Reply::MembershipChanged { log_id } => Ok(log_id),
            Reply::ChangeMembershipFailed(error) => Err(error),
            reply => super::admin::unexpected(&reply),
        }
    }
}

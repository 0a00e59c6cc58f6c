//! Routes incoming messages to a host's nodes.

use crate::error::{Fatal, OpenError};
use crate::message::{Body, InstallSnapshot, InstallSnapshotResponse, Message, QUERY, Route};
use crate::runtime::SnapshotStream;
use crate::sync::lock;
use crate::types::{GroupId, Recipient, StoreId, TypeConfig};

use super::opener::check_data;
use super::removal::{Inviter, is_unused};
use super::{Found, Host};

impl<C: TypeConfig> Host<C> {
    /// Delivers messages from another host, in order. The network must have checked the sender and the target
    /// host. Messages of another [deployment](crate::HostOptions::deployment) are dropped.
    ///
    /// Applies backpressure like [`Raft::receive`](crate::Raft::receive). A group with a stalled store does
    /// not delay the others.
    pub async fn receive(&self, from: C::NodeId, mut messages: Vec<Message<C>>) {
        self.filter_incoming(from, &mut messages);
        let mut notices = Vec::new();
        messages.retain(|message| {
            let Some(nodes) = message.route else { return false };
            if C::host(nodes.from) != from {
                tracing::warn!(
                    name: "raft.host.impostor", host = %self.id(), %from, node = %nodes.from,
                    "dropped messages that a host sent for a node of another host"
                );
                return false;
            }
            if let Body::IdentityRequest { request_id: ..QUERY, application_data, .. } = &message.body {
                let inviter = Inviter { cluster: message.recipient.cluster, term: message.term };
                self.on_invitation(message.recipient.group, nodes, inviter, application_data);
            } else if matches!(message.body, Body::VoteRequest { .. } | Body::RemovalQuery) {
                notices.extend(self.deletion_notice(message, nodes));
            }
            true
        });
        if !notices.is_empty() {
            self.inner.opener.respond(from, notices);
        }
        self.inner.workers.receive(messages).await;
    }

    /// The response to a node without a leader, if the peer that it calls was deleted here. Only the record
    /// of a removal proves that: an absent node may have yet to be opened, invited or split off, or its host
    /// may have been wiped.
    fn deletion_notice(&self, request: &Message<C>, nodes: Route<C>) -> Option<Message<C>> {
        let group = request.recipient.group;
        let is_open = self.get(group).is_some_and(|raft| raft.id() == nodes.to);
        (!is_open && self.inner.opener.was_removed(group, nodes.to)).then_some(Message {
            recipient: Recipient { store: StoreId::NONE, ..request.recipient },
            route: Some(Route { from: nodes.to, to: nodes.from }),
            term: request.term,
            body: Body::Deleted,
        })
    }

    /// Opens the node that an `IdentityRequest` invites. A leader sends one before it adds a node, and
    /// repeats it until the node responds. No other message opens a node: its recipient has been removed or
    /// is still opening.
    fn on_invitation(&self, group: GroupId, nodes: Route<C>, inviter: Inviter, data: &[u8]) {
        if let Some(open) = self.get(group).filter(|raft| raft.id() == nodes.to) {
            if self.is_left_over(group, &open, data) {
                self.report_refusal(group, nodes.to, &OpenError::OtherData { id: nodes.to });
            }
            return;
        }
        let is_local = C::host(nodes.to) == self.id();
        let is_valid = is_local && check_data::<C>(data).is_ok();
        if !is_valid || !self.inner.opener.accepts_invitation(group, nodes.to) {
            return;
        }
        match self.get(group) {
            Some(present) if is_unused(&present, inviter) => {
                let (host, id) = (self.clone(), present.id());
                self.inner.opener.spawn(Box::pin(async move { host.evict_unused(group, id, inviter).await }));
            }
            Some(present) => {
                if lock(&self.inner.blocked).insert(group, nodes.to) != Some(nodes.to) {
                    tracing::warn!(
                        name: "raft.host.occupied", host = %self.id(), group, node = %nodes.to, present = %present.id(),
                        "ignored an invitation: the group has another node here; remove it from the host once its removal is committed"
                    );
                }
            }
            None => {
                if let Found::Absent(opened) = self.inner.find(group) {
                    self.inner.opener.open(self.inner.clone(), group, nodes.to, data.into());
                    let host = self.clone();
                    self.inner.opener.spawn(Box::pin(async move {
                        if let Ok(Err(error)) = opened.await {
                            host.on_invitation_failed(group, nodes.to, error).await;
                        }
                    }));
                }
            }
        }
    }

    /// An earlier node that has failed to open may own the stores. Only once it runs can the next invitation
    /// see whether it is unused.
    async fn on_invitation_failed(&self, group: GroupId, id: C::NodeId, error: OpenError<C>) {
        self.report_refusal(group, id, &error);
        let earlier = match error {
            OpenError::OtherNode { present, .. } => Some((present, Box::default())),
            _ => {
                let unopened = lock(&self.inner.unopened);
                let mut others = unopened.iter().filter(|((of, other), _)| *of == group && *other != id);
                others.next().map(|((_, other), data)| (*other, data.clone()))
            }
        };
        if let Some((earlier, data)) = earlier {
            drop(self.open_with_data(group, earlier, &data).await);
        }
    }

    /// Logs once for each invited node, although the leader repeats its invitation.
    fn report_refusal(&self, group: GroupId, id: C::NodeId, error: &OpenError<C>) {
        if lock(&self.inner.blocked).insert(group, id) != Some(id) {
            tracing::warn!(name: "raft.host.not_opened", host = %self.id(), group, node = %id, %error, "cannot open an invited node");
        }
    }

    /// Delivers a snapshot from another host, like [`Raft::receive_snapshot`](crate::Raft::receive_snapshot).
    /// One of another deployment is not installed.
    ///
    /// # Errors
    ///
    /// The group has no running node here.
    pub async fn receive_snapshot(
        &self,
        request: InstallSnapshot<C>,
        data: SnapshotStream,
    ) -> Result<InstallSnapshotResponse, Fatal> {
        if !lock(&self.inner.state.monitor).admits(C::host(request.leader)) {
            return Ok(InstallSnapshotResponse { term: request.term, installed: None, received: None });
        }
        let raft = self.get(request.recipient.group).ok_or(Fatal::Stopped)?;
        raft.receive_snapshot(request, data).await
    }

    pub(crate) fn election_timeout(&self) -> std::time::Duration {
        self.inner.election_timeout
    }

    /// Calls [`Raft::report_unreachable`](crate::Raft::report_unreachable) for `host` on all nodes that are
    /// not quiesced. For a few seconds, heartbeats also take that host's inbound route, in case it has moved.
    pub fn report_unreachable(&self, host: C::NodeId) {
        lock(&self.inner.state.monitor).report_unreachable(host);
        let nodes = self.inner.nodes();
        nodes.values().filter(|raft| !raft.is_quiesced()).for_each(|raft| raft.report_unreachable(host));
    }
}

//! A worker's runtime and network as one trait object, so that the worker is compiled once per application.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use crate::driver::shared::Shared;
use crate::driver::shared::task::spawn;
use crate::driver::snapshot::{self, Transfer};
use crate::message::Message;
use crate::network::panics::{Contained, contain};
use crate::network::{NetworkError, RaftNetwork};
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend};
use crate::types::{Schema, TypeConfig};

pub(crate) trait Environment<C: TypeConfig>: MaybeSend {
    fn now(&self) -> Instant;
    fn wall_clock(&self) -> SystemTime;
    fn spawn(&self, task: BoxFuture<'static, ()>);
    fn send(&self, host: C::NodeId, node: Option<&C::Node>, messages: Vec<Message<C>>);
    /// Sends the node's current snapshot from a new task.
    fn send_snapshot(&self, transfer: Transfer<C>, shared: &Arc<Shared<C>>);
    fn failure(&self, host: C::NodeId) -> Option<NetworkError>;
    fn peer_schema(
        &self,
        host: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>>;
}

impl<C: TypeConfig, R: AsyncRuntime, N: RaftNetwork<C>> Environment<C> for (R, Arc<N>) {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_clock(&self) -> SystemTime {
        self.0.wall_clock()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn send(&self, host: C::NodeId, node: Option<&C::Node>, messages: Vec<Message<C>>) {
        self.1.send(host, node, messages);
    }

    fn send_snapshot(&self, transfer: Transfer<C>, shared: &Arc<Shared<C>>) {
        spawn(&self.0, shared, snapshot::send(transfer, self.1.clone(), shared.clone()));
    }

    fn failure(&self, host: C::NodeId) -> Option<NetworkError> {
        contain(host, || self.1.failure(host)).unwrap_or_else(Some)
    }

    fn peer_schema(
        &self,
        host: C::NodeId,
        node: &C::Node,
    ) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        Box::pin(Contained::begin(host, || self.1.peer_schema(host, node)))
    }
}

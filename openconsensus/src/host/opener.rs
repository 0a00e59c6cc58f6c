//! Opens and removes the nodes of a host. `Opener` erases the runtime, network and storage types, so that
//! `Host` needs no type parameters for them.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyerror::AnyError;
use futures::FutureExt;

use crate::config::ValidConfig;
use crate::driver::HostContext;
use crate::error::{OpenError, panic_text};
use crate::message::Message;
use crate::message::rules::APPLICATION_DATA_BYTES_MAX;
use crate::network::RaftNetwork;
use crate::network::panics::contain;
use crate::raft::Raft;
use crate::runtime::{AsyncRuntime, BoxFuture, MaybeSend, MaybeSync};
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::{Groups, Inner, Stored};

pub(super) trait Opener<C: TypeConfig>: MaybeSend + MaybeSync {
    /// Opens a node in a new task, and reports the result to [`Inner::opened`]. Only a new node takes `data`.
    fn open(&self, host: Arc<Inner<C>>, group: GroupId, id: C::NodeId, data: Box<[u8]>);

    fn remove(&self, group: GroupId) -> BoxFuture<'static, io::Result<()>>;

    fn accepts_invitation(&self, group: GroupId, id: C::NodeId) -> bool;

    fn was_removed(&self, group: GroupId, id: C::NodeId) -> bool;

    fn application_data(&self, group: GroupId) -> Vec<u8>;

    /// Sends on the inbound route of `host`.
    fn respond(&self, host: C::NodeId, messages: Vec<Message<C>>);

    fn now(&self) -> Instant;

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// Reports the result of opening a group when dropped, so that callers do not wait for a task that the
/// runtime has dropped.
struct Opening<C: TypeConfig> {
    host: Arc<Inner<C>>,
    group: GroupId,
    result: Result<Raft<C>, OpenError<C>>,
}

impl<C: TypeConfig> Drop for Opening<C> {
    fn drop(&mut self) {
        self.host.opened(self.group, &self.result);
    }
}

/// The components that all nodes of a host are built from.
pub(super) struct NodeOpener<R, N, G> {
    pub(super) config: ValidConfig,
    pub(super) runtime: R,
    pub(super) network: Arc<N>,
    pub(super) groups: Arc<G>,
}

impl<C, R, N, G> Opener<C> for NodeOpener<R, N, G>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
    G: Groups<C>,
{
    fn open(&self, host: Arc<Inner<C>>, group: GroupId, id: C::NodeId, data: Box<[u8]>) {
        let Self { config, runtime, network, groups } = self;
        let (config, network, groups) = (config.clone(), network.clone(), groups.clone());
        let start = runtime.clone();
        let mut opening = Opening { host: host.clone(), group, result: Err(OpenError::Stopped) };
        let started = async move {
            let failed = |error| OpenError::Stores(AnyError::new(&error));
            let stored = lock(&host.stored).get(&group).copied();
            match stored {
                Some(Stored::Node(present)) if present != id => {
                    return Err(OpenError::OtherNode { id, present });
                }
                Some(Stored::PartlyRemoved) => {
                    groups.remove(group).await.map_err(failed)?;
                    lock(&host.stored).remove(&group);
                }
                _ => {}
            }
            if !matches!(stored, Some(Stored::Node(_))) && groups.was_removed(group, id) {
                return Err(OpenError::Removed { id });
            }
            // A stopped node holds its stores until its last task has ended. It stays listed in case this
            // attempt fails.
            let stopped = host.nodes().get(&group).cloned();
            if let Some(stopped) = stopped {
                stopped.shutdown().await;
            }
            lock(&host.unopened).insert((group, id), data.clone());
            let stores = groups.open_with_data(group, id, &data).await.map_err(failed)?;
            lock(&host.stored).insert(group, Stored::Node(id));
            host.forget_unopened(group);
            let data = groups.application_data(group).into_boxed_slice();
            check_data(&data)?;
            let context = HostContext { id, group, data, host_state: host.state.clone() };
            let shared = host.workers.start(context, config, start, &*network, stores).await;
            shared.map(|shared| Raft::new(shared, host.binding.clone())).map_err(OpenError::Start)
        };
        runtime.spawn(AssertUnwindSafe(started).catch_unwind().map(move |result| {
            opening.result = result.unwrap_or_else(|panic| {
                Err(OpenError::Stores(AnyError::error(format!("panicked: {}", panic_text(&*panic)))))
            });
            drop(opening);
        }));
    }

    fn remove(&self, group: GroupId) -> BoxFuture<'static, io::Result<()>> {
        let groups = self.groups.clone();
        Box::pin(async move { groups.remove(group).await })
    }

    fn accepts_invitation(&self, group: GroupId, id: C::NodeId) -> bool {
        self.groups.invited(group, id)
    }

    fn was_removed(&self, group: GroupId, id: C::NodeId) -> bool {
        self.groups.was_removed(group, id)
    }

    fn application_data(&self, group: GroupId) -> Vec<u8> {
        self.groups.application_data(group)
    }

    fn respond(&self, host: C::NodeId, messages: Vec<Message<C>>) {
        let _ = contain(host, || self.network.send(host, None, messages));
    }

    fn now(&self) -> Instant {
        self.runtime.now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.runtime.sleep_until(self.runtime.now() + duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.runtime.spawn(task);
    }
}

/// Checks that an invitation can carry `data`.
pub(super) fn check_data<C: TypeConfig>(data: &[u8]) -> Result<(), OpenError<C>> {
    let (bytes, limit) = (data.len(), APPLICATION_DATA_BYTES_MAX);
    if bytes <= limit { Ok(()) } else { Err(OpenError::DataTooLong { bytes, limit }) }
}

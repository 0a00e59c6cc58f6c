//! Ticks the host's monitor: sends host heartbeats, and passes the monitor's findings to the groups.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use crate::driver::monitor::{Actions, Outgoing};
use crate::engine::Input;
use crate::health::HealthFault;
use crate::network::RaftNetwork;
use crate::network::panics::contain;
use crate::runtime::AsyncRuntime;
use crate::sync::clock::reached;
use crate::sync::lock;
use crate::types::{GroupId, TypeConfig};

use super::{Inner, stall};

/// Runs until the host is shut down or dropped.
pub(super) async fn run<C, R, N>(host: Weak<Inner<C>>, clock: R, network: Arc<N>)
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    let Some(interval) = host.upgrade().map(|host| host.interval) else { return };
    let mut next = clock.now() + interval;
    // Shared with the task that watches stalled logs, while there is one.
    let watching = Arc::new(());
    loop {
        reached(&clock, next).await;
        let now = clock.now();
        next = now + interval;
        let Some(host) = host.upgrade().filter(|host| !host.is_closed.load(Ordering::Relaxed)) else {
            return;
        };
        let is_stalled = !lock(&host.state.stalled).is_empty();
        let Actions { send, silent, wake, down, up } = {
            let mut monitor = lock(&host.state.monitor);
            monitor.fault = is_stalled.then_some(HealthFault::DiskStalled);
            monitor.tick(now)
        };
        for Outgoing { host, address, messages } in send {
            let _ = contain(host, || network.send(host, address.as_ref(), messages));
        }
        host.on_silent_hosts(silent);
        wake.into_iter().for_each(|group| host.send_input(group, Input::Wake));
        down.into_iter().for_each(|(group, peer)| host.send_input(group, Input::HostDown { host: peer }));
        up.into_iter().for_each(|(group, peer)| host.send_input(group, Input::HostUp { host: peer }));
        if Arc::strong_count(&watching) == 1 && is_stalled {
            let (watch, watching) = (stall::watch(Arc::downgrade(&host), clock.clone()), watching.clone());
            clock.spawn(async move {
                watch.await;
                drop(watching);
            });
        }
    }
}

impl<C: TypeConfig> Inner<C> {
    fn send_input(&self, group: GroupId, input: Input<C>) {
        if let Some(raft) = self.nodes().get(&group) {
            raft.send_input(input);
        }
    }
}

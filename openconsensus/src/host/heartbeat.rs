//! The host's tick: sends host heartbeats, and passes the findings of its monitor and its budgets to the
//! groups.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use crate::driver::FromHost;
use crate::driver::monitor::{Actions, BACKLOG, Outgoing};
use crate::engine::Input;
use crate::network::RaftNetwork;
use crate::network::panics::contain;
use crate::runtime::AsyncRuntime;
use crate::sync::clock::reached;
use crate::sync::lock;
use crate::types::{GroupId, LogTime, TypeConfig};

use super::Inner;
use super::stall::StallWatch;

/// Runs until the host is shut down or dropped.
pub(super) async fn run<C, R, N>(host: Weak<Inner<C>>, clock: R, network: Arc<N>, log_allowance: u64)
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    let Some(interval) = host.upgrade().map(|host| host.interval) else { return };
    let mut next = clock.now() + interval;
    let mut stalls = StallWatch::default();
    let mut clocks = (clock.now(), LogTime::from(clock.wall_clock()));
    loop {
        reached(&clock, next).await;
        let now = clock.now();
        next = now + interval;
        let Some(host) = host.upgrade().filter(|host| !host.is_closed.load(Ordering::Relaxed)) else {
            return;
        };
        let finding = host.state.stalls.tick(now, host.timeout, || {
            lock(&host.state.monitor).peers(now).values().any(|peer| peer.is_alive && peer.fault.is_none())
        });
        let Actions { send, silent, wake, down, up } = {
            let mut monitor = lock(&host.state.monitor);
            let has_backlog = 0 < host.state.backlogs.load(Ordering::Relaxed);
            monitor.fault = finding.suspected.or(has_backlog.then_some(BACKLOG));
            monitor.tick(now)
        };
        for Outgoing { host, address, messages } in send {
            let _ = contain(host, || network.send(host, address.as_ref(), messages));
        }
        host.on_silent_hosts(silent);
        wake.into_iter().for_each(|group| host.send_input(group, Input::Wake));
        down.into_iter().for_each(|(group, peer)| host.send_input(group, Input::HostDown { host: peer }));
        up.into_iter().for_each(|(group, peer)| host.send_input(group, Input::HostUp { host: peer }));
        // A quiesced group, too, must store the new offset of a clock that was set.
        let (now, time) = (clock.now(), LogTime::from(clock.wall_clock()));
        if !time.is_near(clocks.1 + (now - clocks.0)) {
            clocks = (now, time);
            host.nodes().values().for_each(|raft| raft.send_input(Input::TimeOfDay { time }));
        }
        stalls.act(&host, finding);
        let excess = lock(&host.state.logs).excess(log_allowance);
        for (group, keep_bytes) in excess {
            host.nodes().get(&group).inspect(|raft| raft.send_from_host(FromHost::ReleaseLog { keep_bytes }));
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

//! A client's connections. They drive the [`Router`]: they tell it what happens, and send its probes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use openconsensus::HealthFault;
use openconsensus_network_grpc::cluster::{ClusterPin, id_in};
use openconsensus_network_grpc::{ByteCounts, Dialer};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tonic::codegen::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::connection::TIMEOUT_MAX;
use super::errors::is_broken;
use super::lease::{Lease, Metadata, Wire};
use super::link::{Time, Timing, View};
use super::routing::{Action, LinkId, Need, Outcome, Router};
use super::runtime::Runtimes;
use super::{ClientOptions, send_unary};
use crate::address::for_clients;
use crate::grpc::raw::decode;
use crate::proto::{NodeStatus, StatusResponse};
use crate::tls::{self, Tls};

/// A stream that its caller does not read holds up to this much.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The largest window of HTTP/2, so that unread streams leave room for the responses to other calls.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// The connections and the routing state of a client. Clones share them.
#[derive(Clone)]
pub(crate) struct Connections(Arc<Pool>);

struct Pool {
    endpoints: Vec<String>,
    /// Only the nodes of this cluster have a view.
    pin: ClusterPin,
    timing: Timing,
    dialer: Dialer,
    /// When a connection attempt fails. Calls turn to another node much earlier, if there is one.
    dial_timeout: Duration,
    epoch: Instant,
    state: Mutex<State>,
}

struct State {
    router: Router,
    /// The connection of each link, and its probe.
    wires: BTreeMap<LinkId, (Wire, JoinSet<()>)>,
    /// The task that polls the router next, and when. With it, a judgement needs no call in flight.
    timer: Option<(JoinHandle<()>, Time)>,
    runtimes: Runtimes,
}

impl State {
    /// Call it before using a task or connection, which may belong to a runtime that has stopped.
    fn enter_runtime(&mut self) {
        if self.runtimes.enter() {
            self.router.disconnect_all();
            self.timer.take().into_iter().for_each(|(task, _)| task.abort());
        }
    }
}

impl Connections {
    pub(super) fn new(endpoints: Vec<String>, options: &ClientOptions, pin: ClusterPin) -> Self {
        let tls = options.tls.as_ref();
        let timing = Timing {
            connect: options.connect_timeout.min(TIMEOUT_MAX),
            attempt: options.attempt_timeout.min(TIMEOUT_MAX),
            link_age_max: tls.map_or(Duration::MAX, |tls| tls::connection_age_max(tls) / 2),
        };
        let addresses = endpoints.iter().map(|endpoint| for_clients(endpoint).to_owned()).collect();
        let router = Router::new(addresses, timing);
        let state = State { router, wires: BTreeMap::new(), timer: None, runtimes: Runtimes::default() };
        Self(Arc::new(Pool {
            endpoints,
            pin,
            timing,
            dialer: tls.into_iter().fold(Dialer::default(), tls::secure_dialer),
            dial_timeout: options.timeout.clamp(timing.connect, TIMEOUT_MAX),
            epoch: Instant::now(),
            state: Mutex::new(state),
        }))
    }

    /// For a node that calls the client ports of other nodes.
    pub(crate) fn between_nodes(tls: Option<Tls>) -> Self {
        // Its channels reconnect without a caller that limits the wait.
        let options = ClientOptions { tls, timeout: Duration::ZERO, ..ClientOptions::default() };
        Self::new(Vec::new(), &options, ClusterPin::default())
    }

    /// The connection to `address`. It is opened before any request, so after an error nothing was sent.
    pub(crate) async fn channel(&self, address: &str) -> Result<Channel, Status> {
        self.lease(address, Need::Connection, true).detach(self.0.timing.connect).await
    }

    /// As [`channel`](Self::channel), if the connection leads to the member `id`. The name in `address` may
    /// be stale.
    pub(crate) async fn channel_to_member(&self, id: u64, address: &str) -> Option<Channel> {
        let (lease, timeout) = (self.lease(address, Need::Address, true), self.0.timing.connect);
        let opened = tokio::time::timeout(timeout, lease.open(ClusterPin::default())).await.ok()?;
        if opened.is_err() || lease.node().is_some_and(|node| node != id) {
            lease.report(Outcome::Broken);
            return None;
        }
        lease.detach(timeout).await.ok()
    }

    /// Makes the next call to `address` reconnect. Calls in flight continue.
    pub(crate) fn disconnect(&self, address: &str) {
        self.update(|router, _| router.disconnect(for_clients(address)));
    }

    pub(super) fn endpoints(&self) -> &[String] {
        &self.0.endpoints
    }

    pub(super) fn timing(&self) -> Timing {
        self.0.timing
    }

    pub(super) fn time(&self, instant: Instant) -> Time {
        instant.saturating_duration_since(self.0.epoch)
    }

    /// The runtime for the client's tasks, unless that is the caller's.
    pub(super) fn background(&self) -> Option<&'static Handle> {
        let mut state = self.state();
        state.enter_runtime();
        state.runtimes.background()
    }

    /// The link for an attempt at `address`. `is_named` if the caller has chosen the address.
    pub(super) fn lease(&self, address: &str, need: Need, is_named: bool) -> Lease {
        let (mut state, address) = (self.state(), for_clients(address));
        let now = self.time(Instant::now());
        state.enter_runtime();
        let link = state.router.acquire(address, need, now);
        let wire = self.wire(&mut state, link, address).0.clone();
        if need != Need::Connection && !state.router.is_open(link) {
            self.poll(&mut state, now);
        }
        self.set_timer(&mut state, now);
        Lease::new(self.clone(), link, need, is_named, wire)
    }

    /// Passes the router and the time to `change`.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Router, Time) -> T) -> T {
        let (mut state, now) = (self.state(), self.time(Instant::now()));
        let result = change(&mut state.router, now);
        self.set_timer(&mut state, now);
        result
    }

    /// Passes the router and the time to `read`.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Router, Time) -> T) -> T {
        read(&self.state().router, self.time(Instant::now()))
    }

    pub(super) fn poll_now(&self) {
        let (mut state, now) = (self.state(), self.time(Instant::now()));
        self.poll(&mut state, now);
        self.set_timer(&mut state, now);
    }

    fn set_timer(&self, state: &mut State, now: Time) {
        // A timer is also finished if its runtime has shut down.
        let fires_by =
            |due| state.timer.as_ref().is_some_and(|(task, set)| *set <= due && !task.is_finished());
        // The router is never due before the next tick, so a busy client need not ask it.
        if fires_by(now + self.0.timing.tick()) {
            return;
        }
        let Some(due) = state.router.next_poll(now).filter(|due| !fires_by(*due)) else { return };
        let _entered = state.runtimes.background().map(Handle::enter);
        let Ok(runtime) = Handle::try_current() else { return };
        let (pool, instant) = (Arc::downgrade(&self.0), self.0.epoch + due);
        let task = runtime.spawn(async move {
            tokio::time::sleep_until(instant).await;
            if let Some(connections) = pool.upgrade().map(Self) {
                connections.state().timer.take_if(|(_, set)| *set == due);
                connections.poll_now();
            }
        });
        if let Some((later, _)) = state.timer.replace((task, due)) {
            later.abort();
        }
    }

    fn poll(&self, state: &mut State, now: Time) {
        let _entered = state.runtimes.background().map(Handle::enter);
        for action in state.router.poll(now) {
            match action {
                Action::Probe(link, address) => {
                    let (wire, probes) = self.wire(state, link, &address);
                    while probes.try_join_next().is_some() {}
                    probes.spawn(self.probe(link, wire.clone()));
                }
                Action::Close(link) => drop(state.wires.remove(&link)),
            }
        }
    }

    fn wire<'a>(&self, state: &'a mut State, link: LinkId, address: &str) -> &'a mut (Wire, JoinSet<()>) {
        let background = state.runtimes.background();
        state.wires.entry(link).or_insert_with(|| (self.dial(address, background), JoinSet::new()))
    }

    fn dial(&self, address: &str, background: Option<&'static Handle>) -> Wire {
        let (counts, timeout, address) = (ByteCounts::default(), self.0.dial_timeout, address.to_owned());
        let dialer = self.0.dialer.clone().with_byte_counts(counts.clone()).with_connect_timeout(timeout);
        let dial = async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .map_err(|error| Status::invalid_argument(format!("{address} is not host:port: {error}")))?
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
            dialer.connect(endpoint).await.map_err(|error| Status::from_error(Box::new(error)))
        };
        // A connection belongs to the runtime that opens it.
        let dial = async move {
            let Some(runtime) = background else { return dial.await };
            runtime.spawn(dial).await.unwrap_or_else(|error| Err(Status::from_error(Box::new(error))))
        };
        Wire::new(dial.boxed().shared(), counts)
    }

    /// Calls `Status`, which a node serves without a leader.
    fn probe(&self, link: LinkId, wire: Wire) -> BoxFuture<'static, ()> {
        let (pool, metadata) = (Arc::downgrade(&self.0), Metadata::new(ClusterPin::default(), None));
        let (path, pin) = (super::rpc::admin_path("Status"), self.0.pin.clone());
        Box::pin(async move {
            let call = async {
                let node = InterceptedService::new(wire.channel().await?, metadata);
                match send_unary(node, &path, Request::new(Bytes::new())).await {
                    Ok(response) => Ok(view_in(response, &pin)),
                    Err(status) if is_broken(&status) => Err(status),
                    Err(_) => Ok(None),
                }
            };
            let result = call.await;
            let Some(connections) = pool.upgrade().map(Self) else { return };
            let opened = connections.update(|router, now| {
                result
                    .map(|view| router.on_probe(link, view, now))
                    .inspect_err(|_| router.on_probe_failed(link))
            });
            wire.set_opened(opened);
        })
    }

    /// Ignores poisoning, because no holder of the lock can leave the state inconsistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connections").field("endpoints", &self.0.endpoints).finish_non_exhaustive()
    }
}

fn view_in(response: Response<Bytes>, pin: &ClusterPin) -> Option<View> {
    if id_in(response.metadata()).zip(pin.id()).is_some_and(|(theirs, ours)| theirs != ours) {
        return None;
    }
    let status = decode::<StatusResponse>(response.into_inner()).ok()?.status?;
    let NodeStatus { id, address, uptime_ms, leader, membership, standing, fatal, health, .. } = status;
    // A joining node may be replaying the memberships of a cluster from before a recovery.
    let membership = membership.filter(|_| standing != "outsider").unwrap_or_default();
    let member = |id| membership.members.iter().find(|member| member.id == id);
    let leader = leader.filter(|_| fatal.is_none() && member(id).is_some()).and_then(member);
    let addresses = membership.members.iter().map(|member| for_clients(&member.address).to_owned());
    let fault = health.and_then(|health| health.fault).unwrap_or_default().name;
    Some(View {
        id,
        address: for_clients(&address).to_owned(),
        uptime: Duration::from_millis(uptime_ms),
        is_witness: member(id).is_some_and(|member| member.kind.starts_with("witness")),
        is_stalled: [HealthFault::DiskStalled, HealthFault::ApplyStalled]
            .iter()
            .any(|stall| stall.name() == fault),
        leader: leader.map(|leader| (leader.id, for_clients(&leader.address).to_owned())),
        members: (membership.index, addresses.collect()),
    })
}

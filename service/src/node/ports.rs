//! The listeners and peer connections of a node, with or without TLS.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, join_all};
use openconsensus::{EntryCodec, MetricsWatch, Standing};
use openconsensus_network_grpc::{self as grpc, GrpcConfig, GrpcNetwork, GrpcServer, GrpcService, Services};

use super::plan::Plan;
use crate::NodeTypes;
use crate::address;
use crate::process::outcome::{Failure, Result};
use crate::tls;

/// The flow-control window on a port without peers. A connection buffers twice as much.
const CLIENT_WINDOW_BYTES: u64 = 4 << 20;

/// Bound ports that serve no calls yet.
pub(super) struct Ports {
    address: String,
    peers: GrpcServer,
    /// `None` if clients share the peer port.
    clients: Option<GrpcServer>,
}

/// Ports on which peers and clients are served.
pub(super) struct Serving {
    address: String,
    servers: Vec<grpc::Serving>,
}

impl Ports {
    /// Binds the node's listen address. The calls for which `is_exempt` holds take no client slot.
    pub(super) fn bind(plan: &Plan, is_exempt: fn(&str) -> bool) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let (peers, clients) = address::split(&plan.listen);
            let peers = bind(peers, plan).await?.with_exempt_calls(is_exempt);
            let mut address = peers.local_addr().to_string();
            let clients = match clients {
                Some(clients) => Some(bind(clients, plan).await?.with_exempt_calls(is_exempt)),
                None => None,
            };
            if let Some(clients) = &clients {
                address = format!("{address}/{}", clients.local_addr());
            }
            Ok(Self { address, peers, clients })
        })
    }

    /// The bound address.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Serves peers, and clients with `services`.
    pub(super) fn serve<C: NodeTypes, K: EntryCodec<C>>(
        self,
        config: &GrpcConfig,
        service: GrpcService<C, K>,
        services: Services,
    ) -> Serving {
        let servers = match self.clients {
            None => vec![self.peers.serve(service, Some(services))],
            Some(clients) => {
                let config = GrpcConfig { stream_window_bytes: CLIENT_WINDOW_BYTES, ..config.clone() };
                vec![clients.serve_clients(&config, services), self.peers.serve(service, None)]
            }
        };
        Serving { address: self.address, servers }
    }
}

impl Serving {
    /// The bound address.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Frees the ports, once the calls in flight have finished or timed out.
    pub(super) fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            join_all(self.servers.into_iter().map(grpc::Serving::shutdown)).await;
        })
    }
}

/// The default transport settings, with the plan's cluster name and its word on plaintext.
pub(super) fn config(plan: &Plan) -> GrpcConfig {
    GrpcConfig { insecure: plan.insecure, ..GrpcConfig::new(&plan.cluster) }
}

/// Binds one port. If TLS is not required, the address must be loopback unless the plan is `insecure`.
async fn bind(address: &str, plan: &Plan) -> Result<GrpcServer> {
    let server = plan.peer_tls().iter().fold(GrpcServer::bind(address).await?, tls::secure_server);
    server.check(&config(plan)).map_err(|_| {
        Failure::usage(format!(
            "other machines can reach {address}, and without TLS any client there controls the cluster: give \
             --tls-cert, --tls-key and --tls-ca (`{} certs` creates test certificates) without --tls-optional, or pass \
             --insecure if the network is trusted",
            plan.profile.name
        ))
    })?;
    Ok(server)
}

/// The transport to the peers.
pub(super) fn network<C: NodeTypes, K: EntryCodec<C>>(
    plan: &Plan,
    id: u64,
    config: GrpcConfig,
) -> Result<GrpcNetwork<C, K>> {
    let network = match &plan.peer_tls() {
        Some(tls) => tls::secure_network(config, tls, id)?,
        None => GrpcNetwork::new(config, id).map_err(Failure::refused)?,
    };
    #[cfg(feature = "zstd")]
    let network = if plan.compresses { network.with_compression() } else { network };
    let overrides = plan.peer_via.0.clone();
    Ok(network.with_resolver(move |peer, _| overridden(&overrides, peer)))
}

/// Stops dialling a removed peer once another member has its address. The transport retries a failed peer
/// indefinitely, and that member would log and count each call as rejected.
///
/// For the same reason, a joining node dials only its leader: it may be replaying the memberships of a
/// cluster from before a recovery.
pub(super) fn skip_replaced_peers<C: NodeTypes, K: EntryCodec<C>>(
    network: GrpcNetwork<C, K>,
    plan: &Plan,
    metrics: MetricsWatch<C>,
) -> GrpcNetwork<C, K> {
    let overrides = plan.peer_via.0.clone();
    network.with_resolver(move |peer, port| {
        let metrics = metrics.latest();
        let mut addresses = metrics.membership.membership.nodes().values();
        let is_replaced =
            metrics.is_removed(peer) && addresses.any(|address| address::split(address).0 == port);
        let is_joining =
            metrics.standing == Standing::Outsider && metrics.leader.is_some_and(|leader| leader != peer);
        if is_replaced || is_joining {
            // An empty address fails without a connection or a warning.
            return Some(String::new());
        }
        overridden(&overrides, peer)
    })
}

fn overridden(overrides: &BTreeMap<u64, String>, peer: u64) -> Option<String> {
    overrides.get(&peer).map(|via| address::split(via).0.to_owned())
}

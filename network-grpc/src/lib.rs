//! A gRPC transport for the messages and snapshots of openconsensus.
//!
//! [`GrpcNetwork`] sends, and [`GrpcService`] receives. [`GrpcServer`] serves it on a port, which the
//! application may share.
//!
//! ```
//! # use openconsensus::{Raft, RaftLogStorage, RaftStateMachine, TokioRuntime, TypeConfig};
//! use openconsensus::MessagePackCodec; // With the feature `msgpack`.
//! use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer};
//!
//! # #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
//! # struct Counter;
//! # impl TypeConfig for Counter {
//! #     type Command = i64;
//! #     type Response = i64;
//! #     type NodeId = u64;
//! #     type Node = String;
//! #     fn command_bytes(_command: &i64) -> u64 { 8 }
//! # }
//! async fn serve(
//!     log: impl RaftLogStorage<Counter>,
//!     state_machine: impl RaftStateMachine<Counter>,
//! ) -> Result<(), Box<dyn std::error::Error>> {
//!     let server = GrpcServer::bind("127.0.0.1:7001").await?;
//!     let address = server.local_addr().to_string();
//!     let network = GrpcNetwork::with_codec(GrpcConfig::new("counters"), 1, MessagePackCodec)?;
//!     let config = openconsensus::Config::default();
//!     let raft = Raft::start(1, config, TokioRuntime, network.clone(), log, state_machine).await?;
//!     let serving = server.serve(network.service(raft.clone()), None);
//!     // ... until it is time to stop.
//!     serving.shutdown().await;
//!     raft.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! # Connections
//!
//! Each node is a client of each peer, with one connection for appends and one for all other messages. Each
//! keeps its order. Packet loss or backpressure on appends therefore never delays votes and heartbeats. A
//! snapshot transfer has its own connection.
//!
//! A connection stays open while it makes progress, however slowly. While DNS is slow or fails, the previous
//! result is used. [`Dialer`] does the same for the application's clients. [`GrpcNetwork::with_resolver`]
//! overrides the addresses in the membership.
//!
//! # Handshake
//!
//! Every call starts with a [`Hello`](proto::Hello), and both sides send this gRPC metadata:
//!
//! | key | example | if absent |
//! | --- | --- | --- |
//! | `openconsensus-wire` | `9-9`: see [`WIRE_VERSIONS`] | only the version in the `Hello` |
//! | `openconsensus-schema` | `orders/1-2`: see [`Schema`](openconsensus::Schema) | undeclared, version 1 |
//! | `openconsensus-keepalive-ms` | `2000`: the caller asks for empty responses at this interval | none are sent |
//! | `openconsensus-compression` | `zstd`: the responder can decompress, or the caller's snapshot is compressed | no compression |
//!
//! A node rejects a peer that has another cluster name or codec, expects another node id, or has no wire or
//! schema version in common. The error names both values. Both sides log it, and keep it for
//! [`GrpcNetwork::last_error`] and [`GrpcNetwork::refused_calls`].
//!
//! A follower that cannot decode its leader's entries ignores that leader for the rest of the term, so the
//! leader shows it as inactive. It sends the reason as the response metadata `openconsensus-undecodable-bin`.
//!
//! # Limits
//!
//! [`GrpcConfig`] bounds each peer's queue, the bytes in flight and the size of a request. A full queue drops
//! messages, which Raft retransmits. An append that exceeds a request is split.
//!
//! An application may serve its clients on the same port. Client connections are limited and peers do not
//! count towards that limit, so peers can always connect. Neither do [exempt
//! calls](GrpcServer::with_exempt_calls). A connection that makes no call is closed. [`Services`] holds the
//! application's services, and can wrap them in middleware.
//!
//! # Compression
//!
//! With the feature `zstd`, `GrpcNetwork::with_compression` compresses snapshots, and requests of 4 KiB to 4
//! MiB that hold appends. A receiver rejects data that expands beyond 4 MiB or its `message_bytes_max`. It
//! uses zstd at level 1, which passes over incompressible data quickly.
//!
//! # Security
//!
//! Without TLS, any process that reaches the port can impersonate a node. So a [`GrpcServer`] accepts
//! plaintext only on loopback, unless you set [`GrpcConfig::insecure`]. The feature `tls` has mutual TLS.
//! Certificates name a node and its cluster:
//!
//! ```
//! # #[cfg(feature = "tls")]
//! # async fn serve<C>() -> Result<(), Box<dyn std::error::Error>>
//! # where
//! #     C: openconsensus::TypeConfig<NodeId = u64>,
//! #     openconsensus::MessagePackCodec: openconsensus::EntryCodec<C>,
//! # {
//! # use openconsensus::MessagePackCodec;
//! # use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Tls, TlsConfig};
//! let tls = Tls::new(TlsConfig::new("counters", "node-1.pem", "node-1-key.pem", "ca.pem"))?;
//! let server = GrpcServer::bind("10.0.0.1:7001").await?.with_tls(tls.clone());
//! let network =
//!     GrpcNetwork::<C, MessagePackCodec>::with_connector(GrpcConfig::new("counters"), tls, 1)?;
//! # Ok(())
//! # }
//! ```
//!
//! | DNS name in the certificate | holder |
//! | --- | --- |
//! | `node-3.counters.openconsensus` | node 3 of the cluster `counters`; peers verify this name |
//! | `node.counters.openconsensus` | every node of that cluster; clients verify this name |
//! | `client.counters.openconsensus` | a client of the application's own services |
//! | `admin.counters.openconsensus` | a client that may also make admin calls |
//!
//! A service restricts its admin calls with [`is_admin`], which admins and nodes pass. A client or admin is
//! never accepted as a peer.
//!
//! If node ids are generated, `Tls::with_shared_node_identity` makes peers verify
//! `node.counters.openconsensus` instead of the name with the id. Any node's certificate can then act as any
//! node.
//!
//! The wrong node at an address fails the TLS handshake or, with a shared node identity, the gRPC handshake.
//! Changed files are reloaded without a restart, and open connections are verified again periodically. See
//! `Tls`, `TlsConfig` and `TlsStatus`.
//!
//! For another transport, such as a tunnel, implement [`Connector`]. A panic of a connector or resolver
//! counts as a failed connection. [`GrpcService::into_server`] adds the service to any tonic server, and
//! [`GrpcService::with_check`] verifies callers' ids against their certificates there. This crate sees
//! neither the address nor the TLS settings of such a server, so it must authenticate its callers itself.
//!
//! # Threads
//!
//! The transport runs on tokio. For a node on another runtime, [`with_tokio`] supplies a private thread.
//!
//! tonic needs types that are `Send`, so this crate does not build together with the feature
//! `single-threaded` of the core.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

// With `single-threaded`, one error replaces the crate. A plain `compile_error!` would be followed by dozens
// about `Send`.
openconsensus::require_send! {
    include!("modules.rs");
}

// Lets rustfmt, which expands no macros, find the modules.
#[cfg(false)]
#[path = "modules.rs"]
mod modules;

//! The types and stubs generated from `proto/openconsensus/v1/raft.proto`, for tools that use the protocol
//! directly. Nodes use [`GrpcNetwork`](crate::GrpcNetwork) and [`GrpcService`](crate::GrpcService).

// Generated code has its own style, and some of its items have no documentation.
#![allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]

include!("../proto/openconsensus.v1.rs");

//! The receiving side. A call passes through these modules in order:
//!
//! 1. `listener` runs the HTTP/2 server. `socket` holds its port.
//! 2. `admission` limits the connections.
//! 3. `router` dispatches the call to the Raft service or to a service of the application.
//! 4. `raft_service` checks the handshake, decodes messages and delivers them to the node. `calls` keeps each
//!    lane in order across reconnections, `snapshot` verifies snapshot data, and `undecodable` handles
//!    entries that this build cannot decode.
//!
//! `rejections` records the callers that were rejected at any step.

pub(crate) mod admission;
pub(crate) mod calls;
pub(crate) mod listener;
pub(crate) mod raft_service;
pub(crate) mod rejections;
pub(crate) mod router;
pub(crate) mod snapshot;
pub(crate) mod socket;
pub(crate) mod undecodable;
